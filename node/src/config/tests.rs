use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use super::pattern::expanded;
use super::settings::{DiskLimit, LeaderLocator, LogFormat, LogLevel, Mechanism, MemoryLimit, MemoryStrategy};
use super::*;
use warren_broker::operations::policy::PolicySpec;
use warren_broker::operations::vhost::{DefaultLimits, DefaultPolicy};
use warren_metastore::records::QueueKind;

pub(crate) fn load_text(text: &str, variables: &[(&str, &str)]) -> Result<Configuration, Vec<String>> {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("w.conf");
    std::fs::write(&file, text).unwrap();
    load_file(&file, variables)
}

pub(super) fn load_file(file: &Path, variables: &[(&str, &str)]) -> Result<Configuration, Vec<String>> {
    let read = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
    let overrides = Overrides {
        config: Some(file.to_owned()),
        data_dir: Some("/data".into()),
        node: Some("w1@localhost".to_owned()),
        long_names: false,
        recreate_flags: None,
    };
    load(&overrides, &Environment::new(&read)).map_err(|problems| problems.iter().map(Problem::to_string).collect())
}

#[test]
fn an_empty_file_gives_the_defaults() {
    let found = load_text("", &[]).unwrap();
    assert_eq!(found.settings.listeners.amqp()[0].to_string(), "[::]:5672");
    assert_eq!(found.settings.peer.port, 25672);
    assert_eq!(found.settings.auth.loopback.users, ["guest"]);
    assert_eq!(found.node.as_str(), "w1@localhost");
}

#[test]
fn a_cluster_of_three_on_one_host_is_read() {
    let text = "
        listeners.tcp.1 = 127.0.0.1:5673   # the first
        listeners.tcp.default = 5674
        cluster_formation.peer_discovery_backend = classic_config
        cluster_formation.classic_config.nodes.10 = w3@localhost:25692
        cluster_formation.classic_config.nodes.2 = w2@localhost:25682
        cluster_formation.classic_config.nodes.1 = w1@localhost:25673
        default_queue_type = quorum
        heartbeat = 30
        metadata_store.leader_wait_timeout = 10s
        max_message_size = 1MiB
        log.console.formatter = json
        log.queue.level = debug
        default_user_tags.monitoring = true
        loopback_users = none
    ";
    let found = load_text(text, &[]).unwrap().settings;
    let listeners: Vec<String> = found.listeners.amqp().iter().map(ToString::to_string).collect();
    assert_eq!(listeners, ["127.0.0.1:5673", "[::]:5674"]);
    let seeds: Vec<&str> = found.cluster.seeds.iter().map(|seed| seed.node.as_str()).collect();
    assert_eq!(seeds, ["w1@localhost", "w2@localhost", "w3@localhost"]);
    assert_eq!(found.peer.port, 25673);
    assert_eq!(found.queues.default_type, QueueKind::Quorum);
    assert_eq!(found.handshake.heartbeat, Duration::from_secs(30));
    assert_eq!(found.metadata.leader_wait_timeout, Duration::from_secs(10));
    assert_eq!(found.limits.max_message_size, 1 << 20);
    assert_eq!(found.log.console.format, LogFormat::Json);
    assert_eq!(found.log.categories, [("queue".to_owned(), LogLevel::Debug)]);
    assert_eq!(found.defaults.tags, ["monitoring"]);
    assert!(found.auth.loopback.users.is_empty());
}

#[test]
fn none_turns_listeners_off_in_either_order() {
    for key in ["listeners.tcp", "listeners.ssl"] {
        let none = format!("{key} = none\n");
        let port = format!("{key}.default = 5673\n");
        for text in [format!("{none}{port}"), format!("{port}{none}")] {
            let Configuration { settings, warnings, .. } = load_text(&text, &[]).unwrap();
            assert!(settings.listeners.ssl.is_empty());
            assert_eq!(settings.listeners.amqp().is_empty(), key == "listeners.tcp");
            assert!(warnings[0].text.starts_with(&format!("{key}.default has no effect")), "{warnings:?}");
        }
    }
}

#[test]
fn every_problem_is_listed_with_its_line() {
    let text = "hartbeat = 1\nmax_message_size = 10XB\nssl_options.certfile = /no/such/file.pem\nframe_max = 10\n";
    let problems = load_text(text, &[]).unwrap_err();
    assert_eq!(problems.len(), 4, "{problems:?}");
    assert!(problems[0].contains("w.conf:1:") && problems[0].contains("did you mean `heartbeat`"), "{problems:?}");
    assert!(problems[1].contains("w.conf:2:") && problems[1].contains("10XB"), "{problems:?}");
    assert!(problems[2].contains("w.conf:3:") && problems[2].contains("file.pem"), "{problems:?}");
    assert!(problems[3].contains("w.conf:4:"), "{problems:?}");
}

#[test]
fn known_keys_without_effect_warn_once_and_are_still_checked() {
    let text = "collect_statistics = coarse\ncollect_statistics = fine\nnum_acceptors.tcp = 10\n";
    let warnings = load_text(text, &[]).unwrap().warnings;
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].text.contains("collect_statistics"));
    assert!(load_text("management.tcp.port = x\n", &[]).is_err());
    assert_eq!(load_text("quorum_queue.commands_soft_limit = 8\n", &[]).unwrap().warnings.len(), 1);
    assert_eq!(load_text("queue_leader_locator = balanced\n", &[]).unwrap().warnings.len(), 0);
    let both = "queue_leader_locator = client-local\nqueue_master_locator = min-masters\n";
    assert_eq!(load_text(both, &[]).unwrap().settings.queues.leader_locator, LeaderLocator::ClientLocal);
    let old = load_text("queue_master_locator = min-masters\n", &[]).unwrap();
    assert_eq!(old.settings.queues.leader_locator, LeaderLocator::Balanced);
    assert!(load_text("queue_leader_locator = anywhere\n", &[]).is_err());
}

#[test]
fn what_rabbitmq_accepts_keeps_no_node_from_starting() {
    let with_effect = "
        consumer_timeout = 31622400000
        handshake_timeout = infinity
        definitions.import_backend = local
        definitions.hashing.algorithm = sha
        cluster_formation.peer_discovery_backend = classic
        distribution.listener.interface = ::1
        default_queue_type = rabbit_quorum_queue
    ";
    let found = load_text(with_effect, &[]).unwrap();
    assert!(found.warnings.is_empty(), "{:?}", found.warnings);
    assert_eq!(found.settings.queues.consumer_timeout, Duration::from_secs(366 * 86_400));
    assert_eq!(found.settings.peer.ip, Some("::1".parse().unwrap()));
    assert_eq!(found.settings.queues.default_type, QueueKind::Quorum);
    let without = "
        amqp_client.ssl_options.verify = verify_none
        amqp10_client.ssl_options = none
        aws.prefer_imdsv2 = true
        channel_interceptor.priorities.a = 5
        cluster_formation.proxy.http_proxy = 192.0.2.1
        default_worker_pool_size = 512
        event_exchange.protocol = amqp_1_0
        http_dispatch.access_log_dir = /var/log
        listeners.startup_delay = 10
        log.connection.file = connections.log
        log.default.rotation.date = $D0
        log.user.rotation.size = 10485760
        message_store_shutdown_timeout = 600000
        quorum_queue.compute_checksums = true
        quorum_queue.segment_max_entries = 4096
        quorum_queue.wal_max_size_bytes = 536870912
        sole_connection.tick_interval = 5000
        ssl_allow_poodle_attack = false
        stomp.num_acceptors.tcp = 10
        tracing.dir = /tmp
        trust_store.refresh_interval = 30
        web_stomp.cowboy_opts.max_keepalive = 10
    ";
    let warned = load_text(without, &[]).unwrap().warnings.len();
    assert_eq!(warned, without.lines().filter(|line| line.contains('=')).count());
    assert!(load_text("log.conection.file = c.log", &[]).is_err());
}

#[test]
fn alarms_are_read_and_absolute_limits_come_first() {
    let found = load_text("", &[]).unwrap().settings.alarms;
    assert_eq!((found.memory, found.disk), (MemoryLimit::Relative(0.6), DiskLimit::OfVolume));
    let text = "
        vm_memory_high_watermark.relative = 0.4
        total_memory_available_override_value = 8GB
        vm_memory_calculation_strategy = allocated
        memory_monitor_interval = 500
        disk_free_limit.relative = 1.5
    ";
    let found = load_text(text, &[]).unwrap();
    assert!(found.warnings.is_empty(), "{:?}", found.warnings);
    let alarms = found.settings.alarms;
    assert_eq!((alarms.memory, alarms.disk), (MemoryLimit::Relative(0.4), DiskLimit::OfMemory(1.5)));
    assert_eq!((alarms.total_memory, alarms.strategy), (Some(8_000_000_000), MemoryStrategy::Allocated));
    assert_eq!(alarms.memory_interval, Duration::from_millis(500));
    let more = format!("{text}\nvm_memory_high_watermark.absolute = 2GiB\ndisk_free_limit.absolute = 5GB\n");
    let found = load_text(&more, &[]).unwrap();
    assert_eq!(found.warnings.len(), 2, "{:?}", found.warnings);
    let alarms = found.settings.alarms;
    assert_eq!((alarms.memory, alarms.disk), (MemoryLimit::Absolute(2 << 30), DiskLimit::Absolute(5_000_000_000)));
    for wrong in [
        "vm_memory_high_watermark.relative = 1.1",
        "vm_memory_high_watermark.absolute = 1XB",
        "total_memory_available_override_value = 0",
        "vm_memory_calculation_strategy = some",
        "memory_monitor_interval = 0",
        "memory_budget = 1MB",
        "cpu_cores = 0",
        "disk_free_limit.relative = -1",
        "disk_free_limit.absolute = much",
    ] {
        assert!(load_text(wrong, &[]).is_err(), "{wrong}");
    }
}

#[test]
fn limits_and_properties_are_read() {
    let text = "
        auth_mechanisms.1 = AMQPLAIN
        auth_failure_delay = 500ms
        tcp_listen_options.sndbuf = 64KiB
        tcp_listen_options.keepalive = true
        channel_max_per_node = 100
        consumer_max_per_channel = infinity
        vhost_max = 3
        server_properties.site = Leiden
        raft.disk_stall_timeout = 5s
    ";
    let found = load_text(text, &[]).unwrap();
    assert!(found.warnings.is_empty(), "{:?}", found.warnings);
    let settings = found.settings;
    assert_eq!(settings.auth.mechanisms, [Mechanism::AmqPlain]);
    assert_eq!(settings.handshake.auth_failure_delay, Duration::from_millis(500));
    assert_eq!((settings.listeners.sndbuf, settings.listeners.keepalive), (Some(65_536), true));
    assert_eq!((settings.limits.channels_of_node, settings.limits.consumers_of_channel), (Some(100), None));
    assert_eq!(settings.limits.vhosts, Some(3));
    assert_eq!(settings.handshake.server_properties, [("site".to_owned(), "Leiden".to_owned())]);
    assert_eq!(settings.disk_stall, Duration::from_secs(5));
    assert!(load_text("raft.disk_stall_timeout = 0\n", &[]).is_err());
    assert!(load_text("auth_mechanisms.1 = EXTERNAL\n", &[]).is_err());
}

#[test]
fn what_new_virtual_hosts_get_is_put_together_from_its_lines() {
    let text = "
        default_limits.vhosts.10.max_queues = 5
        default_limits.vhosts.2.pattern = ^shop
        default_limits.vhosts.2.max_connections = -1
        default_policies.operator.caps.vhost_pattern = ^shop
        default_policies.operator.caps.queue_pattern = ^orders
        default_policies.operator.caps.expires = 1h
        default_policies.operator.caps.max_length_bytes = 10MB
        default_policies.operator.caps.delivery_limit = 10
        default_policies.operator.caps.overflow = reject-publish
        default_users.app.password = s3cret
        default_users.app.read = ^orders
        default_users.app.tags = monitoring, management
        default_policies.operator.old.classic_queues.queue_version = 2
    ";
    let found = load_text(text, &[]).unwrap();
    assert_eq!(found.warnings.len(), 1, "{:?}", found.warnings);
    let given = found.settings.defaults.new_vhosts;
    let limits = |vhosts: &str, max_connections, max_queues| DefaultLimits {
        vhosts: vhosts.to_owned(),
        max_connections,
        max_queues,
    };
    assert_eq!(given.limits, [limits("^shop", Some(-1), None), limits(".*", None, Some(5))]);
    let definition = serde_json::json!({
        "expires": 3_600_000, "max-length-bytes": 10_000_000, "delivery-limit": 10, "overflow": "reject-publish",
    });
    let spec = PolicySpec {
        vhost: String::new(),
        name: "caps".to_owned(),
        pattern: "^orders".to_owned(),
        apply_to: "all".to_owned(),
        priority: 0,
        definition,
    };
    assert_eq!(given.operator_policies, [DefaultPolicy::new("^shop".to_owned(), spec).unwrap()]);
    let app = &given.users[0];
    assert_eq!((app.name.as_str(), app.password.as_deref()), ("app", Some("s3cret")));
    assert_eq!(
        (&app.tags[..], &app.permissions),
        (&["monitoring", "management"].map(str::to_owned)[..], &[".*", ".*", "^orders"].map(str::to_owned))
    );
    for (wrong, why) in [
        ("default_limits.vhosts.1.pattern = [", "regular expression"),
        ("default_limits.vhosts.1.max_queues = -2", "no limit"),
        ("default_limits.vhosts.1.max_channels = 2", "unknown key"),
        ("default_policies.operator.1.expires = soon", "not a duration"),
        ("default_policies.operator.1.expires = 0", "not a valid queue expiry"),
        ("default_policies.operator.1.apply_to = queues", "no policy provided"),
        ("default_policies.operator.1.classic_queues.ha_mode = exactly", "a positive integer as ha-params"),
        ("default_policies.operator.1.classic_queues.ha_params = [a@b]", "node names"),
        ("default_policies.operator.1.classic_queues.ha_sync_mode = manual", "needs ha-mode"),
        ("default_users.app.write = (", "regular expression"),
    ] {
        let problems = load_text(wrong, &[]).unwrap_err();
        assert!(problems.len() == 1 && problems[0].contains(why), "{wrong}: {problems:?}");
    }
}

#[test]
fn later_values_win() {
    let found = load_text("heartbeat = 10\nheartbeat = 20\nlisteners.tcp.1 = 4\nlisteners.tcp.1 = 5\n", &[]).unwrap();
    assert_eq!(found.settings.handshake.heartbeat, Duration::from_secs(20));
    assert_eq!(found.settings.listeners.amqp().len(), 1);
    let found = load_text("listeners.tcp.1 = 5\nlisteners.tcp = none\n", &[]).unwrap();
    assert!(found.settings.listeners.amqp().is_empty());
}

#[test]
fn a_directory_of_files_comes_after_the_main_file_in_order() {
    let directory = tempfile::tempdir().unwrap();
    let main = directory.path().join("w.conf");
    let more = directory.path().join("conf.d");
    std::fs::create_dir(&more).unwrap();
    std::fs::write(&main, "heartbeat = 1\nchannel_max = 1\n").unwrap();
    std::fs::write(more.join("20-b.conf"), "heartbeat = 3\n").unwrap();
    std::fs::write(more.join("10-a.conf"), "heartbeat = 2\nchannel_max = 2\n").unwrap();
    std::fs::write(more.join("note.txt"), "not read\n").unwrap();
    let found = load_file(&main, &[("RABBITMQ_CONFIG_FILES", more.to_str().unwrap())]).unwrap();
    assert_eq!(found.settings.handshake.heartbeat, Duration::from_secs(3));
    assert_eq!(found.settings.handshake.channel_max, 2);
    assert_eq!(found.files.len(), 3);
}

#[test]
fn the_environment_gives_ports_users_and_secrets() {
    let variables = [
        ("WARREN_NODE_PORT", "5675"),
        ("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1"),
        ("RABBITMQ_DEFAULT_USER", "ada"),
        ("WARREN_DEFAULT_USER", "bob"),
        ("WARREN_LOG", "debug,queue=error"),
        ("SEED", "s3#cret"),
    ];
    let found = load_text("default_pass = $(SEED)\n", &variables).unwrap().settings;
    assert_eq!(found.listeners.amqp()[0].to_string(), "127.0.0.1:5675");
    assert_eq!(found.peer.port, 25675);
    assert_eq!(found.defaults.user, "bob");
    assert_eq!(found.defaults.pass, "s3#cret");
    assert_eq!(found.log.console.level, LogLevel::Debug);
    assert!(load_text("", &[("WARREN_NODE_PORT", "x")]).is_err());
    assert!(load_text("default_pass = $(NOT_SET)\n", &[]).unwrap_err()[0].contains("NOT_SET"));
}

#[test]
fn a_seed_list_without_this_node_is_kept() {
    let found = load_text("cluster_formation.classic_config.nodes.1 = other@localhost\n", &[]).unwrap();
    assert_eq!(found.settings.cluster.seeds.len(), 1);
    assert!(found.warnings.is_empty());
}

#[test]
fn nodes_are_found_by_dns_where_that_is_said() {
    let backend = "cluster_formation.peer_discovery_backend = dns\n";
    let text = format!("{backend}cluster_formation.dns.hostname = rabbit.example\n");
    let found = load_text(&text, &[]).unwrap().settings.cluster;
    assert_eq!((found.dns.as_deref(), found.seeds.len()), (Some("rabbit.example"), 0));
    assert!(load_text(backend, &[]).unwrap_err()[0].contains("cluster_formation.dns.hostname"));
}

#[test]
fn a_missing_file_is_a_problem() {
    assert!(load_file(Path::new("/no/such/warren.conf"), &[]).unwrap_err()[0].contains("/no/such/warren.conf"));
}

/// Each key for which the reference gives a value as the default, with that value.
fn documented_defaults() -> Vec<(String, &'static str)> {
    let mut defaults = Vec::new();
    for row in keys::all() {
        let value = row.unset.strip_prefix('`').and_then(|text| text.strip_suffix('`')).unwrap_or(row.default);
        defaults.extend(row.patterns().flat_map(expanded).filter(|_| !value.is_empty()).map(|key| (key, value)));
    }
    defaults
}

#[test]
fn every_key_is_read_by_its_own_row() {
    let mut seen = BTreeSet::new();
    for row in keys::all() {
        assert!(!row.meaning.is_empty(), "{} has no meaning", row.pattern);
        for name in row.patterns().flat_map(expanded) {
            let key: Vec<String> = name.split('.').map(str::to_owned).collect();
            assert_eq!(keys::find(&key).unwrap().0.pattern, row.pattern);
            assert!(seen.insert(name), "{} repeats a key", row.pattern);
        }
    }
}

#[test]
fn setting_a_key_to_its_default_in_the_reference_changes_nothing() {
    let all_plugins = [("WARREN_ENABLED_PLUGINS", "ALL")];
    let settings = |text: &str| format!("{:?}", load_text(text, &all_plugins).unwrap().settings);
    for (key, default) in documented_defaults() {
        let line = format!("{} = {default}", key.replace('*', "1"));
        assert_eq!(settings(&line), settings(""), "{line}");
    }
}

#[test]
fn the_lines_of_a_local_listener_enable_its_plugin_and_set_its_address() {
    for kind in crate::frontends::listeners() {
        let Some(local) = &kind.local else { continue };
        let settings = load_text(&(local.configuration)(4321), &[]).unwrap().settings;
        assert_eq!((kind.addresses)(&settings), [value::listener("127.0.0.1:4321").unwrap()], "{}", kind.protocol);
        assert!(kind.plugin.is_none_or(|plugin| settings.plugins.contains(plugin)), "{}", kind.protocol);
    }
}

#[test]
fn web_amqp_is_off_until_it_has_a_port() {
    let is_on = |text| load_text(text, &[]).unwrap().settings.plugins.contains("rabbitmq_web_amqp");
    assert_eq!(["", "web_amqp.ws_path = /a", "web_amqp.tcp.port = 15678"].map(is_on), [false, false, true]);
}

#[test]
fn environment_lists_every_default_of_the_reference() {
    // These are shown under another key, or only once they are set.
    let others = "max_channels_per_connection connection_max ranch_connection_max
        metadata_store.khepri.default_timeout mqtt.ssl_cert_login_san_ distribution.listener.
        default_permissions. log.console. log.file.level log.file.formatter ssl_options";
    let all_plugins = [("WARREN_ENABLED_PLUGINS", "ALL")];
    let blank = load_text("", &all_plugins).unwrap();
    let shown = crate::admin::environment::effective(&blank);
    for (key, _) in documented_defaults().iter().filter(|(key, _)| !key.contains('*')) {
        let is_shown = shown.get(key).is_some() || others.split_whitespace().any(|other| key.starts_with(other));
        assert!(is_shown, "give the row of {key} its default");
    }

    let lines_of =
        |row: &'static keys::Key| row.names_with_default().into_iter().map(|key| format!("{key} = {}", row.default));
    let lines: Vec<String> = keys::all().flat_map(lines_of).collect();
    let spelt_out = load_text(&lines.join("\n"), &all_plugins).unwrap();
    assert_eq!(format!("{:?}", spelt_out.settings), format!("{:?}", blank.settings));
}

#[test]
fn the_rows_agree_with_the_defaults_that_components_have_in_their_tests_and_the_simulation() {
    let components = |settings: Settings| {
        let Settings { frontends, management, prometheus, shovel, statistics, metadata, queues, defaults, .. } =
            settings;
        format!("{:?}", (frontends, management, prometheus, shovel, statistics, metadata, queues, defaults))
    };
    assert_eq!(components(Draft::new(String::new()).settings), components(Settings::default()));
}

#[test]
fn environment_lists_the_lines_that_take_effect_without_their_secrets() {
    let text = "consumer_timeout = 1m\nmqtt.prefetch = 5\nstomp.default_pass = hunter2\ncollect_statistics = fine
        shovel.static.s.source.uris.1 = amqp://u:hunter2@localhost\nshovel.static.s.source.queue = a
        shovel.static.s.destination.uris.1 = amqp://\nshovel.static.s.destination.queue = b";
    let shown = crate::admin::environment::effective(&load_text(text, &[]).unwrap());
    assert_eq!(shown["consumer_timeout"], 60_000);
    assert_eq!(shown["mqtt.prefetch"], 5);
    assert_eq!(shown["shovel.static.s.source.queue"], "a");
    assert!(shown.get("collect_statistics").is_none() && !shown.to_string().contains("hunter2"), "{shown}");
}

#[test]
fn none_for_one_loopback_user_counts_as_false_with_a_warning() {
    let alone = load_text("loopback_users.app = none", &[]).unwrap();
    assert_eq!(alone.settings.auth.loopback.users, ["guest"]);
    assert!(alone.warnings.iter().any(|warning| warning.text.contains("this user may log in from any address")));

    assert!(load_text("loopback_users.guest = none", &[]).unwrap().settings.auth.loopback.users.is_empty());
    assert!(load_text("loopback_users.guest = ture", &[]).is_err());
}

#[test]
fn proxy_protocol_warns_of_stream_listeners_that_inherit_it() {
    for (lines, plugins, warns) in [
        ("proxy_protocol = true", "rabbitmq_stream", true),
        ("proxy_protocol = true", "rabbitmq_mqtt", false),
        ("proxy_protocol = false", "rabbitmq_stream", false),
        ("proxy_protocol = true\nstream.proxy_protocol = true", "rabbitmq_stream", false),
        ("proxy_protocol = true\nstream.listeners.tcp = none", "rabbitmq_stream", false),
    ] {
        let found = load_text(lines, &[("WARREN_ENABLED_PLUGINS", plugins)]).unwrap();
        assert_eq!(
            found.warnings.iter().any(|warning| warning.text.contains("stream.proxy_protocol")),
            warns,
            "{lines}"
        );
    }
}

#[test]
fn a_key_that_0_8_took_with_any_value_only_warns_of_an_invalid_one() {
    for key in [
        "consumer_timeout_response",
        "management.http.hide_allow_header",
        "management.polling_consumer.max_messages",
        "management.polling_consumer.max_payload_bytes",
        "runtime_parameters.global.max_name_length",
        "stream.initial_frame_max",
    ] {
        let warnings = load_text(&format!("{key} = nonsense"), &[]).unwrap().warnings;
        assert!(warnings.iter().any(|warning| warning.to_string().contains("its value is invalid")), "{key}");
    }
}
