//! AMQP over WebSocket: its keys `web_amqp.*` and its listeners.

use std::sync::Arc;

use warren_connection::websocket::WebSocketSettings;
use warren_net::{ListenerOptions, TlsAcceptor};
use warren_web_amqp::{PLUGIN, WebAmqp};

use super::amqp::amqp10_settings;
use super::endpoints::{Endpoints, WebDraft, set_websocket};
use super::{Context, Drafts, Frontend, ListenerKind};
use crate::config::erlang::Shape;
use crate::config::inert::{Why, any};
use crate::config::keys::{Draft as NodeDraft, Key, key};
use crate::config::section::Section;
use crate::config::settings::Settings as NodeSettings;
use crate::config::value::ValueError;
use crate::config::{Problem, tls};
use crate::server::listeners::Service;

pub type Draft = WebDraft;

/// The Web AMQP settings of a node. All else is as on the AMQP port.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    websocket: WebSocketSettings,
    /// `web_amqp.tcp` and `web_amqp.ssl`.
    endpoints: Endpoints,
    /// From `web_amqp.ssl`.
    tls: Option<TlsAcceptor>,
}

pub const FRONTEND: Frontend = Frontend {
    sections: &[Section {
        plugin: PLUGIN,
        prefix: "web_amqp",
        enables_plugin: true,
        renamed: &[("ssl_config", "web_amqp.ssl"), ("tcp_config", "web_amqp.tcp")],
        shapes: &[("web_amqp.tcp", Shape::Endpoint)],
    }],
    topic: "AMQP over WebSocket",
    keys: KEYS,
    inert_keys: &[("web_amqp.**", any, Why::NotYet)],
    protective_keys: &[
        ("web_amqp.allow_origins.*", &[]),
        ("web_amqp.max_connections|proxy_protocol", &["infinity", "false"]),
        ("web_amqp.tcp.listener", &[]),
        ("web_amqp.ssl|tls.ip|port|verify|fail_if_no_peer_cert", &["false", "verify_none"]),
    ],
    address_keys: &["web_amqp.tcp.ip"],
    protective_terms: &[],
    finish,
    listeners: &[PLAIN, SECURE],
    start,
    listings: &[],
    protocol_terms: &[("Web AMQP 0-9-1", "{'Web AMQP',{0,9,1}}"), ("Web AMQP 1.0", "{'Web AMQP',{1,0}}")],
    metrics: |_| Vec::new(),
};

const PLAIN: ListenerKind = ListenerKind {
    protocol: "http/web-amqp",
    aliases: &["web-amqp", "web_amqp"],
    purpose: "AMQP over WebSockets",
    plugin: Some(PLUGIN),
    default_port: Some(15678),
    uses_ssl_options: false,
    key: "web_amqp.tcp.listener",
    addresses: |settings| settings.frontends.web_amqp.endpoints.plain.clone(),
    local: None,
};

/// It has its own certificates, in `web_amqp.ssl`, and its default port only if one of those keys is set.
const SECURE: ListenerKind = ListenerKind {
    protocol: "https/web-amqp",
    aliases: &[],
    purpose: "AMQP over WebSockets and TLS",
    plugin: Some(PLUGIN),
    default_port: Some(15677),
    uses_ssl_options: false,
    key: "web_amqp.ssl.listener",
    addresses: |settings| settings.frontends.web_amqp.endpoints.secure.clone(),
    local: None,
};

const KEYS: &[Key] = &[
    key("web_amqp.tcp|ssl|tls.listener|ip|port|backlog", "", "`listener = none` turns one off")
        .parsed(|d, key, v| d.frontends.web_amqp.set_listener(&mut d.settings.frontends.web_amqp.endpoints, key, v))
        .unset("port 15678; 15677 with a certificate"),
    key("web_amqp.ssl.*", "", "as `ssl_options`; `tls` is the cluster operator's spelling")
        .parsed(tls_option)
        .also(&["web_amqp.ssl.*.*", "web_amqp.tls.*", "web_amqp.tls.*.*"])
        .unset("none"),
    key("web_amqp.ws_path", "/ws", "the path of the upgrade request").parsed(|d, _, v| websocket(d, &["ws_path"], v)),
    key("web_amqp.allow_origins.*", "", "the origins that browsers may connect from")
        .parsed(|d, _, v| websocket(d, &["allow_origins"], v))
        .unset("all"),
    key("web_amqp.ws_opts.compress", "true", "accept `permessage-deflate`")
        .parsed(|d, _, v| websocket(d, &["compress"], v)),
    key("web_amqp.ws_opts.max_frame_size", "infinity", "as for [`web_mqtt`](#mqtt)")
        .parsed(|d, _, v| websocket(d, &["max_frame_size"], v)),
    key("web_amqp.proxy_protocol", "false", "connections begin with a PROXY header")
        .boolean(|s| &mut s.frontends.web_amqp.endpoints.proxy_protocol),
];

fn tls_option(draft: &mut NodeDraft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.no_effect = tls::set_option(draft.frontends.web_amqp.tls.get_or_insert_default(), key, text)?;
    Ok(())
}

fn websocket(draft: &mut NodeDraft, key: &[&str], text: &str) -> Result<(), ValueError> {
    set_websocket(&mut draft.settings.frontends.web_amqp.websocket, key[0], text)
}

fn finish(drafts: &mut Drafts, settings: &mut NodeSettings, problems: &mut Vec<Problem>, _: &mut Vec<Problem>) {
    let own = &mut settings.frontends.web_amqp;
    let draft = std::mem::take(&mut drafts.web_amqp);
    own.tls = draft.finish("web_amqp", [&PLAIN, &SECURE], &mut own.endpoints, &mut settings.listeners, problems);
}

fn start(&Context { broker, settings, shared, plain }: &Context<'_>) -> Vec<Service> {
    let Settings { websocket, endpoints, tls } = &settings.frontends.web_amqp;
    let frontend = WebAmqp {
        broker: Arc::clone(broker),
        websocket: websocket.clone(),
        amqp091: Arc::new(shared.clone()),
        amqp10: Arc::new(amqp10_settings(settings, shared)),
    };

    let handler = frontend.into_handler();
    let secure = ListenerOptions { tls: tls.clone(), ..endpoints.options(plain) };
    vec![PLAIN.service(settings, endpoints.options(plain), handler.clone()), SECURE.service(settings, secure, handler)]
}
