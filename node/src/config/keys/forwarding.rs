//! Keys for shovels and federation.

use super::{Apply, set};
use crate::config::{outgoing_tls, value};

pub(super) const KEYS: &[(&str, Apply)] = &[
    ("shovel.enabled", |d, _, v| set(&mut d.settings.shovel.shovels, value::boolean(v))),
    ("federation.enabled", |d, _, v| set(&mut d.settings.shovel.federation, value::boolean(v))),
    ("shovel.topology.predeclared", |d, _, v| set(&mut d.settings.shovel.predeclared, value::boolean(v))),
    ("amqp_client|amqp10_client.ssl_options.cacertfile|crlfile|crl_check|depth", outgoing_tls::option),
    ("amqp_client|amqp10_client.ssl_options.certfile|keyfile|password", outgoing_tls::option),
    ("amqp_client|amqp10_client.ssl_options.versions|ciphers.*", outgoing_tls::option),
    ("shovel.static.*.ack_mode|reconnect_delay", |d, key, v| d.settings.shovel.set_static(key, v)),
    ("shovel.static.*.source|destination.*", |d, key, v| d.settings.shovel.set_static(key, v)),
    ("shovel.static.*.source|destination.uris|declare.*", |d, key, v| d.settings.shovel.set_static(key, v)),
];
