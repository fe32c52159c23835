//! Keeps a leader from undoing a change of arguments or policies that its node has not applied.
//!
//! A member can have its queue's whole log and still be behind in the metadata, or have legacy tables that have diverged.
//! If it then led, it would bring back a former length limit or retention, and drop the messages beyond it.

use warren_cluster::metadata::Authority;
use warren_env::time::Instant;
use warren_proto::ids::Reference;
use warren_raft::machine::GroupCx;

use super::group::GroupContext;

/// A leader's wait until its node has applied the metadata that it had heard of when the term began. On the legacy
/// store, the leader also waits until the node's tables may decide the queue's settings.
pub(crate) struct MetadataWait {
    /// It never rises, because a slow node among constant declarations is always behind. `None` ends the wait.
    awaited: Option<Reference>,
    /// The time of the leader's first check, which is after its election.
    since: Option<Instant>,
    /// The result of the last check.
    authority: Authority,
}

impl Default for MetadataWait {
    fn default() -> Self {
        MetadataWait { awaited: Some(Reference(u64::MAX)), since: None, authority: Authority::Decide }
    }
}

impl MetadataWait {
    /// Whether the leader may take its queue's settings from this node's metadata. On the legacy store, a forced boot can
    /// make the leader wait again.
    pub fn check(&mut self, context: &GroupContext, cx: &GroupCx<'_>) -> Authority {
        self.awaited = self.awaited.and_then(|limit| context.metadata.missing_revision(cx.group, limit));

        // A queue's first leader has no predecessor whose settings it could undo.
        let since = (cx.term > 1).then(|| *self.since.get_or_insert_with(Instant::now));
        self.authority = match self.awaited {
            Some(_) => Authority::Keep,
            None => context.metadata.authority_over(cx.group, since),
        };
        self.authority
    }

    /// Whether the wait has ended since the last check.
    pub fn has_advanced(&mut self, context: &GroupContext, cx: &GroupCx<'_>) -> bool {
        self.is_waiting() && self.check(context, cx) == Authority::Decide
    }

    /// Whether the leader has to check again, because the last check gave [`Authority::Keep`].
    pub fn is_waiting(&self) -> bool {
        self.authority != Authority::Decide
    }
}
