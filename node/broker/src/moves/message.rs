//! A message on its way from one queue to another.

use warren_cluster::clock;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Hold, QueueKind};
use warren_proto::amqp091::PropertiesRef;
use warren_proto::message::directives::Directives;
use warren_proto::message::{Content, Message, Record};
use warren_queue_host::queue::put::Mark;
use warren_queues::Put;

use crate::{Attributes, QueuedMessage};

/// Some 4,000 years from now. A tool may name any time, and the queue must be able to add to it.
const LATEST_DUE_MS: u64 = 1 << 47;

/// A message with what its last queue knew of it. Times are by the wall clock, in ms since 1970.
pub struct Moved {
    /// As it was stored.
    pub message: Message,
    /// Its failed deliveries.
    pub delivery_count: u32,
    /// Without it, its time to live starts anew.
    pub expires_at: Option<u64>,
    /// Without it, it is ready, whatever delay its headers ask for.
    pub due_at: Option<u64>,
}

impl Moved {
    /// A message of which nothing is known except that it was ready for delivery.
    pub fn ready(message: Message) -> Self {
        Moved { message, delivery_count: 0, expires_at: None, due_at: None }
    }

    /// Gives a message without a due time the one that a publish to `target` would get now.
    pub fn with_asked_delay(self, target: &QueueTarget, now_ms: u64) -> Self {
        let asked = Directives::of(self.message.head()).unwrap_or_default();
        let delay_ms = match Hold::of_queue(&target.name, target.kind) {
            None => asked.queue_delay_ms(|| now_ms),
            Some(Hold::Delay) => asked.exchange_delay_ms(),
            Some(Hold::Deduplication) => None,
        };
        let asked_at = delay_ms.filter(|_| target.kind == QueueKind::Quorum).map(|ms| now_ms + ms);
        Moved { due_at: self.due_at.or(asked_at), ..self }
    }

    /// What a session publishes to put it into a queue of this kind.
    pub fn into_put(self, kind: QueueKind, put: Put, now_ms: u64) -> QueuedMessage {
        let Moved { message, delivery_count, expires_at, due_at } = self;
        // A delayed message's time to live starts when it is due, however late that is noticed.
        let left_ms = |at: u64| at.saturating_sub(due_at.unwrap_or(now_ms));
        let ttl_ms = expires_at.map(left_ms).or_else(|| message.expiration_ms());
        let attributes = Attributes { delivery_count, priority: message.priority(), ttl_ms };

        let due_at_ms = due_at.map_or(0, |at| clock::from_wall(at.min(LATEST_DUE_MS)));
        let (head, body) = message.into_parts();
        let head = match kind {
            QueueKind::Classic | QueueKind::Quorum => Mark { due_at_ms, put }.prefix(&head),
            QueueKind::Stream | QueueKind::MqttQos0 => head,
        };
        QueuedMessage { head, body, attributes }
    }
}

/// Whether consumers could read a message whose stored form comes from outside.
pub fn is_deliverable(message: &Message) -> bool {
    match message.content() {
        Content::Amqp091(block) => PropertiesRef::parse(block).is_ok(),
        _ => {
            message.body().is_empty()
                || Record::parse(message.body())
                    .sections
                    .is_some_and(|sections| sections.body.len() == message.body_size())
        }
    }
}
