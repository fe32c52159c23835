//! Settings in Erlang's terms, from files and from arguments.

use warren_auth::{Client, TagLookup, UserDatabase};

use super::file_tests::tree;
use super::tests::{load_file, load_text};
use super::*;

/// Loads `w.conf` with `advanced.config`.
fn load_both(lines: &str, terms: &str, arguments: &str) -> Result<Configuration, Vec<String>> {
    let root = tree(&[("w.conf", lines.as_bytes()), ("advanced.config", terms.as_bytes())]);
    let advanced = root.path().join("advanced.config");
    let variables = [
        ("RABBITMQ_ADVANCED_CONFIG_FILE", advanced.to_str().unwrap()),
        ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", arguments),
    ];
    load_file(&root.path().join("w.conf"), &variables)
}

fn load_section(app: &str, entries: &str) -> Result<Configuration, Vec<String>> {
    load_both("", &format!("[{{{app}, [\n{entries}]}}]."), "")
}

/// The lines for a section, before any value is checked.
fn twins(app: &str, entries: &str) -> String {
    let settings = erlang::parse_file(Path::new("a.config"), &format!("[{{{app}, [{entries}]}}].")).unwrap();
    let mut findings = Findings::default();
    let lines = overlay::apply(&mut Vec::new(), &settings, &mut findings);
    assert!(findings.problems.is_empty() && findings.warnings.is_empty(), "{findings:?}");
    lines.iter().map(|line| format!("{} = {}", line.name(), line.value)).collect::<Vec<_>>().join("; ")
}

#[test]
fn cipher_suites_may_have_any_of_erlangs_forms() {
    let names = |suites: &str| twins("rabbit", &format!("{{ssl_options, [{{ciphers, {suites}}}]}}"));
    for (suite, name) in [
        ("{ecdhe_ecdsa, aes_256_gcm, aead, sha384}", "ECDHE-ECDSA-AES256-GCM-SHA384"),
        ("{ecdhe_rsa, aes_128_gcm, aead}", "ECDHE-RSA-AES128-GCM-SHA256"),
        ("#{key_exchange => any, cipher => aes_128_gcm, mac => aead, prf => sha256}", "TLS_AES_128_GCM_SHA256"),
        (r#""TLS_AES_256_GCM_SHA384""#, "TLS_AES_256_GCM_SHA384"),
    ] {
        assert_eq!(names(&format!("[{suite}]")), format!("ssl_options.ciphers.1 = {name}"));
    }
    assert_eq!(names(r#""A:B""#), "ssl_options.ciphers.1 = A; ssl_options.ciphers.2 = B");

    let problems = load_section("amqp_client", "{ssl_options, [{ciphers, [{rsa, aes_128_cbc, sha}]}]}").unwrap_err();
    assert!(problems[0].contains("no supported cipher suite"), "{problems:?}");
}

#[test]
fn each_form_of_a_setting_has_its_twin() {
    let of_rabbit = [
        (r#"{heartbeat, 30}, {default_user, <<"app">>}"#, "heartbeat = 30; default_user = app"),
        ("{tcp_listeners, []}", "listeners.tcp = none"),
        (
            r#"{ssl_listeners, [1, {"::1", 2}, {{10,0,0,1}, 3}, {"auto", 4}]}"#,
            "listeners.ssl.1 = 1; listeners.ssl.2 = [::1]:2; listeners.ssl.3 = 10.0.0.1:3; listeners.ssl.4 = 4",
        ),
        ("{loopback_users, []}", "loopback_users = none"),
        (r#"{loopback_users, [<<"a.b">>]}"#, r"loopback_users.a\.b = true"),
        ("{default_user_tags, []}", "default_user_tags.administrator = false"),
        (
            r#"{default_permissions, ["c", "w", ""]}"#,
            "default_permissions.configure = c; default_permissions.write = w; default_permissions.read = ",
        ),
        ("{consumer_timeout, undefined}", "consumer_timeout = infinity"),
        ("{consumer_timeout, false}", "consumer_timeout = infinity"),
        ("{forced_feature_flags_on_init, [a, b]}", "feature_flags.forced_on_init = a,b"),
        ("{forced_feature_flags_on_init, {rel, [a], [b, c]}}", "feature_flags.forced_on_init = +a,-b,-c"),
        ("{forced_feature_flags_on_init, {rel, [], []}}", ""),
        ("{forced_feature_flags_on_init, undefined}", ""),
        ("{anonymous_login_user, undefined}", "anonymous_login_user = none"),
        ("{vm_memory_high_watermark, 0.4}", "vm_memory_high_watermark.relative = 0.4"),
        (r#"{vm_memory_high_watermark, {absolute, "1GiB"}}"#, "vm_memory_high_watermark.absolute = 1GiB"),
        ("{disk_free_limit, {mem_relative, 1.5}}", "disk_free_limit.relative = 1.5"),
        ("{disk_free_limit, 1000}", "disk_free_limit.absolute = 1000"),
        (
            "{auth_backends, [{http, [internal]}, internal]}",
            "auth_backends.1.authn = http; auth_backends.1.authz = internal; auth_backends.2 = internal",
        ),
        ("{cluster_nodes, {['a@h'], disc}}", "cluster_formation.classic_config.nodes.1 = a@h"),
        (
            "{ssl_options, [{verify, verify_peer}, {versions, ['tlsv1.3']}]}",
            "ssl_options.verify = verify_peer; ssl_options.versions.1 = tlsv1.3",
        ),
        (
            "{tcp_listen_options, [nodelay, {linger, {true, 0}}]}",
            "tcp_listen_options.nodelay = true; tcp_listen_options.linger.on = true; tcp_listen_options.linger.timeout = 0",
        ),
        (
            "{log, [{file, [{file, false}, {size, 9}]}, {categories, [{queue, [{level, error}]}]}]}",
            "log.file = false; log.file.rotation.size = 9; log.queue.level = error",
        ),
        (r#"{server_properties, [{<<"site">>, longstr, <<"x">>}]}"#, "server_properties.site = x"),
        ("{permit_deprecated_features, #{global_qos => false}}", "deprecated_features.permit.global_qos = false"),
        (r#"{config_entry_decoder, [{passphrase, {file, "/p"}}]}"#, "config_entry_decoder.passphrase = file:/p"),
    ];
    let of_plugins = [
        ("kernel", "{net_ticktime, 120}", "net_ticktime = 120"),
        ("kernel", "{inet_dist_use_interface, {127,0,0,1}}", "distribution.listener.interface = 127.0.0.1"),
        ("rabbitmq_management", "{load_definitions, none}", ""),
        (
            "rabbitmq_management",
            "{tcp_config, [{port, 1}, {cowboy_opts, [{compress, true}]}]}",
            "management.tcp.port = 1; management.tcp.compress = true",
        ),
        ("rabbitmq_management", "{listener, [ssl]}", "management.listener.ssl = true"),
        ("rabbitmq_prometheus", "{tcp_config, []}", "prometheus.tcp.listener = none"),
        (
            "rabbitmq_stomp",
            r#"{default_user, [{login, "a"}, {passcode, "b"}]}"#,
            "stomp.default_user = a; stomp.default_pass = b",
        ),
        ("rabbitmq_mqtt", "{allow_anonymous, false}", "mqtt.allow_anonymous = false"),
        (
            "rabbitmq_auth_backend_oauth2",
            r#"{key_config, [{depth, 1}]}, {scope_aliases, #{<<"r">> => [<<"a">>, <<"b">>]}}"#,
            "auth_oauth2.https.depth = 1; auth_oauth2.scope_aliases.r = a b",
        ),
    ];
    for (app, entries, lines) in
        of_rabbit.map(|(entries, lines)| ("rabbit", entries, lines)).into_iter().chain(of_plugins)
    {
        assert_eq!(twins(app, entries), lines);
    }
}

#[test]
fn a_term_replaces_the_whole_earlier_value_and_an_argument_replaces_a_term() {
    let lines =
        "listeners.tcp.default = 5672\nheartbeat = 1\nchannel_max = 1\nlog.dir = /logs\ndisk_free_limit.absolute = 1";
    let terms = r#"[{rabbit, [{tcp_listeners, [{"127.0.0.1", 5673}]}, {heartbeat, 2}, {channel_max, 2}, {log, []},
        {disk_free_limit, {mem_relative, 2.0}}, {consumer_timeout, undefined}, {listeners, []}]}]."#;
    let Configuration { settings, warnings, .. } = load_both(lines, terms, "-rabbit channel_max 3").unwrap();
    assert_eq!(settings.listeners.amqp().iter().map(ToString::to_string).collect::<Vec<_>>(), ["127.0.0.1:5673"]);
    assert_eq!((settings.handshake.heartbeat.as_secs(), settings.handshake.channel_max), (2, 3));
    assert_eq!((settings.log.dir, settings.alarms.disk), (Some("/logs".into()), DiskLimit::OfMemory(2.0)));
    assert_eq!(settings.queues.consumer_timeout, value::LONGEST);
    let replaced: Vec<_> = warnings.iter().filter_map(|warning| warning.text.split(' ').next()).collect();
    assert_eq!(replaced, ["listeners.tcp.default", "disk_free_limit.absolute"]);
}

#[test]
fn what_cannot_be_applied_stops_the_boot_with_its_line() {
    for (app, entry, named) in [
        ("rabbit", "{heartbeat, soon}", "heartbeat"),
        ("rabbit", "{heartbeat 5}", "expected `,`"),
        ("rabbit", "{default_pass, [115, 51]}", "rabbit.default_pass"),
        ("rabbit", "{auth_backends, [rabbit_auth_backend_amqp]}", "auth_backends.1"),
        ("rabbit", "{auth_backends, rabbit_auth_backend_http}", "expected a list"),
        ("rabbit", "{auth_mechanisms, []}", "permit nothing"),
        ("rabbit", "{ssl_options, [{verify_fun, {own, check}}]}", "ssl_options.verify_fun"),
        ("rabbit", "{ssl_options, [{verify, verify_peer}, {verify, verify_none}]}", "twice"),
        ("rabbit", "{tcp_listen_options, [{ip, {127,0,0,1}}]}", "its address"),
        ("rabbit", "{local_random_exchange_enabled, false}", "cannot enforce"),
        ("rabbit", "{heartbeat, 1}]}, {rabbit, [", "two sections"),
        ("rabbitmq_stream", "{tcp_listen_options, [{ip, {127,0,0,1}}]}", "its address"),
        ("rabbitmq_management", r#"{load_definition, "/d.json"}"#, "load_definitions`"),
        ("rabbitmq_mqtt", r#"{default_user, <<"sensor">>}"#, "anonymous_login_user"),
        ("mnesia", r#"{dir, "/volume"}"#, "WARREN_DATA_DIR"),
        ("ssl", "{protocol_version, ['tlsv1.3']}", "versions"),
        ("rabbitmq_shovel", r#"{shovels, [{s, [{source, [{uris, ["amqp://"]}]}]}]}"#, "shovel.static.s"),
    ] {
        let problems = load_section(app, entry).map(drop).expect_err(entry);
        assert!(problems[0].contains("advanced.config:2: ") && problems[0].contains(named), "{entry}: {problems:?}");
    }
}

#[test]
fn what_protects_nothing_draws_one_warning_and_replaces_nothing() {
    for (app, entry) in [
        ("rabbit", "{msg_store_credit_disc_bound, {4000, 800}}"),
        ("rabbit", "{management, [{path_prefix, \"/other\"}]}"),
        ("rabbitmq_management", "{sample_retention_policies, [{global, [{60, 5}]}]}"),
        ("rabbitmq_trust_store", "{refresh_interval, {seconds, 30}}"),
        ("ssl", "{protocol_version, ['tlsv1.2', 'tlsv1.3']}"),
        ("kernel", "{net_setuptime, 20}"),
    ] {
        let found = load_both("management.path_prefix = /mq", &format!("[{{{app}, [{entry}]}}]."), "").unwrap();
        assert!(matches!(&found.warnings[..], [only] if only.text.starts_with(app)), "{:?}", found.warnings);
        assert_eq!(found.settings.management.api.path_prefix, "/mq");
    }
    for empty in ["", "% note", "[].", "[{rabbit, []}, {rabbit, []}]."] {
        assert!(load_both("", empty, "").unwrap().warnings.is_empty());
    }
}

#[test]
fn ldap_settings_have_twins_and_count_only_if_the_backend_is_used() {
    let app = "rabbitmq_auth_backend_ldap";
    for (entry, lines) in [
        ("{pool_size, 2}, {other_bind, anon}", "connection_pool_size = 2; other_bind = anon"),
        (r#"{other_bind, {"cn=a", <<"b">>}}"#, "other_bind.user_dn = cn=a; other_bind.password = b"),
        (r#"{ssl_options, [{server_name_indication, "h"}]}"#, "ssl_options.sni = h"),
        ("{tag_queries, []}", "queries.tags = []"),
    ] {
        let sections = format!("{{auth_backends, [ldap]}}]}}, {{{app}, [{entry}");
        assert_eq!(twins("rabbit", &sections).replace("auth_ldap.", ""), format!("auth_backends.1 = ldap; {lines}"));
    }
    let terms = format!("[{{{app}, [{{ssl_options, [{{verify_fun, {{own, check}}}}]}}]}}].");
    assert_eq!(load_both("", &terms, "").unwrap().warnings.len(), 1);
    assert!(load_both("auth_backends.1 = ldap", &terms, "").map(drop).unwrap_err()[0].contains("verify_fun"));
}

#[test]
fn both_forms_of_a_static_shovel_say_the_same() {
    let declarations = r#"{declarations, [{'queue.declare', [durable, {arguments, [{<<"x-expires">>, long, 9}]}]}]}"#;
    let publish = r#"{publish_fields, [{exchange, <<"x">>}]}, {publish_properties, [{delivery_mode, 2}]}"#;
    let current = format!(
        r#"{{shovels, [{{s, [{{reconnect_delay, 2.5}}, {{source, [{{uris, ["amqp://"]}}, {declarations}, {{queue, <<>>}}]}},
           {{destination, [{{uris, ["amqp://u:hunter2@h"]}}, {publish}]}}]}}]}}"#
    );
    let legacy = format!(
        r#"{{shovels, [{{s, [{{reconnect_delay, 2.5}}, {{sources, [{{brokers, ["amqp://"]}}, {declarations}]}},
           {{destinations, [{{broker, "amqp://u:hunter2@h"}}]}}, {{queue, <<>>}}, {publish}]}}]}}"#
    );
    for entry in [current, legacy] {
        let found = load_section("rabbitmq_shovel", &entry).unwrap();
        let lines: Vec<_> = found.translation.iter().filter_map(|line| line.split("  # ").next()).collect();
        let declare = serde_json::json!({"durable": true, "arguments": {"x-expires": 9}, "method": "queue.declare"});
        let expected = [
            "reconnect_delay = 2.5",
            "source.predeclared = true",
            "destination.predeclared = true",
            "source.uris.1 = amqp://",
            &format!("source.declare.1 = {declare}"),
            "source.queue = ''",
            "destination.uris.1 = [redacted]",
            "destination.exchange = x",
            r#"destination.publish_properties = {"delivery_mode":2}"#,
        ];
        assert_eq!(lines, expected.map(|line| format!("shovel.static.s.{line}")));
    }
}

#[test]
fn the_printed_translation_reads_back_as_the_same_settings() {
    let entries = r##"{default_user, <<"a#$(b)">>}, {default_vhost, " v "}, {default_permissions, ["", "^a\\.b", "it's"]},
        {loopback_users, [<<"a.b">>]}, {vm_memory_high_watermark, 0.5}"##;
    let found = load_section("rabbit", entries).unwrap();
    assert_eq!(found.settings.defaults.user, "a#$(b)");
    let again = load_text(&found.translation.join("\n"), &[]).unwrap();
    assert_eq!(format!("{:?}", again.settings), format!("{:?}", found.settings));
}

#[test]
fn an_encrypted_term_is_decrypted_and_no_password_is_printed() {
    let secret = warren_config::secrets::Term::Binary(b"hunter2".to_vec());
    let encrypted = warren_config::secrets::Scheme::default().encrypt(&secret, "hunter3", [3; 32]);
    let entries = format!(
        r#"{{default_pass, {{encrypted, <<"{encrypted}">>}}}}, {{anonymous_login_pass, <<"hunter4">>}},
           {{config_entry_decoder, [{{passphrase, <<"hunter3">>}}]}}"#
    );
    let found = load_section("rabbit", &entries).unwrap();
    assert_eq!(found.settings.defaults.pass, "hunter2");
    assert!(found.translation.len() == 3 && !found.translation.concat().contains("hunter"), "{:?}", found.translation);
}

struct NoUsers;

impl UserDatabase for NoUsers {
    fn tags<'a>(&'a self, _: &'a str, _: Option<&'a [u8]>) -> TagLookup<'a> {
        Box::pin(std::future::ready(None))
    }
}

#[tokio::test]
async fn a_signing_key_in_the_terms_verifies_tokens() {
    use base64::Engine as _;
    use pbkdf2::hmac::{Hmac, KeyInit, Mac};
    let terms = r#"[{rabbit, [{auth_backends, [rabbit_auth_backend_oauth2]}]},
        {rabbitmq_auth_backend_oauth2, [{resource_server_id, <<"mq">>}, {key_config, [{default_key, <<"k">>},
          {signing_keys, #{<<"k">> => {map, #{<<"kty">> => <<"MAC">>, <<"alg">> => <<"HMACSHA256">>, <<"value">> => <<"right">>}}}}]}]}]."#;
    let found = load_both("", terms, "").unwrap();
    assert!(found.translation.iter().any(|line| line.starts_with("auth_oauth2.signing_keys.k = [redacted]")));
    let encode = |bytes: &[u8]| base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes);
    let body = format!("{}.{}", encode(br#"{"alg":"HS256"}"#), encode(br#"{"sub":"app","aud":"mq","exp":9999999999}"#));
    for secret in ["right", "wrong"] {
        let mac = Hmac::<sha2::Sha256>::new_from_slice(secret.as_bytes()).unwrap().chain_update(&body).finalize();
        let token = format!("{body}.{}", encode(&mac.into_bytes()));
        let client = Client::new([127, 0, 0, 1].into(), true);
        let login = found.settings.auth.backends.login("", Some(token.as_bytes()), &client, &NoUsers).await;
        assert_eq!(login.is_ok(), secret == "right");
    }
}

#[test]
fn arguments_hold_settings_between_the_flags_of_the_runtime() {
    let arguments = r#"+S 1:1 -rabbit heartbeat 5 default_user <<"a b">> -noinput
        -rabbit log [{console, [{level, error}]}] -kernel logger_level <oops"#;
    let Configuration { settings, warnings, .. } = load_both("", "", arguments).unwrap();
    assert_eq!((settings.handshake.heartbeat.as_secs(), settings.defaults.user.as_str()), (5, "a b"));
    assert_eq!(settings.log.console.level, settings::LogLevel::Error);
    assert!(warnings[0].text.contains("kernel.logger_level") && warnings[1].text.ends_with("+S -noinput"));
    for wrong in
        ["-rabbit heartbeat", "-rabbit loopback_users [", "-rabbit default_pass S3cret", "'-rabbit heartbeat 5'"]
    {
        let problems = load_both("", "", wrong).map(drop).expect_err(wrong);
        assert!(problems[0].starts_with("$RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS: ") && !problems[0].contains("S3cret"));
    }
}

#[test]
fn rabbitmq_config_is_read_unless_it_would_hide_other_settings() {
    let read = |files: &[(&str, &[u8])]| {
        let etc = tree(files);
        let mut problems = Vec::new();
        let files = Files::load(etc.path(), &Overrides::default(), &Environment::new(&|_| None), &mut problems);
        (files.assignments.len() + files.terms.len(), problems.len())
    };
    let terms = b"[{rabbit, [{heartbeat, 1}]}].";
    assert_eq!(read(&[("rabbitmq/rabbitmq.config", terms), ("rabbitmq/conf.d/a.conf", b"k = 1")]), (2, 0));
    assert_eq!(read(&[("rabbitmq/rabbitmq.config", b"[]."), ("rabbitmq/rabbitmq.conf", b"k = 1")]), (1, 0));
    assert_eq!(read(&[("rabbitmq/advanced.config", terms), ("rabbitmq/rabbitmq.conf", b"k = 1")]), (2, 0));
    assert_eq!(read(&[("rabbitmq/rabbitmq.config", terms), ("rabbitmq/rabbitmq.conf", b"k = 1")]).1, 1);
    assert_eq!(read(&[("rabbitmq/rabbitmq.config", terms), ("rabbitmq/advanced.config", terms)]).1, 1);
    let without_extension = tree(&[("r.config", terms)]);
    let found = load_file(&without_extension.path().join("r"), &[]).unwrap();
    assert_eq!((found.files.len(), found.settings.handshake.heartbeat.as_secs()), (1, 1));
}

#[test]
fn syslog_is_set_by_two_applications_in_either_order() {
    let rabbit = "{rabbit, [{log, [{syslog, [{enabled, true}, {level, warning}]}]}]}";
    let syslog = "{syslog, [{dest_host, {10,0,0,1}}, {dest_port, 601}, {protocol, {rfc5424, tcp}}, {app_name, mq}]}";
    for terms in [format!("[{rabbit}, {syslog}]."), format!("[{syslog}, {rabbit}].")] {
        let found = load_both("log.syslog.ip = 10.0.0.2\nlog.syslog.facility = user", &terms, "").unwrap();
        let log = found.settings.log.syslog;
        assert!(log.output.enabled && log.transport == syslog::Transport::Tcp, "{log:?}");
        assert_eq!((&*log.server(), log.port, &*log.identity, log.facility), ("10.0.0.1", 601, "mq", 1));
    }
    assert_eq!(
        twins("syslog", "{protocol, {rfc5424, tls, [{depth, 2}]}}"),
        "log.syslog.protocol = rfc5424; log.syslog.transport = tls; log.syslog.ssl_options.depth = 2"
    );
}
