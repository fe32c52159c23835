//! AMQP 1.0 and 0-9-1 over WebSocket, on one listener.
//!
//! [`WebAmqp`] upgrades the connection and reads the protocol header. From there on, the frontend of that version
//! serves the client as it serves any other.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use tokio::time::timeout_at;
use warren_broker::Broker;
use warren_connection::websocket::{self, CloseStatus, Endpoint, WebSocketSettings};
use warren_connection::{Framing, Transport, TransportOptions};
use warren_net::{Handler, Socket};
use warren_proto::amqp091::Opening;
use warren_proto::egress::FrameSink;

/// The name under which the listeners are switched on and off.
pub const PLUGIN: &str = "rabbitmq_web_amqp";

/// The standard's name, and two that libraries used before it.
const SUBPROTOCOLS: &[&str] = &["amqp", "AMQPWSB10", "binary"];

/// These hold until a frontend takes the transport over.
const OPTIONS: TransportOptions = TransportOptions {
    min_read: 2 << 10,
    max_read: 16 << 10,
    read_headroom: 2,
    large_frame: 16 << 10,
    close_timeout: Duration::from_secs(1),
};

/// The Web AMQP frontend of a node.
pub struct WebAmqp {
    /// The node.
    pub broker: Arc<Broker>,
    /// Which upgrade requests are accepted.
    pub websocket: WebSocketSettings,
    /// The settings of AMQP 0-9-1. Its handshake timeout also bounds the upgrade.
    pub amqp091: Arc<warren_amqp091::Settings>,
    /// The settings of AMQP 1.0.
    pub amqp10: Arc<warren_amqp10::Settings>,
}

impl WebAmqp {
    /// The handler for the listeners, with or without TLS.
    pub fn into_handler(self) -> Handler {
        let frontend = Arc::new(self);
        Handler::new(move |socket| {
            let frontend = Arc::clone(&frontend);
            async move {
                match socket.alpn_protocol() {
                    Some(b"h2") => frontend.serve_http2(socket).await,
                    _ => frontend.serve(Transport::new(socket, &OPTIONS)).await,
                }
            }
        })
    }

    fn endpoint(&self) -> Endpoint<'_> {
        Endpoint {
            // No subprotocol is registered for AMQP 0-9-1, and its clients offer none.
            requires_subprotocol: false,
            ..Endpoint::new(&self.websocket, "web_amqp.allow_origins", SUBPROTOCOLS)
        }
    }

    async fn serve_http2(self: Arc<Self>, socket: Socket) {
        let peer = socket.peer_addr();
        let timeout = self.amqp091.handshake_timeout;

        // An HTTP/2 connection outlives its listener, so check for each new stream that the node still accepts clients.
        let is_listening = || !self.broker.maintenance().is_in_maintenance() && self.broker.plugins().contains(PLUGIN);
        let serve = |transport| Arc::clone(&self).serve(transport);
        if let Err(error) =
            websocket::serve_http2(socket, self.endpoint(), &OPTIONS, timeout, is_listening, serve).await
        {
            tracing::info!(%peer, %error, "Web AMQP HTTP/2 connection lost");
        }
    }

    async fn serve(self: Arc<Self>, mut transport: Transport) {
        let peer = transport.peer_addr();
        let deadline = transport.login_deadline(self.amqp091.handshake_timeout);
        let header = timeout_at(deadline, self.read_header(&mut transport)).await;

        let broker = Arc::clone(&self.broker);
        match header.unwrap_or_else(|elapsed| Err(elapsed.into())).map(|header| Opening::judge(&header)) {
            Ok(Opening::Amqp091) => return warren_amqp091::serve(transport, broker, Arc::clone(&self.amqp091)).await,
            Ok(Opening::Amqp10Sasl) => return warren_amqp10::serve(transport, broker, Arc::clone(&self.amqp10)).await,
            Ok(Opening::Refuse { answer, mistake }) => {
                tracing::error!(%peer, ?mistake, "unsupported protocol header over WebSocket");
                transport.output.buffer().extend_from_slice(&answer);
            }
            // A load balancer's health check connects and leaves.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof || warren_net::is_reset(&error) => {}
            Err(error) => tracing::info!(%peer, %error, "connection lost during the handshake"),
        }
        transport.close(CloseStatus::ProtocolError).await;
    }

    async fn read_header(&self, transport: &mut Transport) -> io::Result<[u8; 8]> {
        // A stream of HTTP/2 is a WebSocket from its start.
        if transport.framing() == Framing::Stream {
            transport.upgrade(self.endpoint()).await?;
        }

        let header: [u8; 8] = transport.receive(|input| input.first_chunk().copied()).await?;
        transport.input.advance(header.len());
        Ok(header)
    }
}
