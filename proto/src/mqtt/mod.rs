//! MQTT 3.1, 3.1.1 and 5.0. Section numbers refer to the OASIS standard for 5.0.
//!
//! [`Frame::split`] cuts one packet off the input. [`Frame::connect`] and [`Frame::packet`] check it and return a view
//! that borrows from it, or a [`Violation`] with the reason code to disconnect with. [`write`](mod@write) encodes.

mod connect;
mod frame;
mod packet;
pub mod properties;
mod reader;
mod reason;
#[cfg(test)]
mod tests;
pub mod topic;
pub mod write;

pub use connect::{Connect, ConnectError, Will};
pub use frame::{Frame, MAX_REMAINING_LENGTH, kind};
pub use packet::{Ack, Packet, Publish, Qos, RetainHandling, SubscriptionOptions, Version};
pub use properties::Properties;
pub use reason::{Reason, Violation};
