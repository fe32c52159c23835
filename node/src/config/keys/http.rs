//! Keys for the HTTP API and the Prometheus endpoint.

use super::{Key, set};
use crate::config::{auth, management, prometheus, value};

pub(super) const KEYS: &[Key] = &[
    ("management.tcp|ssl.port|ip", "", management::endpoint),
    ("management.tcp|ssl.compress", "true", |d, key, v| management::endpoint(d, &[key[0], "compress"], v)),
    ("management.tcp|ssl.idle_timeout", "60000", |d, key, v| management::endpoint(d, &[key[0], "idle_timeout"], v)),
    ("management.tcp|ssl.max_connections", "infinity", |d, key, v| {
        management::endpoint(d, &[key[0], "max_connections"], v)
    }),
    ("management.ssl.*", "", management::tls_option),
    ("management.ssl.*.*", "", management::tls_option),
    ("management.listener.port|ip|ssl|max_connections", "", management::endpoint),
    ("management.listener.ssl_opts.*", "", management::tls_option),
    ("management.listener.ssl_opts.*.*", "", management::tls_option),
    ("management.path_prefix", "", |d, _, v| {
        set(&mut d.settings.management.api.path_prefix, management::path_prefix(v))
    }),
    ("management.http.max_body_size", "20000000", |d, _, v| {
        set(&mut d.settings.management.api.max_body_size, value::bytes(v).map(|n| n as usize))
    }),
    ("management.login_session_timeout", "480", |d, _, v| {
        set(
            &mut d.settings.management.api.login_session_timeout,
            value::duration(v, std::time::Duration::from_secs(60)),
        )
    }),
    ("management.disable_basic_auth", "false", |d, _, v| {
        set(&mut d.settings.management.api.disable_basic_auth, value::boolean(v))
    }),
    ("management.oauth_enabled", "false", auth::deferred),
    ("management.oauth_disable_basic_auth", "true", auth::deferred),
    ("management.oauth_client_id|oauth_client_secret|oauth_scopes|oauth_response_type", "", auth::deferred),
    ("management.oauth_provider_url|oauth_metadata_url|oauth_initiated_logon_type", "", auth::deferred),
    ("management.oauth_authorization_endpoint_params|oauth_token_endpoint_params.*", "", auth::deferred),
    ("management.oauth_resource_servers.*.id|label|disabled", "", auth::deferred),
    (
        "management.oauth_resource_servers.*.oauth_client_id|oauth_client_secret|oauth_scopes|oauth_response_type",
        "",
        auth::deferred,
    ),
    (
        "management.oauth_resource_servers.*.oauth_provider_url|oauth_metadata_url|oauth_initiated_logon_type",
        "",
        auth::deferred,
    ),
    (
        "management.oauth_resource_servers.*.oauth_authorization_endpoint_params|oauth_token_endpoint_params.*",
        "",
        auth::deferred,
    ),
    ("management.cors.allow_origins.*", "", management::allow_origin),
    ("management.cors.max_age", "1800", |d, _, v| {
        set(&mut d.settings.management.api.cors_max_age, value::duration(v, std::time::Duration::from_secs(1)))
    }),
    ("management.csp|hsts.policy", "", management::header),
    ("management.headers.content_type_options|frame_options|referrer_policy|xss_protection", "", management::header),
    ("management.definitions.require_json_extension", "false", |d, _, v| {
        set(&mut d.settings.management.api.require_json_extension, value::boolean(v))
    }),
    ("management.restrictions.operator_policy_changes.disabled", "false", |d, _, v| {
        set(&mut d.settings.management.api.restrict_operator_policies, value::boolean(v))
    }),
    ("management.restrictions.quorum_queue_replica_operations.disabled", "false", |d, _, v| {
        set(&mut d.settings.management.api.restrict_replica_operations, value::boolean(v))
    }),
    ("prometheus.tcp|ssl.port|ip", "", prometheus::binding),
    ("prometheus.tcp|ssl.compress", "true", |d, key, v| prometheus::binding(d, &[key[0], "compress"], v)),
    ("prometheus.tcp|ssl.idle_timeout", "60000", |d, key, v| prometheus::binding(d, &[key[0], "idle_timeout"], v)),
    ("prometheus.tcp|ssl.max_connections", "infinity", |d, key, v| {
        prometheus::binding(d, &[key[0], "max_connections"], v)
    }),
    ("prometheus.tcp.listener", "", prometheus::no_listener),
    ("prometheus.ssl.*", "", prometheus::tls_option),
    ("prometheus.ssl.*.*", "", prometheus::tls_option),
    ("prometheus.path", "/metrics", prometheus::path),
    ("prometheus.return_per_object_metrics", "false", |d, _, v| {
        set(&mut d.settings.prometheus.endpoint.per_object, value::boolean(v))
    }),
    ("prometheus.authentication.enabled", "false", |d, _, v| {
        set(&mut d.settings.prometheus.endpoint.authentication, value::boolean(v))
    }),
];
