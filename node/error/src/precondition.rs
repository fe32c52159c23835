//! Why a request cannot be carried out as it is.

#![allow(missing_docs, reason = "each variant's text says what it and its fields are")]

use thiserror::Error;
use warren_cluster::feature_flags::FlagRequired;
use warren_metastore::field_json::TooDeep;

/// The argument, limit or state that forbids an operation.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Precondition {
    #[error("invalid arg '{argument}' for queue '{queue}' in vhost '{vhost}': {reason}")]
    InvalidArgument { argument: String, queue: String, vhost: String, reason: String },
    #[error("invalid arg '{argument}' for queue '{queue}' in vhost '{vhost}' of queue type rabbit_{kind}_queue")]
    ArgumentOfOtherType { argument: String, queue: String, vhost: String, kind: &'static str },
    #[error(
        "inequivalent arg '{argument}' for {kind} '{name}' in vhost '{vhost}': received {received} but current is \
         {current}"
    )]
    InequivalentArgument {
        argument: String,
        kind: &'static str,
        name: String,
        vhost: String,
        received: String,
        current: String,
    },
    #[error("queue '{queue}' in vhost '{vhost}' is protected from deletion by policy '{policy}'")]
    Protected { queue: String, vhost: String, policy: String },
    #[error("binding key '{key}' must be a weight: an integer from 1 to {max}")]
    InvalidWeight { key: String, max: u16 },
    #[error("exchange '{exchange}' of type x-local-random binds only classic queues, with an empty binding key")]
    LocalRandomBinding { exchange: String },
    #[error("binding key '{key}' has more than {max} '#' words")]
    TooManyWildcards { key: String, max: usize },
    #[error("invalid x-match: expected 'all', 'any', 'all-with-x' or 'any-with-x', got {value}")]
    InvalidMatch { value: String },
    #[error("cannot declare exchange '{exchange}': exchange limit of {limit} is reached")]
    ExchangeLimit { exchange: String, limit: usize },
    #[error("{kind} '{name}' in vhost '{vhost}' in use")]
    InUse { kind: &'static str, name: String, vhost: String },
    #[error("unknown exchange type '{kind}'")]
    UnknownExchangeType { kind: String },
    #[error("invalid arg '{argument}' for an exchange of type '{kind}': expected {expected}")]
    InvalidExchangeArgument { argument: &'static str, kind: &'static str, expected: &'static str },
    #[error("invalid arg 'x-schedule-ids' for an exchange of type '{kind}': it needs the type 'x-delayed-message'")]
    ScheduleIdsWithoutDelay { kind: String },
    #[error("invalid argument {value}, 'x-recent-history-length' must be a positive integer")]
    InvalidHistoryLength { value: String },
    #[error("invalid arg 'rjms_erlang_selector' for a binding of exchange '{exchange}': {cause}")]
    InvalidSelector { exchange: String, cause: String },
    #[error("{reason}")]
    InvalidHashArguments { reason: String },
    #[error("invalid type '{found}' for arg 'alternate-exchange' in exchange '{exchange}' in vhost '{vhost}'")]
    AlternateExchangeType { found: String, exchange: String, vhost: String },
    #[error(
        "inequivalent arg '{argument}' for {kind} '{name}' in vhost '{vhost}': received '{received}' but current is \
         '{current}'"
    )]
    InequivalentProperty {
        argument: String,
        kind: &'static str,
        name: String,
        vhost: String,
        received: String,
        current: String,
    },
    #[error("the legacy store is in use: enable the feature flag '{flag}' first")]
    LegacyStoreInUse { flag: &'static str },
    #[error("cannot declare a server-named queue of type rabbit_{kind}_queue")]
    ServerNamed { kind: &'static str },
    #[error("queue type '{kind}' is not enabled on this node")]
    QueueTypeDisabled { kind: String },
    #[error("cannot declare queue '{queue}': queue limit in vhost '{vhost}' ({limit}) is reached")]
    VhostQueueLimit { queue: String, vhost: String, limit: usize },
    #[error("cannot declare queue '{queue}': queue limit in cluster ({limit}) is reached")]
    ClusterQueueLimit { queue: String, limit: usize },
    #[error("cannot add {object}: the node's memory is nearly exhausted")]
    MemoryExhausted { object: &'static str },
    #[error("queue '{queue}' in vhost '{vhost}' not empty")]
    NotEmpty { queue: String, vhost: String },
    /// A client sees a message count of 0 for such a queue, so the text names what the queue holds.
    #[error(
        "queue '{queue}' in vhost '{vhost}' not empty: {unacknowledged} unacknowledged, {delayed} delayed, {dead} \
         waiting as dead letters; delete without if-empty to discard them"
    )]
    HoldsUnreadyMessages { queue: String, vhost: String, unacknowledged: u64, delayed: u64, dead: u64 },
    #[error("invalid property '{property}' for queue '{queue}' in vhost '{vhost}'")]
    InvalidProperty { property: String, queue: String, vhost: String },
    #[error("x-name-prefix is longer than 64 bytes")]
    NamePrefixTooLong,
    #[error("a super stream has at most {max} partitions")]
    TooManyPartitions { max: usize },
    #[error("invalid stream name {name:?}")]
    InvalidStreamName { name: String },
    #[error("a super stream needs distinct partitions with keys of up to 255 bytes")]
    InvalidPartitions,
    #[error("user_id property set to '{claimed}' but authenticated user was '{user}'")]
    OtherUserId { claimed: String, user: String },
    #[error("consumer prefetch count is not set for stream queue '{queue}' in vhost '{vhost}'")]
    NoPrefetch { queue: String, vhost: String },
    #[error("transaction is larger than max_transaction_size ({limit} bytes)")]
    TransactionTooLarge { limit: usize },
    #[error("transaction has more messages than channel_tx_message_max ({limit})")]
    TransactionTooLong { limit: usize },
    #[error("cannot switch from confirm to tx mode")]
    ConfirmMode,
    #[error("channel is not transactional")]
    NotTransactional,
    #[error("partial tx completion")]
    PartialCommit,
    #[error("atomic commit on queue '{queue}' in vhost '{vhost}' refused: {reason}")]
    CommitRefused { queue: String, vhost: String, reason: CommitRefusal },
    #[error("queue '{queue}' in vhost '{vhost}' was deleted during a commit, which was applied whole or not at all")]
    DeletedDuringCommit { queue: String, vhost: String },
    #[error("invalid arg '{argument}': expected {expected}")]
    InvalidConsumerArgument { argument: String, expected: String },
    #[error("invalid arguments: {cause}")]
    NestedTooDeeply { cause: TooDeep },
    #[error("{cause}")]
    FlagRequired { cause: FlagRequired },
}

/// Why a transaction cannot be committed atomically. Such a commit has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum CommitRefusal {
    #[error("it also settles messages of another queue")]
    OtherQueue,
    #[error("it has more than {limit} publishes")]
    TooLong { limit: usize },
    #[error("its publishes exceed {limit} bytes")]
    TooLarge { limit: usize },
    #[error("it restores or moves a message")]
    Put,
    #[error("a delivery is no longer held by this channel")]
    NotHeld,
    #[error("the queue was deleted")]
    Deleted,
}

/// What a queue type does not offer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Unsupported {
    #[error(
        "cannot delete queue '{queue}' in vhost '{vhost}': queue type quorum does not support if-unused and \
         if-empty"
    )]
    ConditionalDelete { queue: String, vhost: String },
    #[error("queue '{queue}' in vhost '{vhost}' does not support global qos")]
    GlobalQos { queue: String, vhost: String },
    #[error("{operation} not supported by stream queue '{queue}' in vhost '{vhost}'")]
    ForStreams { operation: String, queue: String, vhost: String },
}
