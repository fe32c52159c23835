//! Keys for MQTT and Web MQTT.

use super::{Apply, set};
use crate::config::value;
use crate::frontends::mqtt;

pub(super) const KEYS: &[(&str, Apply)] = &[
    ("mqtt.listeners.tcp|ssl", mqtt::listener),
    ("mqtt.listeners.tcp|ssl.*", mqtt::listener),
    ("mqtt.tcp_listen_options.backlog|nodelay|keepalive|sndbuf|recbuf|send_timeout", mqtt::socket_option),
    ("mqtt.allow_anonymous", |d, _, v| mqtt::login(d, &["allow_anonymous"], v)),
    ("mqtt.vhost|ignore_colons_in_username|login_timeout|proxy_protocol", mqtt::login),
    ("mqtt.ssl_cert_login|ssl_cert_client_id_from|ssl_cert_login_san_type|ssl_cert_login_san_index", mqtt::login),
    ("mqtt.prefetch|receive_maximum|topic_alias_maximum|mailbox_soft_limit|max_connections", mqtt::bound),
    ("mqtt.max_qos|max_keepalive|max_topic_slashes|max_session_expiry_interval_seconds", mqtt::bound),
    ("mqtt.max_packet_size_unauthenticated|max_packet_size_authenticated", mqtt::bound),
    ("mqtt.retained_message_store.max_messages|max_size_bytes", mqtt::bound),
    ("mqtt.exchange|disconnect_on_unauthorized|durable_queue_type", mqtt::behaviour),
    ("mqtt.shared_subscriptions|sparkplug|retained_message_store", mqtt::behaviour),
    ("mqtt.topic_translation", |_, _, v| value::word(v, &[("compat", ())])),
    ("mqtt.validation", |_, _, v| value::word(v, &[("strict", ())])),
    ("mqtt.message_interceptors.incoming.set_client_id_annotation.enabled", |d, _, v| {
        set(&mut d.settings.mqtt.frontend.annotate_client_id, value::boolean(v))
    }),
    ("web_mqtt.tcp|ssl.listener|ip|port|backlog", mqtt::web_listener),
    ("web_mqtt.ssl.*", mqtt::web_tls),
    ("web_mqtt.ssl.*.*", mqtt::web_tls),
    ("web_mqtt.ws_path|max_connections|proxy_protocol", mqtt::web),
    ("web_mqtt.ws_opts.compress|max_frame_size|idle_timeout", mqtt::web),
    ("web_mqtt.cowboy_opts.max_headers|max_request_line_length", mqtt::web_request),
    ("web_mqtt.cowboy_opts.max_header_name_length|max_header_value_length", mqtt::web_request),
    ("web_mqtt.allow_origins.*", |d, _, v| mqtt::web(d, &["allow_origins"], v)),
    ("web_mqtt.hsts.policy", |d, _, v| mqtt::web(d, &["hsts"], v)),
];
