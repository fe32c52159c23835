//! A classic queue's configuration, as its arguments and policies set it.

use crate::quorum::DeadLetter;

/// A classic queue's effective configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Config {
    /// Ready messages at most.
    pub max_length: Option<u64>,
    /// Body bytes of ready messages at most.
    pub max_length_bytes: Option<u64>,
    /// What the queue does when either length limit is exceeded.
    pub overflow: Overflow,
    /// How long a message may wait, in ms. A change concerns later messages only.
    pub message_ttl_ms: Option<u64>,
    /// How long the queue lives without use, in ms.
    pub expires_ms: Option<u64>,
    /// Where messages go that leave the queue unconsumed. The strategy has no meaning here.
    pub dead_letter: Option<DeadLetter>,
    /// The highest priority; 0 for a plain queue. Never changes.
    pub max_priority: u8,
    /// Whether only one consumer is served at a time. Never changes.
    pub single_active: bool,
    /// How long a consumer may hold a message, in ms, unless it has a timeout of its own.
    pub consumer_timeout_ms: Option<u64>,
}

/// What a queue does when a publish exceeds its length limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Overflow {
    /// The message that would be delivered next is dead-lettered.
    #[default]
    DropHead,
    /// The new message is rejected.
    RejectPublish,
    /// The new message is rejected and dead-lettered.
    RejectPublishDlx,
}

/// How long a consumer may hold a message, in ms. `own_ms` takes precedence, then the queue's timeout, and then
/// `default_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ConsumerTimeout {
    /// What the consumer asked for.
    pub own_ms: Option<u64>,
    /// What its node is configured with.
    pub default_ms: Option<u64>,
}

impl ConsumerTimeout {
    /// When a message that was handed out at `since_ms` is overdue.
    pub(super) fn deadline(self, config: &Config, since_ms: u64) -> u64 {
        since_ms.saturating_add(self.own_ms.or(config.consumer_timeout_ms).or(self.default_ms).unwrap_or(u64::MAX))
    }
}
