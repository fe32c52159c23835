//! What the MQTT connections of a node share.

use std::sync::Arc;

use futures_util::future::Either;
use warren_broker::metadata::PerVhost;
use warren_broker::plugins::Plugin;
use warren_broker::{Broker, Tasks};
use warren_connection::{Admitted, Framing, Refusal, Slots, Transport, websocket};
use warren_net::{Handler, Socket};
use warren_proto::mqtt::Reason;

use crate::fault::Fault;
use crate::login::Login;
use crate::majority::Outage;
use crate::retained::Quotas;
use crate::settings::Settings;
use crate::transport::{OPTIONS, endpoint};
use crate::warnings::Warnings;
use crate::writes::Writes;
use crate::{connection, eviction, orphaned_wills, sweeper};

/// The MQTT frontend of a node.
pub struct Mqtt {
    pub(crate) broker: Arc<Broker>,
    pub(crate) settings: Settings,
    pub(crate) quotas: Quotas,
    pub(crate) outage: Outage,
    pub(crate) warnings: Warnings,
    pub(crate) writes: PerVhost<Writes>,
    connections: Slots,
    websockets: Slots,
    tasks: Tasks,
}

impl Mqtt {
    /// Starts the tasks that end sessions, publish wills and expire retained messages. They end when the frontend is
    /// dropped.
    pub fn start(broker: Arc<Broker>, settings: Settings) -> Arc<Self> {
        let limits = [settings.max_connections, settings.websocket.max_connections];
        let [connections, websockets] = limits.map(Slots::new);
        let mqtt = Arc::new(Mqtt {
            broker,
            settings,
            quotas: Default::default(),
            outage: Default::default(),
            warnings: Default::default(),
            writes: Default::default(),
            connections,
            websockets,
            tasks: Default::default(),
        });
        mqtt.tasks.spawn("mqtt sweeper", Arc::downgrade(&mqtt), sweeper::run);
        mqtt.tasks.spawn("mqtt wills", Arc::downgrade(&mqtt), orphaned_wills::run);
        if let Some(retention) = mqtt.settings.session_retention() {
            mqtt.tasks.spawn("mqtt eviction", Arc::downgrade(&mqtt), move |mqtt| eviction::run(mqtt, retention));
        }
        mqtt
    }

    /// Serves MQTT over TCP or TLS.
    pub fn handler(self: &Arc<Self>) -> Handler {
        let mqtt = Arc::clone(self);
        Handler::new(move |socket| {
            connection::serve(Arc::clone(&mqtt), Transport::new(socket, &OPTIONS), Framing::Stream)
        })
    }

    /// Serves MQTT over WebSocket.
    pub fn websocket_handler(self: &Arc<Self>) -> Handler {
        let mqtt = Arc::clone(self);
        Handler::new(move |socket| {
            if matches!(socket.alpn_protocol(), Some(b"h2")) {
                Either::Left(Box::pin(Arc::clone(&mqtt).serve_http2(socket)))
            } else {
                Either::Right(connection::serve(
                    Arc::clone(&mqtt),
                    Transport::new(socket, &OPTIONS),
                    Framing::WebSocket,
                ))
            }
        })
    }

    async fn serve_http2(self: Arc<Self>, socket: Socket) {
        let peer = socket.peer_addr();
        // An HTTP/2 connection outlives its listener, so check for each new stream that the node still accepts clients.
        let is_listening =
            || !self.broker.maintenance().is_in_maintenance() && self.broker.plugins().is_enabled(Plugin::WebMqtt);
        let serve_stream = |transport| connection::serve(Arc::clone(&self), transport, Framing::WebSocket);
        let endpoint = endpoint(&self.settings);
        let login_timeout = self.settings.login_timeout;
        let serving = websocket::serve_http2(socket, endpoint, &OPTIONS, login_timeout, is_listening, serve_stream);
        if let Err(error) = serving.await {
            tracing::info!(%peer, %error, "Web MQTT HTTP/2 connection lost");
        }
    }

    fn slots(&self, framing: Framing) -> [Option<&Slots>; 2] {
        [Some(&self.connections), (framing == Framing::WebSocket).then_some(&self.websockets)]
    }

    /// Reserves nothing, so clients that have not logged in cannot crowd out others.
    pub(crate) fn check_capacity(&self, framing: Framing) -> Result<(), Fault> {
        let full = self.slots(framing).into_iter().flatten().any(Slots::is_full);
        if full { Err(not_admitted(Refusal::NoSlot)) } else { Ok(()) }
    }

    pub(crate) async fn admit(&self, login: &Login, framing: Framing) -> Result<Admitted, Fault> {
        warren_connection::reserve(&self.broker, &login.user, &login.vhost, self.slots(framing))
            .await
            .map_err(not_admitted)
    }
}

fn not_admitted(refusal: Refusal) -> Fault {
    let is_unavailable = matches!(refusal, Refusal::Standby(_) | Refusal::Isolated(_));
    let reason = if is_unavailable { Reason::SERVER_UNAVAILABLE } else { Reason::QUOTA_EXCEEDED };
    Fault::new(reason, refusal)
}
