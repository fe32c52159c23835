//! Keys for shovels and federation.

use std::num::NonZeroUsize;
use std::time::Duration;

use warren_shovel::{Settings, Shutdown};

use super::{Key, set};
use crate::config::value::ValueError;
use crate::config::{outgoing_tls, value};

pub(super) const KEYS: &[Key] = &[
    ("shovel.enabled", "true", |d, _, v| set(&mut d.settings.shovel.shovels, value::boolean(v))),
    ("federation.enabled", "true", |d, _, v| set(&mut d.settings.shovel.federation, value::boolean(v))),
    ("shovel.topology.predeclared", "false", |d, _, v| set(&mut d.settings.shovel.predeclared, value::boolean(v))),
    ("shovel.min_delete_after_duration", "60", |d, _, v| {
        set(&mut d.settings.shovel.min_lifetime, value::integer(v, 15..=u32::MAX.into()).map(Duration::from_secs))
    }),
    ("amqp_client|amqp10_client.ssl_options.cacertfile|crlfile|crl_check|depth", "", outgoing_tls::option),
    ("amqp_client|amqp10_client.ssl_options.certfile|keyfile|password", "", outgoing_tls::option),
    ("amqp_client|amqp10_client.ssl_options.versions|ciphers.*", "", outgoing_tls::option),
    ("shovel.static.*.ack_mode|reconnect_delay", "", |d, key, v| {
        d.settings.shovel.set_static(key, v).map_err(ValueError::rejected)
    }),
    ("shovel.static.*.source|destination.*", "", |d, key, v| {
        d.settings.shovel.set_static(key, v).map_err(ValueError::rejected)
    }),
    ("shovel.static.*.source|destination.uris|declare.*", "", |d, key, v| {
        d.settings.shovel.set_static(key, v).map_err(ValueError::rejected)
    }),
    ("federation.exchanges|queues.connection_close_timeout", "3000", |d, key, v| {
        set(&mut shutdown(&mut d.settings.shovel, key).close_timeout, value::milliseconds(v))
    }),
    ("federation.exchanges|queues.shutdown.timeout", "30000", |d, key, v| {
        set(&mut shutdown(&mut d.settings.shovel, key).batch_timeout, value::milliseconds(v))
    }),
    ("federation.exchanges|queues.shutdown.throttle_delay", "0", |d, key, v| {
        set(&mut shutdown(&mut d.settings.shovel, key).throttle_delay, value::milliseconds(v))
    }),
    ("federation.exchanges|queues.shutdown.link_batch_size", "", |d, key, v| {
        let size = v.parse::<NonZeroUsize>().map_err(|_| ValueError::Expected { form: "a positive integer" });
        set(&mut shutdown(&mut d.settings.shovel, key).batch_size, size)
    }),
];

fn shutdown<'a>(settings: &'a mut Settings, key: &[&str]) -> &'a mut Shutdown {
    if key == ["queues"] { &mut settings.queue_shutdown } else { &mut settings.exchange_shutdown }
}
