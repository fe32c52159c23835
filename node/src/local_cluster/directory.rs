//! The directory of a local cluster, and how other commands find its nodes.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::MAX_NODES;
use crate::config::environment;
use crate::config::settings::NodeName;
use crate::data_dir;

/// Holds the nodes' configuration, logs and data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory(PathBuf);

impl Directory {
    /// The given one, else `$WARREN_RUN_DIR`, else `./run`.
    pub fn new(given: Option<PathBuf>) -> io::Result<Self> {
        let path = given.or_else(|| environment::process("WARREN_RUN_DIR").map(PathBuf::from));
        std::path::absolute(path.unwrap_or_else(|| "run".into())).map(Directory)
    }

    /// The default one, if it holds a cluster of this user. Commands carry passwords, so they must not go to a socket
    /// that somebody else left in a shared working directory.
    pub fn nearby() -> Option<Self> {
        let directory = Directory::new(None).ok()?;
        let is_own = directory.data().metadata().ok()?.uid() == rustix::process::geteuid().as_raw();
        (is_own && directory.configuration("w1").exists()).then_some(directory)
    }

    /// The one whose nodes have this data directory.
    pub fn of_data(data_dir: &Path) -> Option<Self> {
        let directory = Directory(data_dir.parent()?.to_owned());
        (directory.data() == data_dir && directory.configuration("w1").exists()).then_some(directory)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The data directory that all nodes share.
    pub fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    /// The node that `w2` or `w2@localhost` names, if it was ever started here.
    pub fn node(&self, name: &str) -> Option<NodeName> {
        let node = NodeName::parse(name, "localhost").ok()?;
        self.configuration(node.as_str().strip_suffix("@localhost")?).exists().then_some(node)
    }

    /// The first node whose process is running.
    pub fn running_node(&self) -> Option<NodeName> {
        let mut nodes = (1..=MAX_NODES).filter_map(|number| self.node(&format!("w{number}")));
        nodes.find(|node| data_dir::connect(&data_dir::admin_socket(&self.data(), node)).is_ok())
    }

    /// The data of the node with this short name, such as `w2`.
    pub fn node_data(&self, name: &str) -> PathBuf {
        self.data().join(format!("{name}@localhost"))
    }

    /// Moves a removed node's data out of the way, so that the node can start as a new one. The data is kept, since a
    /// node that was forgotten may hold the only copy of its classic queues.
    pub(super) fn archive(&self, name: &str) -> io::Result<()> {
        let archives = self.archives(name);
        fs::create_dir_all(&archives)?;
        let mut number = 1_u32;
        while archives.join(number.to_string()).exists() {
            number += 1;
        }
        fs::rename(self.node_data(name), archives.join(number.to_string()))
    }

    /// Whether the node was removed from the cluster, and has not been started since.
    pub(super) fn is_removed(&self, name: &str) -> bool {
        self.archives(name).exists() && !self.node_data(name).exists()
    }

    /// Holds a numbered directory for each time that the node was removed.
    fn archives(&self, name: &str) -> PathBuf {
        self.data().join("removed").join(name)
    }

    /// The configuration file of the node with this short name.
    pub fn configuration(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.conf"))
    }

    pub(super) fn control_socket(&self) -> PathBuf {
        self.0.join("control.sock")
    }
}
