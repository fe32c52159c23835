//! The AMQP 0-9-1 frontend, with RabbitMQ's extensions.
//!
//! [`handler`] serves sockets; each connection is one task that reads, handles and writes, and owns its channels with
//! their broker sessions. Everything that one read of the socket brought is one batch: publishes go to each queue as
//! one request, settlements as ranges, confirms as few frames, output with one vectored write.
//!
//! This crate translates between the codec, `warren_proto::amqp091`, and `warren_broker`. The transport and the life
//! cycle of a connection are `warren_connection`.

mod channel;
mod connection;
mod errors;
mod settings;

pub use connection::{handler, serve};
pub use settings::{AnonymousLogin, Compatibility, Mechanism, Settings, TimeoutResponse};
