//! Decides up to which time a standby lacks nothing.
//!
//! A *checkpoint* is a reading of the primary's metadata at which no deleted queue had letters left. Each message was then
//! in one of its queues. Once all their copies have passed it, its time becomes the *complete time*: each copy has had
//! those messages, and keeps what it has passed on since.
//!
//! The queues and routes that existed at the complete time may hold the only trace of a message. A later deletion of any
//! of them is therefore deferred, and applied with the next checkpoint that is reached.

use std::collections::{BTreeMap, BTreeSet};

use warren_metastore::tree::Op;
use warren_proto::ids::{GroupId, Reference};
use warren_queue_host::standby::{CopyState, QueueProgress};

/// A reading that the copies have yet to pass.
pub struct Checkpoint {
    /// When the reading was requested.
    pub requested_ms: u64,
    /// Its replicated queues, and the time that the copy of each has to pass. At first that is the reading's arrival.
    pub due_ms: BTreeMap<GroupId, u64>,
    /// What they also have to pass unless they are deleted, since a route can be too short-lived to be seen.
    pub all_due_ms: u64,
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

/// The queues that the primary has deleted, as of the latest reading.
#[derive(Default)]
pub struct Deleted {
    /// Those of which the standby has copies.
    pub groups: BTreeSet<GroupId>,
    /// A time by which they had all passed their letters on, if they have.
    pub drained_ms: Option<u64>,
}

/// The queues that a queue's letters can go to, if they are known.
type Targets<'a> = dyn Fn(GroupId) -> Option<BTreeSet<GroupId>> + 'a;

impl Checkpoint {
    /// Takes the progress of a round.
    pub fn advance(&mut self, queues: &[QueueProgress], deleted: &Deleted, targets: &Targets<'_>) -> CheckpointState {
        let queues: Vec<_> = queues.iter().filter(|queue| self.due_ms.contains_key(&queue.group)).collect();
        if queues.len() < self.due_ms.len() {
            return CheckpointState::Missed;
        }

        let mut state = CheckpointState::Reached;
        for queue in queues {
            // A transfer has skipped letters since the reading.
            if queue.fallback_ms.is_some_and(|until_ms| until_ms >= self.requested_ms) {
                return CheckpointState::Missed;
            }

            let is_deleted = deleted.groups.contains(&queue.group);
            let due_ms = self.due_ms[&queue.group].max(if is_deleted { 0 } else { self.all_due_ms });
            // A copy without a leader does not say whether it has skipped any.
            if queue.state != CopyState::NoLocalLeader && queue.as_of_ms > due_ms {
                continue;
            }
            state = CheckpointState::Pending;

            // The copy of a deleted queue gets no further. Its targets pass the deletion in its place, or a steady flow
            // of short-lived queues would stop the complete time.
            let Some(drained_ms) = deleted.drained_ms.filter(|_| is_deleted) else {
                continue;
            };
            let can_pass = |target: &GroupId| self.due_ms.contains_key(target) && !deleted.groups.contains(target);
            let Some(targets) = targets(queue.group).filter(|targets| targets.iter().all(can_pass)) else {
                return CheckpointState::Missed;
            };
            self.due_ms.remove(&queue.group);
            self.due_ms.extend(targets.into_iter().map(|target| (target, drained_ms)));
            self.all_due_ms = drained_ms;
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use super::CheckpointState::*;
    use super::*;

    fn checkpoint() -> Checkpoint {
        let due_ms = BTreeMap::from([(GroupId(1), 110), (GroupId(2), 110)]);
        Checkpoint { requested_ms: 100, due_ms, all_due_ms: 0, revision: Reference(0), deferred: Vec::new() }
    }

    fn copy(group: u64, as_of_ms: u64) -> QueueProgress {
        QueueProgress { group: GroupId(group), as_of_ms, fallback_ms: None, lag_bytes: 0, state: CopyState::Following }
    }

    fn first_deleted(drained_ms: Option<u64>) -> Deleted {
        Deleted { groups: BTreeSet::from([GroupId(1)]), drained_ms }
    }

    fn only(group: u64) -> BTreeSet<GroupId> {
        BTreeSet::from([GroupId(group)])
    }

    #[test]
    fn each_queue_of_the_reading_must_pass_it_without_skipping_letters() {
        let state = |first| checkpoint().advance(&[first, copy(2, 111), copy(3, 0)], &Deleted::default(), &|_| None);
        assert_eq!(state(copy(1, 110)), Pending);
        assert_eq!(state(QueueProgress { state: CopyState::NoLocalLeader, ..copy(1, 111) }), Pending);
        assert_eq!(state(QueueProgress { fallback_ms: Some(99), ..copy(1, 111) }), Reached);
        assert_eq!(state(QueueProgress { fallback_ms: Some(100), ..copy(1, 111) }), Missed);
    }

    #[test]
    fn the_target_of_a_deleted_queue_must_pass_the_end_of_its_drain() {
        let mut checkpoint = checkpoint();
        let rounds = [(None, 150), (None, 160), (Some(200), 190), (Some(210), 200), (Some(220), 201)];
        let states = rounds.map(|(drained_ms, as_of_ms)| {
            checkpoint.advance(&[copy(1, 0), copy(2, as_of_ms)], &first_deleted(drained_ms), &|_| Some(only(2)))
        });
        assert_eq!(states, [Pending, Pending, Pending, Pending, Reached]);
    }

    #[test]
    fn no_unknown_deleted_or_newer_target_stands_in_for_a_deleted_queue() {
        for target in [None, Some(1), Some(3)] {
            let state = |first| {
                checkpoint()
                    .advance(&[first, copy(2, 300), copy(3, 300)], &first_deleted(Some(200)), &|_| target.map(only))
            };
            assert_eq!([state(copy(1, 110)), state(copy(1, 111))], [Missed, Reached]);
        }
    }
}
