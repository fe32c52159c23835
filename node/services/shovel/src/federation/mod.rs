//! Federation links: each brings messages from one upstream to one exchange or queue.

pub mod exchange;
mod hops;
pub mod moving;
pub mod queue;
pub mod remembered;
pub mod removal;
mod upstream;

pub use upstream::{MOVE, Upstream, Upstreams, asks_to_move, check_set};

/// The header that lists the upstreams of a message, newest first.
const RECEIVED_FROM: &str = "x-received-from";
/// The argument that marks the queues and exchanges that links and shovels declare for themselves, which are never federated.
pub const INTERNAL_PURPOSE: &str = "x-internal-purpose";
