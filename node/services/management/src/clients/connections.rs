//! Client connections and channels of the whole cluster.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_broker::field_json::encoded;
use warren_broker::{Broker, Channel, CloseReason, Connection};
use warren_net::Certificate;
use warren_proto::ids::NodeId;

use crate::peer_commands::{CLOSE_CONNECTION, LOCAL_CHANNELS, LOCAL_CLOSE, LOCAL_CONNECTIONS};
use crate::wire::{Request, Row};
use crate::{Actor, Code, Error, Listing, Pid, Result, peers};

/// A client connection.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct ConnectionInfo {
    pub pid: Pid,
    pub name: String,
    pub port: u16,
    pub host: String,
    pub peer_port: u16,
    pub peer_host: String,
    pub ssl: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssl_protocol: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssl_key_exchange: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssl_cipher: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssl_hash: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_cert_subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_cert_issuer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_cert_serial_number: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_cert_validity: Option<String>,
    /// `running`, `flow`, `blocking` or `blocked`.
    pub state: String,
    /// Why the connection's publishes wait. It is absent if they do not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold_reason: Option<String>,
    pub channels: usize,
    pub protocol: String,
    pub auth_mechanism: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_id: Option<String>,
    pub user: String,
    pub vhost: String,
    /// Heartbeat timeout in seconds.
    pub timeout: u16,
    pub frame_max: u32,
    pub channel_max: u16,
    pub client_properties: Value,
    pub recv_oct: u64,
    pub recv_cnt: u64,
    pub send_oct: u64,
    pub send_cnt: u64,
    pub send_pend: u64,
    /// Milliseconds since the Unix epoch.
    pub connected_at: u64,
    /// The columns that only its protocol has.
    #[serde(flatten)]
    pub protocol_columns: Row,
}

/// A channel of a client connection.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct ChannelInfo {
    pub pid: Pid,
    pub connection: Pid,
    pub name: String,
    pub number: u16,
    pub user: String,
    pub vhost: String,
    pub transactional: bool,
    pub messages_uncommitted: u32,
    pub acks_uncommitted: u32,
    pub confirm: bool,
    pub consumer_count: u32,
    pub messages_unacknowledged: u32,
    pub messages_unconfirmed: u32,
    pub prefetch_count: u16,
    #[serde(default)]
    pub global_prefetch_count: u16,
}

/// Selects connections. The default selects all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Filter<'a> {
    /// Only those to this virtual host.
    pub vhost: Option<&'a str>,
    /// Only those of this user.
    pub user: Option<&'a str>,
}

impl Filter<'_> {
    fn matches(&self, vhost: &str, user: &str) -> bool {
        self.vhost.is_none_or(|wanted| wanted == vhost) && self.user.is_none_or(|wanted| wanted == user)
    }
}

/// The result of closing connections.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Closed {
    /// How many were closed.
    pub closed: usize,
}

/// The connections of all running nodes.
#[warren_env::boxed]
pub async fn list(broker: &Broker, timeout: Duration) -> Listing<ConnectionInfo> {
    peers::list(broker, local(broker), LOCAL_CONNECTIONS, &(), timeout).await
}

/// The connections of this node.
pub fn local(broker: &Broker) -> Vec<ConnectionInfo> {
    broker.connections().list().iter().map(|connection| connection_info(broker, connection)).collect()
}

/// The channels of all running nodes.
#[warren_env::boxed]
pub async fn channels(broker: &Broker, timeout: Duration) -> Listing<ChannelInfo> {
    peers::list(broker, local_channels(broker), LOCAL_CHANNELS, &(), timeout).await
}

/// The channels of this node.
pub fn local_channels(broker: &Broker) -> Vec<ChannelInfo> {
    let mut channels = Vec::new();
    for connection in broker.connections().list() {
        channels.extend(connection.channels().iter().map(|channel| channel_info(broker, &connection, channel)));
    }
    channels
}

pub(crate) fn pid(broker: &Broker, connection: &Connection) -> Pid {
    Pid::new(broker.name(), broker.sessions().incarnation(), connection.id)
}

pub(crate) fn connection_info(broker: &Broker, connection: &Connection) -> ConnectionInfo {
    let info = &connection.info;
    let tls = info.tls.as_deref();
    let certificate = tls.and_then(|tls| tls.peer_certificate.as_ref());
    ConnectionInfo {
        pid: pid(broker, connection),
        name: connection.name(),
        port: info.local.port(),
        host: info.local.ip().to_canonical().to_string(),
        peer_port: info.peer.port(),
        peer_host: info.peer.ip().to_canonical().to_string(),
        ssl: tls.is_some(),
        ssl_protocol: tls.map(|tls| tls.protocol.to_owned()),
        ssl_key_exchange: tls.map(|tls| tls.key_exchange.to_owned()),
        ssl_cipher: tls.map(|tls| tls.cipher.to_owned()),
        // All supported cipher suites are AEAD suites, which have no separate MAC.
        ssl_hash: tls.map(|_| "aead".to_owned()),
        peer_cert_subject: certificate.map(Certificate::subject),
        peer_cert_issuer: certificate.map(Certificate::issuer),
        peer_cert_serial_number: certificate.map(Certificate::serial_number),
        peer_cert_validity: certificate.map(Certificate::validity),
        state: connection.state(broker.blockers(&connection.info.vhost)).to_owned(),
        hold_reason: connection.hold_reason().map(|reason| reason.name().to_owned()),
        channels: connection.channel_count(),
        protocol: info.protocol.to_owned(),
        auth_mechanism: info.auth_mechanism.clone(),
        container_id: info.container_id.clone(),
        user: info.user.clone(),
        vhost: info.vhost.clone(),
        timeout: info.heartbeat,
        frame_max: info.frame_max,
        channel_max: info.channel_max,
        client_properties: encoded(&info.client_properties),
        recv_oct: info.traffic.received.load(Relaxed),
        recv_cnt: info.traffic.reads.load(Relaxed),
        send_oct: info.traffic.sent.load(Relaxed),
        send_cnt: info.traffic.writes.load(Relaxed),
        send_pend: info.traffic.pending.load(Relaxed),
        connected_at: connection.connected_at,
        protocol_columns: connection.protocol_columns(),
    }
}

pub(crate) fn channel_info(broker: &Broker, connection: &Connection, channel: &Channel) -> ChannelInfo {
    let stats = channel.stats();
    ChannelInfo {
        pid: Pid::new(broker.name(), channel.session.incarnation, channel.session.id),
        connection: pid(broker, connection),
        name: format!("{} ({})", connection.name(), channel.number),
        number: channel.number,
        user: connection.info.user.clone(),
        vhost: connection.info.vhost.clone(),
        transactional: stats.transactional,
        messages_uncommitted: stats.messages_uncommitted,
        acks_uncommitted: stats.acks_uncommitted,
        confirm: stats.confirm,
        consumer_count: stats.consumers,
        messages_unacknowledged: stats.unacknowledged,
        messages_unconfirmed: stats.unconfirmed,
        prefetch_count: stats.prefetch,
        global_prefetch_count: stats.global_prefetch,
    }
}

/// Closes one connection, on whichever node it is.
#[warren_env::boxed]
pub async fn close(broker: &Broker, actor: &Actor, pid: &Pid, reason: &str) -> Result<()> {
    actor.require_administrator()?;
    let closed = if pid.node == broker.name() {
        pid.incarnation == broker.sessions().incarnation()
            && broker.sessions().close_connection(pid.number, CloseReason::Operator(reason.to_owned()))
    } else {
        let nodes = broker.metadata().nodes();
        let home: Vec<NodeId> = nodes.iter().filter(|node| *node.name == *pid.node).map(|node| node.id).collect();
        !peers::ask(broker, &home, CLOSE_CONNECTION, &(pid.clone(), reason.to_owned())).await.is_empty()
    };
    if closed { Ok(()) } else { Err(Error::new(Code::NotFound, format!("there is no connection {pid}"))) }
}

/// Closes up to `limit` connections one by one, pausing for `delay` after each. `timeout` bounds listing them.
#[warren_env::boxed]
pub async fn close_gradually(
    broker: &Broker,
    actor: &Actor,
    filter: Filter<'_>,
    reason: &str,
    limit: usize,
    delay: Duration,
    timeout: Duration,
) -> Result<Closed> {
    actor.require_administrator()?;
    let mut connections = list(broker, timeout).await.items;
    connections.retain(|connection| filter.matches(&connection.vhost, &connection.user));
    let mut closed = 0;
    for connection in connections.iter().take(limit) {
        // A connection that has ended meanwhile is no error.
        closed += usize::from(close(broker, actor, &connection.pid, reason).await.is_ok());
        tokio::time::sleep(delay).await;
    }
    Ok(Closed { closed })
}

/// Closes the matching connections on all running nodes.
#[warren_env::boxed]
pub async fn close_all(broker: &Broker, actor: &Actor, filter: Filter<'_>, reason: &CloseReason) -> Result<Closed> {
    actor.require_administrator()?;
    let close = CloseAll {
        vhost: filter.vhost.map(str::to_owned),
        user: filter.user.map(str::to_owned),
        reason: reason.clone(),
    };
    let local = close_local(broker, filter, reason);
    let remote = peers::ask(broker, &peers::all(broker), LOCAL_CLOSE, &close).await;
    Ok(Closed { closed: local + remote.iter().map(|(_, reply)| reply.closed).sum::<usize>() })
}

/// The arguments of [`LOCAL_CLOSE`].
pub struct CloseAll {
    pub(crate) vhost: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) reason: CloseReason,
}

impl CloseAll {
    pub(crate) fn request(&self) -> Request {
        let (kind, text) = match &self.reason {
            CloseReason::VhostDeleted(name) => ("vhost_deleted", name.as_str()),
            CloseReason::Operator(text) => ("operator", text.as_str()),
            CloseReason::Shutdown => ("operator", "shutdown"),
            CloseReason::Maintenance => ("operator", "maintenance"),
        };
        let filter = Request::default().with("vhost", self.vhost.as_deref()).with("user", self.user.as_deref());
        filter.with("kind", kind).with("text", text)
    }
}

/// Serves this node's part of a peer's [`close_all`].
pub fn close_for_peer(broker: &Broker, request: &Request) -> Result<Closed> {
    let text = request.text("text")?.to_owned();
    let reason = match request.text("kind")? {
        "vhost_deleted" => CloseReason::VhostDeleted(text),
        _ => CloseReason::Operator(text),
    };
    let filter = Filter { vhost: request.optional("vhost"), user: request.optional("user") };
    Ok(Closed { closed: close_local(broker, filter, &reason) })
}

fn close_local(broker: &Broker, filter: Filter<'_>, reason: &CloseReason) -> usize {
    let connections = broker.connections().list();
    let matching =
        connections.iter().filter(|connection| filter.matches(&connection.info.vhost, &connection.info.user));
    matching.filter(|connection| broker.sessions().close_connection(connection.id, reason.clone())).count()
}
