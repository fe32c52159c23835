//! Keys for metrics, events and the HTTP API.

use warren_broker::stats::RatesMode;

use super::{Key, key, name, set};
use crate::config::{auth, management, prometheus, value};

pub(super) const METRICS: &[Key] = &[
    key(
        "prometheus.tcp.port|ip",
        "",
        "the [metrics](../guides/monitoring.md#prometheus) listener; a taken default port is only a warning",
    )
    .parsed(|d, key, v| prometheus::binding(d, &["tcp", key[0]], v))
    .unset("port 15692"),
    key("prometheus.tcp.listener", "", "`none` turns it off").parsed(prometheus::no_listener),
    key("prometheus.ssl.port|ip", "", "the HTTPS listener; it replaces the plain one unless that has keys too")
        .parsed(|d, key, v| prometheus::binding(d, &["ssl", key[0]], v))
        .unset("port 15691"),
    key("prometheus.ssl.*", "", "its [TLS options](../guides/security.md#tls-options)")
        .parsed(prometheus::tls_option)
        .also(&["prometheus.ssl.*.*"]),
    key("prometheus.tcp|ssl.compress", "true", "gzip for responses above 1 KiB")
        .parsed(|d, key, v| prometheus::binding(d, &[key[0], "compress"], v)),
    key(
        "prometheus.tcp|ssl.idle_timeout",
        "60000",
        "time for a connection's next request headers, or to take more of a response, ms",
    )
    .parsed(|d, key, v| prometheus::binding(d, &[key[0], "idle_timeout"], v)),
    key(
        "prometheus.tcp|ssl.max_connections",
        "infinity",
        "open connections of that listener; further ones are closed at once",
    )
    .parsed(|d, key, v| prometheus::binding(d, &[key[0], "max_connections"], v)),
    key("prometheus.path", "/metrics", "the path of the endpoints").parsed(prometheus::path),
    key("prometheus.return_per_object_metrics", "false", "the default endpoint has a series per object")
        .boolean(|s| &mut s.prometheus.endpoint.per_object),
    key(
        "prometheus.authentication.enabled",
        "",
        "whether every scrape needs the password or token of a user with the `monitoring` or `administrator` tag, or none \
         does",
    )
    .parsed(|d, _, v| set(&mut d.settings.prometheus.endpoint.authentication, value::boolean(v).map(Some)))
    .unset("[only for names](metrics.md#logins)"),
    key(
        "statistics.enabled",
        "true",
        "`false`: no rates or history, and no counts of messages, publishers and consumers by client or protocol; \
         queue depths remain",
    )
    .boolean(|s| &mut s.statistics.enabled)
    .shown_parsed(),
    key(
        "collect_statistics_interval",
        "5000",
        "time between samples of rates and history, ms; rounded down to whole seconds, from 1 s to 1 h. Depths \
         and counters are always current",
    )
    .parsed(|d, _, v| {
        set(&mut d.settings.statistics.interval_s, value::milliseconds(v).map(|time| time.as_secs().clamp(1, 3600)))
    })
    .shown(|s| (s.statistics.interval_s * 1000).into()),
    key(
        "management.rates_mode",
        "basic",
        "`none`: the API shows no message counts or rates; `detailed`: also those [between \
         objects](http-api.md#lists-and-statistics). Set it on every node",
    )
    .parsed(|d, _, v| {
        let modes = [RatesMode::None, RatesMode::Basic, RatesMode::Detailed].map(|mode| (mode.name(), mode));
        set(&mut d.settings.statistics.rates_mode, value::word(v, &modes))
    })
    .shown(|s| s.statistics.rates_mode.name().into()),
    key("management.disable_stats", "false", "as if every list were requested with `disable_stats=true`")
        .boolean(|s| &mut s.management.api.disable_stats),
    key("management.enable_queue_totals", "false", "likewise for `enable_queue_totals=true`")
        .boolean(|s| &mut s.management.api.enable_queue_totals),
    key("event_exchange.vhost", "", "where the [event exchange](../guides/events.md) is")
        .parsed(|d, _, v| name(d.settings.event_vhost.get_or_insert_default(), v))
        .unset("the default virtual host"),
];

pub(super) const API: &[Key] = &[
    key("management.tcp.port|ip", "", "the HTTP listener; the port `none` turns it off")
        .parsed(|d, key, v| management::endpoint(d, &["tcp", key[0]], v))
        .unset("[see Listeners](http-api.md#listeners)"),
    key("management.ssl.port|ip", "", "the HTTPS listener")
        .parsed(|d, key, v| management::endpoint(d, &["ssl", key[0]], v)),
    key("management.ssl.*", "", "its [TLS options](../guides/security.md#tls-options)")
        .parsed(management::tls_option)
        .also(&["management.ssl.*.*"]),
    key("management.listener.port|ip|ssl|max_connections", "", "older names, for one listener of either kind")
        .parsed(management::endpoint),
    key("management.listener.ssl_opts.*", "", "that listener's TLS options")
        .parsed(management::tls_option)
        .also(&["management.listener.ssl_opts.*.*"]),
    key("management.tcp|ssl.compress", "true", "gzip for responses above 1 KiB")
        .parsed(|d, key, v| management::endpoint(d, &[key[0], "compress"], v)),
    key(
        "management.tcp|ssl.idle_timeout",
        "60000",
        "time for a connection's next request headers, or to take more of a response, ms",
    )
    .parsed(|d, key, v| management::endpoint(d, &[key[0], "idle_timeout"], v)),
    key(
        "management.tcp.max_connections",
        "infinity",
        "open connections of the HTTP listener; further ones are closed at once",
    )
    .limit(|s| &mut s.management.tcp.max_connections)
    .shown_parsed(),
    key("management.ssl.max_connections", "infinity", "the same for the HTTPS listener")
        .limit(|s| &mut s.management.ssl.max_connections)
        .shown_parsed(),
    key("management.path_prefix", "", "the path under which the API and the web UI are served")
        .parsed(|d, _, v| set(&mut d.settings.management.api.path_prefix, management::path_prefix(v))),
    key("management.http.max_body_size", "20000000", "bytes of a request's body")
        .parsed(|d, _, v| set(&mut d.settings.management.api.max_body_size, value::bytes(v).map(|n| n as usize))),
    key("management.http.hide_allow_header", "false", "responses to `OPTIONS` have no `Allow` header")
        .boolean(|s| &mut s.management.api.hide_allow_header)
        .lenient(),
    key("management.polling_consumer.max_messages", "infinity", "a `get` with a larger `count` fails with 400")
        .limit(|s| &mut s.management.api.max_get_messages)
        .lenient(),
    key(
        "management.polling_consumer.max_payload_bytes",
        "",
        "a `get` takes no further message once its payloads have this size. It also stops at 32 MiB",
    )
    .parsed(|d, _, v| match value::bytes(v)? {
        0 => Err(value::ValueError::Must { rule: "be at least 1" }),
        size => set(&mut d.settings.management.api.max_get_bytes, Ok(size as usize)),
    })
    .lenient(),
    key("management.login_session_timeout", "480", "lifetime of a login token, minutes").parsed(|d, _, v| {
        set(
            &mut d.settings.management.api.login_session_timeout,
            value::duration(v, std::time::Duration::from_secs(60)),
        )
    }),
    key("management.disable_basic_auth", "false", "accept only OAuth 2 tokens, no passwords")
        .boolean(|s| &mut s.management.api.disable_basic_auth),
    key("management.oauth_enabled", "false", "offer [single sign-on](../guides/single-sign-on.md) in the web UI")
        .parsed(auth::deferred),
    key(
        "management.oauth_disable_basic_auth",
        "true",
        "with single sign-on, show no password form; the API still takes passwords",
    )
    .parsed(auth::deferred),
    key(
        "management.oauth_client_id|oauth_client_secret|oauth_scopes|oauth_response_type",
        "",
        "the [client and its provider](../guides/single-sign-on.md#settings)",
    )
    .parsed(auth::deferred)
    .also(&[
        "management.oauth_provider_url|oauth_metadata_url|oauth_initiated_logon_type",
        "management.oauth_authorization_endpoint_params|oauth_token_endpoint_params.*",
    ]),
    key(
        "management.oauth_resource_servers.*.id|label|disabled",
        "",
        "the same for [one resource server](../guides/single-sign-on.md#several-providers)",
    )
    .parsed(auth::deferred)
    .also(&[
        "management.oauth_resource_servers.*.oauth_client_id|oauth_client_secret|oauth_scopes|oauth_response_type",
        "management.oauth_resource_servers.*.oauth_provider_url|oauth_metadata_url|oauth_initiated_logon_type",
        "management.oauth_resource_servers.*.oauth_authorization_endpoint_params|oauth_token_endpoint_params.*",
    ]),
    key(
        "management.cors.allow_origins.*",
        "",
        "origins whose pages may call the API; `*` allows any, without stored credentials",
    )
    .parsed(management::allow_origin),
    key("management.cors.max_age", "1800", "seconds that a browser caches a preflight").parsed(|d, _, v| {
        set(&mut d.settings.management.api.cors_max_age, value::duration(v, std::time::Duration::from_secs(1)))
    }),
    key("management.csp|hsts.policy", "", "values of these response headers")
        .parsed(management::header)
        .also(&["management.headers.content_type_options|frame_options|referrer_policy|xss_protection"]),
    key("management.definitions.require_json_extension", "false", "an uploaded file must be named `*.json`")
        .boolean(|s| &mut s.management.api.require_json_extension),
    key(
        "management.restrictions.operator_policy_changes.disabled",
        "false",
        "the routes that change operator policies answer 405",
    )
    .boolean(|s| &mut s.management.api.restrict_operator_policies),
    key(
        "management.restrictions.quorum_queue_replica_operations.disabled",
        "false",
        "those that change replicas answer 405",
    )
    .boolean(|s| &mut s.management.api.restrict_replica_operations),
];
