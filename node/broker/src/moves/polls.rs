//! Notes which queues this node's clients poll, so that a cutover's links can count those clients as consumers.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use warren_proto::ids::GroupId;

/// The queues that were polled since the last [`take`](Self::take).
#[derive(Default)]
pub struct Polls(Mutex<BTreeSet<GroupId>>);

impl Polls {
    /// Notes a get, whether or not it finds a message. A look that leaves the messages in the queue is not noted.
    pub fn note(&self, queue: GroupId) {
        self.0.lock().insert(queue);
    }

    /// Empties the set. The service that runs the links calls this several times a second.
    pub fn take(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut *self.0.lock())
    }
}
