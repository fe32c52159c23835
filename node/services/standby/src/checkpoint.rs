//! Decides up to which time a standby has all of the primary's messages.
//!
//! A *checkpoint* is a reading of the primary's metadata at which no deleted queue still had dead letters to pass on.
//! Each message was then in one of the queues in that reading. Once the copies of all these queues have caught up with
//! the checkpoint, its time becomes the *complete time*: each copy has received those messages, and retains the ones
//! that have moved to other queues since.
//!
//! The queues and routes that existed at the complete time may hold the only trace of a message. A later deletion of
//! any of them is therefore deferred, and applied with the next checkpoint that is reached.

use std::collections::BTreeMap;

use warren_metastore::tree::Op;
use warren_proto::ids::{GroupId, Reference};
use warren_queue_host::standby::{CopyState, Outflow, QueueProgress};

/// A reading that the copies have yet to pass.
pub struct Checkpoint {
    /// When the reading was requested.
    pub requested_ms: u64,
    /// Its replicated queues, and the time that the copy of each has to pass. At first that is the reading's arrival.
    pub due_ms: BTreeMap<GroupId, u64>,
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

/// What a reading says of the deleted queues that it was asked about.
#[derive(Default)]
pub struct Deleted {
    /// `None` if the queue's messages may have gone anywhere.
    pub outflows: BTreeMap<GroupId, Option<Outflow>>,
    /// When the reading arrived.
    pub received_ms: u64,
}

impl Checkpoint {
    /// Takes the progress of a round.
    pub fn advance(&mut self, queues: &[QueueProgress], deleted: &Deleted) -> CheckpointState {
        let queues: Vec<_> = queues.iter().filter(|queue| self.due_ms.contains_key(&queue.group)).collect();
        if queues.len() < self.due_ms.len() {
            return CheckpointState::Missed;
        }

        let mut state = CheckpointState::Reached;
        for queue in queues {
            // The checkpoint cannot be reached if this copy has since caught up by a state transfer that skipped
            // messages which left for other queues.
            if queue.fallback_ms.is_some_and(|until_ms| until_ms >= self.requested_ms) {
                return CheckpointState::Missed;
            }

            // Count a copy as caught up only if it has a leader. Without one, it does not report whether a transfer has
            // skipped messages.
            if queue.state != CopyState::NoLocalLeader && queue.as_of_ms > self.due_ms[&queue.group] {
                continue;
            }
            state = CheckpointState::Pending;

            // The copy of a deleted queue never catches up. Wait instead for the queues that received its dead letters
            // to reach the time of the deletion. Otherwise a steady flow of short-lived queues would stop the complete
            // time.
            let targets = match deleted.outflows.get(&queue.group) {
                None | Some(Some(Outflow { is_pending: true, .. })) => continue,
                Some(Some(outflow)) => outflow.targets.iter().copied().map(GroupId),
                Some(None) => return CheckpointState::Missed,
            };
            let can_pass =
                |target: GroupId| self.due_ms.contains_key(&target) && !deleted.outflows.contains_key(&target);
            if !targets.clone().all(can_pass) {
                return CheckpointState::Missed;
            }
            self.due_ms.remove(&queue.group);
            self.due_ms.extend(targets.map(|target| (target, deleted.received_ms)));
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
        Checkpoint { requested_ms: 100, due_ms, revision: Reference(0), deferred: Vec::new() }
    }

    fn copy(group: u64, as_of_ms: u64) -> QueueProgress {
        QueueProgress { group: GroupId(group), as_of_ms, fallback_ms: None, lag_bytes: 0, state: CopyState::Following }
    }

    fn first_deleted(target: Option<u64>, is_pending: bool, received_ms: u64) -> Deleted {
        let outflow = target.map(|target| Outflow { is_pending, targets: vec![target] });
        Deleted { outflows: BTreeMap::from([(GroupId(1), outflow)]), received_ms }
    }

    #[test]
    fn each_queue_of_the_reading_must_pass_it_without_skipping_letters() {
        let state = |first| checkpoint().advance(&[first, copy(2, 111), copy(3, 0)], &Deleted::default());
        assert_eq!(state(copy(1, 110)), Pending);
        assert_eq!(state(QueueProgress { state: CopyState::NoLocalLeader, ..copy(1, 111) }), Pending);
        assert_eq!(state(QueueProgress { fallback_ms: Some(99), ..copy(1, 111) }), Reached);
        assert_eq!(state(QueueProgress { fallback_ms: Some(100), ..copy(1, 111) }), Missed);
    }

    #[test]
    fn the_target_of_a_deleted_queue_must_pass_the_end_of_its_drain() {
        let mut checkpoint = checkpoint();
        let rounds = [(160, 150), (170, 160), (200, 190), (210, 200), (220, 201)];
        let states = rounds.map(|(received_ms, as_of_ms)| {
            checkpoint
                .advance(&[copy(1, 0), copy(2, as_of_ms)], &first_deleted(Some(2), received_ms < 200, received_ms))
        });
        assert_eq!(states, [Pending, Pending, Pending, Pending, Reached]);
    }

    #[test]
    fn no_unknown_deleted_or_newer_target_stands_in_for_a_deleted_queue() {
        for target in [None, Some(1), Some(3)] {
            let state =
                |first| checkpoint().advance(&[first, copy(2, 300), copy(3, 300)], &first_deleted(target, false, 200));
            assert_eq!([state(copy(1, 110)), state(copy(1, 111))], [Missed, Reached]);
        }
    }
}
