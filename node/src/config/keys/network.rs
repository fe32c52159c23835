//! Keys for AMQP listeners, the peer port and their TLS.

use super::{Key, set};
use crate::config::{tls, value};

pub(super) const KEYS: &[Key] = &[
    ("listeners.tcp", "", |d, key, v| d.listeners.set(key, v)),
    ("listeners.tcp.*", "", |d, key, v| d.listeners.set(key, v)),
    ("listeners.ssl", "", |d, _, v| d.ssl_listeners.set(if v == "none" { &[] } else { &["default"] }, v)),
    ("listeners.ssl.*", "", |d, key, v| d.ssl_listeners.set(key, v)),
    ("proxy_protocol", "false", |d, _, v| set(&mut d.settings.listeners.proxy_protocol, value::boolean(v))),
    ("ssl_options", "", |_, _, v| value::word(v, &[("none", ())])),
    ("ssl_options.*", "", tls::client_option),
    ("ssl_options.*.*", "", tls::client_option),
    ("ssl_handshake_timeout", "5s", |d, _, v| {
        set(&mut d.settings.tls.handshake_timeout, value::milliseconds_or_infinity(v))
    }),
    ("ssl_cert_login_from", "distinguished_name", |d, _, v| set(&mut d.settings.tls.login_from, tls::login_from(v))),
    ("ssl_cert_login_san_type", "dns", |d, _, v| set(&mut d.tls.san_type, tls::san_type(v))),
    ("ssl_cert_login_san_index", "0", |d, _, v| {
        set(&mut d.tls.san_index, value::integer(v, 0..=9999).map(|n| n as usize))
    }),
    ("peer.tls.required", "false", |d, _, v| set(&mut d.tls.peers_required, value::boolean(v))),
    ("peer.tls.*", "", tls::peer_option),
    ("peer.tls.*.*", "", tls::peer_option),
    ("tcp_listen_options.backlog", "128", |d, _, v| {
        d.settings.listeners.backlog = value::integer(v, 1..=65_535)? as u32;
        Ok(())
    }),
    ("tcp_listen_options.nodelay", "true", |d, _, v| set(&mut d.settings.listeners.nodelay, value::boolean(v))),
    ("tcp_listen_options.keepalive", "false", |d, _, v| set(&mut d.settings.listeners.keepalive, value::boolean(v))),
    ("tcp_listen_options.linger.on", "false", |d, _, v| set(&mut d.settings.listeners.linger, value::boolean(v))),
    ("tcp_listen_options.linger.timeout", "0", |d, _, v| {
        let seconds = value::integer(v, 0..=u64::MAX)?;
        d.no_effect = (seconds > 0).then_some("the kernel sends what is left after a close in the background");
        set(&mut d.settings.listeners.linger_timeout, Ok(seconds))
    }),
    ("tcp_listen_options.sndbuf", "", |d, _, v| set(&mut d.settings.listeners.sndbuf, value::bytes(v).map(Some))),
    ("tcp_listen_options.recbuf", "", |d, _, v| set(&mut d.settings.listeners.recbuf, value::bytes(v).map(Some))),
    ("peer.ip", "", |d, _, v| set(&mut d.settings.peer.ip, value::ip(v).map(Some))),
    ("peer.port", "", |d, _, v| set(&mut d.settings.peer.port, value::port(v))),
    ("distribution.listener.interface", "", |d, _, v| set(&mut d.settings.peer.ip, value::ip(v).map(Some))),
    ("distribution.listener.port_range.min", "", |d, _, v| set(&mut d.settings.peer.port, value::port(v))),
    ("distribution.listener.port_range.max", "", |_, _, v| value::port(v).map(drop)),
];
