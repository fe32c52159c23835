//! Lets a backup see the messages that move between queues while it runs.
//!
//! A backup reads queues one after another, and would miss a message that moves from an unread queue to one that it has
//! already read. While the backup holds a lease, an outbox retains the messages that it has passed on, and a
//! [scan](crate::queue::scan) lists them with the queue's own messages.

use std::sync::Arc;
use std::time::Duration;

use warren_cluster::clock::now_ms;
use warren_proto::ids::GroupId;
use warren_queues::outbox::Step;

use super::source::{Call, Page, Query, Source};
use crate::queue::group::member_source;
use crate::queue::hosts::QueueHosts;

/// How long a leader may take to commit a lease.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why a lease was not taken, renewed or ended. A lease makes an outbox retain forwarded messages for a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// The change may have been made all the same. Ask the queue's leader again.
    #[error("this node does not lead the queue")]
    Unavailable,
}

impl QueueHosts {
    /// Makes the lease `id` on a queue's outbox last for `ttl` from now; zero ends it. Returns whether it was held
    /// until now.
    ///
    /// A lease outlasts a change of leader, but neither a classic queue's restart nor the start or end of its
    /// mirroring.
    #[warren_env::boxed]
    pub async fn lease_outbox(&self, group: GroupId, id: u64, ttl: Duration) -> Result<bool, LeaseError> {
        let source = self.outbox_source(group)?;
        let held_until_ms = call(&source, Vec::new()).await?.summary.leases.get(&id).copied();

        let until_ms = (!ttl.is_zero()).then(|| now_ms().saturating_add(ttl.as_millis() as u64));
        call(&source, vec![Step::Lease { id, until_ms }]).await?;

        // Compare with the current time, because the worker may have removed the lease between the two calls if it had
        // expired.
        Ok(held_until_ms.is_some_and(|until_ms| now_ms() < until_ms))
    }

    pub(super) fn outbox_source(&self, group: GroupId) -> Result<Arc<dyn Source>, LeaseError> {
        if let Some(source) = self.classic.outbox_source(group) {
            return Ok(source);
        }
        match self.quorum.status(group) {
            None => Err(LeaseError::Unavailable),
            Some(_) => Ok(member_source(&self.groups, group)),
        }
    }
}

pub(super) async fn call(source: &Arc<dyn Source>, steps: Vec<Step>) -> Result<Page, LeaseError> {
    let page = tokio::time::timeout(TIMEOUT, Call::send(source, steps, Query::default())).await;
    page.ok().and_then(Result::ok).ok_or(LeaseError::Unavailable)
}
