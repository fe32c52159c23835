//! The keys `mqtt.*` and `web_mqtt.*`.

use std::net::IpAddr;

use warren_metastore::records::QueueKind;
use warren_net::{LoginFrom, SanType, TcpOptions, TlsAcceptor, TlsOptions};
use warren_proto::mqtt::topic::Translation;
use warren_proto::mqtt::{MAX_REMAINING_LENGTH, Qos};

use crate::config::keys::Draft;
use crate::config::listener_list::ListenerList;
use crate::config::settings::Settings;
use crate::config::value::{self, Listen, ValueError};
use crate::config::{Origin, Problem, tls};

const PORT: u16 = 1883;
const WEB_PORT: u16 = 15675;
const WEB_TLS_PORT: u16 = 15676;
/// Devices reconnect all at once after an outage.
const BACKLOG: u32 = 1024;
/// The most that the parser of upgrade requests takes.
const MAX_HEADERS: usize = 124;

/// The listeners of MQTT, or of MQTT over WebSocket.
#[derive(Clone, Debug)]
pub struct Endpoints {
    /// Addresses without TLS.
    pub plain: Vec<Listen>,
    /// Addresses with TLS.
    pub secure: Vec<Listen>,
    /// Socket options.
    pub tcp: TcpOptions,
    /// Whether connections begin with a PROXY header.
    pub proxy_protocol: bool,
}

impl Default for Endpoints {
    fn default() -> Self {
        Endpoints {
            plain: Vec::new(),
            secure: Vec::new(),
            tcp: TcpOptions { backlog: BACKLOG, ..TcpOptions::default() },
            proxy_protocol: false,
        }
    }
}

/// The MQTT settings of a node.
#[derive(Clone, Debug, Default)]
pub struct Mqtt {
    /// The protocol's own.
    pub frontend: warren_mqtt::Settings,
    /// `mqtt.listeners`.
    pub native: Endpoints,
    /// `web_mqtt.tcp` and `web_mqtt.ssl`.
    pub web: Endpoints,
    /// From `web_mqtt.ssl`.
    pub web_tls: Option<TlsAcceptor>,
}

#[derive(Debug, Default)]
struct WebListener {
    ip: Option<IpAddr>,
    port: Option<u16>,
    off: bool,
}

impl WebListener {
    fn addresses(&self, default_port: Option<u16>) -> Vec<Listen> {
        self.port
            .or(default_port)
            .filter(|_| !self.off)
            .map(|port| Listen::Tcp { ip: self.ip, port })
            .into_iter()
            .collect()
    }
}

/// The keys that depend on others.
#[derive(Debug, Default)]
pub struct MqttDraft {
    plain: ListenerList,
    secure: ListenerList,
    web_plain: WebListener,
    web_secure: WebListener,
    web_tls: Option<TlsOptions>,
    denies_anonymous: bool,
    certificate_login: bool,
    san_type: SanType,
    san_index: usize,
    max_packet_size: Option<usize>,
}

fn limit(text: &str) -> Result<usize, ValueError> {
    Ok(value::limit(text)?.map_or(usize::MAX, |limit| limit as usize))
}

fn byte_limit(text: &str) -> Result<usize, ValueError> {
    if text == "infinity" { Ok(usize::MAX) } else { Ok(value::bytes(text)? as usize) }
}

fn packet_size(text: &str) -> Result<usize, ValueError> {
    Ok(value::integer(&value::bytes(text)?.to_string(), 1..=MAX_REMAINING_LENGTH as u64)? as usize)
}

fn short(text: &str, min: u64) -> Result<u16, ValueError> {
    Ok(value::integer(text, min..=u16::MAX.into())? as u16)
}

fn timeout(text: &str) -> Result<std::time::Duration, ValueError> {
    Some(value::milliseconds_or_infinity(text)?)
        .filter(|time| !time.is_zero())
        .ok_or(ValueError::Must { rule: "be more than 0" })
}

fn unknown() -> Result<(), ValueError> {
    Err(ValueError::UnknownKey)
}

pub fn listener(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let list = if key[0] == "tcp" { &mut draft.mqtt.plain } else { &mut draft.mqtt.secure };
    list.set(&key[1..], text)
}

pub fn socket_option(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let Mqtt { frontend, native, .. } = &mut draft.settings.mqtt;
    match key[0] {
        "backlog" => native.tcp.backlog = short(text, 1)?.into(),
        "nodelay" => native.tcp.nodelay = value::boolean(text)?,
        "keepalive" => native.tcp.keepalive = value::boolean(text)?,
        "sndbuf" => native.tcp.sndbuf = Some(value::bytes(text)? as usize),
        "recbuf" => native.tcp.recbuf = Some(value::bytes(text)? as usize),
        "send_timeout" => frontend.send_timeout = timeout(text)?,
        _ => return unknown(),
    }
    Ok(())
}

pub fn login(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let Mqtt { frontend, native, .. } = &mut draft.settings.mqtt;
    match key[0] {
        "vhost" => frontend.vhost = text.to_owned(),
        "allow_anonymous" => draft.mqtt.denies_anonymous = !value::boolean(text)?,
        "ignore_colons_in_username" => frontend.ignore_colons_in_username = value::boolean(text)?,
        "login_timeout" => frontend.login_timeout = timeout(text)?,
        "proxy_protocol" => native.proxy_protocol = value::boolean(text)?,
        "ssl_cert_login" => draft.mqtt.certificate_login = value::boolean(text)?,
        "ssl_cert_client_id_from" => frontend.certificate_client_id = Some(tls::login_from(text)?),
        "ssl_cert_login_san_type" => draft.mqtt.san_type = tls::san_type(text)?,
        "ssl_cert_login_san_index" => draft.mqtt.san_index = short(text, 0)?.into(),
        _ => return unknown(),
    }
    Ok(())
}

pub fn bound(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let frontend = &mut draft.settings.mqtt.frontend;
    match key[0] {
        "prefetch" => frontend.prefetch = value::integer(text, 1..=30_000)? as u16,
        "receive_maximum" => frontend.receive_maximum = short(text, 1)?,
        "topic_alias_maximum" => frontend.topic_alias_maximum = short(text, 0)?,
        "mailbox_soft_limit" => frontend.mailbox_soft_limit = limit(text)?,
        "max_connections" => frontend.max_connections = limit(text)?,
        "max_qos" => frontend.max_qos = value::word(text, &[("1", Qos::One), ("2", Qos::Two)])?,
        "max_keepalive" => frontend.max_keep_alive = short(text, 0)?,
        "max_topic_slashes" => frontend.max_topic_slashes = value::integer(text, 0..=255)? as usize,
        "max_session_expiry_interval_seconds" => {
            frontend.max_session_expiry = limit(text)?.try_into().unwrap_or(u32::MAX)
        }
        "max_packet_size_unauthenticated" => frontend.max_connect_size = packet_size(text)?,
        "max_packet_size_authenticated" => draft.mqtt.max_packet_size = Some(packet_size(text)?),
        "max_messages" => frontend.max_retained_messages = limit(text)?,
        "max_size_bytes" => frontend.max_retained_bytes = byte_limit(text)?,
        _ => return unknown(),
    }
    Ok(())
}

pub fn behaviour(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let frontend = &mut draft.settings.mqtt.frontend;
    match key[0] {
        "exchange" if text.is_empty() => return Err(ValueError::Must { rule: "name a topic exchange" }),
        "exchange" => frontend.exchange = text.to_owned(),
        "disconnect_on_unauthorized" => frontend.disconnect_on_unauthorized = value::boolean(text)?,
        "durable_queue_type" => {
            frontend.durable_queue_type =
                value::word(text, &[("classic", QueueKind::Classic), ("quorum", QueueKind::Quorum)])?
        }
        "shared_subscriptions" => frontend.shared_subscriptions = value::boolean(text)?,
        "sparkplug" => {
            frontend.translation = if value::boolean(text)? { Translation::Sparkplug } else { Translation::Plain }
        }
        "retained_message_store" => match text.trim_start_matches("rabbit_mqtt_retained_msg_store_") {
            "ets" | "dets" => draft.no_effect = Some("retained messages are always replicated and on disk"),
            store => frontend.retain = value::word(store, &[("replicated", true), ("noop", false)])?,
        },
        _ => return unknown(),
    }
    Ok(())
}

pub fn web_listener(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let listener = if key[0] == "tcp" { &mut draft.mqtt.web_plain } else { &mut draft.mqtt.web_secure };
    match (key[1], text) {
        ("listener", "none") => listener.off = true,
        ("listener", _) => match value::listener(text)? {
            Listen::Tcp { ip, port } => (listener.ip, listener.port) = (ip.or(listener.ip), Some(port)),
            Listen::Unix(_) => return Err(ValueError::Unsupported { reason: "Unix sockets are not supported" }),
        },
        ("ip", _) => listener.ip = Some(value::ip(text)?),
        ("port", _) => listener.port = Some(value::port(text)?),
        ("backlog", _) => draft.settings.mqtt.web.tcp.backlog = short(text, 1)?.into(),
        _ => return unknown(),
    }
    Ok(())
}

pub fn web_tls(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.no_effect = tls::set_option(draft.mqtt.web_tls.get_or_insert_default(), key, text)?;
    Ok(())
}

pub fn web(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let websocket = &mut draft.settings.mqtt.frontend.websocket;
    match key[0] {
        "ws_path" if !text.starts_with('/') => return Err(ValueError::Must { rule: "begin with `/`" }),
        "ws_path" => websocket.path = text.to_owned(),
        "allow_origins" => websocket.allowed_origins.push(text.to_owned()),
        "hsts" => websocket.hsts = Some(text.to_owned()),
        "max_connections" => websocket.max_connections = limit(text)?,
        "compress" => websocket.compress = value::boolean(text)?,
        "max_frame_size" => websocket.max_frame_size = byte_limit(text)?,
        "idle_timeout" => websocket.idle_timeout = timeout(text)?,
        "proxy_protocol" => draft.settings.mqtt.web.proxy_protocol = value::boolean(text)?,
        _ => return unknown(),
    }
    Ok(())
}

pub fn web_request(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let limits = &mut draft.settings.mqtt.frontend.websocket.request;
    let limit = Some(value::integer(text, 1..=u32::MAX.into())? as usize);
    match key[0] {
        "max_headers" if limit > Some(MAX_HEADERS) => {
            draft.no_effect = Some("an HTTP/1.1 request has 124 headers at most")
        }
        "max_headers" => limits.headers = limit,
        "max_header_name_length" => limits.header_name = limit,
        "max_header_value_length" => limits.header_value = limit,
        "max_request_line_length" => limits.request_line = limit,
        _ => return unknown(),
    }
    Ok(())
}

impl MqttDraft {
    /// Combines the keys with those of the core.
    pub fn finish(self, settings: &mut Settings, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
        let mut refuse = |text: String| problems.push(Problem::new(Origin::File("configuration".into()), text));
        let Mqtt { frontend, native, web, web_tls } = &mut settings.mqtt;
        native.plain = self
            .plain
            .finish("mqtt.listeners.tcp", warnings)
            .unwrap_or_else(|| vec![Listen::Tcp { ip: None, port: PORT }]);
        native.secure = self.secure.finish("mqtt.listeners.ssl", warnings).unwrap_or_default();
        web.plain = self.web_plain.addresses(Some(WEB_PORT));
        web.secure = self.web_secure.addresses(self.web_tls.as_ref().map(|_| WEB_TLS_PORT));
        if !web.secure.is_empty() {
            *web_tls = TlsAcceptor::new(&self.web_tls.unwrap_or_default())
                .map(|acceptor| acceptor.with_alpn(warren_mqtt::Mqtt::WEBSOCKET_ALPN))
                .map_err(|error| refuse(format!("web_mqtt.ssl: {error}")))
                .ok();
        }
        let max_message_size = settings.limits.max_message_size as usize;
        frontend.max_packet_size = self.max_packet_size.unwrap_or(frontend.max_packet_size.min(max_message_size));
        if frontend.max_packet_size > max_message_size {
            refuse("mqtt.max_packet_size_authenticated is larger than max_message_size".to_owned());
        }
        frontend.anonymous = settings.auth.anonymous.clone().filter(|_| !self.denies_anonymous);
        frontend.auth_failure_delay = settings.amqp091.auth_failure_delay;
        frontend.certificate_login = self.certificate_login.then(LoginFrom::default);
        if let Some(LoginFrom::SubjectAltName(..)) = frontend.certificate_client_id {
            frontend.certificate_client_id = Some(LoginFrom::SubjectAltName(self.san_type, self.san_index));
        }
    }
}

/// The settings of the frontend. `ssl_cert_login_from` is complete only once the TLS keys are.
pub fn frontend_settings(settings: &Settings) -> warren_mqtt::Settings {
    let frontend = settings.mqtt.frontend.clone();
    warren_mqtt::Settings { certificate_login: frontend.certificate_login.map(|_| settings.tls.login_from), ..frontend }
}
