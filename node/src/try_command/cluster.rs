//! The nodes of one run, in a temporary directory.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::sleep;
use warren_broker::membership::contacts;

use super::janitor::Janitor;
use super::{Error, Options, addresses, configuration, links};
use crate::local_cluster::{self, Directory, Layout, Node, Reservation, STOP_TIMEOUT};
use crate::server::app::INSTALLED;

/// Short, since a test run waits for the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Dropping it kills the nodes and the command, and removes the data unless that is kept.
pub struct Cluster {
    /// In the order of their names. They are dropped before the janitor, which then finds them gone.
    pub nodes: Vec<Node>,
    pub directory: Directory,
    /// What a command gets in its environment.
    pub variables: BTreeMap<String, String>,
    pub janitor: Janitor,
    _reservations: Vec<Reservation>,
}

impl Cluster {
    /// Returns once all nodes serve clients and have the definitions.
    pub async fn start(options: &Options) -> Result<Self, Error> {
        let (layouts, reservations) =
            Layout::choose(options.node_count()?, options.ports()).map_err(|error| match error {
                local_cluster::Error::Port(port, error) if options.default_ports => Error::Port(port, error),
                error => Error::Nodes(error),
            })?;

        // The janitor comes first, so that the directory never exists without it.
        let janitor = Janitor::start(options.keep)?;
        let directory = Directory::new(Some(janitor.directory.clone()))?;
        let created = DirBuilder::new().mode(0o700).create(directory.path());
        created.map_err(|error| Error::Directory(directory.path().to_owned(), error))?;
        if options.keep {
            complain!("warren try: the data and the logs stay in {}", directory.path().display());
        }

        let login = configuration::write(options, &directory, &layouts)?;
        let variables = addresses::variables(&layouts, &login, &directory);
        if let [lone] = layouts.as_slice() {
            // No cluster can know a node in a new directory, so it need not wait for one to call.
            let data = directory.node_data(&lone.name);
            std::fs::create_dir_all(&data)?;
            contacts::mark_as_reset(&data).map_err(io::Error::other)?;
        }

        let mut cluster = Cluster { nodes: Vec::new(), directory, variables, janitor, _reservations: reservations };
        for layout in layouts {
            let node = cluster.spawn_node(layout)?;
            cluster.nodes.push(node);
        }
        cluster.wait_until_ready().await?;
        if let Some(file) = &options.definitions {
            cluster.import(file)?;
        }
        if options.definitions.is_some() || options.config.is_some() {
            for link in links::left_out(&cluster.variables)? {
                complain!(
                    "Warning: `warren try` does not start {link}, which connects to another broker; see --remote-links"
                );
            }
        }
        Ok(cluster)
    }

    fn spawn_node(&self, layout: Layout) -> io::Result<Node> {
        Node::spawn(&INSTALLED, &self.directory, layout, Some(self.janitor.group()))
    }

    /// Starts a node that has ended again, with its data and ports.
    pub fn start_again(&mut self, index: usize) -> io::Result<()> {
        self.nodes[index] = self.spawn_node(self.nodes[index].layout.clone())?;
        Ok(())
    }

    /// Asks all nodes in each round, since the one that is not ready may only be waiting for one that has failed.
    async fn wait_until_ready(&mut self) -> Result<(), Error> {
        loop {
            sleep(POLL_INTERVAL).await;
            let mut all_ready = true;
            for node in &mut self.nodes {
                all_ready &= node.poll_ready().await?;
            }
            if all_ready {
                return Ok(());
            }
        }
    }

    /// Imports into the running nodes. Nodes that import at boot would lack the default user, which the URLs name.
    fn import(&self, file: &Path) -> Result<(), Error> {
        let output = Command::new(&*INSTALLED)
            .args(["ctl", "--quiet", "import_definitions", "--allow-skips"])
            .arg(std::path::absolute(file)?)
            .envs(&self.variables)
            .stdin(Stdio::null())
            .output()?;
        let complaints = String::from_utf8_lossy(&output.stderr);
        let complaints = complaints.trim().trim_start_matches("Error:").trim_start();
        if !output.status.success() {
            return Err(Error::Definitions(file.to_owned(), complaints.to_owned()));
        }
        if !complaints.is_empty() {
            complain!("{complaints}");
        }
        Ok(())
    }

    /// The failure of a node that has ended otherwise than by an orderly stop.
    pub fn failure(&mut self, index: usize) -> Option<Error> {
        let node = &mut self.nodes[index];
        let status = node.exit_status().filter(|status| !status.success())?;
        Some(Error::NodeFailed { name: node.layout.name.clone(), status, tail: node.log_tail() })
    }

    /// Stops the nodes in order.
    pub async fn stop(&mut self) {
        for node in &mut self.nodes {
            // A drill that ended with an error may have left it frozen.
            node.signal(Signal::CONT);
            node.terminate();
        }
        let stopped = async {
            while self.nodes.iter_mut().any(Node::is_running) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(STOP_TIMEOUT, stopped).await;
    }
}
