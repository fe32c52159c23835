//! Decides whether a connection may publish, and tells operators why not.
//!
//! A frontend asks its [`Gate`] once per batch of input. For each message it only reads [`Gate::is_behind`] and
//! [`Gate::checks_routes`], which take no lock. While a publish is held, the frontend must go on delivering and sending
//! heartbeats, and must release the consumers of a client that [hangs up](Transport::has_hung_up).

use std::sync::Arc;
use std::time::Duration;

use warren_broker::alarms::Resource;
use warren_broker::metadata::RouteBarrier;
use warren_broker::quota::{Blockers, PublishGate};
use warren_broker::session::registry::InputHolds;
use warren_broker::{Broker, Connection, HoldReason, Route};
use warren_env::time::Instant;

use crate::{Registration, Transport};

/// How often a connection whose publish is not admitted looks for room.
const ROOM_POLL: Duration = Duration::from_millis(100);

/// Which alarms and quotas apply to a connection at the moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Blocking {
    /// None applies, because the client does not publish. Consumers must be able to drain their queues.
    #[default]
    Exempt,
    /// All apply.
    All,
    /// All apply, but a large message at the start of the input may finish if that frees its memory.
    BetweenMessages,
    /// Memory alarms do not apply, because the messages go to a stream's files.
    StorageOnly,
}

/// What only the frontend knows about its connection. The default is a connection with nothing to publish.
#[derive(Debug, Clone, Copy, Default)]
pub struct Demand {
    /// Which alarms and quotas apply.
    pub blocking: Blocking,
    /// A publish has been read and has yet to be routed.
    pub needs_routes: bool,
    /// A session or the protocol has reached a bound on the work that queues have not finished.
    pub awaits_queues: bool,
    /// The output has reached its bound.
    pub awaits_client: bool,
    /// The frontend handles the client's acknowledgements whatever the verdict is.
    pub takes_input: bool,
}

/// Combines everything that can hold the publishes of one connection.
pub struct Gate {
    broker: Arc<Broker>,
    connection: Arc<Connection>,
    resources: PublishGate,
    routes: RouteBarrier,
    /// The route of the publish that was not [admitted](Self::admit), and when to look for room again.
    unadmitted: Option<Box<(Route, Instant)>>,
    admits_all: bool,
    input_holds: Arc<InputHolds>,
    holds_input: bool,
    /// A copy of the reason in the listings, so that an unchanged verdict touches no shared state.
    reason: Option<HoldReason>,
}

impl Gate {
    /// A gate that is [armed](Self::arm) for the input that came with the handshake.
    pub fn new(registration: &Registration) -> Self {
        let broker = Arc::clone(registration.broker());
        let connection = Arc::clone(registration.connection());
        let resources = broker.publish_gate(&connection.info.vhost.as_str().into());
        let routes = broker.metadata().route_barrier(&connection.info.vhost);
        Gate {
            broker,
            connection,
            resources,
            routes,
            unadmitted: None,
            admits_all: false,
            input_holds: Arc::clone(&registration.input_holds),
            holds_input: false,
            reason: None,
        }
    }

    /// Why publishes have to wait, if they do. Of several reasons it returns the one that an operator should look at
    /// first. The intake's verdict is that of the latest [`Transport::admit_input`].
    #[inline]
    pub fn verdict(&self, transport: &Transport, demand: Demand) -> Option<HoldReason> {
        self.blocker(transport, demand.blocking)
            .or((demand.needs_routes && self.routes.is_closed()).then_some(HoldReason::Metadata))
            .or((demand.awaits_queues || self.awaits_room()).then_some(HoldReason::Queues))
            .or(demand.awaits_client.then_some(HoldReason::Client))
            .or(transport.is_throttled().then_some(HoldReason::Intake))
    }

    /// Returns the [verdict](Self::verdict), and shows it in listings and metrics until the next call. While it holds
    /// back the input, the timeouts of the connection's consumers do not run.
    #[inline]
    pub fn check(&mut self, transport: &Transport, demand: Demand) -> Option<HoldReason> {
        let reason = self.verdict(transport, demand);
        self.show(reason);

        // A client that does not read its replies has itself to blame.
        let holds_input = !demand.takes_input && reason.is_some_and(|reason| reason != HoldReason::Client);
        if std::mem::replace(&mut self.holds_input, holds_input) != holds_input {
            self.input_holds.set_held(holds_input);
        }
        reason
    }

    /// Shows `reason` in listings and metrics until the next [`check`](Self::check).
    #[inline]
    pub fn show(&mut self, reason: Option<HoldReason>) {
        if std::mem::replace(&mut self.reason, reason) != reason {
            self.connection.set_hold_reason(reason);
        }
    }

    /// The result of the latest [`check`](Self::check).
    #[inline]
    pub fn reason(&self) -> Option<HoldReason> {
        self.reason
    }

    #[inline]
    fn blocker(&self, transport: &Transport, blocking: Blocking) -> Option<HoldReason> {
        let blockers = self.blockers();
        match blocking {
            _ if blockers.is_empty() => None,
            Blocking::Exempt => None,
            Blocking::BetweenMessages if !transport.is_blocked_by(blockers, self.broker.sessions().budget()) => None,
            Blocking::All | Blocking::BetweenMessages if blockers.alarms.contains(Resource::Memory) => {
                Some(HoldReason::MemoryAlarm)
            }
            _ if blockers.alarms.contains(Resource::Disk) => Some(HoldReason::DiskAlarm),
            _ => blockers.quota.then_some(HoldReason::Quota),
        }
    }

    /// The current alarms and the state of the quota, for protocols that announce them to their clients.
    #[inline]
    pub fn blockers(&self) -> Blockers {
        self.resources.now()
    }

    /// Makes the input that has been read so far wait for the routes that have been announced so far. Arming the gate
    /// again while a publish waits would prolong that wait.
    #[inline]
    pub fn arm(&mut self) {
        self.routes.arm();
    }

    /// Whether the next publish has to be shown to [`admit`](Self::admit) before it is handled. That is rare: it takes
    /// a backlog whose disk is full or slow.
    #[inline]
    pub fn checks_routes(&self) -> bool {
        self.broker.router().may_lack_room() && !self.admits_all
    }

    /// Whether the node can keep a publish with this route, even if its client leaves. If not, the gate is
    /// [behind](Self::is_behind) until it can. The publish must then wait, and so must all input that follows it.
    pub fn admit(&mut self, route: &Route) -> bool {
        let is_admitted = !self.checks_routes() || self.broker.router().has_room_for_all(route);
        self.unadmitted = (!is_admitted).then(|| Box::new((route.clone(), Instant::now() + ROOM_POLL)));
        is_admitted
    }

    /// Admits the rest of a departed client's input, which is in memory. Use it if other clients wait for that input,
    /// as the successor of a single active consumer does.
    pub fn admit_rest(&mut self) {
        self.admits_all = true;
        self.unadmitted = None;
    }

    /// Whether a publish waits because it was not [admitted](Self::admit).
    #[inline]
    pub fn awaits_room(&self) -> bool {
        self.unadmitted.is_some()
    }

    /// Whether the next publish has to wait even if its client has left: the node lacks routes that the
    /// [armed](Self::arm) input needs, or [room](Self::awaits_room) for the message. It never changes by itself.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.routes.is_closed() || self.awaits_room()
    }

    /// Waits until the node is no longer [behind](Self::is_behind). Cancel safe.
    pub async fn catch_up(&mut self) {
        self.routes.pass().await;
        await_room(&self.broker, &mut self.unadmitted).await;
    }

    /// Waits until the verdict may have changed. Queues and the intake wake the connection through its events and its
    /// transport instead. Cancel safe.
    ///
    /// Watching alarms and quotas takes a lock that many connections share, so an exempt connection does not watch them.
    pub async fn changed(&mut self, blocking: Blocking) {
        tokio::select! {
            biased;
            () = self.routes.pass(), if self.routes.is_closed() => {}
            () = await_room(&self.broker, &mut self.unadmitted), if self.unadmitted.is_some() => {}
            () = self.resources.changed(), if blocking != Blocking::Exempt => {}
            else => std::future::pending().await,
        }
    }
}

/// Waits until the node has room for the `unadmitted` publish, and forgets that. Cancel safe.
async fn await_room(broker: &Broker, unadmitted: &mut Option<Box<(Route, Instant)>>) {
    while let Some((route, due)) = unadmitted.as_deref_mut() {
        tokio::time::sleep_until(*due).await;
        *due = Instant::now() + ROOM_POLL;
        if broker.router().has_room_for_all(route) {
            *unadmitted = None;
        }
    }
}
