//! Checks that apply only to a node without data.

use std::io;
use std::path::{Path, PathBuf};

use warren_broker::WeakPassword;

use crate::config::Configuration;
use crate::config::bitnami::{DEFAULTS_MARKER, SECRET_MARKER};
use crate::data_dir::{connect, has_node, node_dir};

/// Each of these is only in the directory of a RabbitMQ node.
const RABBITMQ_FILES: [&str; 5] = ["schema.DAT", "rabbit_serial", "msg_stores", "coordination", "cluster_nodes.config"];
/// Entries of one directory that are searched for RabbitMQ's nodes.
const MAX_ENTRIES: usize = 10_000;
/// Other nodes that a warning names.
const MAX_NAMED: usize = 10;

/// Why a blank node must not start.
#[derive(Debug, thiserror::Error)]
pub enum FirstBootError {
    /// It had data before.
    #[error("the node has lost its data, and prevent_startup_if_node_was_reset is set: restore it, or delete {}", .0.display())]
    WasReset(PathBuf),
    /// It could create an administrator with a password that nobody chose.
    #[error("the default user `{0}` has no password: set default_pass or RABBITMQ_DEFAULT_PASS")]
    NoDefaultPassword(String),
    /// It could create a user that the credential validator rejects.
    #[error("default_pass: {0}")]
    DefaultPassword(#[from] WeakPassword),
    /// It would come up empty, with the default user, in the place of a RabbitMQ node.
    #[error(
        "{} holds the data of RabbitMQ, which Warren does not open; nothing was changed. {} Give Warren a directory of its \
         own with WARREN_DATA_DIR",
        .0.display(),
        migration(.0)
    )]
    RabbitMqData(PathBuf),
}

/// Checks that a node which has never booted does not take the place of RabbitMQ's. Only reads.
pub fn check_directory(configuration: &Configuration) -> Result<(), FirstBootError> {
    let Configuration { data_dir, node, rabbitmq_data_dir, .. } = configuration;
    let own = node_dir(data_dir, node);
    if has_node(&own) {
        return Ok(());
    }
    // Search the directories of all node names. A new container has another host name, and so another node name, than
    // the container that wrote the volume.
    let bases = [data_dir].into_iter().chain(rabbitmq_data_dir).flat_map(|base| [base.clone(), base.join("mnesia")]);
    let others = bases.flat_map(|base| {
        let entries = base.read_dir().into_iter().flatten().flatten().take(MAX_ENTRIES);
        entries.map(|entry| entry.path()).chain([base])
    });
    let is_rabbitmq = |dir: &PathBuf| RABBITMQ_FILES.iter().any(|name| dir.join(name).exists()) && !has_node(dir);
    [own].into_iter().chain(others).find(is_rabbitmq).map_or(Ok(()), |dir| Err(FirstBootError::RabbitMqData(dir)))
}

/// Warns if a node that has never booted may be meant to be another, as in a container with a new host name.
pub fn report_other_names(Configuration { data_dir, node, settings, .. }: &Configuration) {
    if has_node(&node_dir(data_dir, node)) {
        return;
    }

    // Nodes that run, or that are listed as peers, share the directory on purpose.
    let is_stopped =
        |dir: &Path| dir.join("node.json").is_file() && connect(&crate::data_dir::admin_socket::find(dir)).is_err();
    let entries = data_dir.read_dir().into_iter().flatten().flatten().take(MAX_ENTRIES);
    let others: Vec<String> = entries
        .filter(|entry| is_stopped(&entry.path()))
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| settings.cluster.seeds.iter().all(|seed| seed.node.as_str() != name))
        .take(MAX_NAMED)
        .collect();
    if !others.is_empty() {
        tracing::warn!(
            %node,
            others = others.join(", "),
            "starting empty beside another node's data; to use that, restore the host name or the NODENAME"
        );
    }
}

/// Only Mnesia's tables can be read without RabbitMQ.
fn migration(dir: &Path) -> String {
    let messages = "to move messages too, start RabbitMQ on it and run `warren migrate cutover`.";
    match dir.join("schema.DAT").exists() {
        true => format!("`warren migrate mnesia {} --out definitions.json` reads its definitions; {messages}", dir.display()),
        false => "Start RabbitMQ on it and run `warren migrate definitions`, or `warren migrate cutover` to move messages too.".to_owned(),
    }
}

/// Checks that a blank node may start.
pub fn check(configuration: &Configuration) -> Result<(), FirstBootError> {
    let settings = &configuration.settings;
    if let Some(marker) = marker(configuration).filter(|marker| marker.exists()) {
        return Err(FirstBootError::WasReset(marker));
    }
    if settings.definitions.paths.is_empty() {
        // A node that waits for another one to form the cluster never creates the default user.
        let only_joins = settings.cluster.pods.first().is_some_and(|seed| seed.node != configuration.node);
        if settings.defaults.user != "guest" && !configuration.has_default_pass && !only_joins {
            return Err(FirstBootError::NoDefaultPassword(settings.defaults.user.clone()));
        }
        settings.passwords.check(&settings.defaults.pass)?;
    }
    Ok(())
}

/// Records what the node takes from Bitnami's variables, before it has data: one with data ignores that otherwise.
pub fn note_bitnami(Configuration { data_dir, node, bitnami, .. }: &Configuration) -> io::Result<()> {
    let own = node_dir(data_dir, node);
    for (applies, marker) in [(bitnami.has_secret, SECRET_MARKER), (bitnami.has_defaults, DEFAULTS_MARKER)] {
        if applies && !has_node(&own) {
            std::fs::File::create(own.join(marker))?.sync_all()?;
        }
    }
    Ok(())
}

/// Records that the node has data.
pub fn complete(configuration: &Configuration) -> io::Result<()> {
    marker(configuration).map_or(Ok(()), |marker| std::fs::File::create(marker)?.sync_all())
}

/// Beside the node's directory, so that it outlives it.
fn marker(Configuration { data_dir, node, settings, .. }: &Configuration) -> Option<PathBuf> {
    settings.prevent_startup_if_reset.then(|| data_dir.join(format!("{node}.initialized")))
}
