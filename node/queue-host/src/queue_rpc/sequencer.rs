//! The queue's end of its sessions' ordered streams: it refuses a request whose predecessor did not get through.
//!
//! A session sends requests without waiting for replies, and any of them may be lost or refused. Publishes have
//! sequence numbers in the queue's machine, but commands have none, so the machine would not notice a missing
//! acknowledgement.
//!
//! Nothing here is stored or replicated. Within one term, a Raft entry commits only if all before it do, so it is
//! enough that the leader appends requests in order. It is always safe to forget a session: its next chained request is
//! refused, and it resends from its oldest unanswered operation in a request that needs no predecessor.

use rustc_hash::FxHashMap;
use warren_proto::ids::SessionRef;

use super::protocol::{QueueItem, QueueRequest, ToQueue};

/// Sessions that are remembered however long they have been silent.
const MIN_SESSIONS: usize = 16;
/// Beyond [`MIN_SESSIONS`], a sweep forgets the sessions that have been silent for this long. By then they have had a
/// reply, or have sent everything again.
const IDLE_MS: u64 = 10_000;

/// The last request that a queue accepted from each session.
#[derive(Debug, Default)]
pub(crate) struct Sequencer {
    accepted: FxHashMap<SessionRef, Accepted>,
    /// The number of sessions after the last sweep. The next sweep waits until that has doubled, which keeps the
    /// amortised cost of a request constant.
    swept_to: usize,
}

#[derive(Debug)]
struct Accepted {
    number: u64,
    at_ms: u64,
}

impl Sequencer {
    /// Whether a request is in order. The caller then carries out all of it, or calls [`reset`](Self::reset).
    pub fn admit(&mut self, request: &ToQueue, now_ms: u64) -> bool {
        let Some(position) = request.position else { return true };
        let session = SessionRef { id: position.session, ..request.from };
        let precedes = |last: &Accepted| last.number.wrapping_add(1) == position.number;
        if position.chained && !self.accepted.get(&session).is_some_and(precedes) {
            return false;
        }

        if let Some(QueueItem::Command { request: QueueRequest::SessionGone { .. }, .. }) = request.items.last() {
            self.accepted.remove(&session);
        } else {
            self.accepted.insert(session, Accepted { number: position.number, at_ms: now_ms });
        }

        // Sweep out idle sessions, because those of a crashed node never send `SessionGone`.
        if self.accepted.len() > MIN_SESSIONS.max(2 * self.swept_to) {
            self.accepted.retain(|_, last| now_ms.saturating_sub(last.at_ms) < IDLE_MS);
            self.swept_to = self.accepted.len();
        }
        true
    }

    /// Forgets all sessions. Call it when accepted requests may have been lost, because their entry was not appended or
    /// the term has ended.
    pub fn reset(&mut self) {
        *self = Sequencer::default();
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::ids::GroupId;

    use super::*;
    use crate::queue_rpc::protocol::Position;

    fn request(session: u64, number: u64, chained: bool) -> ToQueue {
        let position = Some(Position { session, number, chained });
        ToQueue { position, ..ToQueue::new(GroupId(7), SessionRef::default(), Vec::new()) }
    }

    #[test]
    fn requests_behind_a_gap_are_refused_until_the_session_starts_over() {
        let mut sequencer = Sequencer::default();
        let requests = [(1, false), (2, true), (4, true), (5, true), (6, false), (7, true)];
        let admitted = requests.map(|(number, chained)| sequencer.admit(&request(1, number, chained), 0));
        assert_eq!(admitted, [true, true, false, false, true, true]);
    }

    #[test]
    fn silent_sessions_are_forgotten_and_an_active_one_is_not() {
        let mut sequencer = Sequencer::default();
        for second in 1..1000 {
            assert!(sequencer.admit(&request(0, second, second > 1), second * 1000));
            assert!(sequencer.admit(&request(second, 1, false), second * 1000));
            assert!(sequencer.accepted.len() <= 2 * MIN_SESSIONS);
        }
    }
}
