//! Everything of Warren's that crosses a wire or reaches a disk, as pure codecs: no sockets, no clock, no runtime.

pub mod amqp091;
pub mod amqp10;
pub mod batch;
pub mod egress;
pub mod ids;
pub mod message;
pub mod mqtt;
pub mod peer;
pub mod stream;
pub mod table;
pub mod test_service;
