//! The queues whose leadership has passed from another node to this one.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use warren_proto::ids::{GroupId, NodeId};

/// Takeovers since they were last collected. It has one entry for each local replica at most.
#[derive(Default)]
pub struct Takeovers(Mutex<BTreeMap<GroupId, NodeId>>);

impl Takeovers {
    pub(crate) fn add(&self, group: GroupId, from: NodeId) {
        self.0.lock().insert(group, from);
    }

    /// Each queue with the node that led it before.
    pub fn take(&self) -> BTreeMap<GroupId, NodeId> {
        std::mem::take(&mut *self.0.lock())
    }
}
