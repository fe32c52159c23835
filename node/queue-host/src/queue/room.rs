//! Tells the [outboxes](crate::outbox) whose messages a full queue has refused when to try again.
//!
//! A queue that blocks its publishers tells them when it has room. This is the same notice for a queue that refuses
//! each publish instead. It is only a hint: an outbox that misses it tries again after a pause.

use warren_proto::ids::SessionRef;

use crate::queue_rpc::protocol::QueueEvent;

/// The notice of room.
pub(super) const NOTICE: QueueEvent = QueueEvent::Status { reject: false };
/// Bounds the list of a queue that stays full while its sources' workers come and go.
const MAX_WAITERS: usize = 1024;

/// The sessions of the outboxes that wait for room in one queue.
#[derive(Default)]
pub(super) struct RoomWaiters {
    sessions: Vec<SessionRef>,
    /// The queue's length when it was last reported.
    length: u64,
}

impl RoomWaiters {
    /// Notes that the queue has refused an outbox's message at this length.
    pub fn add(&mut self, session: SessionRef, length: u64) {
        self.length = self.length.max(length);
        if !self.sessions.contains(&session) {
            if self.sessions.len() == MAX_WAITERS {
                self.sessions.remove(0);
            }
            self.sessions.push(session);
        }
    }

    /// Takes the sessions that are owed the [`NOTICE`] at the queue's new length: the one that has waited longest for
    /// each message that has left, or all once the queue is empty. Waking all for each message would cost a refusal for
    /// each source.
    #[inline]
    pub fn take_due(&mut self, length: u64) -> impl Iterator<Item = SessionRef> {
        let freed = std::mem::replace(&mut self.length, length).saturating_sub(length);
        let due = if freed > 0 && length == 0 { usize::MAX } else { freed as usize };
        self.sessions.drain(..due.min(self.sessions.len()))
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::ids::NodeId;

    use super::*;

    #[test]
    fn outboxes_take_turns_as_messages_leave() {
        let mut waiters = RoomWaiters::default();
        for id in [1, 2, 1, 3, 4] {
            waiters.add(SessionRef { node: NodeId(1), incarnation: 1, id }, 2);
        }
        let woken = [2, 1, 1, 0].map(|length| Vec::from_iter(waiters.take_due(length).map(|session| session.id)));
        assert_eq!(woken, [vec![], vec![1], vec![], vec![2, 3, 4]]);
    }
}
