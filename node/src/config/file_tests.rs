//! Files as operators have them.

use tempfile::TempDir;

use super::tests::{load_file, load_text};
use super::*;

pub(super) fn tree(files: &[(&str, &[u8])]) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for (name, content) in files {
        let path = root.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }
    root
}

/// Loads the first of the files.
fn load_tree(files: &[(&str, &[u8])]) -> Result<Configuration, Vec<String>> {
    load_file(&tree(files).path().join(files[0].0), &[])
}

#[test]
fn the_directory_of_rabbitmq_is_read_until_warren_has_its_own_file() {
    let etc = tree(&[
        ("rabbitmq/rabbitmq.conf", b"k = 1"),
        ("rabbitmq/conf.d/a.conf", b"k = 2"),
        ("warren/conf.d/a.conf", b"k = 3"),
    ]);
    let load = || {
        let mut problems = Vec::new();
        let files = Files::load(etc.path(), &Overrides::default(), &Environment::new(&|_| None), &mut problems);
        (files.assignments.into_iter().map(|assignment| assignment.value).collect::<String>(), problems.len())
    };
    assert_eq!(load(), ("123".to_owned(), 0));
    std::fs::write(etc.path().join("warren/warren.conf"), "k = 0").unwrap();
    assert_eq!(load(), ("03".to_owned(), 0));
    std::os::unix::fs::symlink("unmounted", etc.path().join("warren/conf.d/secret.conf")).unwrap();
    assert_eq!(load().1, 1, "a dangling link is not skipped");
}

#[test]
fn included_files_are_read_in_place() {
    let found = load_tree(&[
        ("w.conf", b"default_user = early\ninclude more/*.conf # note\ndefault_vhost = $(default_user)-1"),
        ("more/a.conf", b"default_user = shop\ndefault_vhost = early\ndefault_pass = $(< secret)"),
        ("more/secret", b"a#'b\n"),
    ]);
    let defaults = found.unwrap().settings.defaults;
    assert_eq!([defaults.user, defaults.vhost, defaults.pass], ["shop", "shop-1", "a#'b"]);
    assert!(load_text("include *.conf", &[]).unwrap_err()[0].contains("includes itself"));
    assert!(load_text("include missing.conf", &[]).unwrap_err()[0].contains("missing.conf"));
}

#[test]
fn encodings_and_line_ends_do_not_change_a_value() {
    for end in ["\r", "\r\n"] {
        let text = format!("# note{end}default_pass = größe{end}");
        let marked = format!("\u{feff}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        let little_endian = utf16(u16::to_le_bytes);
        let big_endian = utf16(u16::to_be_bytes);
        for content in [text.as_bytes(), marked.as_bytes(), &little_endian[..], &big_endian[..]] {
            assert_eq!(load_tree(&[("w.conf", content)]).unwrap().settings.defaults.pass, "größe");
        }

        let unmarked = load_tree(&[("w.conf", &little_endian[2..])]).unwrap_err();
        assert!(unmarked[0].contains("UTF-16 without a byte order mark"), "{unmarked:?}");
    }
    let latin1 = load_tree(&[("w.conf", b"# gr\xf6\xdfe\ndefault_pass = gr\xf6\xdfe\nno value")]).unwrap_err();
    assert!(latin1[0].ends_with("w.conf:2: is not UTF-8 text") && latin1[1].contains("w.conf:3:"), "{latin1:?}");
}

#[test]
fn a_script_that_needs_a_shell_must_not_protect_anything() {
    for (variable, text, starts) in [
        ("RABBITMQ_CONF_ENV_FILE", "#NODE_IP_ADDRESS=127.0.0.1\nSERVER_ERL_ARGS=x", true),
        ("RABBITMQ_CONF_ENV_FILE", "export RABBITMQ_NODE_IP_ADDRESS=$(hostname -i)", false),
        ("RABBITMQ_CONF_ENV_FILE", "if false; then\nNODE_IP_ADDRESS=0.0.0.0\nfi", false),
    ] {
        let root = tree(&[("file", text.as_bytes())]);
        assert_eq!(load_text("", &[(variable, root.path().join("file").to_str().unwrap())]).is_ok(), starts, "{text}");
    }
}

#[test]
fn a_protection_that_would_be_ignored_stops_the_boot() {
    for (line, named) in [
        ("management.load_definition = d.json", "load_definitions`"),
        ("classic_queue.fsynk = true", "`classic_queue.fsync`"),
        ("mqtt.allow_anonymus = false", "allow_anonymous`"),
        ("prometheus.authentication.enable = true", "authentication.enabled`"),
        ("exchange_types.local_random.enabled = false", "cannot enforce"),
        ("credential_validator.validation_backend = own_module", "own_module"),
    ] {
        let problems = load_text(line, &[]).map(drop).expect_err(line);
        assert!(problems[0].contains(named), "{problems:?}");
    }
    let found = load_text("exchange_types.local_random.enabled = true\nlog.console.levle = info", &[]).unwrap();
    assert!(found.misspelt[0].text.contains("`log.console.level`"));
}

#[test]
fn a_list_of_plugins_replaces_the_defaults() {
    let list = b"% note\r\n[rabbitmq_web_mqtt,\r\n 'rabbitmq_top'].\r\n";
    let found = load_tree(&[("w.conf", b""), ("enabled_plugins", list)]).unwrap();
    assert_eq!(found.settings.plugins.names(), ["rabbitmq_mqtt", "rabbitmq_web_mqtt"]);
    assert!(found.warnings[0].text.contains("rabbitmq_top"));
    assert!(load_tree(&[("w.conf", b""), ("enabled_plugins", b"[rabbitmq_mqtt rabbitmq_stream].")]).is_err());
    let has_mqtt = |text, variables| load_text(text, variables).unwrap().settings.plugins.contains("rabbitmq_mqtt");
    assert!(!has_mqtt("", &[]) && has_mqtt("mqtt.vhost = /", &[]));
    assert!(!has_mqtt("mqtt.vhost = /", &[("RABBITMQ_ENABLED_PLUGINS", "")]));
}

#[test]
fn a_list_that_was_written_offline_hides_no_mounted_one() {
    for main in [None, Some("own/rabbitmq.conf")] {
        let etc = tree(&[("own/rabbitmq.conf", b""), ("rabbitmq/other", b""), ("warren/other", b"")]);
        let main = main.map(|main| etc.path().join(main).display().to_string());
        let read = |name: &str| main.clone().filter(|_| name == "RABBITMQ_CONFIG_FILE");
        let source = || {
            let environment = Environment::new(&read);
            let files = Files::load(etc.path(), &Overrides::default(), &environment, &mut Vec::new());
            plugins::PluginSource::new(&files, &environment)
        };
        let written = source().file;
        std::fs::write(&written, "[rabbitmq_mqtt].").unwrap();
        assert_eq!(source().load(false, &mut Vec::new(), &mut Vec::new()).names(), ["rabbitmq_mqtt"]);
        std::fs::write(etc.path().join("rabbitmq/enabled_plugins"), "[rabbitmq_stream].").unwrap();
        let mut warnings = Vec::new();
        assert_eq!(source().load(false, &mut Vec::new(), &mut warnings).names(), ["rabbitmq_stream"]);
        assert_eq!(warnings[0].origin, Origin::File(written));
    }
}

#[test]
fn a_pod_that_could_find_no_peer_does_not_start() {
    let backend = "cluster_formation.peer_discovery_backend = rabbit_peer_discovery_k8s";
    assert!(load_text(backend, &[]).unwrap().warnings[0].text.contains("seed_node"));
    assert!(load_text(backend, &[("KUBERNETES_SERVICE_HOST", "127.0.0.1")]).is_err());
}

#[test]
fn a_seed_waits_only_for_pods_that_it_can_name() {
    let text = "cluster_formation.peer_discovery_backend = k8s
        cluster_formation.k8s.seed_node = w1@localhost
        cluster_formation.k8s.min_pods = 2";
    let found = load_text(text, &[]).unwrap();
    assert_eq!(found.settings.cluster.min_pods, 1);
    assert!(found.warnings.iter().any(|warning| warning.text.contains("min_pods has no effect")));
}

#[test]
fn a_deprecated_feature_is_denied_by_its_erlang_key() {
    let found = load_text("permit_deprecated_features.global_qos = false", &[]).unwrap();
    assert_eq!(found.settings.flags.permits.get("global_qos"), Some(&false));
}

#[test]
fn outgoing_tls_is_restricted_per_protocol() {
    let mut draft = Draft::default();
    outgoing_tls::option(&mut draft, &["amqp10_client", "versions", "1"], "tlsv1.3").unwrap();
    assert_eq!(draft.settings.shovel.amqp10_tls.0["versions.1"], "tlsv1.3");
    assert!(draft.settings.shovel.amqp091_tls.0.is_empty());
    let found = load_text("amqp_client.ssl_options.depth = 2", &[]).unwrap();
    assert_eq!(found.settings.shovel.amqp091_tls.0["depth"], "2");
    let problems = load_text("amqp_client.ssl_options.versions.1 = tlsv1.1", &[]).unwrap_err();
    assert!(problems[0].contains("no supported cipher suite"), "{problems:?}");
}

#[test]
fn the_env_file_protects_a_node_but_never_moves_it() {
    let root = tree(&[("r.conf", b"default_vhost = shop")]);
    let directory = root.path().display();
    let script = format!(
        "CONFIG_FILE=\"{directory}/r\"
        export RABBITMQ_NODE_IP_ADDRESS=127.0.0.1 # note
        DEFAULT_USER=overridden
        DEFAULT_PASS='a $b'
        MNESIA_BASE=/other"
    );
    std::fs::write(root.path().join("env"), script).unwrap();
    let read = |name: &str| match name {
        "RABBITMQ_CONF_ENV_FILE" => Some(format!("{directory}/env")),
        "RABBITMQ_DEFAULT_USER" => Some("admin".to_owned()),
        "WARREN_DATA_DIR" => Some("/data".to_owned()),
        _ => None,
    };
    let found = load(&Overrides::default(), &Environment::new(&read)).unwrap();
    assert_eq!(found.settings.listeners.amqp()[0].to_string(), "127.0.0.1:5672");
    assert_eq!(found.data_dir, Path::new("/data"));
    assert!(found.warnings[0].text.contains("MNESIA_BASE"));
    let defaults = found.settings.defaults;
    assert_eq!([defaults.user, defaults.pass, defaults.vhost], ["admin", "a $b", "shop"]);
}

#[test]
fn the_env_file_names_a_node_unless_that_would_hide_its_data() {
    let boot = |with_data: &[&str], given: Option<&str>| {
        let root = tree(&[("w.conf", b""), ("env", b"NODENAME=shop@mq.example\nUSE_LONGNAME=true")]);
        for node in with_data {
            std::fs::create_dir(root.path().join(node)).unwrap();
            std::fs::write(root.path().join(node).join("node.json"), "").unwrap();
        }
        let path = |name: &str| Some(root.path().join(name).display().to_string());
        let read = |name: &str| match name {
            "WARREN_CONFIG_FILE" => path("w.conf"),
            "WARREN_CONF_ENV_FILE" => path("env"),
            "WARREN_DATA_DIR" => path(""),
            "WARREN_NODENAME" => given.map(str::to_owned),
            _ => None,
        };
        let found = load(&Overrides::default(), &Environment::new(&read)).unwrap();
        (found.node.to_string(), found.warnings.iter().any(|warning| warning.text.contains("former name")))
    };

    let former = format!("rabbit@{}", environment::host_name(false));
    let named = "shop@mq.example".to_owned();
    assert_eq!(boot(&[], None), (named.clone(), false));
    assert_eq!(boot(&[former.as_str(), named.as_str()], None), (named.clone(), false));
    assert_eq!(boot(&[former.as_str()], None), (former.clone(), true));
    assert_eq!(boot(&[named.as_str()], Some("own@host")), ("own@host".to_owned(), false));
}

#[test]
fn the_env_file_allows_long_names_without_naming_the_node() {
    let root = tree(&[("w.conf", b""), ("env", b"USE_LONGNAME=true")]);
    let path = |name: &str| Some(root.path().join(name).display().to_string());
    let read = |name: &str| match name {
        "WARREN_CONFIG_FILE" => path("w.conf"),
        "WARREN_CONF_ENV_FILE" => path("env"),
        "WARREN_DATA_DIR" => path(""),
        _ => None,
    };
    let boot = |given: Option<&str>| {
        let overrides = Overrides { node: given.map(str::to_owned), ..Overrides::default() };
        load(&overrides, &Environment::new(&read)).unwrap().node.to_string()
    };
    assert_eq!(boot(Some("shop@mq.example")), "shop@mq.example");
    assert_eq!(boot(None), format!("rabbit@{}", environment::host_name(true)));

    let short = format!("rabbit@{}", environment::host_name(false));
    std::fs::create_dir(root.path().join(&short)).unwrap();
    std::fs::write(root.path().join(&short).join("node.json"), "").unwrap();
    assert_eq!(boot(None), short);

    std::fs::write(root.path().join("env"), "USE_LONGNAME=maybe").unwrap();
    let found = load(&Overrides::default(), &Environment::new(&read)).unwrap();
    assert!(found.warnings.iter().any(|warning| warning.text.contains("neither `true` nor `false`")));
}

#[test]
fn login_frames_have_room_for_tokens_unless_their_size_is_set() {
    let size = |text: &str| load_text(text, &[]).unwrap().settings.handshake.initial_frame_max;
    let oauth = "auth_backends.1 = oauth2\nauth_oauth2.resource_server_id = mq\nauth_oauth2.issuer = http://127.0.0.1";
    assert_eq!([size(""), size(oauth), size(&format!("initial_frame_max = 8192\n{oauth}"))], [8192, 65_536, 8192]);
}

#[test]
fn a_backup_interval_without_a_unit_draws_a_warning() {
    let warns = |interval: &str| {
        let text = format!("backup.destination = s3://backups\nbackup.interval = {interval}");
        load_text(&text, &[]).unwrap().warnings.iter().any(|warning| warning.text.contains("has no unit"))
    };
    assert_eq!(["86400", "86400s", "1d"].map(warns), [true, false, false]);
}
