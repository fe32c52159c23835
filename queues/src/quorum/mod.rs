//! The quorum queue: the machine that every member of a queue's Raft group runs.
//!
//! The machine holds a reference, a size and a few counts per message; bodies are read from the log by whoever delivers
//! them. [`Queue::apply`] is deterministic and total: every command has a result in every state, on every member the
//! same.
//!
//! | Machine version | What changed |
//! |---|---|
//! | [`MV1`] | The first. Two bands of priority, of which the higher gets two turns of three. The delivery limit compares how often a message was *acquired*; a rejected and requeued message counts as merely returned; when a node is cut off, what all its consumers hold is returned at once as failed. |
//! | [`MV2`] | 32 bands of priority, the highest first. Returned messages may be delayed, consumers time out, a purge takes delayed and dead messages as well. The delivery limit compares failed *deliveries*; a rejected and requeued message counts as failed; a consumer that is cut off keeps its messages for [`Config::consumer_disconnected_timeout_ms`], then they are returned as not failed. A new time after which an unused queue expires counts from when it was set. |
//! | [`MV3`] | [`PriorityMode::Fair`] gives the two bands of version 1. A declare renews the queue's expiry, and expiring is a command after which the queue takes no consumers. A purge with an id is applied once. The dead-letter worker can change its prefetch. |
//! | [`MV4`] | A publish may have a [`Handling`]: a time before which it is not ready, a deduplication key, a message group. [`Features`] switch on deduplication, and the forwarding of ready messages. [`ClassicRules`] make it a mirrored classic queue. Deliveries can be paused, and waiting messages deleted by their references. |
//! | [`MV5`] | Dead letters of either strategy, and forwarded messages, wait in the [outbox](crate::outbox), which outlasts a change of the configuration and the queue's deletion. A [`Stamped`] publish is taken once. A mirrored classic queue deduplicates. A message can be [put](crate::Put). When it becomes a quorum queue, its backlog is served first, and earlier failures do not count for the delivery limit. A message expires while its group blocks it. The queue knows its [last move](Queue::last_move). The queue counts its [drops](crate::Drops). |
//! | [`MV6`] | [`Options`] let groups take turns without an order, limit the rate of deliveries, and dead-letter the publishes that a full queue refuses. A publish with a [`Schedule`] replaces or cancels a delayed message. A mirrored queue can [withhold](Mirroring::Withhold) deliveries. |
//! | [`MV7`] | A fair queue that exceeds its limit in bytes drops from the group with the most bytes. A [retried](crate::Put::Retried) publish that is refused is not dead-lettered. |
//! | [`MV8`] | After a change of leader, a mirrored queue does not mark its backlog as redelivered for a consumer with the [`EXACT_MARKS_ARGUMENT`]. A [`Commit`] settles deliveries and accepts their results in one entry. The [results](Queue::results) wait in a second outbox, which prevents expiry, and stops deliveries when it is full. |
//! | [`MV9`] | A new [`Config::consumer_timeout_ms`] reaches the consumers that have no timeout of their own, and the messages that they hold. Consumers that attached at an earlier version keep their timeout. A message can be [deferred](Operation::Defer) under a token, and a [`Claim`] delivers it before its time. |
//! | [`MV10`] | A ready message expires wherever it stands. A queue can [keep poison messages](Config::keeps_poison). A message whose consumers keep ending is delivered alone. The outbox takes any number of dead letters, and only its worker drops some. After a change of leader, a mirrored queue marks only the messages that a consumer has held. The annotations of a requeued message stay in the log. A consumer's timeout can be [postponed](Operation::Postpone). A quorum queue honours an [exclusive consumer](Mirroring::AttachExclusive). |
//! | [`MV11`] | A consumer gets more suspects at a time with each one that it settles. A mirrored queue notes when its messages arrived, and follows a classic queue exactly in the expiry of messages, in what renews its own expiry, and for the consumers of a lost node. |
//!
//! What a released version does is frozen: a fix that changes state is a new version.

mod backlog;
mod codec;
mod command;
mod commit;
mod config;
mod consumer;
mod conversion;
mod deferral;
mod dispatch;
mod dlx;
mod effects;
mod encoder;
mod enqueue;
mod frozen;
mod handling;
mod handover;
mod invariants;
mod inventory;
mod largest_groups;
mod leadership;
mod limits;
mod live;
mod messages;
mod mirror;
mod moved;
mod operator;
mod options;
mod outbox;
mod outcome;
mod overview;
mod poison;
mod put;
mod session_loss;
mod single_active;
mod snapshot;
mod standby;
mod state;
mod subscription;
mod time;
mod version;
mod withhold;

pub use codec::{Decoder, stored_annotations, stored_due_time, stored_message};
pub use command::{Attach, Attributes, Command, Enqueue, Mode, Modify, Request, Traits};
pub use commit::{Commit, MAX_WAITING_RESULT_BYTES, MAX_WAITING_RESULTS, Stage};
pub use config::{Config, DeadLetter, DeadLetterStrategy, DelayedRetry, Overflow, PriorityMode, RetryOn};
pub use deferral::Claim;
pub use effects::{CreditReply, DeadReason, Delivered, Effect, Effects, TimerKey};
pub use encoder::{EncodeError, Encoder};
pub use frozen::{FrozenQueue, SplitQueue};
pub use handling::{Deduplication, Features, Handling, Key, Operation};
pub use largest_groups::GroupSize;
pub(crate) use messages::Keys;
pub use messages::{Annotations, Block};
pub use mirror::{ClassicRules, Custody, EXACT_MARKS_ARGUMENT, Mirroring};
pub use moved::{MOVER_ARGUMENT, MovedMessages};
pub use options::{DeliveryRate, Options, Schedule, Scheduled, Via};
pub use outbox::Stamped;
pub use overview::{ConsumerInfo, ConsumerStatus, GateCounts, Overview};
pub use state::{Meta, Queue};
pub use version::{LATEST, MV1, MV2, MV3, MV4, MV5, MV6, MV7, MV8, MV9, MV10, MV11, OLDEST_SERVED, SUPPORTED};

/// The reply to a command of a quorum queue.
pub type Reply = crate::reply::Reply<Delivered>;

#[cfg(test)]
mod tests;
