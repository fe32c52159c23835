//! WebSocket (RFC 6455) under any protocol, over HTTP/1.1 or HTTP/2, with optional compression.
//!
//! A frontend describes its [`Endpoint`]. For HTTP/1.1 it calls [`Transport::upgrade`](crate::Transport::upgrade)
//! before its own handshake. If TLS negotiated `h2`, it gives the socket to [`serve_http2`], which makes a transport of
//! each stream. Either way the transport's buffers then hold the protocol's bytes, and the frames are out of sight.

mod deflate;
mod frames;
#[doc(hidden)]
pub mod fuzzing;
mod http2;
mod http2_stream;
mod settings;
#[cfg(test)]
mod tests;
mod upgrade;

pub(crate) use frames::WebSocket;
pub use frames::{CloseStatus, MessageKind};
pub use http2::serve_http2;
pub(crate) use http2_stream::Http2Stream;
pub use settings::{Endpoint, RequestLimits, SAME_ORIGIN, WebSocketSettings};
pub(crate) use upgrade::ForeignPage;

use crate::transport::{Carrier, Peer};

/// What a TLS listener for WebSocket negotiates.
pub const ALPN: &[&str] = &["h2", "http/1.1"];
