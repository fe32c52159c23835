//! Negotiates and admits a connection (section 2.4.1).

use std::time::Duration;

use bytes::BytesMut;
use warren_broker::limits::{ClientClaim, OnConflict};
use warren_broker::{Broker, ConnectionInfo, identity};
use warren_connection::{Admitted, ClientNames, Framing, Refusal, Transport, admit};
use warren_proto::amqp10::{
    AMQP_HEADER, Close, Encoded, FrameKind, MIN_MAX_FRAME_SIZE, Open, Performative, Symbol, Unrepresentable, condition,
    write_frame,
};
use warren_proto::egress::FrameSink;
use warren_proto::table::{FieldTable, FieldValue};

use super::End;
use super::sasl::Login;
use super::transport::{await_close, flush, read_frame, read_protocol_header};
use crate::fault::Fault;
use crate::settings::Settings;

/// The shortest idle timeout that a client may ask for, in ms.
const MIN_IDLE_TIMEOUT: u32 = 1000;
/// The capability by which a client asks to be the only one with its container id, as JMS requires of a client id.
const SOLE_CONNECTION: &str = "sole-connection-for-container";
/// The client's property that says which of two such connections stays, and its value for the newer one.
const ENFORCEMENT_POLICY: &str = "sole-connection-enforcement-policy";
const CLOSE_EXISTING: i64 = 1;
/// The broker's property that says whether it finds every other such connection, and its value for "not always": a
/// node that does not reply is passed over.
const DETECTION_POLICY: &str = "sole-connection-detection-policy";
const WEAK_DETECTION: u32 = 1;

pub struct Opened {
    pub login: Login,
    pub info: ConnectionInfo,
    /// The silence after which the client gives up.
    pub idle_timeout: Option<Duration>,
    /// Counts the connection against limits until it is registered.
    pub admission: Admitted,
    /// Set if the connection is the sole one of its container.
    pub claim: Option<ClientClaim>,
}

/// A client whose `open` is faulty gets `open` and then `close`, so that it can report the reason.
///
/// One that a permission or a limit keeps out gets neither, as from RabbitMQ: some clients take `open` for success, and
/// reconnect for ever when `close` follows.
pub async fn open(
    transport: &mut Transport,
    login: Login,
    names: &mut ClientNames,
    broker: &Broker,
    settings: &Settings,
) -> Result<Opened, End> {
    let header = read_protocol_header(transport).await?;
    transport.output.buffer().extend_from_slice(&AMQP_HEADER);
    flush(transport).await?;
    if header[..] != AMQP_HEADER {
        return Err(Fault::new(condition::FRAMING_ERROR, "expected the AMQP protocol header after SASL").into());
    }
    let mut offers_sole = false;
    let opened = negotiate(transport, login, names, &mut offers_sole, broker, settings).await;
    if matches!(opened, Err(End::NotAdmitted(_))) {
        return opened;
    }
    let out = transport.output.buffer();
    write_open(out, opened.as_ref().ok(), offers_sole, broker, settings);
    if let Err(End::Error(fault)) = &opened {
        write_frame(out, 0, &Close { error: Some(fault.error()) });
    }
    flush(transport).await?;
    if opened.is_err() {
        await_close(transport, settings.initial_frame_max, |_| {}).await;
    }
    opened
}

/// Sets `offers_sole` if the connection is treated as a sole one, also if it is then refused.
async fn negotiate(
    transport: &mut Transport,
    login: Login,
    names: &mut ClientNames,
    offers_sole: &mut bool,
    broker: &Broker,
    settings: &Settings,
) -> Result<Opened, End> {
    let frame = read_frame(transport, FrameKind::Amqp, settings.initial_frame_max).await?;
    let (Performative::Open(open), _) = Performative::decode(&frame)? else {
        return Err(Fault::new(condition::ILLEGAL_STATE, "the first frame must be open").into());
    };

    let properties = open.properties.to_table(Unrepresentable::Skip).unwrap_or_default();
    let client_name = properties.get("connection_name").and_then(FieldValue::as_str).map(str::to_owned);
    names.name = Some(client_name.as_deref().unwrap_or(open.container_id).to_owned());

    let vhost = open.hostname.and_then(|name| name.strip_prefix("vhost:")).unwrap_or(&settings.default_vhost);
    let admitting = admit(broker, &login.user, vhost, settings.max_connections, None);
    let admission = transport.unless_abandoned(admitting).await.map_err(End::Lost)?.map_err(not_admitted)?;

    let frame_max = open.max_frame_size.unwrap_or(u32::MAX);
    if frame_max < MIN_MAX_FRAME_SIZE {
        let text = format!("max-frame-size {frame_max} is below the minimum of {MIN_MAX_FRAME_SIZE}");
        return Err(Fault::new(condition::FRAME_SIZE_TOO_SMALL, text).into());
    }
    if let Some(ms @ 1..MIN_IDLE_TIMEOUT) = open.idle_time_out {
        let text = format!("idle-time-out {ms} ms is below the minimum of {MIN_IDLE_TIMEOUT} ms");
        return Err(Fault::new(condition::NOT_ALLOWED, text).into());
    }

    warren_broker::field_json::check_depth(&properties)
        .map_err(|error| Fault::invalid(format!("invalid connection properties: {error}")))?;
    let protocol = match transport.framing() {
        Framing::Stream => "AMQP 1.0",
        Framing::WebSocket => "Web AMQP 1.0",
    };
    let info = ConnectionInfo {
        container_id: Some(open.container_id.to_owned()),
        client_name,
        client_properties: properties.to_bytes(),
        channel_max: open.channel_max.unwrap_or(u16::MAX).min(settings.tuning.max_sessions - 1),
        frame_max,
        heartbeat: settings.heartbeat,
        ..transport.connection_info(protocol, &login.user.name, vhost, login.mechanism)
    };

    let idle_timeout = open.idle_time_out.filter(|ms| *ms > 0).map(|ms| Duration::from_millis(ms.into()));

    *offers_sole = open.desired_capabilities.multiple().any(|name| name.as_str() == Some(SOLE_CONNECTION));
    let claim = match *offers_sole {
        true => Some(claim_container(open.container_id, &properties, &info, broker).await?),
        false => None,
    };
    Ok(Opened { login, info, idle_timeout, admission, claim })
}

async fn claim_container(
    container_id: &str,
    properties: &FieldTable,
    info: &ConnectionInfo,
    broker: &Broker,
) -> Result<ClientClaim, Fault> {
    let replaces = properties.get(ENFORCEMENT_POLICY).and_then(FieldValue::as_int) == Some(CLOSE_EXISTING);
    let on_conflict = if replaces { OnConflict::Replace } else { OnConflict::Refuse };

    let claim_once = || broker.claim_client(&info.vhost, container_id, &info.user, on_conflict);
    let mut claim = claim_once().await;
    if claim.is_none() {
        // The other connection may be this client's former one, which the broker is closing.
        broker.router().await_closes().await;
        claim = claim_once().await;
    }

    claim.ok_or_else(|| {
        let fault = Fault::invalid(format!("container-id '{container_id}' has a connection already"));
        fault.with_info(|info| info.entry(Symbol("invalid-field"), Symbol("container-id")))
    })
}

/// Waits until a newer sole connection takes the place of the one with `claim`, and returns the error to close it with.
pub async fn replaced(claim: Option<&mut ClientClaim>) -> Fault {
    match claim {
        Some(claim) => claim.replaced().await,
        None => std::future::pending().await,
    }
    let fault = Fault::new(condition::RESOURCE_LOCKED, "a newer connection has taken over the container-id");
    fault.with_info(|info| info.entry(Symbol("sole-connection-enforcement"), true))
}

fn not_admitted(refusal: Refusal) -> End {
    let condition = match refusal {
        Refusal::VhostAccess(_) => condition::UNAUTHORIZED_ACCESS,
        Refusal::Isolated(_) => condition::FORCED,
        Refusal::Standby(_) => condition::NOT_ALLOWED,
        Refusal::NodeLimit { .. } | Refusal::NoSlot | Refusal::ClusterLimit(_) => condition::RESOURCE_LIMIT_EXCEEDED,
    };
    End::NotAdmitted(Fault::new(condition, refusal))
}

fn write_open(out: &mut BytesMut, opened: Option<&Opened>, offers_sole: bool, broker: &Broker, settings: &Settings) {
    let info = opened.map(|opened| &opened.info);
    let mut properties = FieldTable::new()
        .with("cluster_name", settings.cluster_name.as_str())
        .with("node", broker.name())
        .with("copyright", "Copyright (c) the Warren authors")
        .with("information", "Licensed under the Apache License 2.0")
        .with("platform", identity::PRODUCT)
        .with("product", identity::CLIENT_PRODUCT)
        .with("version", broker.feature_flags().client_version())
        .with("warren_version", identity::VERSION);
    settings.server_properties.iter().for_each(|(name, value)| properties.set(name, value.clone()));
    if opened.is_none() {
        // This property tells a client to wait for the `close` that follows, rather than report success.
        properties.push("amqp:connection-establishment-failed", true);
    }
    if offers_sole {
        properties.push(DETECTION_POLICY, FieldValue::U32(WEAK_DETECTION));
    }
    let properties = Encoded::new(FieldValue::Table(properties));

    let sole = offers_sole.then_some(SOLE_CONNECTION);
    let capabilities = Encoded::symbols(["LINK_PAIR_V1_0", "ANONYMOUS-RELAY"].into_iter().chain(sole));
    let open = Open {
        container_id: &settings.cluster_name,
        max_frame_size: Some(settings.max_frame_size),
        channel_max: info.map(|info| info.channel_max),
        // Half of the real threshold, as section 2.4.5 advises.
        idle_time_out: (settings.heartbeat > 0).then(|| u32::from(settings.heartbeat) * 500),
        offered_capabilities: capabilities.value(),
        properties: properties.as_map(),
        ..Open::default()
    };

    let start = out.len();
    write_frame(out, 0, &open);
    if info.is_some_and(|info| out.len() - start > info.frame_max as usize) {
        out.truncate(start);
        write_frame(out, 0, &Open { properties: Default::default(), ..open });
    }
}
