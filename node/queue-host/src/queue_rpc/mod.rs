//! Requests to queues and events for sessions, on this node and across nodes.
//!
//! [`protocol`] has the messages, and [`queue_transport`] carries them. [`router`] finds a queue's leader, and
//! [`registry`] the session that an event is for.

mod body;
pub mod closing;
mod commit;
mod forwarder;
mod home;
mod inbox;
pub(crate) mod inline_handling;
mod input_holds;
mod lifecycle;
pub(crate) mod pacing;
pub mod protocol;
pub mod queue_transport;
mod read_ahead;
pub mod registry;
pub mod restarts;
pub mod router;
pub(crate) mod sequencer;
mod shared_frame;
mod stats;
mod stream;
#[doc(hidden)]
pub mod wire;
