//! The classic queue: a queue that lives on one node.
//!
//! [`Machine`] has the rules: order, priorities, consumers, expiry, length limits and dead-lettering. It knows a
//! message by an [`Entry`] of a few bytes and leaves the content to its host, which may keep it on disk. [`Queue`] is a
//! machine with the content in memory.
//!
//! The machine is not replicated and its commands are not logged, so it may change from release to release. Its
//! commands and replies are those of the quorum queue wherever the meaning is the same. What differs: a message that is
//! requeued returns to its *original* position; a consumer can be exclusive; the host learns when the last consumer has
//! gone (auto-delete).
//!
//! A client without a prefetch limit, or without acknowledgements, must not make a queue pour its whole backlog into
//! one session's buffers. So no more than [`UNSENT_WINDOW`] messages are on their way to such a consumer: the session
//! says that it has written messages out with [`Command::Sent`], or, where the client does not acknowledge, with
//! [`Command::Settle`].

mod backlog;
mod command;
mod config;
mod consumer;
mod credit;
mod deduplication;
mod departures;
mod dispatch;
mod effects;
mod entry;
mod event;
mod handover;
mod in_memory;
mod invariants;
mod inventory;
mod messages;
mod operator;
mod outcome;
mod overview;
mod publish;
mod put;
mod returned;
mod session_loss;
mod state;
mod subscription;
mod time;

pub use command::{Attach, Command};
pub use config::{Config, ConsumerTimeout, Overflow};
pub use consumer::UNSENT_WINDOW;
pub use departures::DeadRun;
pub use effects::{Delivered, Effect, Effects};
pub use entry::Entry;
pub use event::{Assigned, Event, Events};
pub use in_memory::Queue;
pub use overview::{ConsumerInfo, Overview};
pub use publish::{Content, Publish, Published};
pub use state::Machine;

pub(crate) use entry::Packed;
pub(crate) use publish::Rejections;

/// The reply to an operation of a [`Machine`].
pub type Response = crate::reply::Reply<Assigned>;

/// The reply to a command of a classic queue.
pub type Reply = crate::reply::Reply<Delivered>;

#[cfg(test)]
mod tests;
