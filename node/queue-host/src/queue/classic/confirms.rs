//! A queue's confirms that wait for the store.
//!
//! A confirm is sent once the store has written its messages, or once the store no longer has any of them. Nothing can
//! lose a message that a consumer has acknowledged, so a publisher whose consumers keep up does not wait for the disk.

use std::collections::VecDeque;

use smallvec::SmallVec;
use warren_proto::ids::SessionRef;

use crate::queue_rpc::protocol::EnqueueOutcome;

/// The most confirms that are sent ahead of their writes. Each leaves a callback in the store, so a stalled disk has to
/// stop the publishers in the end.
const MAX_AHEAD: usize = 256;
/// The most unused room that an empty list keeps.
const KEPT_CAPACITY: usize = 4;

/// First and last sequence number of each run of publishes with the same outcome.
pub(super) type OutcomeRuns = SmallVec<(u64, u64, EnqueueOutcome), 1>;

/// The reply to one request with publishes.
pub(super) struct Confirm {
    pub session: SessionRef,
    pub outcomes: OutcomeRuns,
    /// The messages that it vouches for have positions below this.
    pub end: u64,
}

/// The confirms leave in the order in which they came.
///
/// Invariant: the store has one callback for each confirm in `waiting`, behind `ahead` others.
#[derive(Default)]
pub(super) struct Confirms {
    waiting: VecDeque<Confirm>,
    ahead: usize,
}

impl Confirms {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The caller then gives the store a callback that calls [`take_written`](Self::take_written).
    pub fn push(&mut self, confirm: Confirm) {
        self.waiting.push_back(confirm);
    }

    /// The confirm of the oldest callback, unless it was sent ahead.
    pub fn take_written(&mut self) -> Option<Confirm> {
        let confirm = if self.ahead == 0 { self.waiting.pop_front() } else { None };
        self.ahead = self.ahead.saturating_sub(1);
        if self.waiting.is_empty() {
            self.waiting.shrink_to(KEPT_CAPACITY);
        }
        confirm
    }

    /// The next confirm, if all its messages have left a queue whose oldest is at `first_position`.
    pub fn take_removed(&mut self, first_position: Option<u64>) -> Option<Confirm> {
        let may_go_ahead = self.ahead < MAX_AHEAD;
        let is_removed = |confirm: &mut Confirm| first_position.is_none_or(|first| confirm.end <= first);
        self.waiting.pop_front_if(|confirm| may_go_ahead && is_removed(confirm)).inspect(|_| self.ahead += 1)
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::ids::NodeId;

    use super::*;

    fn waiting(ends: impl IntoIterator<Item = u64>) -> Confirms {
        let mut confirms = Confirms::default();
        for end in ends {
            let session = SessionRef { node: NodeId(1), incarnation: 1, id: 1 };
            confirms.push(Confirm { session, outcomes: OutcomeRuns::new(), end });
        }
        confirms
    }

    #[test]
    fn a_confirm_that_went_ahead_does_not_let_its_write_confirm_the_next() {
        let mut confirms = waiting([10, 20]);
        let removed = [9, 15, 15].map(|first| confirms.take_removed(Some(first)).map(|confirm| confirm.end));
        assert_eq!(removed, [None, Some(10), None]);
        assert_eq!([(); 2].map(|()| confirms.take_written().map(|confirm| confirm.end)), [None, Some(20)]);
    }

    #[test]
    fn a_stalled_disk_stops_the_confirms_in_the_end() {
        let mut confirms = waiting(1..1000);
        assert_eq!(std::iter::from_fn(|| confirms.take_removed(None)).count(), MAX_AHEAD);
    }
}
