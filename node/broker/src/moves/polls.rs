//! Notes which queues this node's clients poll, so that a cutover's links can count those clients as consumers.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use warren_proto::ids::GroupId;

/// The queues that were polled since the last [`take`](Self::take).
#[derive(Default)]
pub struct Polls {
    is_enabled: AtomicBool,
    queues: Mutex<BTreeSet<GroupId>>,
}

impl Polls {
    /// Starts or stops noting gets. It is off without a cutover, so that a get takes no lock.
    pub fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Relaxed);
    }

    /// Notes a get, whether or not it finds a message. A look that leaves the messages in the queue is not noted.
    pub fn note(&self, queue: GroupId) {
        if self.is_enabled.load(Relaxed) {
            self.queues.lock().insert(queue);
        }
    }

    /// Empties the set. The service that runs the links calls this several times a second.
    pub fn take(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut *self.queues.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gets_are_noted_only_while_that_is_enabled() {
        let polls = Polls::default();
        polls.note(GroupId(1));
        polls.set_enabled(true);
        polls.note(GroupId(2));
        assert_eq!(polls.take(), BTreeSet::from([GroupId(2)]));
    }
}
