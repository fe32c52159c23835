//! MQTT, also over WebSocket: its keys `mqtt.*` and `web_mqtt.*`, its listeners and its listings.

use std::sync::Arc;

use serde_json::{Value, json};
use warren_amqp091::Compatibility;
use warren_broker::plugins::Plugin;
use warren_management::connections::ConnectionInfo;
use warren_metastore::records::QueueKind;
use warren_net::{LoginFrom, SanType};
use warren_proto::mqtt::topic::Translation;
use warren_proto::mqtt::{MAX_REMAINING_LENGTH, Qos};

use super::endpoints::{byte_limit, limit, set_request_limit, set_websocket, timeout};
use super::protocol_listeners::{ListenerKinds, ListenersDraft, ProtocolListeners};
use super::{ConnectionListing, Context, Frontend, ListenerKind, LocalListener};
use crate::config::erlang::Shape;
use crate::config::inert::{InertKey, Why, any, boolean, integer};
use crate::config::keys::{Draft as NodeDraft, Key, key, set};
use crate::config::protective::ProtectiveKey;
use crate::config::section::Section;
use crate::config::settings::Settings as NodeSettings;
use crate::config::value::{self, ValueError};
use crate::config::{Origin, Problem, tls};
use crate::server::listeners::Service;

const PLUGIN: &str = "rabbitmq_mqtt";
const WEB_PLUGIN: &str = Plugin::WebMqtt.name();
const PORT: u16 = 1883;

pub const FRONTEND: Frontend = Frontend {
    sections: SECTIONS,
    topic: "MQTT",
    keys: KEYS,
    inert_keys: INERT_KEYS,
    protective_keys: PROTECTIVE_KEYS,
    address_keys: &["mqtt.listeners.tcp", "mqtt.listeners.tcp|ssl.*", "web_mqtt.tcp.ip"],
    protective_terms: &[
        ("rabbitmq_mqtt.tcp_listen_options.ip|ifaddr", &[], "give each listener its address"),
        ("rabbitmq_mqtt.default_user", &["guest"], "set anonymous_login_user and anonymous_login_pass"),
    ],
    finish: |drafts, settings, problems, warnings| {
        std::mem::take(&mut drafts.mqtt).finish(settings, problems, warnings)
    },
    listeners: &[PLAIN, SECURE, WEB, WEB_SECURE],
    start,
    listings: &[LISTING, WEB_LISTING],
    protocol_terms: &[],
    metrics: warren_mqtt::metrics,
};

const KINDS: ListenerKinds =
    ListenerKinds { prefix: "mqtt", plain: PLAIN, secure: SECURE, web: WEB, web_secure: WEB_SECURE };

const PLAIN: ListenerKind = ListenerKind {
    protocol: "mqtt",
    aliases: &[],
    purpose: "MQTT",
    plugin: Some(PLUGIN),
    default_port: Some(PORT),
    uses_ssl_options: false,
    key: "mqtt.listeners.tcp.default",
    addresses: |settings| settings.frontends.mqtt.listeners.native.plain.clone(),
    local: Some(LocalListener {
        heading: "MQTT",
        path: "",
        variable: "MQTT_URL",
        scheme: "mqtt",
        first_port: |_| PORT,
        configuration: |port| format!("mqtt.listeners.tcp.1 = 127.0.0.1:{port}\n"),
    }),
};

const SECURE: ListenerKind = ListenerKind {
    protocol: "mqtt/ssl",
    aliases: &[],
    purpose: "MQTT over TLS",
    plugin: Some(PLUGIN),
    default_port: None,
    uses_ssl_options: true,
    key: "mqtt.listeners.ssl.default",
    addresses: |settings| settings.frontends.mqtt.listeners.native.secure.clone(),
    local: None,
};

const WEB: ListenerKind = ListenerKind {
    protocol: "http/web-mqtt",
    aliases: &[],
    purpose: "MQTT over WebSockets",
    plugin: Some(WEB_PLUGIN),
    default_port: Some(15675),
    uses_ssl_options: false,
    key: "web_mqtt.tcp.listener",
    addresses: |settings| settings.frontends.mqtt.listeners.web.plain.clone(),
    local: Some(LocalListener {
        heading: "Web MQTT",
        path: "/ws",
        variable: "WEB_MQTT_URL",
        scheme: "ws",
        // Start after the ports of the web UIs, which include 15675 in a cluster of four or more nodes.
        first_port: |nodes| 15672 + nodes.max(3),
        configuration: |port| format!("web_mqtt.tcp.listener = 127.0.0.1:{port}\n"),
    }),
};

/// It has its own certificates, in `web_mqtt.ssl`, and its default port only if one of those keys is set.
const WEB_SECURE: ListenerKind = ListenerKind {
    protocol: "https/web-mqtt",
    aliases: &[],
    purpose: "MQTT over WebSockets and TLS",
    plugin: Some(WEB_PLUGIN),
    default_port: Some(15676),
    uses_ssl_options: false,
    key: "web_mqtt.ssl.listener",
    addresses: |settings| settings.frontends.mqtt.listeners.web.secure.clone(),
    local: None,
};

fn start(context: &Context<'_>) -> Vec<Service> {
    let &Context { broker, settings, .. } = context;
    let Settings { frontend, listeners } = &settings.frontends.mqtt;
    // Take `ssl_cert_login_from` here, because the TLS settings are completed after this frontend's `finish`.
    let certificate_login = frontend.certificate_login.map(|_| settings.tls.login_from);
    let mqtt =
        warren_mqtt::Mqtt::start(Arc::clone(broker), warren_mqtt::Settings { certificate_login, ..frontend.clone() });
    listeners.services(&KINDS, context, mqtt.handler(), mqtt.websocket_handler())
}

const LISTING: ConnectionListing = ConnectionListing {
    command: "list_mqtt_connections",
    banner: "Listing MQTT connections ...",
    about: "Lists the MQTT connections of all nodes",
    protocol: "MQTT",
    columns: &[
        "pid",
        "protocol",
        "host",
        "port",
        "peer_host",
        "peer_port",
        "ssl",
        "ssl_protocol",
        "ssl_key_exchange",
        "ssl_cipher",
        "ssl_hash",
        "vhost",
        "user",
        "client_id",
        "conn_name",
        "user_property",
        "connection_state",
        "ssl_login_name",
        "recv_cnt",
        "recv_oct",
        "send_cnt",
        "send_oct",
        "send_pend",
        "clean_sess",
        "will_msg",
        "retainer_pid",
        "exchange",
        "prefetch",
        "messages_unconfirmed",
        "messages_unacknowledged",
        "hold_reason",
    ],
    default_columns: &["client_id", "conn_name"],
    row: connection_row,
};

const WEB_LISTING: ConnectionListing = ConnectionListing {
    command: "list_web_mqtt_connections",
    banner: "Listing Web MQTT connections ...",
    about: "Lists the MQTT connections over WebSocket of all nodes",
    protocol: "Web MQTT",
    ..LISTING
};

fn connection_row(connection: ConnectionInfo) -> Value {
    let mut row = json!(connection);
    let properties = &connection.client_properties;
    row["client_id"] = properties["client_id"].clone();
    row["conn_name"] = json!(connection.name);
    row["connection_state"] = json!(connection.state);
    row["clean_sess"] = properties["clean_start"].clone();
    row["will_msg"] = properties["will"].clone();
    row["user_property"] = properties["user_property"].clone();
    // Retained messages are in the metadata, and no process owns them.
    row["retainer_pid"] = json!("");
    row
}

const SECTIONS: &[Section] = &[
    Section {
        plugin: PLUGIN,
        prefix: "mqtt",
        enables_plugin: true,
        renamed: &[("ssl_listeners", "mqtt.listeners.ssl"), ("tcp_listeners", "mqtt.listeners.tcp")],
        shapes: &[("mqtt.listeners.tcp|ssl", Shape::Listeners)],
    },
    Section {
        plugin: WEB_PLUGIN,
        prefix: "web_mqtt",
        enables_plugin: true,
        renamed: &[
            ("cowboy_ws_opts", "web_mqtt.ws_opts"),
            ("ssl_config", "web_mqtt.ssl"),
            ("tcp_config", "web_mqtt.tcp"),
        ],
        shapes: &[("web_mqtt.tcp", Shape::Endpoint)],
    },
];

const KEYS: &[Key] = &[
    key("mqtt.listeners.tcp", "", "as `listeners.tcp`")
        .parsed(|d, key, v| d.frontends.mqtt.listeners.plain.set(key, v))
        .also(&["mqtt.listeners.tcp.*"])
        .unset("port 1883"),
    key("mqtt.listeners.ssl", "", "TLS listeners")
        .parsed(|d, key, v| d.frontends.mqtt.listeners.secure.set(key, v))
        .also(&["mqtt.listeners.ssl.*"])
        .unset("none"),
    key("mqtt.tcp_listen_options.backlog|nodelay|keepalive|sndbuf|recbuf", "", "as `tcp_listen_options`")
        .parsed(|d, key, v| d.settings.frontends.mqtt.listeners.native.set_socket_option(key[0], v))
        .unset("a backlog of 1024"),
    key("mqtt.tcp_listen_options.send_timeout", "15s", "a client that accepts no output for this long is disconnected")
        .parsed(|d, _, v| set(&mut protocol(d).send_timeout, timeout(v))),
    key("mqtt.proxy_protocol", "false", "requires a PROXY header")
        .boolean(|s| &mut s.frontends.mqtt.listeners.native.proxy_protocol),
    key("web_mqtt.proxy_protocol", "false", "the same over WebSocket")
        .boolean(|s| &mut s.frontends.mqtt.listeners.web.proxy_protocol),
    key("mqtt.max_connections", "infinity", "per node, over all transports")
        .parsed(|d, _, v| set(&mut protocol(d).max_connections, limit(v))),
    key("web_mqtt.max_connections", "infinity", "per node, over WebSocket")
        .parsed(|d, _, v| websocket(d, "max_connections", v)),
    key("mqtt.vhost", "/", "for clients that name none").text(|s| &mut s.frontends.mqtt.frontend.vhost),
    key("mqtt.exchange", "amq.topic", "the topic exchange").parsed(|d, _, v| match v {
        "" => Err(ValueError::Must { rule: "name a topic exchange" }),
        _ => set(&mut protocol(d).exchange, Ok(v.to_owned())),
    }),
    key("mqtt.allow_anonymous", "true", "clients without credentials are `anonymous_login_user`")
        .parsed(|d, _, v| set(&mut d.frontends.mqtt.denies_anonymous, value::boolean(v).map(|allows| !allows))),
    key("mqtt.ignore_colons_in_username", "false", "do not read `VHOST:USER`")
        .boolean(|s| &mut s.frontends.mqtt.frontend.ignore_colons_in_username),
    key("mqtt.login_timeout", "10s", "time to send CONNECT")
        .parsed(|d, _, v| set(&mut protocol(d).login_timeout, timeout(v))),
    key("mqtt.ssl_cert_login", "false", "a client without credentials logs in by `ssl_cert_login_from`")
        .parsed(|d, _, v| set(&mut d.frontends.mqtt.certificate_login, value::boolean(v))),
    key("mqtt.ssl_cert_client_id_from", "", "the client identifier must equal this part of the certificate")
        .parsed(|d, _, v| set(&mut protocol(d).certificate_client_id, tls::login_from(v).map(Some)))
        .unset("none"),
    key("mqtt.ssl_cert_login_san_type", "", "the type of alternative name for that")
        .parsed(|d, _, v| set(&mut d.frontends.mqtt.san_type, tls::san_type(v)))
        .unset("`dns`"),
    key("mqtt.ssl_cert_login_san_index", "", "which name of that type")
        .parsed(|d, _, v| set(&mut d.frontends.mqtt.san_index, short(v, 0).map(usize::from)))
        .unset("`0`"),
    key("mqtt.disconnect_on_unauthorized", "true", "otherwise a refusal gets reason code 0x87")
        .boolean(|s| &mut s.frontends.mqtt.frontend.disconnect_on_unauthorized),
    key("mqtt.max_session_expiry_interval_seconds", "", "or `infinity`; also the expiry of MQTT 3 sessions")
        .parsed(|d, _, v| set(&mut protocol(d).max_session_expiry, seconds_or_infinity(v).map(Some)))
        .unset("no limit"),
    key(
        "mqtt.min_session_retention_seconds",
        "",
        "or `infinity`; a session that is away for longer can be [evicted](mqtt.md#long-absent-sessions)",
    )
    .parsed(|d, _, v| set(&mut protocol(d).min_session_retention, seconds_or_infinity(v).map(Some)))
    .unset("a day, or `infinity` if the key above is set"),
    key("mqtt.durable_queue_type", "classic", "or `quorum`, for persistent sessions and shared subscriptions").parsed(
        |d, _, v| {
            let kinds = [("classic", QueueKind::Classic), ("quorum", QueueKind::Quorum)];
            set(&mut protocol(d).durable_queue_type, value::word(v, &kinds))
        },
    ),
    key("mqtt.prefetch", "10", "unacknowledged deliveries per connection, up to 30,000")
        .parsed(|d, _, v| set(&mut protocol(d).prefetch, value::integer(v, 1..=30_000).map(|n| n as u16))),
    key("mqtt.receive_maximum", "65535", "unacknowledged publishes of an MQTT 5 client")
        .parsed(|d, _, v| set(&mut protocol(d).receive_maximum, short(v, 1))),
    key("mqtt.mailbox_soft_limit", "200", "QoS 0 messages kept while a subscriber's socket is full; 0 keeps 32 MiB")
        .parsed(|d, _, v| set(&mut protocol(d).mailbox_soft_limit, limit(v))),
    key("mqtt.max_qos", "2", "or 1")
        .parsed(|d, _, v| set(&mut protocol(d).max_qos, value::word(v, &[("1", Qos::One), ("2", Qos::Two)]))),
    key("mqtt.max_keepalive", "0", "the longest keep alive of an MQTT 5 client, in seconds; 0 is no limit")
        .parsed(|d, _, v| set(&mut protocol(d).max_keep_alive, short(v, 0))),
    key("mqtt.max_packet_size_unauthenticated", "65536", "bytes of a CONNECT")
        .parsed(|d, _, v| set(&mut protocol(d).max_connect_size, packet_size(v))),
    key("mqtt.max_packet_size_authenticated", "", "bytes of other packets; at most `max_message_size`")
        .parsed(|d, _, v| set(&mut d.frontends.mqtt.max_packet_size, packet_size(v).map(Some)))
        .unset("`16777216`")
        .shown(|s| s.frontends.mqtt.frontend.max_packet_size.into()),
    key("mqtt.max_topic_slashes", "200", "slashes and dots in a topic or filter, up to 255")
        .parsed(|d, _, v| set(&mut protocol(d).max_topic_slashes, value::integer(v, 0..=255).map(|n| n as usize))),
    key("mqtt.max_topic_filters_per_packet", "infinity", "more end the connection with reason code 0x97")
        .limit(|s| &mut s.frontends.mqtt.frontend.packet_limits.topic_filters),
    key("mqtt.max_user_properties_per_packet", "infinity", "the same for user properties")
        .limit(|s| &mut s.frontends.mqtt.frontend.packet_limits.user_properties),
    key("mqtt.topic_alias_maximum", "16", "in each direction")
        .parsed(|d, _, v| set(&mut protocol(d).topic_alias_maximum, short(v, 0))),
    key("mqtt.shared_subscriptions", "true", "accept `$share` filters")
        .boolean(|s| &mut s.frontends.mqtt.frontend.shared_subscriptions),
    key("mqtt.star_is_wildcard", "false", "a level `*` in a filter [matches like `+`](mqtt.md#topics-and-queues)")
        .boolean(|s| &mut s.frontends.mqtt.frontend.star_is_wildcard),
    key("mqtt.topic_translation", "compat", "the only mode; others are refused")
        .parsed(|_, _, v| value::word(v, &[("compat", ())])),
    key("mqtt.validation", "strict", "the only mode; others are refused")
        .parsed(|_, _, v| value::word(v, &[("strict", ())])),
    key("mqtt.sparkplug", "false", "keep the dot of `spBv1.0/`, as `___` in routing keys").parsed(|d, _, v| {
        let translation = if value::boolean(v)? { Translation::Sparkplug } else { Translation::Plain };
        set(&mut protocol(d).translation, Ok(translation))
    }),
    key("mqtt.retained_message_store", "replicated", "`noop` retains nothing; RabbitMQ's module names are accepted")
        .parsed(retained_store),
    key("mqtt.retained_message_store.max_messages", "100000", "per virtual host")
        .parsed(|d, _, v| set(&mut protocol(d).max_retained_messages, limit(v))),
    key("mqtt.retained_message_store.max_size_bytes", "64MiB", "per virtual host, in memory on every node")
        .parsed(|d, _, v| set(&mut protocol(d).max_retained_bytes, byte_limit(v))),
    key(
        "mqtt.message_interceptors.incoming.set_client_id_annotation.enabled",
        "false",
        "add `x-opt-mqtt-client-id` to messages",
    )
    .boolean(|s| &mut s.frontends.mqtt.frontend.annotate_client_id),
    key("web_mqtt.tcp|ssl.listener|ip|port|backlog", "", "`listener = none` turns one off")
        .parsed(web_listener)
        .unset("port 15675; 15676 with a certificate"),
    key("web_mqtt.ssl.*", "", "as `ssl_options`").parsed(web_tls).also(&["web_mqtt.ssl.*.*"]).unset("none"),
    key("web_mqtt.ws_path", "/ws", "the path of the upgrade request").parsed(|d, _, v| websocket(d, "ws_path", v)),
    key("web_mqtt.allow_origins.*", "", "the origins that browsers may connect from")
        .parsed(|d, _, v| websocket(d, "allow_origins", v))
        .unset("all"),
    key(
        "web_mqtt.allow_origins",
        "",
        "`same_origin` admits the request's own host and port; `none` adds no restriction",
    )
    .parsed(|d, _, v| websocket(d, "origin_rule", v)),
    key("web_mqtt.strict_origin_validation", "false", "refuse a request without an `Origin` header")
        .parsed(|d, _, v| websocket(d, "strict_origin_validation", v)),
    key("web_mqtt.cowboy_opts.max_headers", "", "headers of the upgrade request, up to 124; more get 431")
        .parsed(|d, _, v| web_request(d, &["max_headers"], v))
        .unset("none; HTTP/1.1 takes 124"),
    key(
        "web_mqtt.cowboy_opts.max_header_name_length|max_header_value_length|max_request_line_length",
        "",
        "bytes; more get 431, or 414 for the line. A request may have 32 KiB plus these",
    )
    .parsed(web_request)
    .unset("none"),
    key("web_mqtt.hsts.policy", "", "the value of `Strict-Transport-Security`")
        .parsed(|d, _, v| websocket(d, "hsts", v))
        .unset("none"),
    key("web_mqtt.ws_opts.compress", "true", "accept `permessage-deflate`")
        .parsed(|d, _, v| websocket(d, "compress", v)),
    key(
        "web_mqtt.ws_opts.idle_timeout",
        "60s",
        "a silent client is pinged after half of this time, and disconnected at its end",
    )
    .parsed(|d, _, v| websocket(d, "idle_timeout", v)),
    key(
        "web_mqtt.ws_opts.max_frame_size",
        "infinity",
        "bytes of a frame, or of an inflated message; neither is buffered, so the packet limits bound memory",
    )
    .parsed(|d, _, v| websocket(d, "max_frame_size", v)),
];

const INERT_KEYS: &[InertKey] = &[
    ("mqtt.tcp_listen_options|retained_message_store_dets_sync_interval", any, Why::NoMeaning),
    ("mqtt.tcp_listen_options.**", any, Why::NotYet),
    (
        "mqtt.subscription_ttl",
        |_| Err(ValueError::Replaced { by: "mqtt.max_session_expiry_interval_seconds" }),
        Why::NoMeaning,
    ),
    (
        "mqtt.default_user|default_pass",
        |_| Err(ValueError::Replaced { by: "anonymous_login_user and its _pass" }),
        Why::NoMeaning,
    ),
    ("mqtt|web_mqtt.num_acceptors.*", integer, Why::NoMeaning),
    ("web_mqtt.listeners|tcp_listeners|ssl_listeners.**", any, Why::NotYet),
    ("web_mqtt.tcp.listeners.**", any, Why::NotYet),
    ("web_mqtt.cowboy_opts.*", any, Why::NoMeaning),
    ("web_mqtt.use_file_handle_cache", boolean, Why::NoMeaning),
];

const PROTECTIVE_KEYS: &[ProtectiveKey] = &[
    ("mqtt.allow_anonymous", &["true"]),
    ("mqtt.max_packet_size_authenticated|max_packet_size_unauthenticated|ssl_cert_client_id_from", &[]),
    ("mqtt|web_mqtt.max_connections|proxy_protocol", &["infinity", "false"]),
    ("web_mqtt.tcp.listener", &[]),
    ("web_mqtt.ssl.ip|port|verify|fail_if_no_peer_cert", &["false", "verify_none"]),
];

/// The MQTT settings of a node.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The protocol's own.
    frontend: warren_mqtt::Settings,
    listeners: ProtocolListeners,
}

/// The keys that depend on others.
#[derive(Debug, Default)]
pub struct Draft {
    listeners: ListenersDraft,
    denies_anonymous: bool,
    certificate_login: bool,
    san_type: SanType,
    san_index: usize,
    max_packet_size: Option<usize>,
}

fn packet_size(text: &str) -> Result<usize, ValueError> {
    Ok(value::integer(&value::bytes(text)?.to_string(), 1..=MAX_REMAINING_LENGTH as u64)? as usize)
}

fn short(text: &str, min: u64) -> Result<u16, ValueError> {
    Ok(value::integer(text, min..=u16::MAX.into())? as u16)
}

/// `infinity` is `u32::MAX`, as in MQTT's session expiry interval.
fn seconds_or_infinity(text: &str) -> Result<u32, ValueError> {
    Ok(limit(text)?.try_into().unwrap_or(u32::MAX))
}

fn protocol(draft: &mut NodeDraft) -> &mut warren_mqtt::Settings {
    &mut draft.settings.frontends.mqtt.frontend
}

fn retained_store(draft: &mut NodeDraft, _: &[&str], text: &str) -> Result<(), ValueError> {
    match text.trim_start_matches("rabbit_mqtt_retained_msg_store_") {
        "ets" | "dets" => draft.no_effect = Some("retained messages are always replicated and on disk"),
        store => protocol(draft).retain = value::word(store, &[("replicated", true), ("noop", false)])?,
    }
    Ok(())
}

fn web_listener(draft: &mut NodeDraft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.frontends.mqtt.listeners.web.set_listener(&mut draft.settings.frontends.mqtt.listeners.web, key, text)
}

fn web_tls(draft: &mut NodeDraft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.no_effect = tls::set_option(draft.frontends.mqtt.listeners.web.tls.get_or_insert_default(), key, text)?;
    Ok(())
}

fn websocket(draft: &mut NodeDraft, option: &str, text: &str) -> Result<(), ValueError> {
    set_websocket(&mut protocol(draft).websocket, option, text)
}

fn web_request(draft: &mut NodeDraft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.no_effect = set_request_limit(&mut protocol(draft).websocket.request, key[0], text)?;
    Ok(())
}

impl Draft {
    /// Combines the keys with those of the core.
    fn finish(self, settings: &mut NodeSettings, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
        let Settings { frontend, listeners } = &mut settings.frontends.mqtt;
        self.listeners.finish(&KINDS, listeners, &mut settings.listeners, problems, warnings);

        let mut refuse = |text: String| problems.push(Problem::new(Origin::File("configuration".into()), text));
        let max_message_size = settings.limits.max_message_size as usize;
        frontend.max_packet_size = self.max_packet_size.unwrap_or(frontend.max_packet_size.min(max_message_size));
        if frontend.max_packet_size > max_message_size {
            refuse("mqtt.max_packet_size_authenticated is larger than max_message_size".to_owned());
        }
        frontend.anonymous = settings.auth.anonymous.clone().filter(|_| !self.denies_anonymous);
        frontend.auth_failure_delay = settings.handshake.auth_failure_delay;
        frontend.lenient_will_flags = settings.handshake.compatibility == Compatibility::RabbitMq42;
        frontend.certificate_login = self.certificate_login.then(LoginFrom::default);
        if let Some(LoginFrom::SubjectAltName(..)) = frontend.certificate_client_id {
            frontend.certificate_client_id = Some(LoginFrom::SubjectAltName(self.san_type, self.san_index));
        }
    }
}

#[cfg(test)]
impl super::Settings {
    /// What `web_mqtt.ssl` comes to.
    pub fn web_mqtt_tls(&self) -> &Option<warren_net::TlsAcceptor> {
        &self.mqtt.listeners.web_tls
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_keeps_the_columns_that_the_connections_node_has_sent() {
        let sent = json!({"name": "a -> b", "prefetch": 10, "client_properties": {"client_id": "sensor"}});
        let row = connection_row(serde_json::from_value(sent).unwrap());
        assert_eq!([&row["conn_name"], &row["client_id"]], ["a -> b", "sensor"]);
        assert_eq!(row["prefetch"], 10);
    }
}
