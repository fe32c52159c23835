//! Tells a tool what a queue has, and what may have removed the rest.

use warren_broker::moves::queue_config;
use warren_broker::node::QUEUE_TIMEOUT;
use warren_management::Result;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;

use super::Node;
use crate::protocol::Start;
use crate::{QueueName, Reply};

impl Node {
    pub(super) async fn count(&self, queue: &QueueName) -> Result<Reply> {
        let target = self.target(queue).await?;
        let starts = match target.kind {
            QueueKind::Classic | QueueKind::Quorum => vec![self.state_of(&target).await],
            QueueKind::Stream | QueueKind::MqttQos0 => Vec::new(),
        };
        Ok(Reply { starts, ..Reply::default() })
    }

    /// It has no depth if the queue does not answer.
    pub(super) async fn state_of(&self, target: &QueueTarget) -> Start {
        let stats = self.broker.queue_stats(target, QUEUE_TIMEOUT).await.ok();
        let config = queue_config(&self.broker, target);
        Start {
            has_begun: false,
            pages: 0,
            depth: stats.as_ref().map(|stats| stats.messages()),
            has_consumers: stats.is_some_and(|stats| stats.consumer_count() > 0),
            message_ttl_ms: config.message_ttl_ms,
            is_unlimited: config.max_length.or(config.max_length_bytes).is_none(),
            is_holding: target.record().holds_for().is_some(),
        }
    }
}
