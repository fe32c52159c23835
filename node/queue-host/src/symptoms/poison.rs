//! The queues that keep retrying a message beyond the default delivery limit, because they have no dead-letter exchange.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use warren_proto::ids::GroupId;

/// The queues with poison messages that this node leads.
#[derive(Default)]
pub struct PoisonedQueues(Mutex<BTreeSet<GroupId>>);

impl PoisonedQueues {
    /// Their groups.
    pub fn list(&self) -> Vec<GroupId> {
        self.0.lock().iter().copied().collect()
    }

    pub(crate) fn set(&self, group: GroupId, is_poisoned: bool) {
        let mut groups = self.0.lock();
        if is_poisoned {
            groups.insert(group);
        } else {
            groups.remove(&group);
        }
    }
}
