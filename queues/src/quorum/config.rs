//! A quorum queue's configuration, as its arguments and policies set it.

use warren_proto::ids::MachineVersion;

use super::version::MV10;

/// A queue's effective configuration. Every member must start from the same one; later changes come through the log
/// ([`Command::UpdateConfig`](super::Command::UpdateConfig)).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// A returned message leaves the queue when its count exceeds this; `None` = never.
    pub delivery_limit: Option<u32>,
    /// Takes the place of the default delivery limit in a queue without a dead-letter exchange. A message that has failed
    /// more often stays, waits a moment after each failure, and then goes behind the ready messages. From version 10.
    pub keeps_poison: bool,
    /// How long a consumer that is cut off keeps its messages, in ms.
    pub consumer_disconnected_timeout_ms: u64,
    /// How long a consumer may hold a message, in ms, if it does not say so itself; `None` = as its node is configured.
    pub consumer_timeout_ms: Option<u64>,
    /// Messages that may wait: ready, delayed, or dead and kept for their new queue. What consumers hold does not
    /// count.
    pub max_length: Option<u64>,
    /// Bytes of their bodies.
    pub max_length_bytes: Option<u64>,
    /// What the queue does when either length limit is exceeded.
    pub overflow: Overflow,
    /// How long a message may wait, in ms.
    pub message_ttl_ms: Option<u64>,
    /// How long the queue lives without use, in ms.
    pub expires_ms: Option<u64>,
    /// Whether only one consumer is served at a time. Never changes.
    pub single_active: bool,
    /// Where messages go that leave the queue unconsumed; `None` = nowhere.
    pub dead_letter: Option<DeadLetter>,
    /// How returned messages wait before they are ready again; `None` = they do not. From version 2.
    pub delayed_retry: Option<DelayedRetry>,
}

/// What a queue does when a publish exceeds its length limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Overflow {
    /// The message that would be delivered next is dropped for it.
    #[default]
    DropHead,
    /// Publishers are told to stop; what they publish all the same is refused by their sessions.
    RejectPublish,
}

/// How priorities order the ready messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PriorityMode {
    /// 32 priorities; the highest is always delivered first.
    #[default]
    Strict,
    /// Priorities above 4 are high, and two high messages are delivered for each normal one.
    Fair,
}

/// Where dead messages go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// The exchange.
    pub exchange: String,
    /// The routing key; `None` = the message's own keys.
    pub routing_key: Option<String>,
    /// Whether waiting dead letters can count as the queue's messages.
    pub strategy: DeadLetterStrategy,
}

/// The `dead-letter-strategy`, as far as a machine needs it. Whether a letter in the outbox waits or is dropped is the
/// decision of the outbox's worker, which reads the queue's arguments and policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DeadLetterStrategy {
    /// The strategy is `at-most-once`, or is not set. Before version 5, a change of leader can lose a dead letter.
    #[default]
    AtMostOnce,
    /// With [`Overflow::RejectPublish`], a dead letter counts towards the length limits until its new queues have
    /// confirmed it.
    AtLeastOnce,
}

/// How long returned messages wait: `min_ms`, times the number of failed deliveries, up to `max_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DelayedRetry {
    /// The requeues that are delayed.
    pub on: RetryOn,
    /// The shortest wait, in ms. Above 0.
    pub min_ms: u64,
    /// The longest wait, in ms. Not below `min_ms`.
    pub max_ms: u64,
}

/// Which returned messages are delayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryOn {
    /// Every requeued message.
    All,
    /// Messages whose delivery failed.
    Failed,
    /// Messages whose delivery did not fail.
    Returned,
}

impl Config {
    /// The delivery limit of a queue that does not say another, unless it [keeps poison messages](Self::keeps_poison).
    pub const DEFAULT_DELIVERY_LIMIT: u32 = 20;

    /// This configuration with the defaults of a machine version in place of those that the version lacks.
    pub fn at_version(mut self, version: MachineVersion) -> Self {
        if version < MV10 && self.keeps_poison {
            self.keeps_poison = false;
            self.delivery_limit = Some(Self::DEFAULT_DELIVERY_LIMIT);
        }
        self
    }

    /// Whether dead messages count as the queue's own until their new queues have confirmed them.
    pub fn at_least_once(&self) -> bool {
        self.overflow == Overflow::RejectPublish
            && self.dead_letter.as_ref().is_some_and(|to| to.strategy == DeadLetterStrategy::AtLeastOnce)
    }
}

impl Default for Config {
    fn default() -> Self {
        Config {
            delivery_limit: Some(Self::DEFAULT_DELIVERY_LIMIT),
            keeps_poison: false,
            consumer_disconnected_timeout_ms: 60_000,
            consumer_timeout_ms: None,
            max_length: None,
            max_length_bytes: None,
            overflow: Overflow::default(),
            message_ttl_ms: None,
            expires_ms: None,
            single_active: false,
            dead_letter: None,
            delayed_retry: None,
        }
    }
}
