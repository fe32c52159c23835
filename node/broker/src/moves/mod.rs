//! What all tools that move or restore messages share inside a node.

mod mark;
mod message;
mod polls;
mod room;
mod route;

pub use mark::queue_mark;
pub use message::{Moved, is_deliverable};
pub use polls::Polls;
pub use room::{QueueRoom, queue_config};
pub use route::{MissingRoute, check_dead_letter_route};
pub use warren_queue_host::move_hold::{ATOMIC_COMMITS, MoveHold, Mover};
pub use warren_queues::Put;
pub use warren_queues::quorum::MOVER_ARGUMENT;
