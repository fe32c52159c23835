//! The MQTT frontend: versions 3.1, 3.1.1 and 5.0 over TCP, TLS and WebSocket.
//!
//! [`Mqtt`] holds what a node's connections share and makes their handlers. A publish goes to a topic exchange; a
//! subscription is a binding from it to a queue of the session. Session records and retained messages are in the
//! replicated metadata, so a client can use any node.
//!
//! The codec is `warren_proto::mqtt`. The transport, WebSocket and the life cycle of a connection are
//! `warren_connection`.

mod connection;
mod encoder;
mod eviction;
mod expiry;
mod fault;
mod filter;
mod flows;
#[doc(hidden)]
pub mod fuzzing;
mod held_wills;
mod login;
mod majority;
mod metrics;
mod orphaned_wills;
mod overtaking;
mod packet_limits;
mod read_ahead;
mod retained;
mod sent;
mod service;
mod sessions;
mod settings;
mod star_wildcard;
mod stats;
mod stored_wills;
mod subscriptions;
mod sweeper;
mod transport;
mod warnings;
mod writes;

pub use metrics::metrics;
pub use packet_limits::PacketLimits;
pub use service::Mqtt;
pub use settings::Settings;
pub use warren_connection::websocket::{RequestLimits, WebSocketSettings};
