//! Checks that apply only to a node without data.

use std::cmp::Reverse;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use warren_broker::WeakPassword;

use crate::config::Configuration;
use crate::config::bitnami::{DEFAULTS_MARKER, SECRET_MARKER};
use crate::config::settings::NodeName;
use crate::data_dir::{admin_socket, connect, has_node, holder, node_dir};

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
    /// It would come up empty beside the data that it had under another host name.
    #[error(
        "{node} has no data, but {} holds that of {former}; nothing was changed. To use that data, restore the host name \
         or set WARREN_NODENAME={former}. To start empty, move that directory away, or set another WARREN_DATA_DIR{}",
        .dir.display(),
        older_names(.older)
    )]
    Renamed {
        /// The node's present name.
        node: NodeName,
        /// The name that was used last.
        former: NodeName,
        /// The directory of that data.
        dir: PathBuf,
        /// The other former names with data, the latest first.
        older: Vec<NodeName>,
    },
}

fn older_names(older: &[NodeName]) -> String {
    let named: Vec<&str> = older.iter().take(MAX_NAMED).map(NodeName::as_str).collect();
    match older.len() {
        0 => String::new(),
        count => format!(
            ". The directories of {count} more host names were written earlier, and must move too for an empty start: {}",
            named.join(", ")
        ),
    }
}

/// Checks that a node which has never booted takes the place neither of RabbitMQ's, nor of itself under another host
/// name. Only reads.
pub fn check_directory(configuration: &Configuration) -> Result<(), FirstBootError> {
    let Configuration { data_dir, node, rabbitmq_data_dir, .. } = configuration;
    let own = node_dir(data_dir, node);
    if has_node(&own) {
        return Ok(());
    }
    check_name(configuration)?;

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

/// Checks that a node without data has none under another host name.
pub fn check_name(configuration: &Configuration) -> Result<(), FirstBootError> {
    let Configuration { data_dir, node, .. } = configuration;
    if has_node(&node_dir(data_dir, node)) {
        return Ok(());
    }

    // Under 0.9, each new container left a directory of its own. Only the latest has the data that clients last saw.
    let mut names: Vec<NodeName> =
        stopped_neighbours(configuration).filter(|other| other.prefix() == node.prefix()).collect();
    names.sort_by_cached_key(|name| Reverse(last_written(&node_dir(data_dir, name))));
    let Some((former, older)) = names.split_first() else { return Ok(()) };
    Err(FirstBootError::Renamed {
        node: node.clone(),
        former: former.clone(),
        dir: node_dir(data_dir, former),
        older: older.to_vec(),
    })
}

/// When an entry of a node's directory last changed.
fn last_written(dir: &Path) -> Option<SystemTime> {
    dir.read_dir().ok()?.flatten().filter_map(|entry| entry.metadata().ok()?.modified().ok()).max()
}

/// The other nodes with data in the data directory, except those that evidently share it on purpose: nodes that run,
/// and nodes that the list of peers names together with this one.
fn stopped_neighbours(
    Configuration { data_dir, node, settings, .. }: &Configuration,
) -> impl Iterator<Item = NodeName> {
    let is_listed = |name: &NodeName| settings.cluster.seeds.iter().any(|seed| seed.node == *name);
    // A node that is still booting has its lock, but no socket yet.
    let runs = |dir: &Path| {
        connect(&admin_socket::find(dir)).is_ok() || dir.canonicalize().is_ok_and(|dir| holder(&dir).is_some())
    };

    let entries = data_dir.read_dir().into_iter().flatten().flatten().take(MAX_ENTRIES);
    entries
        .filter(move |entry| entry.path().join("node.json").is_file() && !runs(&entry.path()))
        .filter_map(|entry| NodeName::parse(entry.file_name().to_str()?, "").ok())
        .filter(move |other| !(is_listed(node) && is_listed(other)))
}

/// Warns if this node has no data while the data directory holds that of a stopped node with another name. The operator
/// may have changed the node's name by mistake. The node starts anyway, since it may be a second node on this host.
pub fn report_other_names(configuration: &Configuration) {
    let Configuration { data_dir, node, .. } = configuration;
    if has_node(&node_dir(data_dir, node)) {
        return;
    }

    let others: Vec<String> = stopped_neighbours(configuration).take(MAX_NAMED).map(|name| name.to_string()).collect();
    if !others.is_empty() {
        tracing::warn!(
            %node,
            others = others.join(", "),
            "starting empty beside another node's data; to use that, restore the NODENAME"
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
