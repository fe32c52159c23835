//! Maps each Erlang setting to its twin, the `key = value` line with the same meaning. For a setting without a row
//! here, the key is its application's prefix followed by the setting's name.

use super::pattern;
use crate::frontends::sections;

/// Applications other than frontends, with the first parts of their keys.
const APPLICATIONS: &[(&str, &str)] = &[
    ("amqp10_client", "amqp10_client"),
    ("amqp_client", "amqp_client"),
    ("kernel", "kernel"),
    ("mnesia", "mnesia"),
    ("osiris", "osiris"),
    ("ra", "raft"),
    ("rabbit", ""),
    ("rabbitmq_auth_backend_cache", "auth_cache"),
    ("rabbitmq_auth_backend_http", "auth_http"),
    ("rabbitmq_auth_backend_ldap", "auth_ldap"),
    ("rabbitmq_auth_backend_oauth2", "auth_oauth2"),
    ("rabbitmq_event_exchange", "event_exchange"),
    ("rabbitmq_exchange_federation", "federation.exchanges"),
    ("rabbitmq_management", "management"),
    ("rabbitmq_management_agent", "management_agent"),
    ("rabbitmq_prometheus", "prometheus"),
    ("rabbitmq_queue_federation", "federation.queues"),
    ("rabbitmq_shovel", "shovel"),
    ("rabbitmq_web_dispatch", "http_dispatch"),
    ("ssl", "ssl"),
    ("syslog", "syslog"),
];

/// By application: the path of a setting, and its twin. A `*` in the twin is what the path's pattern left open.
const RENAMED: &[(&str, &[(&str, &str)])] = &[
    (
        "kernel",
        &[
            ("inet_dist_listen_max", "distribution.listener.port_range.max"),
            ("inet_dist_listen_min", "distribution.listener.port_range.min"),
            ("inet_dist_use_interface", "distribution.listener.interface"),
            ("net_ticktime", "net_ticktime"),
        ],
    ),
    ("osiris", &[("data_dir", "stream.data_dir")]),
    (
        "rabbit",
        &[
            ("classic_queues_enabled", "queue_types.classic.enabled"),
            ("cluster_formation.peer_discovery_dns", "cluster_formation.dns"),
            ("cluster_formation.peer_discovery_k8s", "cluster_formation.k8s"),
            ("cluster_nodes", "cluster_formation.classic_config.nodes"),
            ("dead_letter_worker_consumer_prefetch", "quorum_queue.dead_letter_worker_consumer_prefetch"),
            (
                "dead_letter_worker_publisher_confirm_timeout",
                "quorum_queue.dead_letter_worker_publisher_confirm_timeout",
            ),
            ("definitions.hashing_algorithm", "definitions.hashing.algorithm"),
            ("definitions.local_path", "definitions.local.path"),
            ("forced_feature_flags_on_init", "feature_flags.forced_on_init"),
            ("khepri_default_timeout", "metadata_store.khepri.default_timeout"),
            ("local_random_exchange_enabled", "exchange_types.local_random.enabled"),
            ("log.categories", "log"),
            ("log.console.enabled", "log.console"),
            ("log.exchange.enabled", "log.exchange"),
            ("log.file.date|size|count", "log.file.rotation.*"),
            ("log.file.file", "log.file"),
            ("log.syslog.enabled", "log.syslog"),
            ("log_root", "log.dir"),
            (
                "message_interceptors.rabbit_msg_interceptor_routing_node",
                "message_interceptors.incoming.set_header_routing_node",
            ),
            (
                "message_interceptors.rabbit_msg_interceptor_timestamp",
                "message_interceptors.incoming.set_header_timestamp",
            ),
            (
                "message_interceptors.rabbit_msg_interceptor_timestamp.outgoing",
                "message_interceptors.outgoing.timestamp.enabled",
            ),
            ("permit_deprecated_features", "deprecated_features.permit"),
            ("quorum_cluster_size", "quorum_queue.initial_cluster_size"),
            ("quorum_commands_soft_limit", "quorum_queue.commands_soft_limit"),
            ("quorum_queue_member_placement_tag", "quorum_queue.member_placement_tag"),
            (
                "quorum_membership_reconciliation_auto_remove",
                "quorum_queue.continuous_membership_reconciliation.auto_remove",
            ),
            ("quorum_membership_reconciliation_enabled", "quorum_queue.continuous_membership_reconciliation.enabled"),
            ("quorum_membership_reconciliation_interval", "quorum_queue.continuous_membership_reconciliation.interval"),
            (
                "quorum_membership_reconciliation_target_group_size",
                "quorum_queue.continuous_membership_reconciliation.target_group_size",
            ),
            (
                "quorum_membership_reconciliation_trigger_interval",
                "quorum_queue.continuous_membership_reconciliation.trigger_interval",
            ),
            ("quorum_queues_enabled", "queue_types.quorum.enabled"),
            (
                "quorum_relaxed_checks_on_redeclaration",
                "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration",
            ),
            ("ssl_listeners", "listeners.ssl"),
            ("stream_queues_enabled", "queue_types.stream.enabled"),
            ("tcp_listeners", "listeners.tcp"),
        ],
    ),
    ("rabbitmq_auth_backend_http", &[("ssl_hostname_verification", "auth_http.ssl_options.hostname_verification")]),
    (
        "rabbitmq_auth_backend_ldap",
        &[
            ("pool_size", "auth_ldap.connection_pool_size"),
            ("resource_access_query", "auth_ldap.queries.resource_access"),
            ("ssl_hostname_verification", "auth_ldap.ssl_options.hostname_verification"),
            ("ssl_options.server_name_indication", "auth_ldap.ssl_options.sni"),
            ("tag_queries", "auth_ldap.queries.tags"),
            ("topic_access_query", "auth_ldap.queries.topic_access"),
            ("vhost_access_query", "auth_ldap.queries.vhost_access"),
        ],
    ),
    (
        "rabbitmq_auth_backend_oauth2",
        &[
            ("extra_scopes_source", "auth_oauth2.additional_scopes_key"),
            ("key_config.algorithms", "auth_oauth2.algorithms"),
            ("key_config.cacertfile|crl_check|depth|fail_if_no_peer_cert", "auth_oauth2.https.*"),
            ("key_config.default_key", "auth_oauth2.default_key"),
            ("key_config.hostname_verification|peer_verification|verify", "auth_oauth2.https.*"),
            ("key_config.jwks_url", "auth_oauth2.jwks_url"),
            ("key_config.signing_keys", "auth_oauth2.signing_keys"),
            ("resource_servers.*.extra_scopes_source", "auth_oauth2.resource_servers.*.additional_scopes_key"),
        ],
    ),
    (
        "rabbitmq_exchange_federation",
        &[
            ("shutdown_link_batch_size", "federation.exchanges.shutdown.link_batch_size"),
            ("shutdown_throttle_delay", "federation.exchanges.shutdown.throttle_delay"),
            ("shutdown_timeout", "federation.exchanges.shutdown.timeout"),
        ],
    ),
    (
        "rabbitmq_management",
        &[
            ("basic_get_max_messages", "management.polling_consumer.max_messages"),
            ("basic_get_max_payload_bytes", "management.polling_consumer.max_payload_bytes"),
            ("content_security_policy", "management.csp.policy"),
            ("cors_allow_origins", "management.cors.allow_origins"),
            ("cors_max_age", "management.cors.max_age"),
            ("disable_management_stats", "management.disable_stats"),
            ("max_http_body_size", "management.http.max_body_size"),
            ("ssl_config", "management.ssl"),
            ("ssl_config.cowboy_opts|ssl_opts", "management.ssl"),
            ("strict_transport_security", "management.hsts.policy"),
            ("tcp_config", "management.tcp"),
            ("tcp_config.cowboy_opts", "management.tcp"),
        ],
    ),
    ("rabbitmq_management_agent", &[("rates_mode", "management.rates_mode")]),
    (
        "rabbitmq_prometheus",
        &[
            ("ssl_config", "prometheus.ssl"),
            ("ssl_config.cowboy_opts|ssl_opts", "prometheus.ssl"),
            ("tcp_config", "prometheus.tcp"),
            ("tcp_config.cowboy_opts", "prometheus.tcp"),
        ],
    ),
    (
        "rabbitmq_queue_federation",
        &[
            ("shutdown_link_batch_size", "federation.queues.shutdown.link_batch_size"),
            ("shutdown_throttle_delay", "federation.queues.shutdown.throttle_delay"),
            ("shutdown_timeout", "federation.queues.shutdown.timeout"),
        ],
    ),
    ("rabbitmq_shovel", &[("shovels", "shovel.static")]),
    (
        "syslog",
        &[
            ("app_name", "log.syslog.identity"),
            ("dest_host", "log.syslog.host"),
            // Erlang has no `dest_host.ip`. This row makes `dest_host` override `log.syslog.ip` as well as the host
            // key.
            ("dest_host.ip", "log.syslog.ip"),
            ("dest_port", "log.syslog.port"),
            ("facility", "log.syslog.facility"),
            ("multiline_mode", "log.syslog.multiline_mode"),
            ("protocol", "log.syslog.protocol"),
            ("protocol.ssl_options", "log.syslog.ssl_options"),
            ("protocol.transport", "log.syslog.transport"),
        ],
    ),
];

/// How a term becomes lines, where it is not a single value, a list of them or a property list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// `[5672, {"127.0.0.1", 5673}]`.
    Listeners,
    /// The options of one listener; `[]` turns it off.
    Endpoint,
    /// `[a, b]` is `.a = true` and `.b = true`; `[]` is this subkey and value.
    Set(&'static [&'static str], &'static str),
    /// A list or tuple whose elements have these subkeys.
    Fields(&'static [&'static str]),
    /// A list in one value, with this separator.
    Joined(&'static str),
    /// `Module` or `{Authn, Authz}`.
    Backend,
    /// `{absolute, X}` or `{relative, X}`; a bare value has this subkey.
    Threshold(&'static str),
    /// `undefined` and `none` set nothing.
    Optional,
    /// These atoms turn something off, which the twin says with this value.
    Off(&'static [&'static str], &'static str),
    /// A list of names, `{rel, Enabled, Disabled}` or `undefined`.
    FeatureFlags,
    /// A tuple stands for its first element.
    First,
    /// `{Module, Options}` of a log's formatter.
    Formatter,
    /// `Protocol`, `{Protocol, Transport}` or `{Protocol, Transport, Options}`.
    SyslogProtocol,
    /// `"text"` or `{file, Path}`.
    Passphrase,
    /// `{Name, Type, Value}` or `{Name, Value}` for each property.
    Table,
    /// `{pem_file, Path}`, `{pem, Text}`, `{json, Text}` or `{map, Jwk}`.
    SigningKey,
    /// `{"DN", Password}`, or an atom.
    Bind,
    /// Any term, written out for the key to judge.
    Verbatim,
    /// Static shovels by name.
    Shovels,
}

const SHAPES: &[(&str, Shape)] = &[
    ("anonymous_login_user", Shape::Off(&["undefined"], "none")),
    ("auth_backends.*", Shape::Backend),
    ("auth_cache.cached_backend", Shape::Backend),
    ("auth_ldap.dn_lookup_bind|other_bind", Shape::Bind),
    ("auth_ldap.queries.*", Shape::Verbatim),
    ("auth_oauth2.additional_scopes_key", Shape::Joined(" ")),
    ("auth_oauth2.oauth_providers.*.signing_keys.*", Shape::SigningKey),
    ("auth_oauth2.resource_servers.*.additional_scopes_key", Shape::Joined(" ")),
    ("auth_oauth2.resource_servers.*.scope_aliases.*", Shape::Joined(" ")),
    ("auth_oauth2.scope_aliases.*", Shape::Joined(" ")),
    ("auth_oauth2.signing_keys.*", Shape::SigningKey),
    ("cluster_formation.classic_config.nodes", Shape::First),
    ("cluster_partition_handling", Shape::First),
    ("config_entry_decoder.passphrase", Shape::Passphrase),
    ("consumer_timeout", Shape::Off(&["undefined", "false"], "infinity")),
    ("default_permissions", Shape::Fields(&["configure", "write", "read"])),
    ("default_user_tags", Shape::Set(&["administrator"], "false")),
    ("default_users.*.tags", Shape::Joined(",")),
    ("disk_free_limit", Shape::Threshold("absolute")),
    ("feature_flags.forced_on_init", Shape::FeatureFlags),
    ("http_dispatch.auth_backends.*", Shape::Backend),
    ("listeners.tcp|ssl", Shape::Listeners),
    ("load_definitions|total_memory_available_override_value", Shape::Optional),
    ("log.console|file|exchange|syslog.formatter", Shape::Formatter),
    ("log.syslog.protocol", Shape::SyslogProtocol),
    ("loopback_users", Shape::Set(&[], "none")),
    ("management.cors.max_age", Shape::Optional),
    ("management.load_definitions|path_prefix", Shape::Optional),
    ("prometheus.tcp", Shape::Endpoint),
    ("server_properties", Shape::Table),
    ("shovel.static", Shape::Shovels),
    ("tcp_listen_options.linger", Shape::Fields(&["on", "timeout"])),
    ("vm_memory_high_watermark", Shape::Threshold("relative")),
];

/// Last parts of the lists that permit nothing when empty, whereas a list without lines permits its defaults.
pub const ALLOW_LISTS: [&str; 5] = ["algorithms", "auth_backends", "auth_mechanisms", "ciphers", "versions"];

fn applications() -> impl Iterator<Item = (&'static str, &'static str)> {
    APPLICATIONS.iter().copied().chain(sections().map(|section| (section.plugin, section.prefix)))
}

fn renamings() -> impl Iterator<Item = (&'static str, &'static [(&'static str, &'static str)])> {
    RENAMED.iter().copied().chain(sections().map(|section| (section.plugin, section.renamed)))
}

/// Whether `-name` on a command line begins settings.
pub fn is_application(name: &str) -> bool {
    name.starts_with("rabbit") || applications().any(|(app, _)| app == name)
}

/// What the twins of an application's key begin with. `None` if it can have none.
pub fn prefix(app: &str, key: &str) -> Option<Vec<String>> {
    let (_, prefix) = applications().find(|(known, _)| *known == app)?;
    // RabbitMQ does not look for a plugin's settings among those of `rabbit`.
    let is_misplaced = prefix.is_empty() && applications().any(|(_, other)| other.split('.').next() == Some(key));
    (!is_misplaced).then(|| prefix.split_terminator('.').map(str::to_owned).collect())
}

/// The twin of a path within an application, if it has a name of its own.
pub fn renamed(app: &str, path: &[String]) -> Option<Vec<String>> {
    let (_, rows) = renamings().find(|(known, _)| *known == app)?;
    rows.iter().find_map(|(known, twin)| {
        let mut open = pattern::matches(known, path)?.into_iter();
        twin.split('.').map(|part| if part == "*" { open.next() } else { Some(part) }.map(str::to_owned)).collect()
    })
}

/// The shape of the term for a key.
pub fn shape(key: &[String]) -> Option<Shape> {
    let mut shapes = SHAPES.iter().chain(sections().flat_map(|section| section.shapes));
    shapes.find(|(known, _)| pattern::matches(known, key).is_some()).map(|(_, shape)| *shape)
}

/// Whether a line belongs to the setting `key` of `app`, whose twin is `own`. The longest twin above the line decides,
/// so `log.dir` belongs to `log_root` and not to `log`.
pub fn owns(app: &str, key: &str, own: &[String], line: &[String]) -> bool {
    let rows = renamings().flat_map(|(app, rows)| rows.iter().map(move |(path, twin)| (app, *path, *twin)));
    let claims = rows.filter_map(|(other, path, twin)| {
        let length = twin.split('.').count();
        pattern::matches(twin, line.get(..length)?)?;
        Some((length, other == app && path.split('.').next() == Some(key)))
    });
    match claims.max() {
        Some((length, is_own)) if length >= own.len() || !line.starts_with(own) => is_own,
        _ => line.starts_with(own),
    }
}
