//! The way in for AMQP 0-9-1 clients, with RabbitMQ's extensions.
//!
//! [`handler`] serves sockets; each connection is one task that reads, handles and writes, and owns its channels with
//! their broker sessions. Everything that one read of the socket brought is one batch: publishes go to each queue as
//! one request, settlements as ranges, confirms as few frames, output with one vectored write.
//!
//! The codec is `warren_proto::amqp091`, what is behind it `warren_broker`; this crate translates. The transport
//! and the life cycle of a connection are `warren_connection`.

mod channel;
mod connection;
mod errors;
mod settings;

pub use connection::{handler, serve};
pub use settings::{AnonymousLogin, Compatibility, Mechanism, Settings};
