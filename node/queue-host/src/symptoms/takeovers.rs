//! The queues whose leadership has passed from another node to this one.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use warren_proto::ids::{GroupId, NodeId};

/// The queues that this node has come to lead since the list was last collected. At most one entry per local replica.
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
