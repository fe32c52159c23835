//! The stream protocol frontend.
//!
//! [`handler`] serves sockets.
//! One task per connection reads, handles and writes. A `Publish` frame passes through the broker's session as one
//! unit, so its messages are never decoded. Each subscription is a task that hands stored chunks to the connection.
//!
//! The codec is `warren_proto::stream`. The transport and the life cycle of a connection are `warren_connection`.

mod calls;
mod connection;
mod context;
mod handshake;
mod login;
mod metadata;
mod publish;
mod registration;
mod settings;
mod subscribe;
mod subscription;
mod transport;

pub use connection::handler;
pub use settings::{Mechanism, Settings, Tuning};
