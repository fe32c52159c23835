//! The parts of an open connection's state.
//!
//! Each part owns one subject and keeps its fields private. None of them knows the connection or its socket. The
//! modules beside this one hold the steps of the event loop, which combine several parts.

mod back_pressure;
mod backlog;
mod batch;
mod channels;
mod hangup;
mod held_frames;
mod operations;
mod ticker;

pub use back_pressure::BackPressure;
pub use backlog::{Backlog, Busy, Late};
pub use batch::Batch;
pub use channels::{Channels, Slot};
pub use hangup::Hangup;
pub use held_frames::HeldFrames;
pub use operations::{Completion, Done, Operations};
pub use ticker::{TICK, Ticker};
