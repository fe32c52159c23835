//! The command line as scripts see it: exit codes, and what goes to which stream. None of these needs a node.

#![allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads")]

use std::path::Path;

use assert_cmd::Command;

struct Ran {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

fn warren(arguments: &[&str]) -> Ran {
    run(Command::cargo_bin("warren").unwrap().args(arguments))
}

/// Without the machine's own configuration, nodes and secrets.
fn run(command: &mut Command) -> Ran {
    for name in ["NODENAME", "CONFIG_FILE", "CONFIG_FILES", "DATA_DIR", "MNESIA_BASE", "ERLANG_COOKIE", "NODE_PORT"] {
        command.env_remove(format!("WARREN_{name}")).env_remove(format!("RABBITMQ_{name}"));
    }
    let output = command.env("HOME", "/nonexistent").output().unwrap();
    Ran {
        code: output.status.code(),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

fn write(directory: &Path, name: &str, text: &str) -> String {
    let path = directory.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn an_unknown_column_is_a_usage_error_that_names_it() {
    let ran = warren(&["ctl", "list_queues", "bogus"]);
    assert_eq!(ran.code, Some(64));
    assert!(ran.stderr.contains("bogus"), "{}", ran.stderr);
    assert_eq!(ran.stdout, "");
}

#[test]
fn a_mistyped_verb_gets_a_suggestion() {
    let ran = warren(&["ctl", "list_queuess"]);
    assert_eq!(ran.code, Some(64));
    assert!(ran.stderr.contains("list_queues"), "{}", ran.stderr);
}

#[test]
fn an_unknown_command_points_to_the_help_of_its_tool() {
    for (arguments, help) in [
        (&["ctl", "xyzzy"][..], "`warren ctl help`"),
        (&["queues", "rebalanse"], "`warren queues help`"),
        (&["status"], "`warren help`"),
    ] {
        let ran = warren(arguments);
        assert_eq!(ran.code, Some(64));
        assert!(ran.stderr.contains(help), "{}", ran.stderr);
    }
}

#[test]
fn wrong_options_formatters_and_counts_are_usage_errors() {
    for arguments in [
        &["ctl"][..],
        &["ctl", "list_queues", "--nope"],
        &["ctl", "list_queues", "--formatter", "erlang"],
        &["ctl", "list_users", "--online"],
        &["ctl", "delete_user"],
        &["ctl", "delete_user", "a", "b"],
        &["ctl", "status", "-t", "soon"],
        &["ctl", "eval", "1."],
        &["queues", "list_users"],
        &["nonsense"],
        &["perf", "amqp091", "--nope"],
        &["perf", "amqp091", "--queues", "0"],
        &["server", "--nope"],
    ] {
        let ran = warren(arguments);
        assert_eq!(ran.code, Some(64), "{arguments:?}: {}", ran.stderr);
        assert!(!ran.stderr.is_empty(), "{arguments:?}");
    }
}

#[cfg(not(feature = "unsafe-test"))]
#[test]
fn switches_that_break_promises_are_unknown_to_an_ordinary_build() {
    for switch in [
        "--unsafe-no-fsync",
        "--unsafe-confirm-on-append",
        "--unsafe-skip-hardstate",
        "--unsafe-local-reads",
        "--unsafe-minority-writes",
    ] {
        let ran = warren(&["server", switch]);
        assert_eq!(ran.code, Some(64), "{switch}: {}", ran.stderr);
        assert!(ran.stderr.contains(&format!("unexpected argument '{switch}'")), "{}", ran.stderr);
    }
    assert!(!warren(&["server", "--help"]).stdout.contains("unsafe"));
}

#[test]
fn help_and_versions_succeed() {
    for arguments in
        [&["--help"][..], &["ctl", "--help"], &["ctl", "help"], &["ctl", "list_queues", "--help"], &["--version"]]
    {
        let ran = warren(arguments);
        assert_eq!(ran.code, Some(0), "{arguments:?}: {}", ran.stderr);
        assert!(!ran.stdout.is_empty(), "{arguments:?}");
    }
    for asked in ["version", "--version"] {
        assert_eq!(warren(&["ctl", asked]).stdout, "4.3.0\n");
    }
}

/// Runs it with a reader that leaves before anything is printed.
fn without_a_reader(arguments: &[&str]) -> Ran {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let errors = writer.try_clone().unwrap();
    let mut command = std::process::Command::new(assert_cmd::cargo::cargo_bin("warren"));
    let mut child = command
        .args(arguments)
        .env("HOME", "/nonexistent")
        .stdin(std::process::Stdio::null())
        .stdout(writer)
        .stderr(errors)
        .spawn()
        .unwrap();
    Ran { code: child.wait().unwrap().code(), stdout: String::new(), stderr: String::new() }
}

#[test]
fn a_reader_that_leaves_early_is_no_error() {
    for (arguments, code) in [
        (&["ctl", "--help"][..], 0),
        (&["ctl", "help", "list_queues"], 0),
        (&["ctl", "version"], 0),
        (&["--help"], 0),
        (&["ctl", "rename_cluster_node", "a", "b"], 0),
        (&["ctl"], 64),
        (&["ctl", "no_such_verb"], 64),
        (&["ctl", "--data-dir", "/nonexistent", "-n", "no@localhost", "list_queues"], 69),
    ] {
        assert_eq!(without_a_reader(arguments).code, Some(code), "{arguments:?}");
    }
}

#[test]
fn a_password_is_hashed_with_a_new_salt_each_time() {
    let hashed = || warren(&["ctl", "-s", "hash_password", "secret"]);
    let first = hashed();
    let second = hashed();
    assert_eq!(first.code, Some(0), "{}", first.stderr);
    // Salt of 16 bytes and a PBKDF2 key of 32, in base64.
    assert_eq!(first.stdout.trim().len(), 64, "{}", first.stdout);
    assert_ne!(first.stdout, second.stdout);
    let mut command = Command::cargo_bin("warren").unwrap();
    let read = run(command.args(["ctl", "-s", "hash_password"]).write_stdin("secret\n"));
    assert_eq!((read.code, read.stdout.trim().len()), (Some(0), 64), "{}", read.stderr);
    assert_eq!(warren(&["ctl", "hash_password", "x", "--hashing-algorithm", "sha1"]).code, Some(65));
    let mut command = Command::cargo_bin("warren").unwrap();
    assert_eq!(run(command.args(["ctl", "hash_password"]).write_stdin("")).code, Some(65));
}

#[test]
fn validation_checks_the_arguments_and_asks_nobody() {
    assert_eq!(warren(&["ctl", "--validate", "delete_user", "a"]).code, Some(0));
    assert_eq!(warren(&["ctl", "--validate", "delete_user"]).code, Some(64));
}

#[test]
fn a_node_that_is_not_there_is_unavailable() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().to_str().unwrap();
    for arguments in [
        &["ctl", "--data-dir", data, "-n", "no@localhost", "status"][..],
        &["ctl", "--data-dir", data, "-n", "no@localhost", "--address", "127.0.0.1:1", "--erlang-cookie", "x", "ping"],
        &["ctl", "--data-dir", data, "-n", "no@localhost", "join_cluster", "--disc", "w1@localhost"],
    ] {
        let ran = warren(arguments);
        assert_eq!(ran.code, Some(69), "{arguments:?}: {}", ran.stderr);
        assert!(ran.stderr.contains("no@localhost"), "{}", ran.stderr);
    }
    let ran = warren(&["ctl", "--data-dir", data, "-n", "no@localhost", "await_startup", "-t", "1"]);
    assert_eq!(ran.code, Some(75), "{}", ran.stderr);
}

#[test]
fn an_empty_password_from_standard_input_is_refused() {
    let mut command = Command::cargo_bin("warren").unwrap();
    let ran = run(command.args(["ctl", "add_user", "bob"]).write_stdin(""));
    assert_eq!(ran.code, Some(65));
    assert_eq!(warren(&["ctl", "add_user", "", "x"]).code, Some(65));
}

#[test]
fn check_config_lists_every_problem_with_its_line() {
    let directory = tempfile::tempdir().unwrap();
    let file = write(
        directory.path(),
        "bad.conf",
        "unknown_key = 1\nmax_message_size = 10XB\nssl_options.certfile = /none.pem\n",
    );
    let ran = warren(&["ctl", "check_config", &file]);
    assert_eq!(ran.code, Some(78));
    for expected in ["bad.conf:1:", "unknown_key", "bad.conf:2:", "10XB", "bad.conf:3:", "none.pem"] {
        assert!(ran.stderr.contains(expected), "{expected}: {}", ran.stderr);
    }
    let file = write(directory.path(), "good.conf", "heartbeat = 30\nbackground_gc_target_interval = 60\n");
    let ran = warren(&["ctl", "check_config", &file]);
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
    assert!(ran.stderr.contains("background_gc_target_interval"), "{}", ran.stderr);
    let server =
        warren(&["server", "--config", "/no/such/file.conf", "--data-dir", directory.path().to_str().unwrap()]);
    assert_eq!(server.code, Some(78), "{}", server.stderr);
}

#[test]
fn deprecated_verbs_do_nothing_successfully() {
    let ran = warren(&["ctl", "rename_cluster_node", "a", "b"]);
    assert_eq!(ran.code, Some(0));
    assert!(ran.stdout.contains("DEPRECATED"), "{}", ran.stdout);
    assert_eq!(warren(&["ctl", "rename_cluster_node", "a"]).code, Some(64));
    // It stands in hooks of containers.
    let ran = warren(&["ctl", "force_boot"]);
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
    assert!(ran.stdout.contains("DEPRECATED"), "{}", ran.stdout);
}

#[test]
fn a_node_is_waited_for_by_its_pid_file_or_its_process() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("w.pid");
    let wait = |arguments: &[&str]| {
        let data = directory.path().to_str().unwrap();
        let ran = warren(&[&["ctl", "--data-dir", data, "-n", "no@localhost", "wait", "-t", "1"], arguments].concat());
        (ran.code, ran.stderr)
    };
    let mut ended = std::process::Command::new("true").spawn().unwrap();
    ended.wait().unwrap();
    let ended = ended.id().to_string();
    assert_eq!(wait(&[]).0, Some(64));
    assert_eq!(wait(&[file.to_str().unwrap(), "--pid", "1"]).0, Some(64));
    assert_eq!(wait(&["--pid", &ended]).0, Some(70));
    assert_eq!(wait(&["--pid", "x"]).0, Some(65));
    for (text, why) in
        [(None, "cannot read"), (Some("-5"), "not a process id"), (Some(ended.as_str()), "is not running")]
    {
        text.into_iter().for_each(|text| std::fs::write(&file, text).unwrap());
        let (code, stderr) = wait(&[file.to_str().unwrap()]);
        assert!(code == Some(75) && stderr.contains(why), "{why}: {stderr}");
    }
}

#[test]
fn a_link_named_rabbitmqctl_is_that_tool() {
    let directory = tempfile::tempdir().unwrap();
    let link = directory.path().join("rabbitmqctl");
    std::os::unix::fs::symlink(assert_cmd::cargo::cargo_bin("warren"), &link).unwrap();
    let ran = run(Command::new(&link).args(["rename_cluster_node", "a", "b"]));
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
    assert!(ran.stdout.contains("DEPRECATED"), "{}", ran.stdout);
}

#[test]
fn banners_stay_out_of_machine_formats() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().to_str().unwrap();
    let base = ["ctl", "--data-dir", data, "-n", "no@localhost", "list_queues"];
    let plain = warren(&base);
    assert!(
        plain.stdout.starts_with("Timeout: 60.0 seconds ...\nListing queues for vhost / ...\n"),
        "{}",
        plain.stdout
    );
    for extra in [&["-q"][..], &["-s"], &["--formatter", "csv"], &["--formatter", "json_stream"]] {
        let arguments: Vec<&str> = base.iter().chain(extra).copied().collect();
        assert_eq!(warren(&arguments).stdout, "", "{extra:?}");
    }
}

#[test]
fn verbs_that_begin_so_are_listed_for_shells() {
    let ran = warren(&["ctl", "autocomplete", "list_user"]);
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
    assert_eq!(ran.stdout, "list_user_limits\nlist_user_permissions\nlist_user_topic_permissions\nlist_users\n");
    assert!(warren(&["ctl", "autocomplete"]).stdout.contains("import_definitions\n"));
    assert_eq!(warren(&["ctl", "autocomplete", "--", "--formatt"]).stdout, "--formatter\n");
    assert!(!warren(&["ctl", "autocomplete"]).stdout.contains("eval_file"));
}

#[test]
fn a_dry_run_needs_a_node_and_a_command_that_has_one() {
    let directory = tempfile::tempdir().unwrap();
    let absent = ["ctl", "--data-dir", directory.path().to_str().unwrap(), "-n", "no@localhost"];
    for option in ["--dry-run", "--preview"] {
        assert_eq!(warren(&[&absent[..], &["delete_user", "nobody", option]].concat()).code, Some(69));
        assert_eq!(warren(&[&absent[..], &["stop_app", option]].concat()).code, Some(64));
    }
}

#[test]
fn values_of_configuration_files_are_encrypted_and_read_with_the_passphrase() {
    let directory = tempfile::tempdir().unwrap();
    let encrypted = warren(&["ctl", "-s", "encrypt_conf_value", "wonderland", "key"]);
    assert_eq!(encrypted.code, Some(0), "{}", encrypted.stderr);
    let encrypted = encrypted.stdout.trim().to_owned();
    assert!(encrypted.starts_with("encrypted:v2:") && !encrypted.contains("wonderland"), "{encrypted}");
    assert_eq!(warren(&["ctl", "-s", "decrypt_conf_value", &encrypted, "key"]).stdout, "wonderland\n");
    assert_eq!(warren(&["ctl", "-s", "decrypt_conf_value", &encrypted, "other"]).code, Some(65));
    let as_rabbitmq =
        warren(&["ctl", "-s", "encrypt_conf_value", "wonderland", "key", "--cipher", "aes_128_cbc"]).stdout;
    assert!(!as_rabbitmq.contains("v2:"), "{as_rabbitmq}");
    assert_eq!(warren(&["ctl", "-s", "decrypt_conf_value", as_rabbitmq.trim(), "key"]).stdout, "wonderland\n");
    let encoded = warren(&["ctl", "-s", "encode", "<<\"guest\">>", "key"]).stdout;
    assert_eq!(warren(&["ctl", "-s", "decode", encoded.trim(), "key"]).stdout, "<<\"guest\">>\n");
    for (lines, code) in [
        (format!("default_pass = {encrypted}\nconfig_entry_decoder.passphrase = key\n"), 0),
        (format!("default_pass = {encrypted}\nconfig_entry_decoder.passphrase = other\n"), 78),
        (format!("default_pass = {encrypted}\n"), 78),
    ] {
        let file = write(directory.path(), "w.conf", &lines);
        let ran = warren(&["ctl", "check_config", &file]);
        assert_eq!(ran.code, Some(code), "{lines}: {}", ran.stderr);
        assert!(!ran.stderr.contains("wonderland") && !ran.stdout.contains("wonderland"));
    }
    assert_eq!(warren(&["ctl", "encode", "x", "key", "--cipher", "rot13"]).code, Some(64));
    assert_eq!(warren(&["ctl", "encode", "x", "key", "--iterations", "many"]).code, Some(64));
}

#[test]
fn definitions_that_cannot_be_read_are_bad_data() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    let data = format!("--data-dir={path}");
    for arguments in [
        &["ctl", "import_definitions", "/nonexistent.json", &data][..],
        &["ctl", "import_definitions", path, &data],
        &["ctl", "export_definitions", path, &data],
    ] {
        assert_eq!(warren(arguments).code, Some(65), "{arguments:?}");
    }
    assert_eq!(warren(&["ctl", "export_definitions", "-", "--format", "erlang"]).code, Some(64));
    assert_eq!(warren(&["ctl", "export_definitions"]).code, Some(64));
}

#[test]
fn check_config_prints_what_erlang_terms_are_read_as() {
    let directory = tempfile::tempdir().unwrap();
    let file = write(directory.path(), "advanced.config", "[{rabbit, [\n{tcp_listeners, []},\n{delegate_count, 4}]}].");
    let ran = warren(&["ctl", "check_config", &file]);
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
    assert!(ran.stdout.ends_with(&format!("\nlisteners.tcp = none  # {file}:2\n")), "{}", ran.stdout);
    assert!(ran.stderr.contains(&format!("{file}:3: rabbit.delegate_count has no effect")), "{}", ran.stderr);
}

#[test]
fn a_first_boot_on_the_data_of_rabbitmq_is_refused_and_changes_nothing() {
    for (place, file, command) in [
        ("w@localhost", "schema.DAT", "warren migrate mnesia"),
        ("mnesia/rabbit@old", "rabbit_serial", "warren migrate definitions"),
        ("", "schema.DAT", "warren migrate mnesia"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let config =
            write(directory.path(), "w.conf", "listeners.tcp = none\npeer.ip = 127.0.0.1\nmanagement.tcp.port = none");
        let data = directory.path().join("data");
        std::fs::create_dir_all(data.join(place)).unwrap();
        write(&data.join(place), file, "");
        let mut server = Command::cargo_bin("warren").unwrap();
        server.args(["server", "--config", &config, "--node", "w@localhost", "--data-dir"]).arg(&data);
        let ran = run(server.timeout(std::time::Duration::from_secs(60)));
        assert_eq!(ran.code, Some(78), "{}", ran.stderr);
        assert!(ran.stderr.contains(command), "{}", ran.stderr);
        assert_eq!([&data, &data.join(place)].map(|dir| dir.read_dir().unwrap().count()), [1, 1]);
    }
}

#[test]
fn a_file_with_wrong_definitions_keeps_a_node_from_starting_and_leaves_nothing_behind() {
    let directory = tempfile::tempdir().unwrap();
    let definitions = write(directory.path(), "definitions.json", "{\"users\": [");
    let text =
        format!("load_definitions = {definitions}\nlisteners.tcp = none\npeer.ip = 127.0.0.1\npeer.port = 25999\n");
    let config = write(directory.path(), "w.conf", &text);
    let data = directory.path().join("data");
    let ran = warren(&["server", "--config", &config, "--data-dir", data.to_str().unwrap(), "--node", "w@localhost"]);
    assert_eq!(ran.code, Some(78), "{}{}", ran.stdout, ran.stderr);
    assert!(ran.stdout.contains("definitions.json"), "{}", ran.stdout);
    assert!(!data.join("w@localhost/metadata").exists());

    let config = write(directory.path(), "x.conf", "load_definitions = /nonexistent.json\n");
    assert_eq!(warren(&["ctl", "check_config", &config]).code, Some(78));
}

#[test]
fn each_name_of_the_binary_is_the_tool_of_that_name() {
    let directory = tempfile::tempdir().unwrap();
    let binary = assert_cmd::cargo::cargo_bin("warren");
    for (name, verb, other) in [
        ("rabbitmqctl", "list_users", "nonsense"),
        ("rabbitmq-diagnostics", "ping", "add_user"),
        ("rabbitmq-diagnostics", "list_queues", "purge_queue"),
        ("rabbitmq-queues", "quorum_status", "list_users"),
        ("rabbitmq-upgrade", "help", "list_users"),
    ] {
        let link = directory.path().join(name);
        if !link.exists() {
            std::os::unix::fs::symlink(&binary, &link).unwrap();
        }
        assert_eq!(run(Command::new(&link).args([verb, "--help"])).code, Some(0), "{name} {verb}");
        assert_eq!(run(Command::new(&link).args([other, "--help"])).code, Some(64), "{name} {other}");
    }
}

#[test]
fn help_for_a_tool_is_that_tools_own() {
    assert!(warren(&["help", "ctl"]).stdout.contains("list_queues"));
    assert!(warren(&["help", "plugins"]).stdout.contains("disable"));
    assert_eq!(warren(&["help", "ctl", "add_user"]).stdout, warren(&["ctl", "help", "add_user"]).stdout);
}

#[test]
fn help_names_the_tool_that_was_called_and_the_global_options() {
    for tool in ["streams", "queues", "ctl"] {
        let usage = format!("Usage: warren {tool} [");
        assert!(warren(&[tool, "help"]).stdout.starts_with(&usage), "{tool}");
        assert!(warren(&[tool, "shrink"]).stderr.contains(&usage), "{tool}");
        let help = warren(&[tool, "help", "shrink"]).stdout;
        assert!(help.starts_with(&usage), "{help}");
        assert!(["--formatter", "--dry-run", "--vhost", "--data-dir"].iter().all(|name| help.contains(name)), "{help}");
    }
}

#[test]
fn a_command_without_its_tool_is_suggested_with_it() {
    for (word, expected) in [("status", "'warren ctl status'"), ("sever", "'server'")] {
        let ran = warren(&[word]);
        assert_eq!(ran.code, Some(64));
        assert!(ran.stderr.contains(expected), "{}", ran.stderr);
    }
}

#[test]
fn validation_checks_values_without_a_node() {
    for (command, good, bad) in [
        ("set_policy p .*", r#"{"max-length": 1}"#, "{"),
        ("set_policy p .*", r#"{"ha-mode": "all"}"#, r#"{"max-lenght": 1}"#),
        ("set_operator_policy p .*", r#"{"max-length": 1}"#, r#"{"dead-letter-exchange": "x"}"#),
        ("set_parameter federation-upstream east", r#"{"uri": "amqp://"}"#, "{"),
        ("set_global_parameter owner", "1", "{"),
        ("set_vhost_limits", r#"{"max-queues": 1}"#, r#"{"max-channels": 1}"#),
        ("set_user_limits ada", r#"{"max-channels": 1}"#, r#"{"max-queues": 1}"#),
        ("set_permissions ada .* .*", ".*", "("),
        ("set_disk_free_limit", "1GB", "plenty"),
    ] {
        let words: Vec<&str> = ["ctl", "--validate"].into_iter().chain(command.split(' ')).collect();
        let passes = |value: &str| warren(&[&words[..], &[value]].concat()).code == Some(0);
        assert_eq!([passes(good), passes(bad)], [true, false], "{command}");
    }
}

#[test]
fn validation_of_an_import_refuses_what_no_cluster_would_take() {
    let directory = tempfile::tempdir().unwrap();
    for (text, code) in [
        (r#"{"queues": ["#, 65),
        (r#"{"queues": [{"vhost": "shop", "name": "q", "arguments": {"x-message-ttl": "soon"}}]}"#, 69),
        (r#"{"queues": [{"vhost": "shop", "name": "q", "durable": false}]}"#, 0),
        (r#"{"permissions": [{"vhost": "shop", "user": "ada"}]}"#, 0),
    ] {
        let ran = warren(&["ctl", "import_definitions", &write(directory.path(), "d.json", text), "--validate"]);
        assert_eq!(ran.code, Some(code), "{text}: {}", ran.stderr);
    }
}
