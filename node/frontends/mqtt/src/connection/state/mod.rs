//! The parts of a connection's state.
//!
//! Each part owns one subject and keeps its fields private. None of them waits, or knows the connection. The modules
//! beside this one hold the steps of the protocol, which combine several parts.

mod acks;
mod aliases;
mod assignments;
mod backlog;
mod input;
mod own_queues;
mod record;
mod registration;
mod replay;
mod staged;
mod suspensions;
mod timer;
mod topic_check;
mod will;

pub use acks::{Acks, Finished};
pub use aliases::TopicAliases;
pub use assignments::Assignments;
pub use backlog::{Backlog, Oversized};
pub use input::Input;
pub use own_queues::OwnQueues;
pub use record::SessionRecord;
pub use registration::Registration;
pub use replay::Replay;
pub use staged::Staged;
pub use suspensions::{Refusals, Suspensions};
pub use timer::Timer;
pub use topic_check::TopicCheck;
pub use will::{Storage, Will, WillSlot};
