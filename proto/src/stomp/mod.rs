//! STOMP 1.0 to 1.2, for servers and clients: a [`Decoder`] splits [`Frame`]s off a byte stream, and a [`FrameWriter`]
//! writes them. [`Destination`] and [`properties`] map them to exchanges, queues and stored messages.
//!
//! As in RabbitMQ, headers are escaped in every version and every frame, although 1.0 and CONNECT have no escapes.

mod decode;
mod destination;
mod frame;
pub mod properties;
#[cfg(test)]
mod tests;
mod write;

pub use decode::{Decoder, FrameError, MAX_HEAD_SIZE, MAX_HEADERS};
pub use destination::{Destination, DestinationError};
pub use frame::{Frame, Headers, InvalidHeader, Version};
pub use write::FrameWriter;
