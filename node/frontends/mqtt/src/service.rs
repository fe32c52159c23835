//! What the MQTT connections of a node share.

use std::sync::Arc;

use futures_util::future::Either;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use warren_broker::plugins::Plugin;
use warren_broker::{Broker, Tasks};
use warren_net::{Handler, Socket};
use warren_proto::mqtt::Reason;

use crate::fault::Fault;
use crate::majority::Outage;
use crate::retained::Quotas;
use crate::settings::Settings;
use crate::transport::{Framing, Transport, http2};
use crate::turns::Turns;
use crate::warnings::Warnings;
use crate::{connection, sweeper};

/// A connection's places within the node's limits.
pub(crate) type Permits = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

/// The MQTT frontend of a node.
pub struct Mqtt {
    pub(crate) broker: Arc<Broker>,
    pub(crate) settings: Settings,
    pub(crate) quotas: Quotas,
    pub(crate) outage: Outage,
    pub(crate) warnings: Warnings,
    /// For connections that end.
    pub(crate) closing: Turns,
    /// For delayed wills and sessions that expire.
    pub(crate) expiring: Turns,
    connections: Arc<Semaphore>,
    websockets: Arc<Semaphore>,
    tasks: Tasks,
}

impl Mqtt {
    /// What a TLS listener for WebSocket negotiates.
    pub const WEBSOCKET_ALPN: &[&str] = &["h2", "http/1.1"];

    /// Starts the task that expires sessions and retained messages. It ends when the frontend is dropped.
    pub fn start(broker: Arc<Broker>, settings: Settings) -> Arc<Self> {
        let limits = [settings.max_connections, settings.websocket.max_connections];
        let [connections, websockets] = limits.map(|limit| Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS))));
        let (quotas, outage, warnings, closing, expiring, tasks) = Default::default();
        let mqtt = Arc::new(Mqtt {
            broker,
            settings,
            quotas,
            outage,
            warnings,
            closing,
            expiring,
            connections,
            websockets,
            tasks,
        });
        mqtt.tasks.spawn("mqtt sweeper", Arc::downgrade(&mqtt), sweeper::run);
        mqtt
    }

    /// Serves MQTT over TCP or TLS.
    pub fn handler(self: &Arc<Self>) -> Handler {
        let mqtt = Arc::clone(self);
        Handler::new(move |socket| connection::serve(Arc::clone(&mqtt), Transport::new(socket), Framing::Stream))
    }

    /// Serves MQTT over WebSocket.
    pub fn websocket_handler(self: &Arc<Self>) -> Handler {
        let mqtt = Arc::clone(self);
        Handler::new(move |socket| {
            if matches!(socket.alpn_protocol(), Some(b"h2")) {
                Either::Left(Box::pin(Arc::clone(&mqtt).serve_http2(socket)))
            } else {
                Either::Right(connection::serve(Arc::clone(&mqtt), Transport::new(socket), Framing::WebSocket))
            }
        })
    }

    async fn serve_http2(self: Arc<Self>, socket: Socket) {
        let peer = socket.peer_addr();
        // The connection outlives its listener.
        let is_listening = || !self.broker.is_in_maintenance() && self.broker.plugins().is_enabled(Plugin::WebMqtt);
        let serve_stream = |transport| connection::serve(Arc::clone(&self), transport, Framing::WebSocket);
        if let Err(error) = http2::serve(socket, &self.settings, is_listening, serve_stream).await {
            tracing::info!(%peer, %error, "Web MQTT HTTP/2 connection lost");
        }
    }

    /// Reserves nothing, so clients that have not logged in cannot crowd out others.
    pub(crate) fn check_capacity(&self, framing: Framing) -> Result<(), Fault> {
        let full = self.connections.available_permits() == 0
            || (framing == Framing::WebSocket && self.websockets.available_permits() == 0);
        if full { Err(limit_reached()) } else { Ok(()) }
    }

    pub(crate) fn admit(&self, framing: Framing) -> Result<Permits, Fault> {
        let acquire = |limit: &Arc<Semaphore>| Arc::clone(limit).try_acquire_owned().map_err(|_| limit_reached());
        Ok((
            acquire(&self.connections)?,
            (framing == Framing::WebSocket).then(|| acquire(&self.websockets)).transpose()?,
        ))
    }
}

fn limit_reached() -> Fault {
    Fault::new(Reason::QUOTA_EXCEEDED, "node connection limit is reached")
}
