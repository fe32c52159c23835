use super::*;
use crate::config::file_tests::tree;
use crate::config::settings::MemoryLimit;
use crate::config::tests::load_text;
use crate::config::{Configuration, load};

const PASSWORD: (&str, &str) = ("RABBITMQ_PASSWORD", "hunter2");

/// Loads a node with these files, whose data directory is `data` and whose volume would be `volume`. `ROOT` in a
/// variable stands for the directory of the files.
fn boot(files: &[(&str, &[u8])], variables: &[(&str, &str)]) -> Result<Configuration, Vec<Problem>> {
    let root = tree(&[files, &[("w.conf", b"".as_slice())]].concat());
    let given = [("RABBITMQ_VOLUME_DIR", "ROOT/volume"), ("WARREN_CONFIG_FILE", "ROOT/w.conf")];
    let read = |name: &str| {
        let (_, value) = given.iter().chain(variables).find(|(known, _)| *known == name)?;
        Some(value.replace("ROOT", root.path().to_str().unwrap()))
    };
    load(&Overrides::default(), &Environment::new(&read))
}

fn user(text: &str, variables: &[(&str, &str)]) -> String {
    let defaults = load_text(text, variables).unwrap().settings.defaults;
    format!("{}:{}", defaults.user, defaults.pass)
}

#[test]
fn the_password_replaces_guest_unless_rabbitmqs_own_settings_say_more() {
    let name = ("RABBITMQ_USERNAME", "app");
    assert_eq!(user("", &[name]), "guest:guest");
    assert_eq!(user("", &[PASSWORD]), "user:hunter2");
    assert_eq!(user("", &[name, PASSWORD]), "app:hunter2");
    assert_eq!(user("default_user = a\ndefault_pass = b", &[name, PASSWORD]), "a:b");
    assert_eq!(user("", &[PASSWORD, ("RABBITMQ_DEFAULT_PASS", "b")]), "guest:b");
}

#[test]
fn an_applications_password_makes_no_account() {
    let application = ("RABBITMQ_USER", "shop");
    assert_eq!(user("", &[application, PASSWORD]), "guest:guest");
    assert_eq!(user("", &[application, PASSWORD, ("RABBITMQ_USERNAME", "app")]), "app:hunter2");
    assert_eq!(user("default_user = a", &[application, PASSWORD]), "a:hunter2");

    let volume: (&str, &[u8]) = ("volume/mnesia/empty", b"");
    assert_eq!(boot(&[volume], &[application, PASSWORD]).unwrap().settings.defaults.user, "user");

    let open = [application, PASSWORD, ("RABBITMQ_MANAGEMENT_ALLOW_WEB_ACCESS", "yes")];
    assert_eq!(load_text("", &open).unwrap().settings.auth.loopback.users, ["guest"]);
}

#[test]
fn a_first_boot_needs_the_password_of_a_named_user() {
    let volume: (&str, &[u8]) = ("volume/mnesia/empty", b"");
    assert!(boot(&[volume], &[("RABBITMQ_USERNAME", "app")]).unwrap_err()[0].text.contains("not assumed"));

    let from_file = [PASSWORD, ("RABBITMQ_PASSWORD_FILE", "ROOT/secret")];
    assert!(boot(&[volume], &from_file).is_err());
    assert_eq!(boot(&[volume, ("secret", b"other\n")], &from_file).unwrap().settings.defaults.pass, "other");
}

#[test]
fn variables_become_keys_and_what_has_no_effect_is_named() {
    let variables = [
        PASSWORD,
        ("RABBITMQ_NODE_PORT_NUMBER", "5673"),
        ("RABBITMQ_VM_MEMORY_HIGH_WATERMARK", "50%"),
        ("RABBITMQ_MANAGEMENT_ALLOW_WEB_ACCESS", "no"),
        ("RABBITMQ_PLUGINS", "rabbitmq_management; rabbitmq_mqtt"),
        ("RABBITMQ_ENABLE_LDAP", "yes"),
        ("RABBITMQ_LDAP_SERVERS", "a,b"),
        ("RABBITMQ_VHOST", "outranked"),
        ("RABBITMQ_FORCE_BOOT", "yes"),
    ];
    let Configuration { settings, warnings, in_force, .. } =
        load_text("default_vhost = own\nauth_ldap.queries.vhost_access = {constant, true}", &variables).unwrap();
    assert_eq!(settings.listeners.amqp()[0].to_string(), "[::]:5673");
    assert!(matches!(settings.alarms.memory, MemoryLimit::Relative(0.5)));
    assert_eq!(settings.auth.loopback.users, ["guest", "user"]);
    assert!(settings.plugins.contains("rabbitmq_mqtt") && in_force["auth_ldap.servers.2"] == "b");
    assert_eq!(settings.defaults.vhost, "own");

    let named: Vec<String> = warnings.iter().map(|warning| warning.origin.to_string()).collect();
    assert_eq!(named, ["$RABBITMQ_VHOST", "$RABBITMQ_FORCE_BOOT"], "{warnings:?}");
    assert!(!format!("{in_force:?}").contains("hunter2"));
}

#[test]
fn a_new_node_takes_the_volume_and_joins_the_named_node() {
    let volume: (&str, &[u8]) = ("volume/mnesia/empty", b"");
    let image = ("RABBITMQ_MNESIA_BASE", "/var/lib/rabbitmq/mnesia");
    let alone = boot(&[volume], &[PASSWORD, image]).unwrap();
    assert!(alone.data_dir.ends_with("volume/mnesia") && alone.node.as_str() == "rabbit@localhost");
    assert_eq!(alone.warnings, []);

    let variables = [
        ("RABBITMQ_NODE_TYPE", "queue-disc"),
        ("RABBITMQ_NODE_NAME", "rabbit@second"),
        ("RABBITMQ_CLUSTER_NODE_NAME", "rabbit@stats"),
        ("RABBITMQ_ERL_COOKIE", "shared"),
    ];
    let second = boot(&[volume], &variables).unwrap();
    assert_eq!((second.node.as_str(), second.secret.as_deref()), ("rabbit@second", Some("shared")));
    assert_eq!(second.settings.cluster.pods[0].node.as_str(), "rabbit@stats");
    assert_eq!(second.warnings, []);
}

#[test]
fn a_node_with_data_keeps_its_name_and_secret() {
    let name = format!("rabbit@{}", crate::config::environment::host_name(false));
    let identity = format!("data/{name}/node.json");
    let marker = format!("data/{name}/{SECRET_MARKER}");
    let variables = [
        ("RABBITMQ_MNESIA_BASE", "ROOT/data"),
        ("RABBITMQ_NODE_NAME", "other@host"),
        ("RABBITMQ_ERL_COOKIE", "shared"),
    ];

    let old = boot(&[(&identity, b""), ("volume/mnesia/empty", b"")], &variables).unwrap();
    assert!(old.data_dir.ends_with("data") && old.node.as_str() == name && old.secret.is_none());

    let marked = boot(&[(&identity, b""), (&marker, b""), ("volume/mnesia/empty", b"")], &variables).unwrap();
    assert_eq!(marked.secret.as_deref(), Some("shared"));
}

#[test]
fn the_node_of_a_volume_outlasts_a_change_of_its_variable() {
    let identity: (&str, &[u8]) = ("volume/mnesia/first@localhost/node.json", b"");
    assert_eq!(boot(&[identity], &[PASSWORD]).unwrap().node.as_str(), "first@localhost");

    let renamed = boot(&[identity], &[PASSWORD, ("RABBITMQ_NODE_NAME", "second@localhost")]).unwrap();
    assert_eq!(renamed.node.as_str(), "first@localhost");
    assert!(renamed.warnings.iter().any(|warning| warning.text.contains("NODE_NAME has no effect")));
}

/// The lines about the HTTP API that variables come to, and the findings. The node's directory has these files.
fn management_lines(files: &[&str], variables: &[(&str, &str)]) -> (String, Findings) {
    let root = tree(&[("mnesia/rabbit@localhost/empty", b"")]);
    for name in files {
        std::fs::write(root.path().join("mnesia/rabbit@localhost").join(name), "").unwrap();
    }
    let given = [PASSWORD, ("RABBITMQ_VOLUME_DIR", root.path().to_str().unwrap())];
    let read = |name: &str| Some(given.iter().chain(variables).find(|(known, _)| *known == name)?.1.to_owned());
    let environment = Environment::new(&read);
    let bitnami = Bitnami::detect(&Overrides::default(), &environment);

    let mut lines = Vec::new();
    let mut findings = Findings::default();
    bitnami.add_lines(&mut lines, &mut findings);
    bitnami.finish(true, &mut findings);
    let lines =
        lines.iter().filter_map(|line| Some(format!("{}={}", line.name().strip_prefix("management.")?, line.value)));
    (lines.collect::<Vec<_>>().join(" "), findings)
}

#[test]
fn certificates_and_aliases_protect_the_http_api_of_a_new_node_and_an_older_one_warns() {
    let variables = [
        ("RABBITMQ_SSL_CACERT_FILE", "ca"),
        ("RABBITMQ_SSL_CERTFILE", "cert"),
        ("RABBITMQ_SSL_KEYFILE", "key"),
        ("RABBITMQ_MANAGER_BIND_IP", "::1"),
    ];
    let protected = "ssl.cacertfile=ca ssl.certfile=cert ssl.keyfile=key ssl.verify=verify_peer \
                     ssl.fail_if_no_peer_cert=true ssl.port=15671 ssl.ip=::1";
    let (lines, findings) = management_lines(&[], &variables);
    assert_eq!(lines, protected);
    assert!(findings.warnings.is_empty() && findings.first_boot.is_empty());
    assert_eq!(management_lines(&["node.json", DEFAULTS_MARKER], &variables).0, protected);

    let (lines, findings) = management_lines(&["node.json"], &variables);
    let named: Vec<String> = findings.warnings.iter().map(|warning| warning.origin.to_string()).collect();
    assert_eq!(lines, "");
    assert_eq!(named, ["$RABBITMQ_SSL_CERTFILE", "$RABBITMQ_MANAGER_BIND_IP", "$RABBITMQ_SSL_CACERT_FILE"]);
}

#[test]
fn half_a_protection_stops_a_new_node() {
    let certificate = ("RABBITMQ_SSL_CERT_FILE", "cert");
    assert_eq!(management_lines(&[], &[certificate]).1.problems.len(), 1);
    assert_eq!(management_lines(&[], &[("RABBITMQ_SSL_KEY_FILE", "key")]).1.first_boot.len(), 1);

    let (lines, findings) = management_lines(&[], &[certificate, ("RABBITMQ_MANAGEMENT_SSL_VERIFY", "verify_none")]);
    assert_eq!(lines, "ssl.verify=verify_none ssl.certfile=cert ssl.port=15671");
    assert!(findings.problems.is_empty());
}

#[test]
fn a_listed_virtual_host_may_have_a_queue_type() {
    let listed = |list: &str| boot(&[], &[PASSWORD, ("WARREN_DATA_DIR", "ROOT"), ("RABBITMQ_VHOSTS", list)]);
    let vhosts = listed("a:stream b").unwrap().bitnami.vhosts;
    assert_eq!(vhosts, [("a".to_owned(), Some(QueueKind::Stream)), ("b".to_owned(), None)]);
    assert_eq!(listed("a:quorom :quorum").unwrap_err().len(), 2);
}

#[test]
fn the_data_directory_of_the_chart_is_a_volume_too() {
    let found = boot(&[("home/mnesia/empty", b"")], &[("RABBITMQ_HOME_DIR", "ROOT/home")]).unwrap();
    assert!(found.data_dir.ends_with("home/mnesia") && found.node.as_str() == "rabbit@localhost");
}
