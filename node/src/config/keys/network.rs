//! Keys for AMQP listeners, and for TLS.

use serde_json::Value;

use super::{Key, key, millis, set};
use crate::config::value::{self, Listen};
use crate::config::{outgoing_tls, tls};

pub(super) const LISTENERS: &[Key] = &[
    key(
        "listeners.tcp.*",
        "",
        "an AMQP listener: `5672`, `127.0.0.1:5672`, `[::1]:5672` or a [Unix socket](#unix-sockets)",
    )
    .parsed(|d, key, v| d.listeners.set(key, v))
    .unset("port 5672, [all addresses](access-rules.md#addresses-of-listeners)"),
    key("listeners.tcp", "", "`none` opens no TCP listener, whatever other lines say")
        .parsed(|d, key, v| d.listeners.set(key, v))
        .shown(|s| addresses(&s.listeners.amqp())),
    key(
        "proxy_protocol",
        "false",
        "requires a [PROXY header](../guides/security.md#proxy-protocol) on every AMQP connection",
    )
    .boolean(|s| &mut s.listeners.proxy_protocol)
    .shown_parsed(),
    key("tcp_listen_options.backlog", "128", "accept backlog").parsed(|d, _, v| {
        d.settings.listeners.backlog = value::integer(v, 1..=65_535)? as u32;
        Ok(())
    }),
    key("tcp_listen_options.nodelay", "true", "`TCP_NODELAY`").boolean(|s| &mut s.listeners.nodelay),
    key("tcp_listen_options.keepalive", "false", "`SO_KEEPALIVE`").boolean(|s| &mut s.listeners.keepalive),
    key("tcp_listen_options.linger.on", "false", "`SO_LINGER`: closing resets the connection and discards unsent data")
        .boolean(|s| &mut s.listeners.linger),
    key("tcp_listen_options.linger.timeout", "0", "more than 0 closes normally, without waiting").parsed(|d, _, v| {
        let seconds = value::integer(v, 0..=u64::MAX)?;
        d.no_effect = (seconds > 0).then_some("the kernel sends what is left after a close in the background");
        set(&mut d.settings.listeners.linger_timeout, Ok(seconds))
    }),
    key("tcp_listen_options.sndbuf", "", "size of a socket's send buffer")
        .parsed(|d, _, v| set(&mut d.settings.listeners.sndbuf, value::bytes(v).map(Some)))
        .unset("the system's"),
    key("tcp_listen_options.recbuf", "", "size of its receive buffer")
        .parsed(|d, _, v| set(&mut d.settings.listeners.recbuf, value::bytes(v).map(Some)))
        .unset("the system's"),
];

pub(super) const TLS: &[Key] = &[
    key("listeners.ssl.*", "", "an AMQP listener with TLS, usually on port 5671")
        .parsed(|d, key, v| d.ssl_listeners.set(key, v)),
    key("listeners.ssl", "", "`none` opens no TLS listener")
        .parsed(|d, _, v| d.ssl_listeners.set(if v == "none" { &[] } else { &["default"] }, v))
        .shown(|s| addresses(&s.listeners.ssl)),
    key("ssl_options.*", "", "the [TLS options](../guides/security.md#tls-options) of client listeners")
        .parsed(tls::client_option)
        .also(&["ssl_options.*.*"]),
    key("ssl_options", "", "sets no option").parsed(|_, _, v| value::word(v, &[("none", ())])).unset("`none`"),
    key(
        "amqp_client|amqp10_client.ssl_options.cacertfile|crlfile|crl_check|depth",
        "",
        "defaults for the `amqps` URIs of shovels and federation links, over AMQP 0-9-1 and 1.0; a URI overrides \
         them. Servers are always verified",
    )
    .parsed(outgoing_tls::option)
    .also(&[
        "amqp_client|amqp10_client.ssl_options.certfile|keyfile|password",
        "amqp_client|amqp10_client.ssl_options.versions|ciphers.*",
    ]),
    key("ssl_handshake_timeout", "5s", "time for the PROXY header and the TLS handshake")
        .parsed(|d, _, v| set(&mut d.settings.tls.handshake_timeout, value::milliseconds_or_infinity(v)))
        .shown(|s| millis(s.tls.handshake_timeout)),
    key(
        "ssl_cert_login_from",
        "distinguished_name",
        "the user name for EXTERNAL; or `common_name`, `subject_alternative_name`",
    )
    .parsed(|d, _, v| set(&mut d.settings.tls.login_from, tls::login_from(v))),
    key("ssl_cert_login_san_type", "dns", "or `ip`, `email`, `uri`, `other_name`")
        .parsed(|d, _, v| set(&mut d.tls.san_type, tls::san_type(v))),
    key("ssl_cert_login_san_index", "0", "which name of that type")
        .parsed(|d, _, v| set(&mut d.tls.san_index, value::integer(v, 0..=9999).map(|n| n as usize))),
    key("peer.tls.*", "", "the TLS options [between nodes](../guides/security.md#tls-between-nodes)")
        .parsed(tls::peer_option)
        .also(&["peer.tls.*.*"]),
    key("peer.tls.required", "false", "refuses peers and remote commands without a certificate")
        .parsed(|d, _, v| set(&mut d.tls.peers_required, value::boolean(v)))
        .shown(|s| s.tls.peers.as_ref().is_some_and(|tls| tls.is_required()).into()),
];

fn addresses(listeners: &[Listen]) -> Value {
    listeners.iter().map(ToString::to_string).collect()
}
