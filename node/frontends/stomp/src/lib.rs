//! The STOMP frontend: versions 1.0 to 1.2 over TCP, TLS and WebSocket.
//!
//! [`Stomp`] holds what a node's connections share and makes their handlers. A connection is one session of the broker.
//! A SEND is stored like a publish of AMQP 0-9-1 and a subscription is a consumer, so the frontend stores nothing
//! itself.
//!
//! The codec is `warren_proto::stomp`. The transport, WebSocket and the life cycle of a connection are
//! `warren_connection`.

mod abandoned;
mod arguments;
mod connection;
mod fault;
mod framed_socket;
mod handshake;
mod receipts;
mod service;
mod settings;

pub use service::Stomp;
pub use settings::Settings;
pub use warren_connection::websocket::MessageKind;
