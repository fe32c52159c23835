//! The client connections of this node.

mod counts;
mod hold;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_cluster::events::{ACTOR, EventKind, Events, table};
use warren_cluster::metadata::now_ms;
use warren_net::TlsInfo;
use warren_proto::ids::SessionRef;
use warren_proto::table::{FieldTable, TableRef, ValueRef};
use warren_queue_host::stats::{Metric, Stats};

pub(crate) use self::counts::Counts;
pub use self::hold::HoldReason;
use self::hold::{HeldTime, Hold};
use crate::access::BackendLag;
use crate::session_state::SessionState;

/// The counters of a connection's socket. The frontend updates them at each read and write.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Bytes received.
    pub received: AtomicU64,
    /// The number of reads.
    pub reads: AtomicU64,
    /// Bytes sent.
    pub sent: AtomicU64,
    /// The number of writes.
    pub writes: AtomicU64,
    /// Bytes that wait to be sent.
    pub pending: AtomicU64,
}

impl Traffic {
    /// Counts a read.
    pub fn read(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a write.
    pub fn wrote(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        self.writes.fetch_add(1, Ordering::Relaxed);
    }
}

/// The sum of the [`Traffic`] of some connections.
#[derive(Debug, Clone, Copy, Default)]
pub struct TrafficTotals {
    /// Bytes received.
    pub received: u64,
    /// The number of reads.
    pub reads: u64,
    /// Bytes sent.
    pub sent: u64,
    /// The number of writes.
    pub writes: u64,
}

impl TrafficTotals {
    /// Adds what a connection has transferred so far.
    #[must_use]
    pub fn plus(self, traffic: &Traffic) -> Self {
        TrafficTotals {
            received: self.received + traffic.received.load(Ordering::Relaxed),
            reads: self.reads + traffic.reads.load(Ordering::Relaxed),
            sent: self.sent + traffic.sent.load(Ordering::Relaxed),
            writes: self.writes + traffic.writes.load(Ordering::Relaxed),
        }
    }
}

/// What is known of a connection once it is open.
#[derive(Debug, Clone)]
pub struct ConnectionInfo {
    /// User name.
    pub user: String,
    /// Virtual host.
    pub vhost: String,
    /// `AMQP 0-9-1` and so on.
    pub protocol: &'static str,
    /// The client's end.
    pub peer: SocketAddr,
    /// This node's end.
    pub local: SocketAddr,
    /// What the TLS handshake established; `None` without TLS.
    pub tls: Option<Box<TlsInfo>>,
    /// `connection_name` of the client's properties, if given.
    pub client_name: Option<String>,
    /// The container id of an AMQP 1.0 client.
    pub container_id: Option<String>,
    /// The client's properties, as an encoded field table.
    pub client_properties: Bytes,
    /// Negotiated channels; 0 = no limit.
    pub channel_max: u16,
    /// Negotiated frame size; 0 = no limit.
    pub frame_max: u32,
    /// Negotiated heartbeat in seconds; 0 = none.
    pub heartbeat: u16,
    /// SASL mechanism used.
    pub auth_mechanism: String,
    /// The counters of its socket.
    pub traffic: Arc<Traffic>,
}

impl ConnectionInfo {
    /// What the client calls itself: its connection name, or else its AMQP 1.0 container id or MQTT client id.
    pub fn given_name(&self) -> Option<&str> {
        let client_id = || match TableRef::new(&self.client_properties).get("client_id")? {
            ValueRef::LongStr(id) => std::str::from_utf8(id).ok(),
            _ => None,
        };
        self.client_name.as_deref().or(self.container_id.as_deref()).or_else(client_id)
    }
}

/// A channel's modes and counters, as listings show them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ChannelStats {
    /// Whether its publishes are confirmed.
    pub confirm: bool,
    /// Whether it is in transaction mode.
    pub transactional: bool,
    /// Publishes that wait for a commit.
    pub messages_uncommitted: u32,
    /// Settlements that wait for a commit.
    pub acks_uncommitted: u32,
    /// Consumers.
    pub consumers: u32,
    /// Deliveries that the client has not settled.
    pub unacknowledged: u32,
    /// Publishes that are not confirmed yet.
    pub unconfirmed: u32,
    /// Prefetch of the next consumer; 0 = no limit.
    pub prefetch: u16,
    /// Prefetch of all consumers together; 0 = no limit.
    pub global_prefetch: u16,
}

/// An open channel of a connection.
#[derive(Debug)]
pub struct Channel {
    /// Its number on the connection.
    pub number: u16,
    /// Its session.
    pub session: SessionRef,
    stats: Mutex<ChannelStats>,
    session_state: Mutex<Option<Box<SessionState>>>,
}

impl Channel {
    /// The state that an AMQP 1.0 session last reported.
    pub fn session_state(&self) -> Option<SessionState> {
        self.session_state.lock().as_deref().cloned()
    }

    /// Called by the AMQP 1.0 frontend to report the session's state.
    pub fn set_session_state(&self, state: SessionState) {
        *self.session_state.lock() = Some(Box::new(state));
    }

    /// The stats that the frontend last reported.
    pub fn stats(&self) -> ChannelStats {
        *self.stats.lock()
    }

    /// Called by the frontend to report the channel's stats.
    pub fn set_stats(&self, stats: ChannelStats) {
        *self.stats.lock() = stats;
    }
}

/// The protocol-specific state of a connection, for listings.
pub trait ProtocolState: std::any::Any + std::fmt::Debug + Send + Sync {
    /// The columns, under RabbitMQ's names.
    fn columns(&self) -> serde_json::Map<String, serde_json::Value>;
}

/// A connection of this node.
#[derive(Debug)]
pub struct Connection {
    /// Unique in this process.
    pub id: u64,
    /// Its user, addresses and negotiated settings.
    pub info: ConnectionInfo,
    /// When it was opened, ms since 1970.
    pub connected_at: u64,
    protocol_state: OnceLock<Box<dyn ProtocolState>>,
    backend_lag: Option<Arc<BackendLag>>,
    channels: Mutex<BTreeMap<u16, Arc<Channel>>>,
    /// The node's counts, until the connection is removed from them. Locked while `channels` is.
    counts: Mutex<Option<Arc<Mutex<Counts>>>>,
    hold: Mutex<Option<Hold>>,
    held_time: Arc<HeldTime>,
    stats: Arc<Stats>,
    events: Arc<Events>,
}

impl warren_queue_host::session::Owner for Connection {
    fn name(&self) -> String {
        Connection::name(self)
    }

    fn user(&self) -> &str {
        &self.info.user
    }
}

impl Connection {
    /// The columns of listings that only its protocol has, under RabbitMQ's names.
    pub fn protocol_columns(&self) -> serde_json::Map<String, serde_json::Value> {
        self.protocol_state.get().map(|state| state.columns()).unwrap_or_default()
    }

    /// Attaches the protocol-specific state. Later calls have no effect.
    pub fn set_protocol_state(&self, state: impl ProtocolState) {
        let _ = self.protocol_state.set(Box::new(state));
    }

    /// What was [set](Self::set_protocol_state), for the frontend to keep current.
    pub fn protocol_state<T: ProtocolState>(&self) -> Option<&T> {
        (&**self.protocol_state.get()? as &dyn std::any::Any).downcast_ref()
    }

    /// Channels open now, by number.
    pub fn channels(&self) -> Vec<Arc<Channel>> {
        self.channels.lock().values().cloned().collect()
    }

    /// The number of open channels.
    pub fn channel_count(&self) -> usize {
        self.channels.lock().len()
    }

    /// Adds a channel.
    pub fn open_channel(&self, number: u16, session: SessionRef) -> Arc<Channel> {
        let channel = Arc::new(Channel { number, session, stats: Mutex::default(), session_state: Mutex::default() });
        self.stats.node().add(Metric::ChannelCreated, 1);
        self.report_channel(EventKind::ChannelCreated, number);
        self.change_channels(|channels| channels.insert(number, Arc::clone(&channel)));
        channel
    }

    /// Changes the channels, and the node's counts with them.
    fn change_channels<T>(&self, change: impl FnOnce(&mut BTreeMap<u16, Arc<Channel>>) -> T) -> T {
        let mut channels = self.channels.lock();
        let before = channels.len();
        let result = change(&mut channels);
        if let Some(counts) = &*self.counts.lock() {
            counts.lock().add_channels(&self.info.user, channels.len() as i64 - before as i64);
        }
        result
    }

    /// Forgets a channel.
    pub fn close_channel(&self, number: u16) {
        if self.change_channels(|channels| channels.remove(&number)).is_some() {
            self.stats.node().add(Metric::ChannelClosed, 1);
            self.report_channel(EventKind::ChannelClosed, number);
        }
    }

    /// Records why publishes wait from now on. It takes a lock and reads the clock, so call it only for a change.
    pub fn set_hold_reason(&self, reason: Option<HoldReason>) {
        let mut hold = self.hold.lock();
        self.held_time.count(&mut hold);
        *hold = reason.map(Hold::begin);
    }

    /// Why the connection's publishes wait, if they do.
    pub fn hold_reason(&self) -> Option<HoldReason> {
        self.hold.lock().as_ref().map(|hold| hold.reason)
    }

    /// Whether an alarm or a quota keeps the node from reading the client's publishes. That never applies to AMQP 1.0,
    /// whose session windows close while its socket is still read.
    pub fn is_blocked(&self) -> bool {
        self.hold_reason().is_some_and(HoldReason::blocks) && self.info.container_id.is_none()
    }

    /// Its state in RabbitMQ's words. Under an alarm or at a quota, a connection is `blocking` until it
    /// publishes, and then `blocked`.
    pub fn state(&self, blockers: crate::quota::Blockers) -> &'static str {
        match self.hold_reason() {
            _ if self.is_blocked() => "blocked",
            _ if !blockers.is_empty() => "blocking",
            Some(reason) if !reason.blocks() => "flow",
            Some(_) | None => "running",
        }
    }

    /// Whether it is an AMQP 1.0 client that asked to stay connected when the node is drained.
    pub fn ignores_maintenance(&self) -> bool {
        let property = TableRef::new(&self.info.client_properties).get("ignore-maintenance");
        self.info.container_id.is_some() && property == Some(ValueRef::Bool(true))
    }

    /// Whether the client's input waits for an authorisation backend, or has piled up during such a wait.
    pub fn is_behind_backend(&self) -> bool {
        self.backend_lag.as_ref().is_some_and(|lag| lag.is_behind())
    }

    /// `peer -> local`, as RabbitMQ names a connection.
    pub fn name(&self) -> String {
        // The clients of Unix sockets have no ports to tell them apart. The time does so across nodes and restarts.
        if self.info.peer == warren_net::UNIX_ADDRESS {
            return format!("local:{}-{} -> local", self.connected_at, self.id);
        }
        format!("{} -> {}", self.info.peer, self.info.local)
    }

    fn event_fields(&self, name: String) -> FieldTable {
        let user = self.info.user.as_str();
        FieldTable::new().with("name", name).with("vhost", &*self.info.vhost).with("user", user).with(ACTOR, user)
    }

    fn report(&self, kind: EventKind) {
        let info = &self.info;
        self.events.emit(kind, || {
            self.event_fields(self.name())
                .with("protocol", info.protocol)
                .with("ssl", info.tls.is_some())
                .with("peer_host", info.peer.ip().to_string())
                .with("peer_port", i64::from(info.peer.port()))
                .with("host", info.local.ip().to_string())
                .with("port", i64::from(info.local.port()))
                .with("auth_mechanism", &*info.auth_mechanism)
                .with("connected_at", self.connected_at as i64)
                .with("client_properties", table(&info.client_properties))
        });
    }

    fn report_channel(&self, kind: EventKind, number: u16) {
        self.events.emit(kind, || {
            let name = self.name();
            self.event_fields(format!("{name} ({number})")).with("number", i64::from(number)).with("connection", name)
        });
    }
}

/// The registry of this node's client connections.
#[derive(Debug, Default)]
pub struct Connections {
    next: AtomicU64,
    held_time: Arc<HeldTime>,
    stats: Arc<Stats>,
    internal: Mutex<std::collections::HashSet<u64>>,
    events: Arc<Events>,
    open: Mutex<BTreeMap<u64, Arc<Connection>>>,
    /// The traffic of the connections that have closed. It is locked before `open`.
    closed_traffic: Mutex<TrafficTotals>,
    /// They include the connections that are admitted and not added yet.
    pub(crate) counts: Arc<Mutex<Counts>>,
}

impl Connections {
    pub(crate) fn new(stats: Arc<Stats>, events: Arc<Events>) -> Self {
        Connections { stats, events, ..Connections::default() }
    }

    /// Adds a connection.
    pub fn add(&self, info: ConnectionInfo, backend_lag: Option<Arc<BackendLag>>) -> Arc<Connection> {
        let id = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        let connection = Arc::new(Connection {
            id,
            info,
            connected_at: now_ms(),
            protocol_state: OnceLock::new(),
            backend_lag,
            channels: Mutex::default(),
            counts: Mutex::new(Some(Arc::clone(&self.counts))),
            stats: Arc::clone(&self.stats),
            events: Arc::clone(&self.events),
            hold: Mutex::default(),
            held_time: Arc::clone(&self.held_time),
        });

        self.stats.node().add(Metric::ConnectionCreated, 1);
        connection.report(EventKind::ConnectionCreated);
        self.counts.lock().add_connections(&connection.info.user, &connection.info.vhost, 1);
        self.open.lock().insert(id, Arc::clone(&connection));
        connection
    }

    /// Forgets a connection.
    pub fn remove(&self, id: u64) {
        let mut closed_traffic = self.closed_traffic.lock();
        let Some(connection) = self.open.lock().remove(&id) else { return };
        *closed_traffic = closed_traffic.plus(&connection.info.traffic);
        drop(closed_traffic);

        connection.set_hold_reason(None);
        let channels = connection.change_channels(|channels| {
            // Stop counting this connection's channels. A channel that is opened from now on would never be subtracted
            // again.
            *connection.counts.lock() = None;
            std::mem::take(channels)
        });

        let mut counts = self.counts.lock();
        counts.add_channels(&connection.info.user, -(channels.len() as i64));
        counts.add_connections(&connection.info.user, &connection.info.vhost, -1);
        drop(counts);

        self.stats.node().add(Metric::ChannelClosed, channels.len() as u64);
        self.stats.node().add(Metric::ConnectionClosed, 1);

        channels.keys().for_each(|number| connection.report_channel(EventKind::ChannelClosed, *number));
        connection.report(EventKind::ConnectionClosed);
    }

    /// The connection with this id.
    pub fn get(&self, id: u64) -> Option<Arc<Connection>> {
        self.open.lock().get(&id).cloned()
    }

    /// All connections, oldest first.
    pub fn list(&self) -> Vec<Arc<Connection>> {
        self.open.lock().values().cloned().collect()
    }

    /// The traffic of all connections since the node started. It never falls.
    pub fn traffic(&self) -> TrafficTotals {
        // Keep the lock, so that each connection counts once, and with no more than it will have when it has closed.
        let closed = self.closed_traffic.lock();
        self.list().iter().fold(*closed, |sum, connection| sum.plus(&connection.info.traffic))
    }

    /// How long connections have waited for each reason since the node started, including the waits that go on.
    pub fn held_time(&self) -> [(HoldReason, Duration); HoldReason::ALL.len()] {
        for connection in self.list() {
            self.held_time.count(&mut connection.hold.lock());
        }
        HoldReason::ALL.map(|reason| (reason, self.held_time.total(reason)))
    }

    /// The number of open connections.
    pub fn len(&self) -> usize {
        self.open.lock().len()
    }

    /// The number of channels on all connections.
    pub fn channel_count(&self) -> usize {
        self.counts.lock().channels
    }

    /// Whether no connection is open.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether this connection, or this internal client, still exists.
    pub fn contains(&self, id: u64) -> bool {
        self.open.lock().contains_key(&id) || self.internal.lock().contains(&id)
    }

    /// An id for a client inside the node. It can own exclusive queues, and is neither listed nor counted.
    pub fn add_internal(&self) -> u64 {
        let id = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        self.internal.lock().insert(id);
        id
    }

    /// Removes an internal client.
    pub fn remove_internal(&self, id: u64) {
        self.internal.lock().remove(&id);
    }
}
