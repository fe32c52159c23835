//! Keys for the HTTP API and the Prometheus endpoint.

use super::{Apply, set};
use crate::config::{auth, management, prometheus, value};

pub(super) const KEYS: &[(&str, Apply)] = &[
    ("management.tcp|ssl.port|ip|compress|idle_timeout|max_connections", management::endpoint),
    ("management.ssl.*", management::tls_option),
    ("management.ssl.*.*", management::tls_option),
    ("management.listener.port|ip|ssl|max_connections", management::endpoint),
    ("management.listener.ssl_opts.*", management::tls_option),
    ("management.listener.ssl_opts.*.*", management::tls_option),
    ("management.path_prefix", |d, _, v| set(&mut d.settings.management.api.path_prefix, management::path_prefix(v))),
    ("management.http.max_body_size", |d, _, v| {
        set(&mut d.settings.management.api.max_body_size, value::bytes(v).map(|n| n as usize))
    }),
    ("management.login_session_timeout", |d, _, v| {
        set(
            &mut d.settings.management.api.login_session_timeout,
            value::duration(v, std::time::Duration::from_secs(60)),
        )
    }),
    ("management.disable_basic_auth", |d, _, v| {
        set(&mut d.settings.management.api.disable_basic_auth, value::boolean(v))
    }),
    ("management.oauth_enabled|oauth_disable_basic_auth", auth::deferred),
    ("management.oauth_client_id|oauth_client_secret|oauth_scopes|oauth_response_type", auth::deferred),
    ("management.oauth_provider_url|oauth_metadata_url|oauth_initiated_logon_type", auth::deferred),
    ("management.oauth_authorization_endpoint_params|oauth_token_endpoint_params.*", auth::deferred),
    ("management.oauth_resource_servers.*.id|label|disabled", auth::deferred),
    (
        "management.oauth_resource_servers.*.oauth_client_id|oauth_client_secret|oauth_scopes|oauth_response_type",
        auth::deferred,
    ),
    (
        "management.oauth_resource_servers.*.oauth_provider_url|oauth_metadata_url|oauth_initiated_logon_type",
        auth::deferred,
    ),
    (
        "management.oauth_resource_servers.*.oauth_authorization_endpoint_params|oauth_token_endpoint_params.*",
        auth::deferred,
    ),
    ("management.cors.allow_origins.*", management::allow_origin),
    ("management.cors.max_age", |d, _, v| {
        set(&mut d.settings.management.api.cors_max_age, value::duration(v, std::time::Duration::from_secs(1)))
    }),
    ("management.csp|hsts.policy", management::header),
    ("management.headers.content_type_options|frame_options|referrer_policy|xss_protection", management::header),
    ("management.definitions.require_json_extension", |d, _, v| {
        set(&mut d.settings.management.api.require_json_extension, value::boolean(v))
    }),
    ("management.restrictions.operator_policy_changes.disabled", |d, _, v| {
        set(&mut d.settings.management.api.restrict_operator_policies, value::boolean(v))
    }),
    ("management.restrictions.quorum_queue_replica_operations.disabled", |d, _, v| {
        set(&mut d.settings.management.api.restrict_replica_operations, value::boolean(v))
    }),
    ("prometheus.tcp|ssl.port|ip|compress|idle_timeout|max_connections", prometheus::binding),
    ("prometheus.tcp.listener", prometheus::no_listener),
    ("prometheus.ssl.*", prometheus::tls_option),
    ("prometheus.ssl.*.*", prometheus::tls_option),
    ("prometheus.path", prometheus::path),
    ("prometheus.return_per_object_metrics", |d, _, v| {
        set(&mut d.settings.prometheus.endpoint.per_object, value::boolean(v))
    }),
    ("prometheus.authentication.enabled", |d, _, v| {
        set(&mut d.settings.prometheus.endpoint.authentication, value::boolean(v))
    }),
];
