//! Decides which dropped publishes without a confirm their publisher has to hear of.

use std::sync::Arc;

use warren_proto::ids::GroupId;

use super::confirms::Cause;
use crate::direct_reply::NO_QUEUE;
use crate::queue_rpc::router::QueueRouter;
use crate::session::ordered::has_only_qos0_subscribers;

/// Why the broker gave up a publish that has no confirm. Ending the channel is the only way to tell its client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DroppedPublish {
    /// The queue has one copy, and its node is gone or has restarted.
    #[error("a publish without a confirm was dropped: queue '{queue}' in vhost '{vhost}' is unavailable")]
    QueueUnavailable {
        /// The queue's name.
        queue: Arc<str>,
        /// Its virtual host.
        vhost: Arc<str>,
    },
    /// A disk of the queue can never take the message. A publisher with confirms is told too, since a retry is futile.
    #[error("the message is too large for a disk of queue '{queue}' in vhost '{vhost}'")]
    TooLarge {
        /// The queue's name.
        queue: Arc<str>,
        /// Its virtual host.
        vhost: Arc<str>,
    },
    /// This node knew no route, and could not catch up with the metadata.
    #[error("a publish without a confirm was dropped: this node knows no route for it, and reaches no majority")]
    NoMajority,
}

impl DroppedPublish {
    /// `None` if the drop follows from a rule of the queue's owner: a length limit, a deletion, QoS 0, or a queue that
    /// ends with its node. One such subscriber must not interrupt the publishers of all others.
    pub fn of(router: &QueueRouter, group: GroupId, cause: Cause) -> Option<Self> {
        match cause {
            Cause::Full | Cause::Deleted => return None,
            Cause::Unavailable if group == NO_QUEUE => return Some(DroppedPublish::NoMajority),
            Cause::Unavailable | Cause::TooLarge => {}
        }

        let view = router.metadata().projections().peek();
        let queue = view.queue_of_group(group)?;
        if cause == Cause::TooLarge {
            return Some(DroppedPublish::TooLarge { queue: Arc::clone(&queue.name), vhost: Arc::clone(&queue.vhost) });
        }

        let record = queue.record();
        let must_arrive = record.durable && record.exclusive_owner.is_none() && !has_only_qos0_subscribers(queue);
        must_arrive.then(|| DroppedPublish::QueueUnavailable {
            queue: Arc::clone(&queue.name),
            vhost: Arc::clone(&queue.vhost),
        })
    }
}
