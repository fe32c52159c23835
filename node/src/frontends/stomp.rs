//! STOMP, also over WebSocket: its keys `stomp.*` and `web_stomp.*`, its listeners and its listing.

use std::sync::Arc;

use serde_json::{Value, json};
use warren_broker::plugins::Plugin;
use warren_management::connections::ConnectionInfo;
use warren_stomp::{MessageKind, Stomp};

use super::endpoints::{limit, set_request_limit, set_websocket, timeout};
use super::protocol_listeners::{ListenerKinds, ListenersDraft, ProtocolListeners};
use super::{ConnectionListing, Context, Drafts, Frontend, ListenerKind, LocalListener};
use crate::config::erlang::Shape;
use crate::config::inert::{InertKey, Why, any, boolean, integer};
use crate::config::keys::{Draft as NodeDraft, Key, key, set};
use crate::config::protective::ProtectiveKey;
use crate::config::section::Section;
use crate::config::settings::Settings as NodeSettings;
use crate::config::value::{self, ValueError};
use crate::config::{Problem, tls};
use crate::server::listeners::Service;

const PLUGIN: &str = "rabbitmq_stomp";
const WEB_PLUGIN: &str = Plugin::WebStomp.name();
const PORT: u16 = 61613;
const WEB_PORT: u16 = 15674;

pub const FRONTEND: Frontend = Frontend {
    sections: SECTIONS,
    topic: "STOMP",
    keys: KEYS,
    inert_keys: INERT_KEYS,
    protective_keys: PROTECTIVE_KEYS,
    address_keys: &["stomp.listeners.tcp", "stomp.listeners.tcp|ssl.*", "web_stomp.tcp.ip"],
    protective_terms: &[("rabbitmq_stomp.tcp_listen_options.ip|ifaddr", &[], "give each listener its address")],
    finish,
    listeners: &[PLAIN, SECURE, WEB, WEB_SECURE],
    start,
    listings: &[LISTING],
    protocol_terms: &[],
    metrics: |_| Vec::new(),
};

const KINDS: ListenerKinds =
    ListenerKinds { prefix: "stomp", plain: PLAIN, secure: SECURE, web: WEB, web_secure: WEB_SECURE };

const PLAIN: ListenerKind = ListenerKind {
    protocol: "stomp",
    aliases: &[],
    purpose: "STOMP",
    plugin: Some(PLUGIN),
    default_port: Some(PORT),
    uses_ssl_options: false,
    key: "stomp.listeners.tcp.default",
    addresses: |settings| settings.frontends.stomp.listeners.native.plain.clone(),
    local: Some(LocalListener {
        heading: "STOMP",
        path: "",
        variable: "STOMP_URL",
        scheme: "stomp",
        first_port: |_| PORT,
        configuration: |port| format!("stomp.listeners.tcp.1 = 127.0.0.1:{port}\n"),
    }),
};

const SECURE: ListenerKind = ListenerKind {
    protocol: "stomp/ssl",
    aliases: &["stomps"],
    purpose: "STOMP over TLS",
    plugin: Some(PLUGIN),
    default_port: None,
    uses_ssl_options: true,
    key: "stomp.listeners.ssl.default",
    addresses: |settings| settings.frontends.stomp.listeners.native.secure.clone(),
    local: None,
};

const WEB: ListenerKind = ListenerKind {
    protocol: "http/web-stomp",
    aliases: &["web-stomp", "web_stomp"],
    purpose: "STOMP over WebSockets",
    plugin: Some(WEB_PLUGIN),
    default_port: Some(WEB_PORT),
    uses_ssl_options: false,
    key: "web_stomp.tcp.listener",
    addresses: |settings| settings.frontends.stomp.listeners.web.plain.clone(),
    local: Some(LocalListener {
        heading: "Web STOMP",
        path: "/ws",
        variable: "WEB_STOMP_URL",
        scheme: "ws",
        // In a cluster, the ports from 15674 on belong to other listeners.
        first_port: |nodes| if nodes == 1 { WEB_PORT } else { WEB_PORT + 100 },
        configuration: |port| format!("web_stomp.tcp.listener = 127.0.0.1:{port}\n"),
    }),
};

/// It has its own certificates, in `web_stomp.ssl`, and its default port only if one of those keys is set.
const WEB_SECURE: ListenerKind = ListenerKind {
    protocol: "https/web-stomp",
    aliases: &[],
    purpose: "STOMP over WebSockets and TLS",
    plugin: Some(WEB_PLUGIN),
    default_port: Some(15673),
    uses_ssl_options: false,
    key: "web_stomp.ssl.listener",
    addresses: |settings| settings.frontends.stomp.listeners.web.secure.clone(),
    local: None,
};

fn start(context: &Context<'_>) -> Vec<Service> {
    let &Context { broker, settings, shared, .. } = context;
    let Settings { frontend, certificate_login, listeners } = &settings.frontends.stomp;
    let frontend = warren_stomp::Settings {
        certificate_login: certificate_login.then_some(shared.login_from),
        auth_failure_delay: shared.auth_failure_delay,
        max_message_size: shared.max_message_size as usize,
        max_transaction_size: shared.max_transaction_size,
        max_transaction_messages: shared.max_transaction_messages,
        max_subscriptions: shared.consumer_max_per_channel.map_or(usize::MAX, |limit| limit as usize),
        max_connections: shared.max_connections,
        ..frontend.clone()
    };
    let stomp = Stomp::new(Arc::clone(broker), frontend);
    stomp.watch_subscriptions();
    listeners.services(&KINDS, context, stomp.handler(), stomp.websocket_handler())
}

const LISTING: ConnectionListing = ConnectionListing {
    command: "list_stomp_connections",
    banner: "Listing STOMP connections ...",
    about: "Lists the STOMP connections of all nodes",
    protocol: "STOMP",
    columns: &[
        "conn_name",
        "connection",
        "connection_state",
        "session_id",
        "channel",
        "version",
        "implicit_connect",
        "auth_login",
        "auth_mechanism",
        "peer_addr",
        "host",
        "port",
        "peer_host",
        "peer_port",
        "protocol",
        "channels",
        "channel_max",
        "frame_max",
        "client_properties",
        "ssl",
        "ssl_protocol",
        "ssl_key_exchange",
        "ssl_cipher",
        "ssl_hash",
        "hold_reason",
    ],
    default_columns: &["session_id", "conn_name"],
    row: connection_row,
};

fn connection_row(connection: ConnectionInfo) -> Value {
    let mut row = json!(connection);
    for (column, field) in [
        ("conn_name", "name"),
        ("connection", "pid"),
        ("connection_state", "state"),
        ("auth_login", "user"),
        ("peer_addr", "peer_host"),
    ] {
        row[column] = row[field].clone();
    }
    // RabbitMQ lists the AMQP channel that its STOMP plugin uses. Warren has none, so the column is empty.
    row["channel"] = json!("");
    row
}

const SECTIONS: &[Section] = &[
    Section {
        plugin: PLUGIN,
        prefix: "stomp",
        enables_plugin: true,
        renamed: &[
            ("default_user.login", "stomp.default_user"),
            ("default_user.passcode", "stomp.default_pass"),
            ("ssl_listeners", "stomp.listeners.ssl"),
            ("tcp_listeners", "stomp.listeners.tcp"),
        ],
        shapes: &[("stomp.listeners.tcp|ssl", Shape::Listeners)],
    },
    Section {
        plugin: WEB_PLUGIN,
        prefix: "web_stomp",
        enables_plugin: true,
        renamed: &[
            ("cowboy_ws_opts", "web_stomp.ws_opts"),
            ("ssl_config", "web_stomp.ssl"),
            ("tcp_config", "web_stomp.tcp"),
        ],
        shapes: &[("web_stomp.tcp", Shape::Endpoint)],
    },
];

const KEYS: &[Key] = &[
    key("stomp.listeners.tcp", "", "as `listeners.tcp`")
        .parsed(|d, key, v| d.frontends.stomp.listeners.plain.set(key, v))
        .also(&["stomp.listeners.tcp.*"])
        .unset("port 61613"),
    key("stomp.listeners.ssl", "", "TLS listeners, usually on 61614")
        .parsed(|d, key, v| d.frontends.stomp.listeners.secure.set(key, v))
        .also(&["stomp.listeners.ssl.*"])
        .unset("none"),
    key("stomp.tcp_listen_options.backlog|nodelay|keepalive|sndbuf|recbuf", "", "as `tcp_listen_options`")
        .parsed(|d, key, v| d.settings.frontends.stomp.listeners.native.set_socket_option(key[0], v))
        .unset("a backlog of 1024"),
    key(
        "stomp.tcp_listen_options.send_timeout",
        "",
        "a client that reads nothing of its output for this long is disconnected",
    )
    .parsed(|d, _, v| set(&mut protocol(d).send_timeout, timeout(v).map(Some)))
    .unset("none"),
    key("stomp.proxy_protocol", "false", "connections begin with a PROXY header")
        .boolean(|s| &mut s.frontends.stomp.listeners.native.proxy_protocol),
    key("web_stomp.proxy_protocol", "false", "the same over WebSocket")
        .boolean(|s| &mut s.frontends.stomp.listeners.web.proxy_protocol),
    key("stomp.default_user", "guest", "for a CONNECT without `login`")
        .text(|s| &mut s.frontends.stomp.frontend.default_user),
    key("stomp.default_pass", "guest", "that user's password").text(|s| &mut s.frontends.stomp.frontend.default_pass),
    key("stomp.default_vhost", "/", "for a CONNECT without `host`")
        .name(|s| &mut s.frontends.stomp.frontend.default_vhost),
    key(
        "stomp.implicit_connect",
        "false",
        "a client may leave out CONNECT, and then speaks STOMP 1.0 with those defaults",
    )
    .boolean(|s| &mut s.frontends.stomp.frontend.implicit_connect),
    key(
        "stomp.ssl_cert_login",
        "false",
        "a client without `login` is the user that its certificate names by `ssl_cert_login_from`; not over \
         WebSocket",
    )
    .boolean(|s| &mut s.frontends.stomp.certificate_login),
    key("stomp.login_timeout", "10s", "from connecting to CONNECT")
        .parsed(|d, _, v| set(&mut protocol(d).login_timeout, timeout(v))),
    key("stomp.max_frame_size", "4MiB", "bytes of a client's frame, also over WebSocket")
        .parsed(|d, _, v| set(&mut protocol(d).max_frame_size, value::bytes(v).map(|n| n as usize))),
    key("stomp.max_frame_size_unauthenticated", "65536", "bytes of a CONNECT")
        .parsed(|d, _, v| set(&mut protocol(d).max_connect_size, value::bytes(v).map(|n| n as usize))),
    key("stomp.max_connections", "infinity", "clients of this node, without those over WebSocket")
        .parsed(|d, _, v| set(&mut protocol(d).max_native_connections, limit(v))),
    key("stomp.default_topic_exchange", "amq.topic", "the exchange behind `/topic`")
        .name(|s| &mut s.frontends.stomp.frontend.topic_exchange),
    key("stomp.default_nack_requeue", "true", "for a NACK without `requeue`")
        .boolean(|s| &mut s.frontends.stomp.frontend.nack_requeues),
    key("stomp.hide_server_info", "false", "CONNECTED has no `server`")
        .boolean(|s| &mut s.frontends.stomp.frontend.hide_server_info),
    key("stomp.trailing_lf", "true", "a line feed follows each frame")
        .boolean(|s| &mut s.frontends.stomp.frontend.trailing_lf),
    key("web_stomp.tcp|ssl.listener|ip|port|backlog", "", "`listener = none` turns one off")
        .parsed(web_listener)
        .unset("port 15674; 15673 with a certificate"),
    key("web_stomp.port", "", "the older name of `web_stomp.tcp.port`")
        .parsed(|d, _, v| web_listener(d, &["tcp", "port"], v)),
    key("web_stomp.ssl.*", "", "as `ssl_options`").parsed(web_tls).also(&["web_stomp.ssl.*.*"]).unset("none"),
    key("web_stomp.ws_frame", "text", "or `binary`: the kind of WebSocket message for frames that are UTF-8").parsed(
        |d, _, v| {
            let kinds = [("text", MessageKind::Text), ("binary", MessageKind::Binary)];
            set(&mut protocol(d).websocket_messages, value::word(v, &kinds))
        },
    ),
    key(
        "web_stomp.use_http_auth",
        "false",
        "basic authentication in the upgrade request replaces `login` and `passcode`",
    )
    .boolean(|s| &mut s.frontends.stomp.frontend.use_http_auth),
    key("web_stomp.max_connections", "infinity", "WebSocket clients of this node")
        .parsed(|d, _, v| websocket(d, "max_connections", v)),
    key("web_stomp.ws_path", "/ws", "the path of the upgrade request").parsed(|d, _, v| websocket(d, "ws_path", v)),
    key("web_stomp.allow_origins.*", "", "the origins that browsers may connect from")
        .parsed(|d, _, v| websocket(d, "allow_origins", v))
        .unset("all"),
    key(
        "web_stomp.allow_origins",
        "",
        "`same_origin` admits the request's own host and port; `none` adds no restriction",
    )
    .parsed(|d, _, v| websocket(d, "origin_rule", v)),
    key("web_stomp.strict_origin_validation", "false", "refuse a request without an `Origin` header")
        .parsed(|d, _, v| websocket(d, "strict_origin_validation", v)),
    key("web_stomp.hsts.policy", "", "the value of `Strict-Transport-Security`")
        .parsed(|d, _, v| websocket(d, "hsts", v))
        .unset("none"),
    key("web_stomp.ws_opts.compress", "true", "accept `permessage-deflate`")
        .parsed(|d, _, v| websocket(d, "compress", v)),
    key("web_stomp.ws_opts.idle_timeout", "60s", "as for [`web_mqtt`](#mqtt)")
        .parsed(|d, _, v| websocket(d, "idle_timeout", v)),
    key("web_stomp.ws_opts.max_frame_size", "infinity", "as for [`web_mqtt`](#mqtt)")
        .parsed(|d, _, v| websocket(d, "max_frame_size", v)),
    key("web_stomp.cowboy_opts.max_headers|max_request_line_length", "", "limits of the upgrade request")
        .parsed(web_request)
        .also(&["web_stomp.cowboy_opts.max_header_name_length|max_header_value_length"])
        .unset("as for `web_mqtt`"),
];

const INERT_KEYS: &[InertKey] = &[
    ("stomp.tcp_listen_options", any, Why::NoMeaning),
    ("stomp.tcp_listen_options.**", any, Why::NotYet),
    ("stomp|web_stomp.num_acceptors.*", integer, Why::NoMeaning),
    ("web_stomp.listeners|tcp_listeners|ssl_listeners.**", any, Why::NotYet),
    ("web_stomp.tcp.listeners.**", any, Why::NotYet),
    ("web_stomp.cowboy_opts.*", any, Why::NoMeaning),
    ("web_stomp.use_file_handle_cache", boolean, Why::NoMeaning),
];

const PROTECTIVE_KEYS: &[ProtectiveKey] = &[
    ("stomp.default_user|default_pass", &["guest"]),
    ("stomp.max_frame_size|proxy_protocol", &["false"]),
    ("web_stomp.max_connections|proxy_protocol", &["infinity", "false"]),
    ("web_stomp.tcp.listener", &[]),
    ("web_stomp.ssl.ip|port|verify|fail_if_no_peer_cert", &["false", "verify_none"]),
];

/// The STOMP settings of a node.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The protocol's own, without those that it takes from the core.
    frontend: warren_stomp::Settings,
    /// `stomp.ssl_cert_login`.
    certificate_login: bool,
    listeners: ProtocolListeners,
}

/// The lines about listeners that have been read.
#[derive(Debug, Default)]
pub struct Draft {
    listeners: ListenersDraft,
}

fn protocol(draft: &mut NodeDraft) -> &mut warren_stomp::Settings {
    &mut draft.settings.frontends.stomp.frontend
}

fn web_listener(draft: &mut NodeDraft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.frontends.stomp.listeners.web.set_listener(&mut draft.settings.frontends.stomp.listeners.web, key, text)
}

fn web_tls(draft: &mut NodeDraft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.no_effect = tls::set_option(draft.frontends.stomp.listeners.web.tls.get_or_insert_default(), key, text)?;
    Ok(())
}

fn websocket(draft: &mut NodeDraft, option: &str, text: &str) -> Result<(), ValueError> {
    set_websocket(&mut protocol(draft).websocket, option, text)
}

fn web_request(draft: &mut NodeDraft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.no_effect = set_request_limit(&mut protocol(draft).websocket.request, key[0], text)?;
    Ok(())
}

fn finish(drafts: &mut Drafts, settings: &mut NodeSettings, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
    let Draft { listeners } = std::mem::take(&mut drafts.stomp);
    listeners.finish(&KINDS, &mut settings.frontends.stomp.listeners, &mut settings.listeners, problems, warnings);
}

#[cfg(test)]
impl super::Settings {
    /// What `web_stomp.ssl` comes to.
    pub fn web_stomp_tls(&self) -> &Option<warren_net::TlsAcceptor> {
        &self.stomp.listeners.web_tls
    }
}
