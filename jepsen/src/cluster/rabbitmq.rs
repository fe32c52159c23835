//! How a RabbitMQ node is configured, started and asked. It needs a network namespace, in which it has its own epmd.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::{Node, REMOTE_GUEST, Settings};

/// Added to the time limit of a start or a command, each of which boots an Erlang runtime.
pub(super) const BOOT_ALLOWANCE: Duration = Duration::from_secs(120);
/// Nodes share the host's cores, so idle schedulers must not spin.
const NO_BUSY_WAIT: &str = "+sbwt none +sbwtdcpu none +sbwtdio none";

/// Writes a node's configuration and cookie into its directory.
pub(super) fn lay_out(directory: &Path, members: &[String], settings: &Settings) -> io::Result<()> {
    let mut configuration = fs::File::create(directory.join("rabbitmq.conf"))?;
    writeln!(configuration, "{REMOTE_GUEST}")?;
    writeln!(configuration, "cluster_formation.peer_discovery_backend = classic_config")?;
    for (number, name) in (1..).zip(members) {
        writeln!(configuration, "cluster_formation.classic_config.nodes.{number} = {name}")?;
    }
    for line in &settings.lines {
        writeln!(configuration, "{line}")?;
    }

    fs::write(directory.join("advanced.config"), "[].\n")?;
    fs::write(directory.join("enabled_plugins"), "[].\n")?;
    let cookie = directory.join("home/.erlang.cookie");
    OpenOptions::new().write(true).create_new(true).mode(0o400).open(cookie)?.write_all(settings.secret.as_bytes())
}

/// Points the server or a tool at the node's own files, and away from those under `/etc` and `/var`.
pub(super) fn set_environment(node: &Node, command: &mut Command) {
    let directory = node.directory();
    command
        .env("RABBITMQ_NODENAME", node.name())
        .env("RABBITMQ_USE_LONGNAME", "true")
        .env("RABBITMQ_CONF_ENV_FILE", "/dev/null")
        .env("RABBITMQ_CONFIG_FILE", directory.join("rabbitmq.conf"))
        .env("RABBITMQ_CONFIG_FILES", directory.join("conf.d/*.conf"))
        .env("RABBITMQ_ADVANCED_CONFIG_FILE", directory.join("advanced.config"))
        .env("RABBITMQ_ENABLED_PLUGINS_FILE", directory.join("enabled_plugins"))
        .env("RABBITMQ_MNESIA_BASE", node.disk.directory())
        .env("RABBITMQ_LOG_BASE", directory)
        .env("RABBITMQ_LOGS", "-")
        .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", NO_BUSY_WAIT)
        .env("RABBITMQ_CTL_ERL_ARGS", NO_BUSY_WAIT)
        .env("LC_ALL", "C.UTF-8");
    // With this the script replaces itself with the runtime, so that signals reach the node and not a shell.
    command.env("RUNNING_UNDER_SYSTEMD", "true");
}

/// The script that corresponds to `warren TOOL`.
pub(super) fn script(tool: &str) -> String {
    if tool == "ctl" { "rabbitmqctl".to_owned() } else { format!("rabbitmq-{tool}") }
}

/// The product's name, with the version of the `rabbit` application that belongs to this `rabbitmq-server`.
pub(super) fn version(server: &Path) -> String {
    let applications = fs::read_dir(server.with_file_name("../plugins")).into_iter().flatten().flatten();
    applications
        .filter_map(|entry| entry.file_name().into_string().ok())
        .find_map(|name| Some(format!("RabbitMQ {}", name.strip_prefix("rabbit-")?)))
        .unwrap_or_else(|| "RabbitMQ".to_owned())
}
