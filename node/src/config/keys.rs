//! The keys that mean something in this version, and what each does to the settings.

use warren_broker::legacy_store::PartitionHandling;

use super::discovery::{Backend, Kubernetes};
use super::listener_list::ListenerList;
use super::management::{self, ManagementDraft};
use super::mqtt::{self, MqttDraft};
use super::new_vhosts::NewVhosts;
use super::prometheus;
use super::settings::{
    DefinitionsHash, LeaderLocator, LogFormat, LogLevel, LogOutput, Mechanism, MemoryStrategy, NodeName, QueueType,
    Seed, Settings,
};
use super::tls::{self, TlsDraft};
use super::value;
use warren_amqp10::ErrorScope;
use warren_broker::MACHINE_VERSIONS;
use warren_broker::feature_flags::first_start::Forced;

/// What the keys need beside the settings: things that only make sense once all lines were read.
#[derive(Debug, Default)]
pub struct Draft {
    /// The settings so far.
    pub settings: Settings,
    /// `listeners.tcp`.
    pub listeners: ListenerList,
    /// `listeners.ssl`.
    pub ssl_listeners: ListenerList,
    /// `stream.listeners.tcp`.
    pub stream_listeners: ListenerList,
    /// `stream.listeners.ssl`.
    pub stream_ssl_listeners: ListenerList,
    /// TLS options.
    pub tls: TlsDraft,
    /// Those of outgoing connections, by the first part of their keys.
    pub outgoing_tls: std::collections::BTreeMap<String, warren_net::TlsOptions>,
    /// `management.*`.
    pub management: ManagementDraft,
    /// Set by a key to warn that its line has no effect, and why.
    pub no_effect: Option<&'static str>,
    /// Ignored keys that resemble a known one.
    pub misspelt: Vec<super::Problem>,
    /// `mqtt` and `web_mqtt`.
    pub mqtt: MqttDraft,
    /// Seeds by their key.
    pub seeds: Vec<(String, Seed)>,
    /// How nodes are found.
    pub discovery: Backend,
    /// `cluster_formation.k8s`.
    pub kubernetes: Kubernetes,
    /// `cluster_formation.dns.hostname`.
    pub dns_hostname: Option<String>,
    /// Mechanisms by their key.
    pub mechanisms: Vec<(String, Mechanism)>,
    /// Users limited to loopback; `None`: the default list.
    pub loopback: Option<Vec<String>>,
    /// What new virtual hosts get.
    pub new_vhosts: NewVhosts,
    /// `credential_validator`.
    pub validator: super::passwords::Validator,
    /// Tags of the default user; `None`: the default list.
    pub tags: Option<Vec<String>>,
    /// `anonymous_login_user`, which may be `none`.
    pub anonymous_user: Option<String>,
    /// `anonymous_login_pass`.
    pub anonymous_pass: Option<String>,
    /// `vm_memory_high_watermark.relative`.
    pub memory_relative: Option<f64>,
    /// `vm_memory_high_watermark.absolute`, which counts where both are set.
    pub memory_absolute: Option<u64>,
    /// `disk_free_limit.relative`.
    pub disk_relative: Option<f64>,
    /// `disk_free_limit.absolute`, which counts where both are set.
    pub disk_absolute: Option<u64>,
    /// `ranch_connection_max`.
    pub socket_limit: Option<u64>,
    /// `queue_leader_locator`.
    pub leader_locator: Option<LeaderLocator>,
    /// Its older name, which counts where the newer one is not set.
    pub master_locator: Option<LeaderLocator>,
    /// Host for bare node names.
    pub host: String,
}

/// Applies one value; `parts` are those that the pattern's `*` or `a|b` matched.
pub type Apply = fn(&mut Draft, parts: &[&str], text: &str) -> Result<(), String>;

/// The keys and what they do. `*` matches one part, `a|b` one of several.
pub const KEYS: &[(&str, Apply)] = &[
    ("listeners.tcp", |d, key, v| d.listeners.set(key, v)),
    ("listeners.tcp.*", |d, key, v| d.listeners.set(key, v)),
    ("listeners.ssl", |d, _, v| d.ssl_listeners.set(if v == "none" { &[] } else { &["default"] }, v)),
    ("listeners.ssl.*", |d, key, v| d.ssl_listeners.set(key, v)),
    ("proxy_protocol", |d, _, v| set(&mut d.settings.listeners.proxy_protocol, value::boolean(v))),
    ("ssl_options", |_, _, v| value::word(v, &[("none", ())])),
    ("ssl_options.*", tls::client_option),
    ("ssl_options.*.*", tls::client_option),
    ("ssl_handshake_timeout", |d, _, v| set(&mut d.settings.tls.handshake_timeout, value::milliseconds_or_infinity(v))),
    ("ssl_cert_login_from", |d, _, v| set(&mut d.settings.tls.login_from, tls::login_from(v))),
    ("ssl_cert_login_san_type", |d, _, v| set(&mut d.tls.san_type, tls::san_type(v))),
    ("ssl_cert_login_san_index", |d, _, v| set(&mut d.tls.san_index, value::integer(v, 0..=9999).map(|n| n as usize))),
    ("peer.tls.required", |d, _, v| set(&mut d.tls.peers_required, value::boolean(v))),
    ("peer.tls.*", tls::peer_option),
    ("peer.tls.*.*", tls::peer_option),
    ("tcp_listen_options.backlog", |d, _, v| {
        d.settings.listeners.backlog = value::integer(v, 1..=65_535)? as u32;
        Ok(())
    }),
    ("tcp_listen_options.nodelay", |d, _, v| set(&mut d.settings.listeners.nodelay, value::boolean(v))),
    ("tcp_listen_options.keepalive", |d, _, v| set(&mut d.settings.listeners.keepalive, value::boolean(v))),
    ("tcp_listen_options.linger.on", |d, _, v| set(&mut d.settings.listeners.linger, value::boolean(v))),
    ("tcp_listen_options.linger.timeout", |d, _, v| {
        let seconds = value::integer(v, 0..=u64::MAX)?;
        d.no_effect = (seconds > 0).then_some("the kernel sends what is left after a close in the background");
        set(&mut d.settings.listeners.linger_timeout, Ok(seconds))
    }),
    ("tcp_listen_options.sndbuf", |d, _, v| set(&mut d.settings.listeners.sndbuf, value::bytes(v).map(Some))),
    ("tcp_listen_options.recbuf", |d, _, v| set(&mut d.settings.listeners.recbuf, value::bytes(v).map(Some))),
    ("server_properties.*", |d, key, v| {
        put(&mut d.settings.amqp091.server_properties, key, v.to_owned());
        Ok(())
    }),
    ("handshake_timeout", |d, _, v| set(&mut d.settings.amqp091.handshake_timeout, value::milliseconds_or_infinity(v))),
    ("auth_failure_delay", |d, _, v| set(&mut d.settings.amqp091.auth_failure_delay, value::milliseconds(v))),
    ("heartbeat", |d, _, v| {
        let heartbeat = value::duration(v, std::time::Duration::from_secs(1))?;
        if heartbeat.as_secs() > u64::from(u16::MAX) {
            return Err(format!("`{v}` is more than 65535 seconds"));
        }
        d.settings.amqp091.heartbeat = heartbeat;
        Ok(())
    }),
    ("frame_max", |d, _, v| match value::bytes(v)? {
        size @ (0 | 4096..=2_147_483_647) => {
            d.settings.amqp091.frame_max = size as u32;
            Ok(())
        }
        _ => Err(format!("`{v}` is neither 0 nor in 4096..2147483647")),
    }),
    ("initial_frame_max", |d, _, v| match value::bytes(v)? {
        size @ 4096..=2_147_483_647 => {
            d.settings.amqp091.initial_frame_max = size as u32;
            Ok(())
        }
        _ => Err(format!("`{v}` is not in 4096..2147483647")),
    }),
    ("channel_max", channel_max),
    ("max_channels_per_connection", channel_max),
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
    ("mqtt.message_interceptors.incoming.set_client_id_annotation.enabled", |d, _, v| {
        set(&mut d.settings.mqtt.frontend.annotate_client_id, value::boolean(v))
    }),
    ("web_mqtt.tcp|ssl.listener|ip|port|backlog", mqtt::web_listener),
    ("web_mqtt.ssl.*", mqtt::web_tls),
    ("web_mqtt.ssl.*.*", mqtt::web_tls),
    ("web_mqtt.ws_path|max_connections|proxy_protocol", mqtt::web),
    ("web_mqtt.ws_opts.max_frame_size|idle_timeout", mqtt::web),
    ("web_mqtt.allow_origins.*", |d, _, v| mqtt::web(d, &["allow_origins"], v)),
    ("web_mqtt.hsts.policy", |d, _, v| mqtt::web(d, &["hsts"], v)),
    ("session_max_per_connection", |d, _, v| {
        set(&mut d.settings.amqp10.max_sessions, value::integer(v, 1..=65_535).map(|n| n as u16))
    }),
    ("link_max_per_session", |d, _, v| {
        set(&mut d.settings.amqp10.max_links, value::integer(v, 1..=u32::MAX.into()).map(|n| n as u32))
    }),
    ("stream.listeners.tcp", |d, key, v| d.stream_listeners.set(key, v)),
    ("stream.listeners.tcp.*", |d, key, v| d.stream_listeners.set(key, v)),
    ("stream.advertised_host", |d, _, v| name(d.settings.stream.tcp.advertised_host.insert(String::new()), v)),
    ("stream.advertised_port", |d, _, v| set(&mut d.settings.stream.tcp.advertised_port, value::port(v).map(Some))),
    ("stream.listeners.ssl", |d, key, v| d.stream_ssl_listeners.set(key, v)),
    ("stream.listeners.ssl.*", |d, key, v| d.stream_ssl_listeners.set(key, v)),
    ("stream.data_dir", |d, _, v| set(&mut d.settings.stream.data_dir, Ok(Some(v.into())))),
    ("stream.advertised_tls_host", |d, _, v| name(d.settings.stream.ssl.advertised_host.insert(String::new()), v)),
    ("stream.advertised_tls_port", |d, _, v| set(&mut d.settings.stream.ssl.advertised_port, value::port(v).map(Some))),
    ("stream.frame_max", |d, _, v| {
        set(&mut d.settings.stream.tuning.frame_max, value::integer(v, 0..=512 << 20).map(|n| n as u32))
    }),
    ("stream.heartbeat", |d, _, v| {
        set(&mut d.settings.stream.tuning.heartbeat, value::integer(v, 0..=65_535).map(|n| n as u16))
    }),
    ("stream.initial_credits", |d, _, v| {
        set(&mut d.settings.stream.tuning.initial_credits, value::integer(v, 1..=u32::MAX.into()))
    }),
    ("stream.credits_required_for_unblocking", |d, _, v| {
        set(&mut d.settings.stream.tuning.credits_required_for_unblocking, value::integer(v, 0..=u32::MAX.into()))
    }),
    ("stream.max_connections", |d, _, v| set(&mut d.settings.stream.tuning.max_connections, value::limit(v))),
    ("stream.max_super_stream_partitions", |d, _, v| {
        set(&mut d.settings.stream.tuning.max_super_stream_partitions, value::limit(v))
    }),
    ("stream.max_uncompressed_sub_entry_batch_size", |d, _, v| {
        set(&mut d.settings.stream.tuning.max_uncompressed_sub_entry_batch_size, value::bytes(v))
    }),
    ("amqp10.max_link_credit", |d, _, v| {
        set(&mut d.settings.amqp10.max_link_credit, value::integer(v, 1..=i32::MAX as u64).map(|n| n as u32))
    }),
    ("amqp10.max_queue_credit", |d, _, v| {
        set(&mut d.settings.amqp10.max_queue_credit, value::integer(v, 1..=i32::MAX as u64).map(|n| n as u32))
    }),
    ("amqp10.max_incoming_window", |d, _, v| {
        set(&mut d.settings.amqp10.max_incoming_window, value::integer(v, 1..=i32::MAX as u64).map(|n| n as u32))
    }),
    ("amqp10.forced_close_condition", |d, _, v| name(&mut d.settings.amqp10.forced_close_condition, v)),
    ("amqp10.unauthorized_scope", |d, _, v| {
        let scopes = [("session", ErrorScope::Session), ("link", ErrorScope::Link)];
        set(&mut d.settings.amqp10.unauthorized_scope, value::word(v, &scopes))
    }),
    ("amqp10.management_request_timeout", |d, _, v| {
        set(&mut d.settings.amqp10.management_request_timeout, value::milliseconds(v))
    }),
    ("max_transaction_size", |d, _, v| match value::bytes(v)? {
        0 => Err("must be at least 1".to_owned()),
        size => {
            d.settings.limits.max_transaction_size = size;
            Ok(())
        }
    }),
    ("max_message_size", |d, _, v| match value::bytes(v)? {
        size @ 1..=536_870_912 => {
            d.settings.limits.max_message_size = size;
            Ok(())
        }
        _ => Err(format!("`{v}` is not in 1..512MiB")),
    }),
    ("load_definitions", load_definitions),
    ("management.load_definitions", load_definitions),
    ("management.tcp|ssl.port|ip|compress|idle_timeout", management::endpoint),
    ("management.ssl.*", management::tls_option),
    ("management.ssl.*.*", management::tls_option),
    ("management.listener.port|ip|ssl", management::endpoint),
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
    ("definitions.import_backend", |_, _, v| {
        let known = [
            ("local_filesystem", ()),
            ("local", ()),
            ("rabbit_definitions_import_local_filesystem", ()),
            ("rabbitmq_definitions_import_local_filesystem", ()),
        ];
        value::word(v, &known)
    }),
    ("definitions.local.path", load_definitions),
    ("definitions.skip_if_unchanged", |d, _, v| set(&mut d.settings.definitions.skip_if_unchanged, value::boolean(v))),
    ("definitions.hashing.algorithm", |d, _, v| {
        let known = [
            // The hash is compared with Warren's own only, so a better one does as well.
            ("sha", DefinitionsHash::Sha256),
            ("sha224", DefinitionsHash::Sha224),
            ("sha256", DefinitionsHash::Sha256),
            ("sha384", DefinitionsHash::Sha384),
            ("sha512", DefinitionsHash::Sha512),
        ];
        set(&mut d.settings.definitions.hash, value::word(v, &known))
    }),
    ("max_connections", max_connections),
    ("connection_max", max_connections),
    ("ranch_connection_max", |d, _, v| set(&mut d.socket_limit, value::limit(v))),
    ("runtime_parameters.limits.shovel|federation|federation-upstream|federation-upstream-set", |d, key, v| {
        put(&mut d.settings.limits.parameters, key, value::limit(v)?.unwrap_or(u64::MAX));
        Ok(())
    }),
    ("channel_tx_message_max", |d, _, v| set(&mut d.settings.limits.max_transaction_messages, value::limit(v))),
    ("queue_types.classic|quorum|stream.enabled", |d, key, v| {
        toggle(&mut d.settings.limits.disabled_queue_types, key, !value::boolean(v)?);
        Ok(())
    }),
    ("channel_max_per_node", |d, _, v| set(&mut d.settings.limits.channels_of_node, value::limit(v))),
    ("consumer_max_per_channel", |d, _, v| set(&mut d.settings.limits.consumers_of_channel, value::limit(v))),
    ("vhost_max", |d, _, v| set(&mut d.settings.limits.vhosts, value::limit(v))),
    ("cluster_queue_limit", |d, _, v| set(&mut d.settings.limits.queues, value::limit(v))),
    ("cluster_exchange_limit", |d, _, v| set(&mut d.settings.limits.exchanges, value::limit(v))),
    ("default_user", |d, _, v| name(&mut d.settings.defaults.user, v)),
    ("default_pass", |d, _, v| {
        if v.starts_with("encrypted:") {
            return Err("encrypted values are not supported yet".to_owned());
        }
        set(&mut d.settings.defaults.pass, Ok(v.to_owned()))
    }),
    ("credential_validator.validation_backend|min_length|regexp", |d, key, v| d.validator.set(key, v)),
    ("password_hashing_module", super::passwords::hashing),
    ("default_vhost", |d, _, v| name(&mut d.settings.defaults.vhost, v)),
    ("default_permissions.configure", |d, _, v| set(&mut d.settings.defaults.permissions[0], Ok(v.to_owned()))),
    ("default_permissions.write", |d, _, v| set(&mut d.settings.defaults.permissions[1], Ok(v.to_owned()))),
    ("default_permissions.read", |d, _, v| set(&mut d.settings.defaults.permissions[2], Ok(v.to_owned()))),
    ("default_user_tags.*", |d, key, v| {
        let on = value::boolean(v)?;
        toggle(d.tags.get_or_insert_default(), key, on);
        Ok(())
    }),
    ("default_limits.vhosts.*.pattern|max_connections|max_queues", |d, key, v| {
        let (id, key) = two(key);
        d.new_vhosts.limits(id, key, v)
    }),
    (
        "default_policies.operator.*.vhost_pattern|queue_pattern|apply_to|expires|message_ttl|max_length|max_length_bytes|\
         max_in_memory_length|max_in_memory_bytes|delivery_limit|overflow|delayed_retry_type|delayed_retry_min|\
         delayed_retry_max|target_group_size",
        |d, key, v| {
            let (id, key) = two(key);
            d.new_vhosts.policy(id, key, v)
        },
    ),
    ("shovel.enabled", |d, _, v| set(&mut d.settings.shovel.shovels, value::boolean(v))),
    ("federation.enabled", |d, _, v| set(&mut d.settings.shovel.federation, value::boolean(v))),
    ("shovel.topology.predeclared", |d, _, v| set(&mut d.settings.shovel.predeclared, value::boolean(v))),
    ("amqp_client|amqp10_client.ssl_options.cacertfile|crlfile|crl_check", super::outgoing_tls::option),
    ("amqp_client|amqp10_client.ssl_options.certfile|keyfile|password", super::outgoing_tls::option),
    ("amqp_client|amqp10_client.ssl_options.versions|ciphers.*", super::outgoing_tls::option),
    ("shovel.static.*.ack_mode|reconnect_delay", |d, key, v| d.settings.shovel.set_static(key, v)),
    ("shovel.static.*.source|destination.*", |d, key, v| d.settings.shovel.set_static(key, v)),
    ("shovel.static.*.source|destination.uris|declare.*", |d, key, v| d.settings.shovel.set_static(key, v)),
    ("default_users.*.password|vhost_pattern|configure|write|read|tags", |d, key, v| {
        let (name, key) = two(key);
        d.new_vhosts.user(name, key, v)
    }),
    ("loopback_users", |d, _, v| {
        value::word(v, &[("none", ())])?;
        d.loopback = Some(Vec::new());
        Ok(())
    }),
    ("loopback_users.*", |d, key, v| {
        let on = value::boolean(v)?;
        toggle(d.loopback.get_or_insert_default(), key, on);
        Ok(())
    }),
    ("anonymous_login_user", |d, _, v| {
        d.anonymous_user = Some(v.to_owned());
        Ok(())
    }),
    ("amqp1_0.default_user", |d, _, v| {
        d.anonymous_user.get_or_insert_with(|| v.to_owned());
        Ok(())
    }),
    ("anonymous_login_pass", |d, _, v| {
        d.anonymous_pass = Some(v.to_owned());
        Ok(())
    }),
    ("auth_mechanisms.*", |d, key, v| {
        let known = [Mechanism::Plain, Mechanism::AmqPlain, Mechanism::Anonymous, Mechanism::External];
        let mechanism = value::word(v, &known.map(|mechanism| (mechanism.name(), mechanism)))?;
        put(&mut d.mechanisms, key, mechanism);
        Ok(())
    }),
    ("auth_backends.*", super::auth::deferred),
    ("auth_backends.*.authn", super::auth::deferred),
    ("auth_backends.*.authz", super::auth::deferred),
    ("http_dispatch.auth_backends.*", super::auth::deferred),
    ("http_dispatch.auth_backends.*.authn|authz", super::auth::deferred),
    ("auth_oauth2|auth_http|auth_cache.**", super::auth::deferred),
    ("prometheus.tcp|ssl.port|ip|compress|idle_timeout", prometheus::binding),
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
    ("event_exchange.vhost", |d, _, v| name(d.settings.event_vhost.get_or_insert_default(), v)),
    ("cluster_name", |d, _, v| {
        d.settings.cluster.name = Some(v.to_owned());
        Ok(())
    }),
    ("cluster_tags.*", |d, key, v| {
        tag(&mut d.settings.cluster.tags, key, v);
        Ok(())
    }),
    ("node_tags.*", |d, key, v| {
        tag(&mut d.settings.cluster.node_tags, key, v);
        Ok(())
    }),
    ("cluster_formation.peer_discovery_backend", |d, _, v| set(&mut d.discovery, Backend::parse(v))),
    ("cluster_formation.k8s.seed_node", |d, _, v| set(&mut d.kubernetes.seed, seed(v, &d.host).map(Some))),
    ("cluster_formation.k8s.ordinal_start", |d, _, v| {
        set(&mut d.kubernetes.ordinal_start, value::integer(v, 0..=u32::MAX.into()))
    }),
    ("cluster_formation.dns.hostname", |d, _, v| {
        if v.is_empty() {
            return Err("expected a host name".to_owned());
        }
        d.dns_hostname = Some(v.to_owned());
        Ok(())
    }),
    ("cluster_formation.classic_config.nodes.*", |d, key, v| {
        let seed = seed(v, &d.host)?;
        put(&mut d.seeds, key, seed);
        Ok(())
    }),
    ("cluster_formation.discovery_retry_limit", |d, _, v| set(&mut d.settings.cluster.retry_limit, value::limit(v))),
    ("cluster_formation.discovery_retry_interval", |d, _, v| {
        set(&mut d.settings.cluster.retry_interval, value::milliseconds(v))
    }),
    ("cluster_formation.target_cluster_size_hint", |d, _, v| {
        set(&mut d.settings.cluster.target_size_hint, value::integer(v, 1..=1000))
    }),
    ("metadata_store.khepri.default_timeout", metadata_timeout),
    ("metadata_store.default_timeout", metadata_timeout),
    ("metadata_store.fail_fast_after", |d, _, v| {
        let limit = if v == "off" { Ok(None) } else { more_than_zero(v).map(Some) };
        set(&mut d.settings.metadata.fail_fast_after, limit)
    }),
    ("metadata_store.khepri.snapshot_interval", |d, _, v| {
        set(&mut d.settings.metadata.snapshot_interval, value::integer(v, 1..=u64::MAX))
    }),
    ("cluster_partition_handling", |d, _, v| {
        set(&mut d.settings.metadata.legacy.partition_handling, Ok(PartitionHandling::from_name(v)))
    }),
    ("mnesia_table_loading_retry_timeout", |d, _, v| {
        set(&mut d.settings.metadata.legacy.load_timeout, value::milliseconds(v))
    }),
    ("mnesia_table_loading_retry_limit", |d, _, v| {
        let attempts = value::limit(v)?.and_then(|limit| limit.try_into().ok());
        set(&mut d.settings.metadata.legacy.load_attempts, Ok(attempts.unwrap_or(u32::MAX)))
    }),
    ("metadata_store.leader_wait_timeout", |d, _, v| {
        set(&mut d.settings.metadata.leader_wait_timeout, value::milliseconds(v))
    }),
    ("metadata_store.visibility_wait", |d, _, v| set(&mut d.settings.metadata.visibility_wait, value::milliseconds(v))),
    ("metadata_store.voter_replacement_after", |d, _, v| {
        set(&mut d.settings.metadata.voter_replacement, value::milliseconds(v))
    }),
    ("default_queue_type", |d, _, v| {
        let choices = [
            ("classic", QueueType::Classic),
            ("rabbit_classic_queue", QueueType::Classic),
            ("quorum", QueueType::Quorum),
            ("rabbit_quorum_queue", QueueType::Quorum),
            ("stream", QueueType::Stream),
            ("rabbit_stream_queue", QueueType::Stream),
        ];
        set(&mut d.settings.queues.default_type, value::word(v, &choices))
    }),
    ("quorum_queue.initial_cluster_size", |d, _, v| {
        set(&mut d.settings.queues.initial_cluster_size, value::integer(v, 1..=99))
    }),
    ("quorum_queue.commands_soft_limit", |d, _, v| {
        set(&mut d.settings.queues.commands_soft_limit, value::integer(v, 1..=1_000_000))
    }),
    ("consumer_timeout", |d, _, v| set(&mut d.settings.queues.consumer_timeout, more_than_zero(v))),
    ("consumer_disconnected_timeout", |d, _, v| {
        set(&mut d.settings.queues.consumer_disconnected_timeout, value::milliseconds(v))
    }),
    ("quorum_queue.dead_letter_worker_consumer_prefetch", |d, _, v| {
        set(&mut d.settings.queues.dead_letter_prefetch, value::integer(v, 1..=65_535))
    }),
    ("quorum_queue.dead_letter_worker_publisher_confirm_timeout", |d, _, v| {
        set(&mut d.settings.queues.dead_letter_retry, more_than_zero(v))
    }),
    ("quorum_queue.machine_version_limit", |d, _, v| {
        let (oldest, newest) = (MACHINE_VERSIONS.start().0, MACHINE_VERSIONS.end().0);
        let limit = value::integer(v, oldest.into()..=newest.into())?;
        set(&mut d.settings.queues.machine_version, u16::try_from(limit).map_err(|e| e.to_string()))
    }),
    ("classic_queue.fsync", |d, _, v| set(&mut d.settings.queues.classic_fsync, value::boolean(v))),
    ("quorum_queue.continuous_membership_reconciliation.enabled", |d, _, v| {
        set(&mut d.settings.queues.reconciliation.enabled, value::boolean(v))
    }),
    ("quorum_queue.continuous_membership_reconciliation.auto_remove", |d, _, v| {
        set(&mut d.settings.queues.reconciliation.auto_remove, value::boolean(v))
    }),
    ("quorum_queue.continuous_membership_reconciliation.target_group_size", |d, _, v| {
        let size = value::integer(v, 1..=99)?;
        set(
            &mut d.settings.queues.reconciliation.target_size,
            usize::try_from(size).map(Some).map_err(|e| e.to_string()),
        )
    }),
    ("quorum_queue.continuous_membership_reconciliation.interval", |d, _, v| {
        set(&mut d.settings.queues.reconciliation.interval, more_than_zero(v))
    }),
    ("quorum_queue.continuous_membership_reconciliation.trigger_interval", |d, _, v| {
        set(&mut d.settings.queues.reconciliation.trigger_interval, more_than_zero(v))
    }),
    ("queue_leader_locator", |d, _, v| set(&mut d.leader_locator, leader_locator(v).map(Some))),
    ("queue_master_locator", |d, _, v| set(&mut d.master_locator, leader_locator(v).map(Some))),
    ("peer.ip", |d, _, v| set(&mut d.settings.peer.ip, value::ip(v).map(Some))),
    ("peer.port", |d, _, v| set(&mut d.settings.peer.port, value::port(v))),
    ("distribution.listener.interface", |d, _, v| set(&mut d.settings.peer.ip, value::ip(v).map(Some))),
    ("distribution.listener.port_range.min", |d, _, v| set(&mut d.settings.peer.port, value::port(v))),
    ("distribution.listener.port_range.max", |_, _, v| value::port(v).map(drop)),
    ("feature_flags.forced_on_init", |d, _, v| {
        Forced::parse(v)?;
        d.settings.flags.forced = Some(v.to_owned());
        Ok(())
    }),
    ("feature_flags.test_definitions", |d, _, v| {
        set(&mut d.settings.flags.test_definitions, value::readable_file(v).map(Some))
    }),
    ("feature_flags.test_product_version", |d, _, v| {
        let parts: Vec<&str> = v.split('.').collect();
        match parts.len() == 3 && parts.iter().all(|part| part.parse::<u32>().is_ok()) {
            true => set(&mut d.settings.flags.test_product_version, Ok(Some(v.to_owned()))),
            false => Err(format!("`{v}` is not a version such as 1.2.3")),
        }
    }),
    ("deprecated_features.permit.*", permit),
    ("permit_deprecated_features.*", permit),
    ("vm_memory_high_watermark.relative", |d, _, v| set(&mut d.memory_relative, value::number(v, 1.0).map(Some))),
    ("vm_memory_high_watermark.absolute", |d, _, v| set(&mut d.memory_absolute, value::bytes(v).map(Some))),
    ("total_memory_available_override_value", |d, _, v| match value::bytes(v)? {
        0 => Err("must be more than 0".to_owned()),
        size => set(&mut d.settings.alarms.total_memory, Ok(Some(size))),
    }),
    ("vm_memory_calculation_strategy", |d, _, v| {
        let known = [
            ("rss", MemoryStrategy::Resident),
            ("allocated", MemoryStrategy::Allocated),
            // What Erlang's own allocators say is nearest to what this one says.
            ("erlang", MemoryStrategy::Allocated),
            ("legacy", MemoryStrategy::Allocated),
        ];
        set(&mut d.settings.alarms.strategy, value::word(v, &known))
    }),
    ("memory_budget", |d, _, v| match value::bytes(v)? {
        ..warren_broker::budget::MIN_BYTES => Err("must be at least 48MiB".into()),
        size => set(&mut d.settings.alarms.budget, Ok(Some(size))),
    }),
    ("memory_monitor_interval", |d, _, v| set(&mut d.settings.alarms.memory_interval, more_than_zero(v))),
    ("disk_free_limit.relative", |d, _, v| set(&mut d.disk_relative, value::number(v, f64::MAX).map(Some))),
    ("disk_free_limit.absolute", |d, _, v| set(&mut d.disk_absolute, value::bytes(v).map(Some))),
    ("prevent_startup_if_node_was_reset", |d, _, v| set(&mut d.settings.prevent_startup_if_reset, value::boolean(v))),
    ("runtime_parameters.global.max_value_size", |d, _, v| {
        set(&mut d.settings.limits.global_parameter_size, value::bytes(v).map(Some))
    }),
    ("raft.data_dir", |d, _, v| {
        d.settings.raft_data_dir = Some(v.into());
        Ok(())
    }),
    ("raft.disk_stall_timeout", |d, _, v| set(&mut d.settings.disk_stall, more_than_zero(v))),
    ("shutdown.timeout", |d, _, v| {
        set(&mut d.settings.shutdown_timeout, value::duration(v, std::time::Duration::from_secs(1)))
    }),
    ("log.console", |d, _, v| set(&mut d.settings.log.console.enabled, value::boolean(v))),
    ("log.console.level", |d, _, v| level(&mut d.settings.log.console, v)),
    ("log.console.formatter", |d, _, v| formatter(&mut d.settings.log.console, v)),
    ("log.file", |d, _, v| match v {
        "false" | "off" => set(&mut d.settings.log.file.enabled, Ok(false)),
        name => {
            d.settings.log.file.enabled = true;
            d.settings.log.file_name = (!matches!(name, "true" | "on")).then(|| name.to_owned());
            Ok(())
        }
    }),
    ("log.file.level", |d, _, v| level(&mut d.settings.log.file, v)),
    ("log.file.formatter", |d, _, v| formatter(&mut d.settings.log.file, v)),
    ("log.file.rotation.size", |d, _, v| set(&mut d.settings.log.rotation.size, value::bytes(v))),
    ("log.file.rotation.count", |d, _, v| set(&mut d.settings.log.rotation.count, value::integer(v, 0..=100_000))),
    ("log.file.rotation.date", |d, _, v| {
        d.settings.log.rotation.schedule = match v.trim_matches('"') {
            "" => None,
            text => Some(crate::log_rotation::Schedule::parse(text).ok_or("expected a schedule such as `$D0`")?),
        };
        Ok(())
    }),
    ("log.dir", |d, _, v| {
        d.settings.log.dir = Some(v.into());
        d.settings.log.file.enabled = true;
        Ok(())
    }),
    ("log.connection|channel|queue|federation|upgrade|ra|mirroring|user|default.level", |d, key, v| {
        let category = key.first().copied().unwrap_or_default();
        let level = log_level(v)?;
        let categories = &mut d.settings.log.categories;
        categories.retain(|(name, _)| name != category);
        categories.push((category.to_owned(), level));
        Ok(())
    }),
];

fn permit(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), String> {
    let permitted = value::boolean(text)?;
    draft.settings.flags.permits.insert(key.first().copied().unwrap_or_default().to_owned(), permitted);
    Ok(())
}

/// Keys that are read and that nothing in this version acts on yet.
pub const WITHOUT_EFFECT: &[&str] = &["quorum_queue.commands_soft_limit"];

/// Keys that only the legacy metadata store uses.
pub const LEGACY_ONLY: &[&str] =
    &["cluster_partition_handling", "mnesia_table_loading_retry_timeout", "mnesia_table_loading_retry_limit"];

fn more_than_zero(text: &str) -> Result<std::time::Duration, String> {
    match value::milliseconds(text)? {
        std::time::Duration::ZERO => Err("must be more than 0".to_owned()),
        time => Ok(time),
    }
}

fn set<T>(field: &mut T, value: Result<T, String>) -> Result<(), String> {
    *field = value?;
    Ok(())
}

fn put<T>(list: &mut Vec<(String, T)>, key: &[&str], value: T) {
    let key = key.first().copied().unwrap_or_default();
    list.retain(|(have, _)| have != key);
    list.push((key.to_owned(), value));
}

/// The two parts of a key that its pattern leaves open.
fn two<'k>(parts: &[&'k str]) -> (&'k str, &'k str) {
    let part = |at: usize| parts.get(at).copied().unwrap_or_default();
    (part(0), part(1))
}

fn tag(tags: &mut std::collections::BTreeMap<String, String>, key: &[&str], text: &str) {
    tags.insert(key.first().copied().unwrap_or_default().to_owned(), text.to_owned());
}

fn toggle(list: &mut Vec<String>, key: &[&str], on: bool) {
    let name = key.first().copied().unwrap_or_default();
    list.retain(|have| have != name);
    if on {
        list.push(name.to_owned());
    }
}

fn name(field: &mut String, text: &str) -> Result<(), String> {
    if text.is_empty() || text.len() > 255 {
        return Err("must have 1 to 255 bytes".to_owned());
    }
    set(field, Ok(text.to_owned()))
}

fn channel_max(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), String> {
    draft.settings.amqp091.channel_max = value::integer(text, 0..=65_535)? as u16;
    Ok(())
}

/// A file or a folder. The same one may be named by more than one key.
fn load_definitions(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), String> {
    let path = value::readable_file(text)?;
    if !draft.settings.definitions.paths.contains(&path) {
        draft.settings.definitions.paths.push(path);
    }
    Ok(())
}

fn max_connections(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), String> {
    set(&mut draft.settings.limits.max_connections, value::limit(text))
}

fn metadata_timeout(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), String> {
    set(&mut draft.settings.metadata.timeout, value::milliseconds(text))
}

/// The names of older RabbitMQ versions spread leaders, so they mean `balanced` here.
fn leader_locator(text: &str) -> Result<LeaderLocator, String> {
    value::word(
        text,
        &[
            ("client-local", LeaderLocator::ClientLocal),
            ("balanced", LeaderLocator::Balanced),
            ("min-masters", LeaderLocator::Balanced),
            ("random", LeaderLocator::Balanced),
            ("least-leaders", LeaderLocator::Balanced),
        ],
    )
}

/// `name@host` or `name@host:port`.
fn seed(text: &str, host: &str) -> Result<Seed, String> {
    let (node, port) = match text.rsplit_once(':') {
        Some((node, port)) => (node, value::port(port)?),
        None => (text, super::settings::PEER_PORT),
    };
    Ok(Seed { node: NodeName::parse(node, host)?, port })
}

/// The level words of RabbitMQ, mapped to those that Warren's lines have.
pub fn log_level(text: &str) -> Result<LogLevel, String> {
    value::word(
        text,
        &[
            ("debug", LogLevel::Debug),
            ("info", LogLevel::Info),
            ("notice", LogLevel::Info),
            ("warning", LogLevel::Warning),
            ("error", LogLevel::Error),
            ("critical", LogLevel::Error),
            ("alert", LogLevel::Error),
            ("emergency", LogLevel::Error),
            ("none", LogLevel::None),
        ],
    )
}

fn level(output: &mut LogOutput, text: &str) -> Result<(), String> {
    set(&mut output.level, log_level(text))
}

fn formatter(output: &mut LogOutput, text: &str) -> Result<(), String> {
    let choices = [("plaintext", LogFormat::Plain), ("json", LogFormat::Json)];
    set(&mut output.format, value::word(text, &choices))
}
