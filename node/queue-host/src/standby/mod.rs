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
//! A leader on the primary keeps its recent entries in memory for the standby, in a *feed*. A copy that the feed does
//! not reach gets a *transfer*: the machine's state, and then the bodies that the copy lacks. Its old state stays in
//! place until the last of them has arrived.
//!
//! # Messages between queues
//!
//! Copies advance separately, so a message could have left the copy of its source before it is in that of its
//! target. The *complete time* is one at which the standby has seen the state of every queue. Until that time passes
//! them, a copy keeps:
//!
//! - the envelopes that its outbox has settled, which a promotion sends again;
//! - the messages that shovels, links and jobs have removed, which a promotion requeues;
//! - the state that a transfer has replaced, if either kind left the queue in between. A promotion goes back to this
//!   *fallback*, since nothing says where those messages are.
//!
//! # Clocks
//!
//! A machine's deadlines are in the time of its group, which never goes back with cluster time and so can have a
//! *lead* over it. A promotion converts them from the original's time to that of the copy's own group. The *shift*
//! between the two is the difference of the cluster times, plus the original's lead, minus the copy's.

mod calls;
mod content;
mod copier;
mod copy;
mod drains;
mod feed;
mod index_map;
mod kept;
mod member;
mod outflows;
mod placements;
mod reader;
mod resting;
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
    /// That of the node with this data directory and incarnation.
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
    // When cluster time is set forward, the status follows only with the shard's next round.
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
    /// All other queues have changed their role.
    #[error("{} of the queues have no leader", groups.len())]
    Unavailable {
        /// Those that have not.
        groups: Vec<GroupId>,
    },
}
