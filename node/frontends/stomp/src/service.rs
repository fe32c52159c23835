//! What the STOMP connections of a node share.

use std::sync::Arc;

use futures_util::future::Either;
use warren_broker::plugins::Plugin;
use warren_broker::{Broker, Tasks};
use warren_connection::websocket::{self, Endpoint};
use warren_connection::{Framing, Slots, Transport};
use warren_net::{Handler, Socket};

use crate::framed_socket::OPTIONS;
use crate::settings::Settings;
use crate::{abandoned, handshake};

/// The STOMP frontend of a node.
pub struct Stomp {
    pub(crate) broker: Arc<Broker>,
    pub(crate) settings: Settings,
    pub(crate) native: Slots,
    pub(crate) websockets: Slots,
    tasks: Tasks,
}

impl Stomp {
    /// A frontend without connections.
    pub fn new(broker: Arc<Broker>, settings: Settings) -> Arc<Self> {
        let native = Slots::new(settings.max_native_connections);
        let websockets = Slots::new(settings.websocket.max_connections);
        Arc::new(Stomp { broker, settings, native, websockets, tasks: Tasks::default() })
    }

    /// Starts to measure the durable subscriptions without a subscriber, until the frontend is dropped.
    pub fn watch_subscriptions(&self) {
        self.tasks.spawn("stomp subscriptions", Arc::downgrade(&self.broker), abandoned::watch);
    }

    /// Serves STOMP over TCP or TLS.
    pub fn handler(self: &Arc<Self>) -> Handler {
        let stomp = Arc::clone(self);
        Handler::new(move |socket| stomp.serve(Transport::new(socket, &OPTIONS), Framing::Stream))
    }

    /// Serves STOMP over WebSocket.
    pub fn websocket_handler(self: &Arc<Self>) -> Handler {
        let stomp = Arc::clone(self);
        Handler::new(move |socket| match socket.alpn_protocol() {
            Some(b"h2") => Either::Left(Box::pin(Arc::clone(&stomp).serve_http2(socket))),
            _ => Either::Right(stomp.serve(Transport::new(socket, &OPTIONS), Framing::WebSocket)),
        })
    }

    fn serve(self: &Arc<Self>, transport: Transport, framing: Framing) -> impl Future<Output = ()> + Send + use<> {
        warren_connection::serve(handshake::open(Arc::clone(self), transport, framing))
    }

    async fn serve_http2(self: Arc<Self>, socket: Socket) {
        let peer = socket.peer_addr();
        let timeout = self.settings.login_timeout;
        // An HTTP/2 connection outlives its listener, so check for each new stream that the node still accepts clients.
        let is_listening =
            || !self.broker.maintenance().is_in_maintenance() && self.broker.plugins().is_enabled(Plugin::WebStomp);
        let serve = |transport| self.serve(transport, Framing::WebSocket);
        if let Err(error) =
            websocket::serve_http2(socket, self.endpoint(), &OPTIONS, timeout, is_listening, serve).await
        {
            tracing::info!(%peer, %error, "Web STOMP HTTP/2 connection lost");
        }
    }

    pub(crate) fn endpoint(&self) -> Endpoint<'_> {
        Endpoint {
            // Many pages open a plain `new WebSocket(url)` and hand it to their library.
            requires_subprotocol: false,
            accepts_text: true,
            ..Endpoint::new(
                &self.settings.websocket,
                "web_stomp.allow_origins",
                &["v12.stomp", "v11.stomp", "v10.stomp"],
            )
        }
    }
}
