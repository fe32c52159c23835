//! Renewing, probing and purging a queue.

use std::time::Duration;

use warren_env::random;
use warren_error::{BrokerError, Failure, not_for_streams};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;

use super::router::{QUEUE_TIMEOUT, QueueRouter};
use crate::queue_rpc::protocol::{QueueEvent, QueueItem, QueueReply, QueueRequest, QueueStats};

/// A queue that does not reply to a probe within this time counts as alive.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl QueueRouter {
    /// Tells a queue that it was declared, and returns its [counts](QueueStats::of_declare); `None` if it is deleted or
    /// about to be.
    #[warren_env::boxed]
    pub async fn renew(&self, target: &QueueTarget, timeout: Duration) -> Result<Option<QueueStats>, BrokerError> {
        let reply = self
            .ask_queue(self.nobody(), target, &[], timeout, |correlation| QueueItem::Stat { correlation, renew: true })
            .await;
        match reply.map(|reply| reply.event) {
            Ok(QueueEvent::Stats { stats, .. }) => Ok(Some(*stats)),
            Ok(QueueEvent::Replied { reply: QueueReply::NotFound, .. }) => Ok(None),
            Ok(other) => Err(unexpected(&other)),
            Err(_) if !self.metadata.has_queue(target.group) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether a queue is deleted or has irrevocably decided to be.
    #[warren_env::boxed]
    pub async fn is_being_deleted(&self, target: &QueueTarget) -> bool {
        let decided =
            matches!(self.command(target, QueueRequest::Probe, PROBE_TIMEOUT).await, Ok(QueueReply::NotFound));
        decided || !self.metadata.has_queue(target.group)
    }

    /// Drops a queue's ready messages, at most once. Returns how many.
    #[warren_env::boxed]
    pub async fn purge(&self, target: &QueueTarget) -> Result<u64, BrokerError> {
        if target.kind == QueueKind::Stream {
            return Err(not_for_streams("queue.purge", &target.vhost, &target.name));
        }

        match self.command(target, QueueRequest::PurgeOnce { id: random::id() }, QUEUE_TIMEOUT).await? {
            QueueReply::Purged { count } => Ok(count),
            other => Err(unexpected(&other)),
        }
    }

    async fn command(
        &self,
        target: &QueueTarget,
        request: QueueRequest,
        timeout: Duration,
    ) -> Result<QueueReply, BrokerError> {
        let item = |correlation| QueueItem::Command { correlation, request: request.clone() };
        match self.ask_queue(self.nobody(), target, &[], timeout, item).await?.event {
            QueueEvent::Replied { reply, .. } => Ok(reply),
            other => Err(unexpected(&other)),
        }
    }
}

fn unexpected(reply: &dyn std::fmt::Debug) -> BrokerError {
    BrokerError::from(Failure::UnexpectedReply { from: "queue", reply: format!("{reply:?}") })
}
