//! The one check that keeps messages from filling a disk.
//!
//! Every message passes it on the node that leads its queue, whatever the queue's type and whoever has sent it. It is
//! admitted only if each reachable node of the queue has [room](warren_cluster::alarms::room). Otherwise its request is
//! refused with [`QueueEvent::NoRoom`], and the sender keeps it and tries again. A request without messages always
//! passes, so consumers and operators can make room.

mod ledger;

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use warren_env::time::Instant;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;
use warren_queues::quorum::MV11;
use warren_raft::machine::Role;

pub use self::ledger::Shortage;
use self::ledger::{Class, Ledger, Need, Verdict};
use super::hosts::QueueHosts;
use crate::body_id;
use crate::queue_rpc::protocol::{NO_TERM, QueueEvent, QueueItem, QueueRequest, QueuedMessage, ToQueue, ToSession};

/// What a store and a snapshot write for a message besides its content, roughly.
const MESSAGE_OVERHEAD: u64 = 64;
/// How long the reports of the nodes are used before they are read again.
const REPORT_LIFETIME: Duration = Duration::from_millis(50);

/// What this node has recently admitted.
#[derive(Default)]
pub struct DiskAdmission(Mutex<State>);

#[derive(Default)]
struct State {
    ledger: Ledger,
    reports_read_at: Option<Instant>,
}

impl QueueHosts {
    /// The nodes whose disks hold back messages for queues that this node leads.
    pub fn disk_shortages(&self) -> Vec<Shortage> {
        let now = Instant::now();
        self.current_ledger(now).ledger.shortages(now)
    }

    /// Whether the request may go on to its queue. If not, its session has been told.
    pub(super) fn admit_to_disks(&self, to: &ToQueue) -> bool {
        if !to.items.iter().any(QueueItem::has_messages) {
            return true;
        }

        // A follower stores nothing of a request, and refers the session to the leader.
        let class = if to.is_from_outbox { Class::Outbox } else { Class::Publish };
        if self.admit(to.group, class, |need, shares_bodies| add_items(need, &to.items, shares_bodies))
            || self.quorum.role(to.group) == Some(Role::Follower)
        {
            return true;
        }

        let first_seq = to.items.iter().find_map(|item| match item {
            QueueItem::Publishes { first_seq, .. } => Some(*first_seq),
            _ => None,
        });
        let event = QueueEvent::NoRoom { first_seq };
        let refusal = ToSession { session: to.from, group: to.group, leader: self.me, term: NO_TERM, event };
        self.queue_transport.to_session(refusal);
        false
    }

    /// Whether a standby may append `bytes` of its primary's messages to a copy now.
    pub(crate) fn admit_copied(&self, group: GroupId, bytes: u64) -> bool {
        self.admit(group, Class::Publish, |need, _| need.bytes = bytes)
    }

    /// `describe` fills in the need, and is told whether the queue's nodes store shared bodies once.
    fn admit(&self, group: GroupId, class: Class, describe: impl FnOnce(&mut Need, bool)) -> bool {
        // A leader whose node lacks the queue's record knows only of its own disk.
        let queue = self.metadata.projections().peek().queue_of_group(group).map(|queue| queue.record());
        let shares_bodies = queue.as_ref().is_some_and(|queue| {
            queue.kind != QueueKind::Stream && queue.location().is_group() && self.groups.newest_allowed() >= MV11
        });

        let mut need = Need { group, class, bytes: 0, shared_bodies: SmallVec::new() };
        describe(&mut need, shares_bodies);
        if need.bytes == 0 || queue.as_ref().is_some_and(|queue| queue.kind == QueueKind::MqttQos0) {
            return true;
        }

        let stores = |node| node == self.me || queue.as_ref().is_some_and(|queue| queue.is_on(node));
        let backlog = |node| if node == self.me { self.quorum.backlog_bytes() as u64 } else { 0 };
        let now = Instant::now();
        let verdict = self.current_ledger(now).ledger.admit(&need, stores, backlog, now);
        if let Verdict::NewShortage(Shortage { node, needed, room, .. }) = verdict {
            tracing::warn!(
                node = self.queue_transport.name_of(node),
                queue = queue.as_ref().map(|queue| &*queue.name),
                vhost = queue.as_ref().map(|queue| &*queue.vhost),
                needed_bytes = needed,
                room_bytes = room,
                "messages wait for disk space"
            );
        }
        verdict == Verdict::Admitted
    }

    fn current_ledger(&self, now: Instant) -> MutexGuard<'_, State> {
        let mut state = self.disk_admission.0.lock();
        if state.reports_read_at.is_none_or(|at| now.saturating_duration_since(at) >= REPORT_LIFETIME) {
            state.reports_read_at = Some(now);
            state.ledger.update(&self.queue_transport.transport.disk_rooms());
        }
        state
    }
}

fn add_items(need: &mut Need, items: &[QueueItem], shares_bodies: bool) {
    for item in items {
        match item {
            QueueItem::Publishes { messages, .. } => {
                messages.iter().for_each(|message| add_message(need, message, shares_bodies));
            }
            // A commit is refused whole, so its settlements wait with its results.
            QueueItem::Command { request: QueueRequest::Commit(commit), .. } => need.bytes += commit.bytes() as u64,
            QueueItem::Command { .. } | QueueItem::Stat { .. } | QueueItem::Redeliver { .. } | QueueItem::Ended => {}
        }
    }
}

#[inline]
fn add_message(need: &mut Need, QueuedMessage { head, body, .. }: &QueuedMessage, shares_bodies: bool) {
    need.bytes += MESSAGE_OVERHEAD + head.len() as u64;
    match body_id::of_publish(head, body).filter(|_| shares_bodies) {
        Some(id) => need.shared_bodies.push((id, body.len() as u64)),
        None => need.bytes += body.len() as u64,
    }
}
