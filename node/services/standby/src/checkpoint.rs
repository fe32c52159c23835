//! Decides up to which time a standby lacks nothing.
//!
//! A *checkpoint* is a reading of the primary's metadata at which no deleted queue had letters left. Each message was then
//! in one of its queues. Once all their copies have passed it, its time becomes the *complete time*: each copy has had
//! those messages, and keeps what it has passed on since.
//!
//! The queues and routes that existed at the complete time may hold the only trace of a message. A later deletion of any
//! of them is therefore deferred, and applied with the next checkpoint that is reached.

use std::collections::BTreeSet;

use warren_metastore::tree::Op;
use warren_proto::ids::{GroupId, Reference};
use warren_queue_host::standby::{CopyState, QueueProgress};

/// A reading that the copies have yet to pass.
pub struct Checkpoint {
    /// The primary's state is from between these two times.
    pub requested_ms: u64,
    pub received_ms: u64,
    /// What the copies of queues that still exist have to pass. At first it is `received_ms`.
    pub due_ms: u64,
    /// The replicated queues of the reading.
    pub groups: BTreeSet<GroupId>,
    /// The revision of the local metadata that had all of its records.
    pub revision: Reference,
    /// Commands that remove what the reading no longer has.
    pub deferred: Vec<Vec<Op>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckpointState {
    Pending,
    Reached,
    /// A copy will never have its queue's state of that time, so a later reading takes its place.
    Missed,
}

/// What has become of a queue on the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Original {
    Exists,
    /// It had no dead-letter exchange, so its messages went with it.
    Deleted,
    /// It may have passed messages on first.
    DeletedSource,
}

impl Checkpoint {
    /// Takes the progress of a round.
    pub fn advance(
        &mut self,
        queues: &[QueueProgress],
        original: &dyn Fn(GroupId) -> Original,
        now_ms: u64,
    ) -> CheckpointState {
        let queues: Vec<_> = queues.iter().filter(|queue| self.groups.contains(&queue.group)).collect();
        if queues.len() < self.groups.len() {
            return CheckpointState::Missed;
        }

        let mut state = CheckpointState::Reached;
        for queue in queues {
            // A transfer has skipped letters since the reading.
            if queue.fallback_ms.is_some_and(|until_ms| until_ms >= self.requested_ms) {
                return CheckpointState::Missed;
            }

            // A copy without a leader does not say whether it has skipped any.
            let has_passed = |time_ms: u64| queue.state != CopyState::NoLocalLeader && queue.as_of_ms > time_ms;
            match original(queue.group) {
                Original::Exists if has_passed(self.due_ms) => {}
                Original::Exists => state = CheckpointState::Pending,
                Original::Deleted | Original::DeletedSource if has_passed(self.received_ms) => {}
                Original::DeletedSource => return CheckpointState::Missed,
                // A steady flow of short-lived queues must not stop the complete time. The others pass the deletion
                // instead, in case its messages were moved to them.
                Original::Deleted => {
                    self.groups.remove(&queue.group);
                    self.due_ms = self.due_ms.max(now_ms);
                    state = CheckpointState::Pending;
                }
            }
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use super::CheckpointState::*;
    use super::*;

    const FIRST: GroupId = GroupId(1);

    fn checkpoint() -> Checkpoint {
        let groups = BTreeSet::from([FIRST, GroupId(2)]);
        Checkpoint {
            requested_ms: 100,
            received_ms: 110,
            due_ms: 110,
            groups,
            revision: Reference(0),
            deferred: Vec::new(),
        }
    }

    fn copy(group: u64, as_of_ms: u64) -> QueueProgress {
        QueueProgress { group: GroupId(group), as_of_ms, fallback_ms: None, lag_bytes: 0, state: CopyState::Following }
    }

    fn first_is(original: Original) -> impl Fn(GroupId) -> Original {
        move |group| if group == FIRST { original } else { Original::Exists }
    }

    #[test]
    fn each_queue_of_the_reading_must_pass_it_without_skipping_letters() {
        let state = |first| checkpoint().advance(&[first, copy(2, 111), copy(3, 0)], &|_| Original::Exists, 200);
        assert_eq!(state(copy(1, 110)), Pending);
        assert_eq!(state(QueueProgress { state: CopyState::NoLocalLeader, ..copy(1, 111) }), Pending);
        assert_eq!(state(QueueProgress { fallback_ms: Some(99), ..copy(1, 111) }), Reached);
        assert_eq!(state(QueueProgress { fallback_ms: Some(100), ..copy(1, 111) }), Missed);
    }

    #[test]
    fn a_source_that_is_deleted_before_its_copy_has_passed_spoils_the_checkpoint() {
        let state = |first| checkpoint().advance(&[first, copy(2, 300)], &first_is(Original::DeletedSource), 200);
        assert_eq!([state(copy(1, 110)), state(copy(1, 111))], [Missed, Reached]);
    }

    #[test]
    fn any_other_deleted_queue_only_makes_the_rest_pass_its_deletion() {
        let mut checkpoint = checkpoint();
        let original = first_is(Original::Deleted);
        let states = [150, 200, 201].map(|ms| checkpoint.advance(&[copy(1, 0), copy(2, ms)], &original, ms + 50));
        assert_eq!(states, [Pending, Pending, Reached]);
    }
}
