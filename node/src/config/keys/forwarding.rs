//! Keys for shovels and federation.

use std::num::NonZeroUsize;
use std::time::Duration;

use warren_shovel::{Settings, Shutdown};

use super::{Draft, Key, key, set};
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[Key] = &[
    key(
        "shovel.enabled",
        "true",
        "whether this node runs [shovels](../guides/shovels.md); their definitions are kept either way",
    )
    .boolean(|s| &mut s.shovel.shovels),
    key("federation.enabled", "true", "the same for [federation links](../guides/federation.md)")
        .boolean(|s| &mut s.shovel.federation),
    key(
        "shovel.remote_links",
        "true",
        "whether this node runs the shovels and federation links that connect to another broker",
    )
    .boolean(|s| &mut s.shovel.remote_links),
    key("shovel.topology.predeclared", "false", "the default of `src-predeclared` and `dest-predeclared`")
        .boolean(|s| &mut s.shovel.predeclared),
    key(
        "shovel.min_delete_after_duration",
        "60",
        "seconds, at least 15: a shorter `src-delete-after-duration` is raised to this, with a warning",
    )
    .parsed(|d, _, v| {
        set(&mut d.settings.shovel.min_lifetime, value::integer(v, 15..=u32::MAX.into()).map(Duration::from_secs))
    }),
    key("shovel.static.*.ack_mode|reconnect_delay", "", "as in a [definition](../guides/shovels.md#definition)")
        .parsed(static_shovel),
    key("shovel.static.*.source|destination.uris.*", "", "the URIs of a static shovel")
        .parsed(|d, key, v| static_shovel(d, &[key[0], key[1], "uris", key[2]], v)),
    key(
        "shovel.static.*.source|destination.*",
        "",
        "`routing_key`, or a `src-` or `dest-` key with underscores: `queue`, `prefetch_count`, ...",
    )
    .parsed(static_shovel),
    key(
        "shovel.static.*.source|destination.declare.*",
        "",
        "numbered: `queue NAME [durable]`, `exchange NAME TYPE` or `bind EXCHANGE KEY QUEUE`, or a [JSON \
         object](../guides/shovels.md#static-shovels)",
    )
    .parsed(|d, key, v| static_shovel(d, &[key[0], key[1], "declare", key[2]], v)),
    key(
        "federation.exchanges|queues.connection_close_timeout",
        "3000",
        "ms that a link waits for its connection to close",
    )
    .parsed(|d, key, v| set(&mut shutdown(&mut d.settings.shovel, key).close_timeout, value::milliseconds(v))),
    key("federation.exchanges|queues.shutdown.link_batch_size", "", "links that a stopping node closes at a time")
        .parsed(|d, key, v| {
            let size = v.parse::<NonZeroUsize>().map_err(|_| ValueError::Expected { form: "a positive integer" });
            set(&mut shutdown(&mut d.settings.shovel, key).batch_size, size)
        })
        .unset("all"),
    key("federation.exchanges|queues.shutdown.timeout", "30000", "ms that it waits for one batch")
        .parsed(|d, key, v| set(&mut shutdown(&mut d.settings.shovel, key).batch_timeout, value::milliseconds(v))),
    key("federation.exchanges|queues.shutdown.throttle_delay", "0", "ms between batches")
        .parsed(|d, key, v| set(&mut shutdown(&mut d.settings.shovel, key).throttle_delay, value::milliseconds(v))),
];

fn static_shovel(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.settings.shovel.set_static(key, text).map_err(ValueError::rejected)
}

fn shutdown<'a>(settings: &'a mut Settings, key: &[&str]) -> &'a mut Shutdown {
    if key == ["queues"] { &mut settings.queue_shutdown } else { &mut settings.exchange_shutdown }
}
