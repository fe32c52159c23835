//! A network namespace for each node, with the rules of the packet filter in it.

use std::fmt::Write as _;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};

use super::probe::Prober;
use super::runs::{MARK, RunId};
use super::{Cut, NetworkState, NodeIndex, sys, tool};

/// The namespaces of a run's nodes.
pub struct Spaces {
    /// Whose they are.
    pub run: RunId,
    /// What tries whether packets get through.
    pub prober: Prober,
    spaces: Vec<Arc<File>>,
    /// What is in force at each node.
    rules: Mutex<Vec<Rules>>,
}

/// What one node's packet filter and traffic control are told.
#[derive(Debug, Clone, PartialEq, Default)]
struct Rules {
    filter: String,
    bandwidth: Option<u64>,
}

impl Spaces {
    /// Makes empty namespaces.
    pub fn create(run: RunId, nodes: usize) -> io::Result<()> {
        let mut lines = String::new();
        for node in 0..nodes {
            let _ = writeln!(lines, "netns add {}", run.namespace(node));
        }
        tool::ip(None, &lines)
    }

    /// Gives the link `eth0` of each namespace its address, and takes hold of the namespaces.
    pub fn open(run: RunId, nodes: usize, further: &str) -> io::Result<Spaces> {
        let mut spaces = Vec::new();
        for node in 0..nodes {
            let address = run.address(node);
            let lines = format!("link set lo up\naddr add {address}/24 dev eth0\nlink set eth0 up\n{further}");
            let name = run.namespace(node);
            tool::ip(Some(&name), &lines)?;
            spaces.push(Arc::new(File::open(format!("/run/netns/{name}"))?));
        }
        let places = spaces.iter().enumerate().map(|(node, space)| (run.address(node), space.clone())).collect();
        let rules = Mutex::new(vec![Rules::default(); nodes]);
        Ok(Spaces { run, prober: Prober::open(places)?, spaces, rules })
    }

    /// Makes the process that a command will start live in a node's namespace.
    pub fn enter(&self, node: NodeIndex, command: &mut Command) {
        sys::start_in(&self.spaces[node], command);
        command.env(MARK, self.run.0.to_string());
    }

    /// Brings the rules of all nodes in line with the links; of the links only what the filter is to do.
    pub async fn apply(&self, links: &NetworkState) -> io::Result<()> {
        let wanted: Vec<Rules> = (0..self.spaces.len()).map(|node| self.rules(node, links)).collect();
        let mut changes = Vec::new();
        for (node, wanted) in wanted.iter().enumerate() {
            let now = self.lock()[node].clone();
            if now == *wanted {
                continue;
            }
            let space = self.spaces[node].clone();
            let wanted = wanted.clone();
            changes.push(async move { tool::aside(move || change(&space, &now, &wanted)).await.map(|()| node) });
        }
        for changed in futures_util::future::join_all(changes).await {
            let node = changed?;
            self.lock()[node] = wanted[node].clone();
        }
        Ok(())
    }

    /// Closes every connection of a node.
    pub async fn reset_connections(&self, node: NodeIndex) -> io::Result<()> {
        let space = self.spaces[node].clone();
        let kill = move || tool::finish(inside(&space, "ss").args(["-K", "-t", "state", "connected"]), "");
        tool::aside(kill).await.map(drop)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Rules>> {
        self.rules.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn rules(&self, node: NodeIndex, links: &NetworkState) -> Rules {
        let mut filter = String::new();
        for from in (0..self.spaces.len()).filter(|from| *from != node) {
            let link = links.link(from, node);
            let source = self.run.address(from);
            refuse(&mut filter, source, link.cut);
            if link.shape.loss > 0.0 && link.cut.is_none() {
                let loss = link.shape.loss.min(1.0);
                let _ =
                    writeln!(filter, "-A INPUT -s {source} -m statistic --mode random --probability {loss} -j DROP");
            }
        }
        if links.no_clients.contains(&node) {
            let harness = self.run.harness();
            let _ = writeln!(filter, "-A INPUT -s {harness} -j DROP\n-A OUTPUT -d {harness} -j DROP");
        }
        Rules { filter, bandwidth: links.bandwidth.get(&node).copied() }
    }
}

/// Rules that refuse what comes from there. Resets pass where the sender is to be told: between two nodes that refuse
/// each other neither would hear the other's.
fn refuse(filter: &mut String, source: IpAddr, cut: Option<Cut>) {
    let _ = match cut {
        None => Ok(()),
        Some(Cut::Drop) => writeln!(filter, "-A INPUT -s {source} -j DROP"),
        Some(Cut::Reject) => writeln!(
            filter,
            "-A INPUT -s {source} -p tcp --tcp-flags RST RST -j ACCEPT\n\
             -A INPUT -s {source} -p tcp -j REJECT --reject-with tcp-reset\n\
             -A INPUT -s {source} -j DROP"
        ),
    };
}

fn inside(space: &Arc<File>, program: &str) -> Command {
    let mut command = Command::new(program);
    sys::start_in(space, &mut command);
    command
}

fn change(space: &Arc<File>, now: &Rules, wanted: &Rules) -> io::Result<()> {
    if now.filter != wanted.filter {
        let table = format!("*filter\n:INPUT ACCEPT\n:FORWARD ACCEPT\n:OUTPUT ACCEPT\n{}COMMIT\n", wanted.filter);
        tool::finish(&mut inside(space, "iptables-restore"), &table)?;
    }
    if now.bandwidth == wanted.bandwidth {
        return Ok(());
    }
    let mut command = inside(space, "tc");
    match wanted.bandwidth {
        None => command.args(["qdisc", "del", "dev", "eth0", "root"]),
        Some(rate) => {
            // What may go at once: 4 ms of it, and at least one frame.
            let burst = (rate / 8 / 250).max(2_000);
            let rate = rate.max(8_000);
            command.args(["qdisc", "replace", "dev", "eth0", "root", "tbf", "latency", "800ms"]);
            command.args(["rate", &format!("{rate}bit"), "burst", &burst.to_string()])
        }
    };
    tool::finish(&mut command, "").map(drop)
}
