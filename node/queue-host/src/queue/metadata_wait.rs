//! Keeps a new leader from undoing a change of arguments or policies that its node has not applied yet.
//!
//! A member can have its queue's whole log and still be behind in the metadata. If it then led, it would bring back a
//! former length limit or retention, and drop the messages beyond it.

use warren_proto::ids::{GroupId, Reference};

use super::group::GroupContext;

/// A leader's wait for the metadata that its node had heard of when the term began.
pub(super) struct MetadataWait {
    /// It never rises, because a slow node among constant declarations is always behind. `None` ends the wait.
    awaited: Option<Reference>,
}

impl Default for MetadataWait {
    fn default() -> Self {
        MetadataWait { awaited: Some(Reference(u64::MAX)) }
    }
}

impl MetadataWait {
    /// Whether the leader may take its queue's settings from this node's metadata.
    pub fn is_over(&mut self, context: &GroupContext, group: GroupId) -> bool {
        self.awaited = self.awaited.and_then(|limit| context.metadata.missing_revision(group, limit));
        self.awaited.is_none()
    }
}
