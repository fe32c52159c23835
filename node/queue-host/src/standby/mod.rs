//! Copies replicated queues and streams from a primary cluster to a standby.
//!
//! A *copy* is a Raft group of the standby that logs the committed entries of the primary's group, and applies them to
//! the same machine, without effects. Entries keep the primary's indexes in the machine, so each member has an index
//! map to its own log. Any group becomes a copy, and a queue again, by an entry in its log.
//!
//! One [`Copier`] on the standby works in *rounds*. It gathers the status of each copy, sends that to the primary, and
//! has the copies append the *steps* that it gets back. Each step names the state that it applies to, so one that is
//! repeated or late changes nothing. Idle copies *rest*, and are in neither the request nor the reply.
//!
//! A leader on the primary keeps its recent entries in memory for the standby, in a *feed*. A copy whose position is
//! not in the feed gets a *transfer*: the machine's state, and then the bodies that the copy lacks. The copy's old
//! state stays in place until the last body has arrived.
//!
//! # Messages between queues
//!
//! Copies advance separately, so a message could have left its source queue's copy before it is in its target queue's
//! copy. The *complete time* is a time up to which the standby has the state of every queue. A copy keeps the following
//! until the complete time has passed the time at which it fetched the change:
//!
//! - the envelopes that its outbox has settled, which a promotion sends again;
//! - the messages that shovels, links and jobs have removed, which a promotion requeues;
//! - the state that a transfer has replaced, if a message of either kind left the queue in between. A promotion goes
//!   back to this *fallback*, since nothing says where those messages are.
//!
//! # Clocks
//!
//! A machine's deadlines are in its group's time. That time does not go back when cluster time does, so it can have a
//! *lead* over cluster time. A promotion converts the deadlines from the time of the *original*, the primary's group,
//! to the time of the copy's group. The *shift* between the two is the difference of the cluster times, plus the
//! original's lead, minus the copy's lead.

mod calls;
mod content;
mod copier;
mod copy;
mod drains;
mod feed;
mod fingerprint;
mod index_map;
mod kept;
mod member;
mod outflows;
mod placements;
mod reader;
mod resting;
mod results;
mod sink;
mod size_index;
mod source;
mod transfer;
mod window;
mod wire;

use std::path::Path;
use std::sync::Arc;

use warren_proto::ids::GroupId;
use warren_raft::defect::Defect;
use warren_raft::driver::GroupStatus;
use warren_raft::runtime::clock::cluster_offset_ms;

pub use calls::register_calls;
pub(crate) use content::{Comparison, Content, Image};
pub use copier::{Copier, CopyState, Progress, QueueProgress, Upstream};
pub use drains::{DrainReport, DrainState};
pub(crate) use kept::Kept;
pub use member::{AppendRecords, Member};
pub(crate) use member::{is_marked, mark_as_copy};
pub use outflows::Outflow;
pub(crate) use size_index::SizeIndex;

/// What a node keeps as part of a primary or of a standby.
#[derive(Default)]
pub struct StandbyContext {
    maps: reader::IndexMaps,
    subscriptions: source::Subscriptions,
    removed: outflows::RemovedMembers,
    placements: Arc<placements::Placements>,
}

impl StandbyContext {
    /// Opens the context for the node with this data directory and incarnation.
    pub fn open(data: &Path, incarnation: u64) -> Self {
        let placements = Arc::new(placements::Placements::open(data.join("deleted_placements"), incarnation));
        StandbyContext { placements, ..StandbyContext::default() }
    }
}

/// How far a group's time is [ahead of cluster time](self#clocks), at this node's member.
fn lead_ms(member: &GroupStatus) -> u64 {
    if Defect::IgnoreLeads.is_injected() {
        return 0;
    }
    // Clamp at 0: after cluster time is set forward, the member's offset lags until its shard next runs.
    member.offset_ms.saturating_sub(cluster_offset_ms()).max(0).unsigned_abs()
}

/// Why queues were not copied, promoted or demoted.
#[derive(Debug, thiserror::Error)]
pub enum StandbyError {
    /// The [`Upstream`] failed.
    #[error(transparent)]
    Link(Box<dyn std::error::Error + Send + Sync>),
    /// What the other cluster sent cannot be decoded.
    #[error("malformed message from the other cluster: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// Some queues have no leader. All others have changed their role.
    #[error("{} of the queues have no leader", groups.len())]
    Unavailable {
        /// The queues whose role has not changed.
        groups: Vec<GroupId>,
    },
}
