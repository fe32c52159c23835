//! Each protective key changes the effective settings, alone and beside all the others.

use std::process::Command;

use tokio::net::{TcpListener, TcpStream};
use warren_net::{Socket, TlsAcceptor, TlsConnector, TlsOptions};

use super::file_tests::tree;
use super::pattern::expanded;
use super::tests::load_text;
use super::*;

/// A line that restricts something, for each protective key. Lines that exclude each other are separated by ` | `.
const RESTRICTIONS: &str = r#"
    amqp_client.ssl_options.depth = 1
    amqp10_client.ssl_options.versions.1 = tlsv1.3
    anonymous_login_user = sensor | amqp1_0.default_user = sensor
    anonymous_login_pass = other
    auth_backends.2.authz = http
    auth_failure_delay = 9s
    auth_mechanisms.1 = PLAIN
    auth_oauth2.algorithms.1 = HS512
    auth_oauth2.discovery.verify_https_endpoints = true
    auth_oauth2.discovery.verify_issuer = true
    auth_oauth2.verify_issuer = false
    channel_max = 5 | max_channels_per_connection = 5
    channel_max_per_node = 5
    channel_tx_message_max = 5
    classic_queue.fsync = false
    cluster_exchange_limit = 50
    cluster_partition_handling = pause_minority
    cluster_queue_limit = 5
    consumer_max_per_channel = 5
    credential_validator.min_length = 9
    credential_validator.regexp = ^a
    default_limits.vhosts.1.max_connections = 5
    default_limits.vhosts.1.max_queues = 5
    default_pass = a-long-password
    default_permissions.configure = ^a
    default_permissions.read = ^a
    default_permissions.write = ^a
    default_user = app
    default_user_tags.monitoring = true
    default_users.app.configure = ^a
    default_users.app.read = ^a
    default_users.app.vhost_pattern = ^a
    default_users.app.write = ^a
    deprecated_features.permit.global_qos = false | permit_deprecated_features.global_qos = false
    disk_free_limit.absolute = 9GB | disk_free_limit.relative = 2
    frame_max = 8192
    handshake_timeout = 1s
    http_dispatch.auth_backends.1 = internal | http_dispatch.auth_backends.1.authn = http
    http_dispatch.auth_backends.2.authz = http
    initial_frame_max = 4096
    link_max_per_session = 5
    listeners.tcp.1 = 127.0.0.1:1 | listeners.tcp = none
    load_definitions = / | management.load_definitions = / | definitions.local.path = /
    loopback_users.app = true
    management.cors.allow_origins.1 = https://example.com
    management.csp.policy = default-src 'none'
    management.definitions.require_json_extension = true
    management.disable_basic_auth = true
    management.headers.frame_options = SAMEORIGIN
    management.hsts.policy = max-age=9
    management.http.hide_allow_header = true
    management.http.max_body_size = 500
    management.login_session_timeout = 5
    management.polling_consumer.max_messages = 5
    management.polling_consumer.max_payload_bytes = 500
    management.restrictions.operator_policy_changes.disabled = true
    management.restrictions.quorum_queue_replica_operations.disabled = true
    management.ssl.max_connections = 5
    management.tcp.ip = 127.0.0.1 | management.listener.ip = 127.0.0.1
    management.tcp.max_connections = 5 | management.listener.max_connections = 5
    max_connections = 5 | connection_max = 5 | ranch_connection_max = 5
    max_message_size = 1MiB
    max_transaction_size = 1MiB
    mqtt.allow_anonymous = false
    mqtt.listeners.tcp.1 = 127.0.0.1:1 | mqtt.listeners.tcp = none
    mqtt.login_timeout = 1s
    mqtt.max_connections = 5
    mqtt.max_packet_size_authenticated = 500
    mqtt.max_packet_size_unauthenticated = 500
    mqtt.max_topic_filters_per_packet = 5
    mqtt.max_user_properties_per_packet = 5
    mqtt.proxy_protocol = true
    mqtt.retained_message_store.max_messages = 5
    mqtt.retained_message_store.max_size_bytes = 500
    mqtt.ssl_cert_client_id_from = common_name
    password_hashing_module = rabbit_password_hashing_sha512
    peer.ip = 127.0.0.1 | distribution.listener.interface = 127.0.0.1
    policies.max_definition_size = 500
    policies.max_name_length = 5
    prevent_startup_if_node_was_reset = true
    prometheus.authentication.enabled = true
    prometheus.ssl.max_connections = 5
    prometheus.tcp.ip = 127.0.0.1 | prometheus.tcp.listener = none
    prometheus.tcp.max_connections = 5
    proxy_protocol = true
    queue_types.classic.enabled = false | queue_types.quorum.enabled = false | queue_types.stream.enabled = false
    raft.data_dir = /volume
    runtime_parameters.global.max_name_length = 5
    runtime_parameters.global.max_value_size = 500
    runtime_parameters.limits.federation = 5 | runtime_parameters.limits.federation-upstream = 5
    runtime_parameters.limits.shovel = 5 | runtime_parameters.limits.federation-upstream-set = 5
    session_max_per_connection = 5
    shovel.enabled = false
    federation.enabled = false
    shovel.remote_links = false
    ssl_cert_login_from = common_name
    ssl_handshake_timeout = 1s
    stomp.default_pass = other
    stomp.default_user = sensor
    stomp.listeners.tcp.1 = 127.0.0.1:1 | stomp.listeners.tcp = none
    stomp.login_timeout = 1s
    stomp.max_connections = 5
    stomp.max_frame_size = 500
    stomp.max_frame_size_unauthenticated = 500
    stomp.proxy_protocol = true
    stream.data_dir = /volume
    stream.frame_max = 500
    stream.initial_frame_max = 500
    stream.listeners.tcp.1 = 127.0.0.1:1 | stream.listeners.tcp = none
    stream.max_connections = 5
    stream.max_super_stream_partitions = 5
    stream.max_uncompressed_sub_entry_batch_size = 500
    stream.proxy_protocol = true
    vhost_max = 5
    vm_memory_high_watermark.absolute = 1GB | vm_memory_high_watermark.relative = 0.1
    web_amqp.allow_origins.1 = https://example.com
    web_amqp.proxy_protocol = true
    web_amqp.tcp.ip = 127.0.0.1 | web_amqp.tcp.listener = none
    web_amqp.ws_opts.max_frame_size = 500
    web_mqtt.allow_origins = same_origin
    web_mqtt.allow_origins.1 = https://example.com
    web_mqtt.hsts.policy = max-age=9
    web_mqtt.max_connections = 5
    web_mqtt.proxy_protocol = true
    web_mqtt.strict_origin_validation = true
    web_mqtt.tcp.ip = 127.0.0.1 | web_mqtt.tcp.listener = none
    web_mqtt.ws_opts.max_frame_size = 500
    web_stomp.allow_origins = same_origin
    web_stomp.allow_origins.1 = https://example.com
    web_stomp.hsts.policy = max-age=9
    web_stomp.max_connections = 5
    web_stomp.proxy_protocol = true
    web_stomp.strict_origin_validation = true
    web_stomp.tcp.ip = 127.0.0.1 | web_stomp.tcp.listener = none
    web_stomp.ws_opts.max_frame_size = 500
"#;

/// The same for keys that need certificates.
const TLS_RESTRICTIONS: &str = "
    listeners.ssl.1 = 127.0.0.1:1
    management.ssl.ip = 127.0.0.1
    management.ssl.verify = verify_peer | management.listener.ssl_opts.verify = verify_peer
    management.ssl.versions.1 = tlsv1.3 | management.listener.ssl_opts.versions.1 = tlsv1.3
    mqtt.listeners.ssl.1 = 127.0.0.1:1
    peer.tls.required = true
    peer.tls.versions.1 = tlsv1.3
    prometheus.ssl.ip = 127.0.0.1
    prometheus.ssl.verify = verify_peer
    prometheus.ssl.versions.1 = tlsv1.3
    ssl_options.verify = verify_peer
    ssl_options.versions.1 = tlsv1.3 | ssl_options.ciphers.1 = TLS_AES_256_GCM_SHA384
    stomp.listeners.ssl.1 = 127.0.0.1:1
    stream.listeners.ssl.1 = 127.0.0.1:1
    web_mqtt.ssl.ip = 127.0.0.1
    web_mqtt.ssl.verify = verify_peer
    web_mqtt.ssl.versions.1 = tlsv1.3
    web_stomp.ssl.ip = 127.0.0.1
    web_stomp.ssl.verify = verify_peer
    web_stomp.ssl.versions.1 = tlsv1.3
";

/// The beginnings of the keys that restrict nothing by themselves, or that share their code with a line above.
const OTHERS: &str = "
    amqp10. amqp_client. amqp10_client. auth_backends.* auth_cache. auth_http. auth_ldap.
    backup. classic_queue.default_replicas cluster_formation. cluster_name cpu_cores net_ticktime
    cluster_tags. collect_statistics_interval consumer_disconnected_timeout consumer_timeout
    consumer_timeout_response
    credential_validator.validation_backend default_limits.vhosts.*.pattern default_policies. default_queue_type
    default_users.*.password default_users.*.tags default_vhost definitions. distribution.listener.port_range.
    dead_letters. event_exchange. feature_flags. federation. heartbeat listeners.ssl log. loopback_users management.cors.max_age
    management.disable_stats management.enable_queue_totals management.headers. management.listener.port
    history. management.oauth_
    management.listener.ssl management.path_prefix management.rates_mode management.ssl. management.tcp.compress
    management.tcp.idle_timeout management.tcp.port memory_ message_interceptors.
    metadata_store. mnesia_ mqtt.disconnect_on_unauthorized
    mqtt.durable_queue_type mqtt.exchange mqtt.ignore_colons_in_username mqtt.listeners.ssl mqtt.mailbox_soft_limit
    mqtt.max_keepalive mqtt.max_qos mqtt.max_session_expiry mqtt.max_topic_slashes mqtt.message_interceptors.
    mqtt.min_session_retention_seconds
    mqtt.prefetch mqtt.receive_maximum mqtt.retained_message_store mqtt.shared_subscriptions mqtt.sparkplug
    mqtt.ssl_cert_login mqtt.tcp_listen_options. mqtt.topic_ mqtt.validation mqtt.vhost node_tags. peer.port
    mqtt.star_is_wildcard peer.accept_previous_secret peer.encryption
    prometheus.path prometheus.return_per_object_metrics prometheus.ssl. prometheus.tcp.compress
    prometheus.tcp.idle_timeout prometheus.tcp.port queue_leader_locator queue_master_locator quorum_queue.
    queue_leader_return. rabbitmq_compatibility restrict_guest_user
    raft.disk_stall_timeout scrub. server_properties. shovel. shutdown. ssl_cert_login_san_ ssl_options statistics.
    stomp.default_nack_requeue stomp.default_topic_exchange stomp.default_vhost stomp.hide_server_info
    stomp.implicit_connect stomp.listeners.ssl stomp.ssl_cert_login stomp.tcp_listen_options. stomp.trailing_lf
    stream.advertised_ stream.credits_ stream.heartbeat stream.initial_credits stream.listeners.ssl
    tcp_listen_options. total_memory_ track_auth_attempt_source vm_memory_calculation_strategy web_mqtt.cowboy_opts.
    web_mqtt.ssl. web_mqtt.tcp.backlog web_mqtt.tcp.port web_mqtt.ws_ web_stomp.cowboy_opts. web_stomp.port
    web_stomp.ssl. web_stomp.tcp.backlog web_stomp.tcp.port web_stomp.use_http_auth web_stomp.ws_
    web_amqp.ssl. web_amqp.tcp.backlog web_amqp.tcp.port web_amqp.tls. web_amqp.ws_
";

fn rows(table: &str) -> Vec<Vec<&str>> {
    table.trim().lines().map(|row| row.trim().split(" | ").collect()).collect()
}

/// Adds each line to `base`, and leaves each out of all of them.
fn assert_each_line_counts(base: &str, table: &str, observe: impl Fn(&Settings) -> String) {
    let effective = |lines: &[&str]| {
        let text = format!("{base}\n{}", lines.join("\n"));
        observe(&load_text(&text, &[("WARREN_ENABLED_PLUGINS", "ALL")]).unwrap().settings)
    };
    let rows = rows(table);
    let none = effective(&[]);
    for choice in 0..rows.iter().map(Vec::len).max().unwrap() {
        let lines: Vec<&str> = rows.iter().map(|row| row[choice % row.len()]).collect();
        let all = effective(&lines);
        for line in rows.iter().filter_map(|row| row.get(choice)) {
            assert!(effective(&[line]) != none, "`{line}` changes nothing");
            let others: Vec<&str> = lines.iter().copied().filter(|other| other != line).collect();
            assert!(effective(&others) != all, "`{line}` changes nothing beside the other lines");
        }
    }
}

#[test]
fn each_protective_key_changes_the_settings_alone_and_beside_the_others() {
    let backends = "auth_backends.1 = oauth2\nauth_backends.2 = internal\nauth_oauth2.resource_server_id = mq
        auth_http.user_path = http://127.0.0.1/\nauth_http.vhost_path = http://127.0.0.1/
        auth_http.resource_path = http://127.0.0.1/";
    let settings = |settings: &Settings| format!("{settings:?}");
    assert_each_line_counts(&format!("{backends}\nauth_oauth2.issuer = http://127.0.0.1"), RESTRICTIONS, settings);
    let of_tokens: Vec<&str> = RESTRICTIONS.lines().filter(|line| line.contains("auth_oauth2.")).collect();
    for named in [
        "default_oauth_provider = p",
        "resource_servers.other.oauth_provider_id = p\nauth_oauth2.default_oauth_provider = p",
    ] {
        let base = format!("{backends}\nauth_oauth2.{named}\nauth_oauth2.oauth_providers.p.issuer = http://127.0.0.1");
        assert_each_line_counts(&base, &of_tokens.join("\n"), settings);
    }
}

#[test]
fn each_restriction_of_tls_changes_the_settings_or_who_is_admitted() {
    let root = tree(&[]);
    let new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    for arguments in [
        format!("{new} -subj /CN=ca -keyout ca.key -out cacertfile"),
        format!(
            "{new} -subj /CN=localhost -keyout keyfile -out certfile -CA cacertfile -CAkey ca.key \
             -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:false"
        ),
    ] {
        let made = Command::new("openssl").args(arguments.split_whitespace()).current_dir(&root).output().unwrap();
        assert!(made.status.success(), "{made:?}");
    }
    let files = ["cacertfile", "certfile", "keyfile"].map(|key| (key, root.path().join(key).display().to_string()));
    let mut base = "listeners.ssl.default = 5671\nmanagement.ssl.port = 15671\n".to_owned();
    for prefix in ["ssl_options", "management.ssl", "prometheus.ssl", "web_mqtt.ssl", "web_stomp.ssl", "peer.tls"] {
        base.extend(files.iter().map(|(key, path)| format!("{prefix}.{key} = {path}\n")));
    }
    let client = |keys: &[(&str, String)]| {
        let mut options = TlsOptions::default();
        keys.iter().for_each(|(key, value)| _ = options.set(key, value).unwrap());
        TlsConnector::new(&options).unwrap()
    };
    let clients = [client(&files[..1]), client(&[&files[..], &[("versions.1", "tlsv1.2".to_owned())]].concat())];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    assert_each_line_counts(&base, TLS_RESTRICTIONS, |settings| {
        let Settings { tls, management, prometheus, frontends, .. } = settings;
        let peers = tls.peers.as_ref().map(|peers| peers.acceptor().clone());
        let servers = [
            &tls.clients,
            &management.tls,
            &prometheus.tls,
            frontends.web_mqtt_tls(),
            frontends.web_stomp_tls(),
            &peers,
        ];
        let admitted = servers
            .map(|server| clients.each_ref().map(|client| runtime.block_on(admits(server.as_ref().unwrap(), client))));
        format!("{settings:?} {admitted:?}")
    });
}

async fn admits(server: &TlsAcceptor, client: &TlsConnector) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let outgoing = Socket::new(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap()).unwrap();
    let incoming = Socket::new(listener.accept().await.unwrap().0).unwrap();
    tokio::join!(server.accept(incoming), client.connect(outgoing, "localhost")).0.is_ok()
}

#[test]
fn every_key_has_a_restriction_or_is_known_to_restrict_nothing() {
    let lines = [RESTRICTIONS, TLS_RESTRICTIONS].map(rows).concat().concat();
    let tested: Vec<Vec<String>> =
        lines.iter().map(|line| line.split(' ').next().unwrap().split('.').map(str::to_owned).collect()).collect();
    let unclassified: Vec<String> = keys::patterns()
        .flat_map(expanded)
        .filter(|key| tested.iter().all(|line| pattern::matches(key, line).is_none()))
        .filter(|key| !OTHERS.split_whitespace().any(|start| key.starts_with(start)))
        .collect();
    assert!(unclassified.is_empty(), "add {unclassified:?} to RESTRICTIONS or to OTHERS");
}
