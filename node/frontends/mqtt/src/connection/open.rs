//! From the first byte to CONNACK (sections 3.1 and 3.2).

use std::future::ready;
use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::time::{Instant, sleep, timeout_at};
use warren_broker::mqtt::client_ids::{ClientIdGuard, Takeover};
use warren_broker::operations::Context;
use warren_broker::{ConnectionInfo, Publisher, Session};
use warren_connection::{Framing, Gate, Transport};
use warren_metastore::records::MqttTakeover;
use warren_proto::amqp091::ShortStr;
use warren_proto::egress::FrameSink;
use warren_proto::mqtt::properties::{self, Value, id};
use warren_proto::mqtt::{
    Ack, Connect, ConnectError, Frame, MAX_REMAINING_LENGTH, Properties, Qos, Reason, Version, kind, write,
};
use warren_proto::table::{FieldTable, FieldValue};

use super::publish::check_limits;
use super::state::{Registration, SessionRecord, Timer};
use super::waiting::LONG_WAIT;
use super::{Connection, admission};
use crate::encoder::Encoder;
use crate::fault::Fault;
use crate::login::{Login, protocol};
use crate::service::Mqtt;
use crate::settings::Settings;
use crate::stats::MqttState;
use crate::transport::{close, endpoint, write_or_mute};
use crate::writes::Turn;

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
/// Bytes of a CONNACK without properties, and with all of them.
const MIN_CONNACK: usize = 5;
const MAX_CONNACK: usize = 55;

struct Admitted {
    login: Login,
    admission: warren_connection::Admitted,
    claim: ClientIdGuard,
}

pub(super) async fn open(mqtt: Arc<Mqtt>, mut transport: Transport, framing: Framing) -> Option<Box<Connection>> {
    let peer = transport.peer_addr();
    let deadline = transport.login_deadline(mqtt.settings.login_timeout);
    let first = timeout_at(deadline, first_packet(&mut transport, framing, &mqtt.settings)).await;
    let read = if mqtt.settings.lenient_will_flags { Frame::lenient_connect } else { Frame::connect };
    match first.unwrap_or_else(|elapsed| Err(elapsed.into())).as_ref().map(read) {
        Ok(Ok(connect)) => return Box::pin(accept(mqtt, transport, &connect)).await,
        Ok(Err(error)) => {
            tracing::error!(%peer, %error, "invalid MQTT CONNECT");
            if let ConnectError::UnsupportedLevel(version) = error {
                write::connack(
                    transport.output.buffer(),
                    version,
                    false,
                    Reason::UNSUPPORTED_PROTOCOL_VERSION,
                    Properties::default(),
                );
            }
        }
        // Do not log a client that connects and leaves, as a load balancer's health check does.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof || warren_net::is_reset(error) => return None,
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            tracing::error!(%peer, %error, "MQTT connection closed before CONNECT")
        }
        Err(error) => tracing::info!(%peer, %error, "MQTT connection closed before CONNECT"),
    }
    close(transport, Reason::PROTOCOL_ERROR).await;
    None
}

async fn first_packet(transport: &mut Transport, framing: Framing, settings: &Settings) -> io::Result<Frame> {
    if framing != transport.framing() {
        transport.upgrade(endpoint(settings)).await?;
    }
    let parse = |input: &mut BytesMut| match input.first().copied() {
        None | Some(kind::CONNECT) => {
            Frame::split(input, settings.max_connect_size).map_err(io::Error::other).transpose()
        }
        Some(TLS_HANDSHAKE) => Some(Err(io::Error::other("TLS client on plain listener"))),
        Some(_) => Some(Err(io::Error::other("the client does not speak MQTT"))),
    };
    transport.receive(parse).await?.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

async fn accept(mqtt: Arc<Mqtt>, mut transport: Transport, connect: &Connect<'_>) -> Option<Box<Connection>> {
    let (fault, mut transport) = match admit(&mqtt, &mut transport, connect).await {
        Err(fault) => (fault, transport),
        Ok(admitted) => {
            let mut connection = Connection::new(mqtt, transport, connect, admitted);
            let Some(properties) = connection.connack_properties(connect) else {
                tracing::error!(client_id = connect.client_id, "CONNACK exceeds the client's maximum packet size");
                close(connection.release().await, Reason::PACKET_TOO_LARGE).await;
                return None;
            };
            match Box::pin(connection.open_session(connect)).await {
                Ok(present) => {
                    // Build the properties again, since a resumed session may have kept its earlier expiry interval.
                    let properties = connection.connack_properties(connect).unwrap_or(properties);
                    connection.greet(present, Properties(&properties));
                    return Some(connection);
                }
                Err(fault) if [Reason::NOT_AUTHORIZED, Reason::QUOTA_EXCEEDED].contains(&fault.reason) => {
                    (fault, connection.release().await)
                }
                Err(fault) => (Fault { reason: Reason::SERVER_UNAVAILABLE, ..fault }, connection.release().await),
            }
        }
    };

    let peer = transport.peer_addr();
    let user = connect.user_name;
    if fault.reason == Reason::SERVER_UNAVAILABLE {
        // A stop or a drain also turns away the clients that wait in line, which is not their fault.
        tracing::warn!(%peer, user, client_id = connect.client_id, reason = fault.text, "MQTT connection refused");
    } else {
        tracing::error!(%peer, user, client_id = connect.client_id, reason = fault.text, "MQTT connection refused");
    }

    let properties = fault.properties(max_packet_size(connect));
    write::connack(transport.output.buffer(), connect.version, false, fault.reason, Properties(&properties));
    close(transport, fault.reason).await;
    None
}

async fn admit(mqtt: &Mqtt, transport: &mut Transport, connect: &Connect<'_>) -> Result<Admitted, Fault> {
    let broker = &mqtt.broker;
    mqtt.settings.packet_limits.check_connect(connect)?;
    let was_drained = broker.maintenance().is_in_maintenance();
    let connected_at = Instant::now();
    let login = mqtt.login(connect, transport).await?;
    // A client that gave up during a slow login never had this connection, so its will must not be published.
    if connected_at.elapsed() >= LONG_WAIT && transport.has_hung_up() && !admission::has_early_packets(transport) {
        return Err(Fault::new(Reason::SERVER_UNAVAILABLE, "the client left while it waited for its login"));
    }

    // Check the limits only after the wait, in which a crowd's old connections end.
    let writes = mqtt.writes_of(&login.vhost);
    let mut reservation = reserve(mqtt, &login);
    let arrived_at = Instant::now();
    let turn = admission::wait(mqtt, &writes, transport, &mut reservation).await?;
    let has_waited = arrived_at.elapsed() >= LONG_WAIT;
    admission::check_open(mqtt, was_drained)?;

    let admitted = Box::pin(claim(mqtt, login, transport.framing(), connect, reservation, turn)).await?;
    admission::check_open(mqtt, was_drained)?;

    // A client that gave up in line never had this connection, so it gets neither a will nor a clean start from it.
    if has_waited && admitted.claim.is_taken_over() && !admission::has_early_packets(transport) {
        return Err(Fault::new(Reason::SERVER_UNAVAILABLE, "the client connected again while this connection waited"));
    }
    Ok(admitted)
}

fn reserve(mqtt: &Mqtt, login: &Login) -> ClientIdGuard {
    let broker = &mqtt.broker;
    let missed = MqttTakeover::new(broker.me(), &login.vhost, &login.client_id).epoch(&broker.metadata().tree());
    if let Some(epoch) = missed {
        // Apply the takeover that this node has missed. The reservation then gets a higher epoch than that takeover,
        // whatever the clocks say.
        broker.router().end_older_claims(&login.vhost, &login.client_id, epoch);
    }
    broker.router().reserve_client_id(Arc::clone(&login.vhost), Arc::clone(&login.client_id))
}

/// Takes a place within the limits on connections, and the client identifier.
async fn claim(
    mqtt: &Mqtt,
    login: Login,
    framing: Framing,
    connect: &Connect<'_>,
    reservation: ClientIdGuard,
    mut turn: Turn<'_>,
) -> Result<Admitted, Fault> {
    let broker = &mqtt.broker;
    // With a limit on connections, the other nodes are asked for their counts, and one of them may be silent.
    let admission = admission::keep_turn(&mut turn, sleep(LONG_WAIT), mqtt.admit(&login, framing)).await?;
    if let Some(will) = &connect.will {
        check_limits(&mqtt.settings, connect.version, will.topic, will.qos, will.retain)?;
    }
    let order = Takeover { cancel_will: !connect.clean_start };
    let checking = mqtt.check_takeover(&login.user, &login.vhost, &login.client_id, connect.clean_start);
    admission::keep_turn(&mut turn, ready(()), checking).await?;

    // Keep the turn while the client's old connection writes metadata. The old connection, which may be on another
    // node, writes without a turn, so nothing else limits how many such connections write at once.
    let written = broker.router().takeover_writes_end(&reservation);
    let mut claim = admission::keep_turn(&mut turn, written, broker.router().claim_client_id(reservation, order)).await;

    // Record no takeover for a server-assigned identifier, which has had no other connection.
    if connect.client_id.is_empty() {
        claim.missed_by = Box::default();
    }
    Ok(Admitted { login, admission, claim })
}

pub(super) fn will_delay(connect: &Connect<'_>) -> u32 {
    connect.will.and_then(|will| will.properties.number(id::WILL_DELAY)).unwrap_or(0)
}

fn max_packet_size(connect: &Connect<'_>) -> usize {
    (connect.properties.number(id::MAXIMUM_PACKET_SIZE).unwrap_or(u32::MAX) as usize).min(MAX_REMAINING_LENGTH)
}

fn session_expiry(connect: &Connect<'_>, settings: &Settings) -> u32 {
    let persistent = connect.version != Version::V5 && !connect.clean_start;
    let wanted = if persistent { u32::MAX } else { connect.properties.number(id::SESSION_EXPIRY).unwrap_or(0) };
    settings.granted_expiry(wanted)
}

fn keep_alive(connect: &Connect<'_>, settings: &Settings) -> u16 {
    match (connect.version, settings.max_keep_alive) {
        (Version::V5, max @ 1..) if !(1..=max).contains(&connect.keep_alive) => max,
        _ => connect.keep_alive,
    }
}

fn info(transport: &Transport, connect: &Connect<'_>, login: &Login, keep_alive: u16) -> ConnectionInfo {
    let web = match connect.version {
        Version::V31 => "Web MQTT 3-1",
        Version::V311 => "Web MQTT 3-1-1",
        Version::V5 => "Web MQTT 5-0",
    };
    let mut properties = FieldTable::new()
        .with("client_id", &*login.client_id)
        .with("clean_start", connect.clean_start)
        .with("will", connect.will.is_some());
    let user = connect
        .properties
        .user()
        .filter_map(|(name, value)| Some((ShortStr::try_from(name).ok()?, FieldValue::text(value))));
    let user: FieldTable = user.collect();
    if !user.is_empty() {
        properties.push("user_property", user);
    }
    let protocol = if transport.framing() == Framing::WebSocket { web } else { web.trim_start_matches("Web ") };
    ConnectionInfo {
        client_properties: properties.to_bytes(),
        heartbeat: keep_alive,
        ..transport.connection_info(protocol, &login.user.name, &login.vhost, login.mechanism)
    }
}

impl Connection {
    fn new(mqtt: Arc<Mqtt>, mut transport: Transport, connect: &Connect<'_>, admitted: Admitted) -> Box<Self> {
        let Admitted { login, admission, claim } = admitted;
        let broker = &mqtt.broker;
        let settings = &mqtt.settings;
        let keep_alive = keep_alive(connect, settings);
        let (registration, sender, events) = admission.register(broker, info(&transport, connect, &login, keep_alive));
        transport.charge_to(&registration);
        let connection = registration.connection();

        let mut session = Session::open(broker.router(), sender);
        session.report_as(connection, 0);
        session.count_as(protocol(connect.version), &login.vhost);
        if connect.version != Version::V5 {
            session.report_all_failures();
            session.wait_for_restarts();
        }

        let short = |id| connect.properties.number(id).map(|number| number as u16);
        let max_aliases = short(id::TOPIC_ALIAS_MAXIMUM).unwrap_or(0).min(settings.topic_alias_maximum);
        let window = short(id::RECEIVE_MAXIMUM).unwrap_or(u16::MAX).min(settings.prefetch);
        connection.set_protocol_state(MqttState {
            ssl_login_name: login.certificate_name,
            exchange: settings.exchange.clone(),
            prefetch: window,
            unconfirmed: 0.into(),
            unacknowledged: 0.into(),
        });

        Box::new(Connection {
            transport,
            version: connect.version,
            client_id: login.client_id,
            writes: mqtt.writes_of(&login.vhost),
            publisher: Publisher::new(Arc::clone(broker), Arc::clone(&login.user), Arc::clone(&login.vhost)),
            caller: Context { user: login.user, vhost: login.vhost, connection: connection.id },
            gate: Gate::new(&registration),
            registration: Registration::new(registration),
            claim,
            timer: Timer::new(keep_alive),
            will: Default::default(),
            record: SessionRecord::new(session_expiry(connect, settings)),
            subscriptions: Default::default(),
            queues: Default::default(),
            flows: Default::default(),
            staged: Default::default(),
            session,
            events,
            input: Default::default(),
            aliases: Default::default(),
            last_publish: None,
            acks: Default::default(),
            encoder: Encoder::new(connect.version, max_packet_size(connect), max_aliases),
            window,
            backlog: Default::default(),
            assignments: Default::default(),
            detached: false,
            last_delivery: None,
            suspensions: Default::default(),
            topic_check: Default::default(),
            replay: Default::default(),
            mqtt,
        })
    }

    /// Sends CONNACK, from which on the will counts.
    fn greet(&mut self, session_present: bool, properties: Properties<'_>) {
        let ConnectionInfo { peer, user, vhost, .. } = self.registration.client();
        tracing::info!(%peer, user, vhost, client_id = &*self.client_id, "MQTT connection opened");
        let out = self.transport.output.buffer();
        write::connack(out, self.version, session_present, Reason::SUCCESS, properties);
        self.flows
            .released()
            .for_each(|packet_id| write::ack(out, self.version, Ack::Pubrel, packet_id, Reason::SUCCESS));
        self.input.note_connack();
        self.transport.last_read = tokio::time::Instant::now();
        write_or_mute(&mut self.transport);
        self.transport.shrink();
    }

    /// `None` if the client cannot receive even those that it must know.
    fn connack_properties(&self, connect: &Connect<'_>) -> Option<Vec<u8>> {
        let roomy = self.encoder.max_packet_size >= MAX_CONNACK;
        let changed = connect.properties.number(id::SESSION_EXPIRY).unwrap_or(0) != self.record.expiry();
        let keep_alive = self.timer.keep_alive();
        let settings = &self.mqtt.settings;
        let all = [
            (roomy || changed, id::SESSION_EXPIRY, Value::Long(self.record.expiry())),
            (roomy, id::MAXIMUM_PACKET_SIZE, Value::Long(settings.max_packet_size as u32)),
            (roomy, id::TOPIC_ALIAS_MAXIMUM, Value::Short(settings.topic_alias_maximum)),
            (connect.client_id.is_empty(), id::ASSIGNED_CLIENT_ID, Value::Text(&self.client_id)),
            (settings.receive_maximum < u16::MAX, id::RECEIVE_MAXIMUM, Value::Short(settings.receive_maximum)),
            (keep_alive != connect.keep_alive, id::SERVER_KEEP_ALIVE, Value::Short(keep_alive)),
            (settings.max_qos < Qos::Two, id::MAXIMUM_QOS, Value::Byte(settings.max_qos as u8)),
            (!settings.retain, id::RETAIN_AVAILABLE, Value::Byte(0)),
            (!settings.shared_subscriptions, id::SHARED_SUBSCRIPTION_AVAILABLE, Value::Byte(0)),
        ];
        let mut encoded = Vec::new();
        all.into_iter()
            .filter(|(applies, ..)| *applies)
            .for_each(|(_, id, value)| properties::put(&mut encoded, id, value));
        (MIN_CONNACK + encoded.len() <= self.encoder.max_packet_size).then_some(encoded)
    }
}
