//! The nodes of a run: real broker processes, each at its own place of the network and on its own disk.

mod empty;
mod node;
mod program;
mod rabbitmq;
mod status;
pub mod tls;

use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use warren_proto::test_service::Group;

use crate::host::{Disk, Network, NodeIndex};

pub use node::{AMQP_PORT, Node, PEER_PORT};
pub use program::Program;

/// What all nodes of a run have in common.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The program.
    pub binary: PathBuf,
    /// Its kind.
    pub program: Program,
    /// The cluster's secret.
    pub secret: String,
    /// Lines added to every configuration file.
    pub lines: Vec<String>,
    /// Arguments added to every `warren server`.
    pub arguments: Vec<String>,
    /// Holds a directory for each node, with its configuration and log.
    pub directory: PathBuf,
}

/// The nodes of a run.
pub struct Cluster {
    /// All, those included that are to join later.
    pub nodes: Vec<Arc<Node>>,
    /// How many form the cluster.
    pub initial: usize,
    /// The network between them.
    pub network: Arc<dyn Network>,
    /// What they run.
    pub program: Program,
}

impl Cluster {
    /// Lays out a node for each disk, the first `initial` of which will form the cluster; starts none.
    pub fn lay_out(
        settings: Settings,
        initial: usize,
        network: Arc<dyn Network>,
        disks: Vec<Arc<dyn Disk>>,
    ) -> io::Result<Cluster> {
        let names: Vec<String> = (0..disks.len()).map(|index| name_of(&network, index)).collect();
        let settings = Arc::new(settings);
        let mut nodes = Vec::new();
        for (index, disk) in disks.into_iter().enumerate() {
            let directory = settings.directory.join(format!("n{}", index + 1));
            std::fs::create_dir_all(directory.join("home"))?;
            let initial_members = if index < initial { &names[..initial] } else { &names[index..=index] };
            if settings.program == Program::RabbitMq {
                rabbitmq::lay_out(&directory, initial_members, &settings)?;
            } else {
                let text = configuration(index, initial_members, &network, &settings);
                std::fs::write(directory.join("warren.conf"), text)?;
                std::fs::write(directory.join(node::TOOL_CONFIGURATION), "")?;
            }
            nodes.push(Arc::new(Node::new(
                index,
                names[index].clone(),
                directory,
                settings.clone(),
                network.clone(),
                disk,
            )));
        }
        Ok(Cluster { nodes, initial, network, program: settings.program })
    }

    /// A node.
    pub fn node(&self, index: NodeIndex) -> &Arc<Node> {
        &self.nodes[index]
    }

    /// Which node has that name.
    pub fn index_of(&self, name: &str) -> Option<NodeIndex> {
        self.nodes.iter().position(|node| node.name() == name)
    }

    /// The nodes that are meant to be members of the cluster now.
    pub fn members(&self) -> Vec<NodeIndex> {
        self.nodes.iter().filter(|node| node.is_member()).map(|node| node.index()).collect()
    }

    /// The nodes whose process runs and does not stand still.
    pub fn working(&self) -> Vec<NodeIndex> {
        self.nodes.iter().filter(|node| node.is_working()).map(|node| node.index()).collect()
    }

    /// Starts the initial nodes and waits until they serve clients.
    pub async fn start(&self, limit: Duration) -> io::Result<()> {
        for node in &self.nodes[..self.initial] {
            node.set_member(true);
            node.start()?;
        }
        for node in &self.nodes[..self.initial] {
            node.wait_ready(limit).await?;
        }

        // A RabbitMQ node that finds no peer serves clients alone.
        if self.program == Program::RabbitMq {
            self.node(0).run("ctl", &["await_online_nodes", &self.initial.to_string()], limit).await?;
        }
        Ok(())
    }

    /// The leader of a group, `metadata` or `VHOST/QUEUE`, as the member in the highest term that says it leads.
    pub async fn leader(&self, group: &str) -> Option<NodeIndex> {
        if self.program != Program::Tested {
            return self.reported_leader(group).await;
        }

        let mut best: Option<(u64, NodeIndex)> = None;
        for index in self.working() {
            let Ok(groups) = self.node(index).groups(false).await else { continue };
            let own = groups.into_iter().find(|own| own.name == group && own.role == "leader");
            best = best.max(own.map(|own| (own.term, index)));
        }
        best.map(|(_, index)| index)
    }

    /// The leader according to the first node that reaches a majority of the group.
    async fn reported_leader(&self, group: &str) -> Option<NodeIndex> {
        for node in self.nodes.iter().filter(|node| node.is_member() && node.is_working()) {
            let members = status::members(node, group).await.unwrap_or_default();
            let leaders = members.iter().filter(|member| member.state.role == "leader");
            if let Some(leader) = leaders.max_by_key(|member| member.state.term)
                && members.len() * 2 > leader.state.members.len()
            {
                return self.index_of(&leader.node);
            }
        }
        None
    }

    /// The groups of each working node according to the first node that replies.
    async fn reported_groups(&self) -> Vec<(NodeIndex, Vec<Group>)> {
        for node in self.nodes.iter().filter(|node| node.is_member() && node.is_working()) {
            let Ok(members) = status::all_members(node).await else { continue };
            let groups_on = |index: NodeIndex| -> Vec<Group> {
                let own = members.iter().filter(|member| member.node == self.node(index).name());
                own.map(|member| member.state.clone()).collect()
            };
            return self.working().into_iter().map(|index| (index, groups_on(index))).collect();
        }
        Vec::new()
    }

    /// The groups of each node that replies. Only the test service has digests to ask for.
    pub async fn groups(&self, digest: bool) -> Vec<(NodeIndex, Vec<Group>)> {
        match self.program {
            Program::Tested => {}
            Program::Release => return self.reported_groups().await,
            // Its tools are too slow to poll, so only the workloads' probes show that it has recovered.
            Program::RabbitMq => return self.working().into_iter().map(|index| (index, Vec::new())).collect(),
        }

        let mut all = Vec::new();
        for index in self.working() {
            if let Ok(groups) = self.node(index).groups(digest).await {
                all.push((index, groups));
            }
        }
        all
    }

    /// Kills whatever still runs.
    pub async fn kill_all(&self) {
        for node in &self.nodes {
            node.resume();
            node.kill().await;
        }
    }
}

/// The clients log in as `guest` from outside their node's network namespace, which the default forbids.
const REMOTE_GUEST: &str = "loopback_users = none";

fn name_of(network: &Arc<dyn Network>, index: NodeIndex) -> String {
    format!("n{}@{}", index + 1, network.address(index))
}

fn configuration(
    index: NodeIndex,
    initial_members: &[String],
    network: &Arc<dyn Network>,
    settings: &Settings,
) -> String {
    let address = network.address(index);
    let mut text = format!(
        "listeners.tcp.1 = {address}:{AMQP_PORT}\npeer.ip = {address}\npeer.port = {PEER_PORT}\n{REMOTE_GUEST}\n"
    );
    if initial_members.len() > 1 {
        text.push_str("cluster_formation.peer_discovery_backend = classic_config\n");
    }
    for (number, name) in initial_members.iter().enumerate().filter(|_| initial_members.len() > 1) {
        let port = if number == index { PEER_PORT } else { network.between(index, number, PEER_PORT).port() };
        let _ = writeln!(text, "cluster_formation.classic_config.nodes.{} = {name}:{port}", number + 1);
    }
    for line in &settings.lines {
        text.push_str(&line.replace("{address}", &address.to_string()));
        text.push('\n');
    }
    text
}

/// Whether a path names a program.
pub fn is_program(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(path).is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}
