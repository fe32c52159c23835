//! Decides whether a connection may publish, and tells operators why not.
//!
//! A frontend asks its [`Gate`] once per batch of input. For each message it only reads [`Gate::is_behind`], which is a
//! plain field. While a publish is held, the frontend must go on delivering and sending heartbeats, and must release the
//! consumers of a client that [hangs up](Transport::has_hung_up).

use std::sync::Arc;

use warren_broker::alarms::Resource;
use warren_broker::metadata::RouteBarrier;
use warren_broker::quota::{Blockers, PublishGate};
use warren_broker::{Broker, Connection, HoldReason};

use crate::{Registration, Transport};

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
}

/// Combines everything that can hold the publishes of one connection.
pub struct Gate {
    broker: Arc<Broker>,
    connection: Arc<Connection>,
    resources: PublishGate,
    routes: RouteBarrier,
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
        Gate { broker, connection, resources, routes, reason: None }
    }

    /// Why publishes have to wait, if they do. Of several reasons it returns the one that an operator should look at
    /// first. The intake's verdict is that of the latest [`Transport::admit_input`].
    #[inline]
    pub fn verdict(&self, transport: &Transport, demand: Demand) -> Option<HoldReason> {
        self.blocker(transport, demand.blocking)
            .or((demand.needs_routes && self.is_behind()).then_some(HoldReason::Metadata))
            .or(demand.awaits_queues.then_some(HoldReason::Queues))
            .or(demand.awaits_client.then_some(HoldReason::Client))
            .or(transport.is_throttled().then_some(HoldReason::Intake))
    }

    /// Returns the [verdict](Self::verdict), and shows it in listings and metrics until the next call.
    #[inline]
    pub fn check(&mut self, transport: &Transport, demand: Demand) -> Option<HoldReason> {
        let reason = self.verdict(transport, demand);
        self.show(reason);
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

    /// Whether the node lacks routes that the [armed](Self::arm) input needs. It never changes by itself.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.routes.is_closed()
    }

    /// Waits until the node is no longer [behind](Self::is_behind). Cancel safe.
    pub async fn catch_up(&mut self) {
        self.routes.pass().await;
    }

    /// Waits until the verdict may have changed. Queues and the intake wake the connection through its events and its
    /// transport instead. Cancel safe.
    ///
    /// Watching alarms and quotas takes a lock that many connections share, so an exempt connection does not watch them.
    pub async fn changed(&mut self, blocking: Blocking) {
        tokio::select! {
            biased;
            () = self.routes.pass(), if self.routes.is_closed() => {}
            () = self.resources.changed(), if blocking != Blocking::Exempt => {}
            else => std::future::pending().await,
        }
    }
}
