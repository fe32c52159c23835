//! A network of namespaces and the kernel's own bridge.

use std::fmt::Write as _;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use async_trait::async_trait;

use super::runs::RunId;
use super::spaces::Spaces;
use super::{Ability, Network, NetworkState, NodeIndex, Probes, clean, tool};

/// What namespaces can do. Nothing in the kernel of every host delays packets: that takes a switch of our own.
const ABILITIES: [Ability; 5] = [Ability::Cut, Ability::CutClients, Ability::Reject, Ability::Loss, Ability::Bandwidth];

/// A shell script that uses each tool and kernel feature that a partition needs. It must run in a new network namespace.
pub(super) const SUPPORT_PROBE: &str = "ip link add probe0 type bridge && ip link add probe1 type veth peer name probe2 \
    && printf '*filter\\n-A INPUT -j DROP\\nCOMMIT\\n' | iptables-restore";

/// Checks that this process can create such a network and cut its links. Being root is not enough: a container may
/// withhold the privileges, and a new host may lack the tools.
pub(crate) fn check_support() -> io::Result<()> {
    let output = Command::new("unshare").args(["--net", "--mount", "sh", "-c", SUPPORT_PROBE]).output();
    let output = output.map_err(|error| io::Error::new(error.kind(), format!("unshare: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
}

/// A namespace for each node and one for the bridge between them, whose filter is nobody else's.
pub struct NetnsNetwork {
    spaces: Spaces,
}

impl NetnsNetwork {
    /// Makes a network for so many nodes.
    pub fn create(run: RunId, nodes: usize) -> io::Result<NetnsNetwork> {
        Spaces::create(run, nodes)?;
        let switch = run.switch();
        let bridge = run.bridge();
        let link = run.link();
        tool::ip(
            None,
            &format!(
                "netns add {switch}\nlink add {link} type veth peer name harness netns {switch}\n\
                 addr add {}/24 dev {link}\nlink set {link} up\n",
                run.harness()
            ),
        )?;
        let mut lines =
            format!("link add {bridge} type bridge\nlink set {bridge} up\nlink set harness master {bridge} up\n");
        for node in 0..nodes {
            let port = format!("port{}", node + 1);
            let space = run.namespace(node);
            let _ = writeln!(lines, "link add {port} type veth peer name eth0 netns {space}");
            let _ = writeln!(lines, "link set {port} master {bridge} up");
        }
        tool::ip(Some(&switch), &lines)?;
        Ok(NetnsNetwork { spaces: Spaces::open(run, nodes, "")? })
    }
}

#[async_trait]
impl Network for NetnsNetwork {
    fn can(&self, ability: Ability) -> bool {
        ABILITIES.contains(&ability)
    }

    fn address(&self, node: NodeIndex) -> IpAddr {
        self.spaces.run.address(node)
    }

    fn between(&self, _from: NodeIndex, to: NodeIndex, port: u16) -> SocketAddr {
        SocketAddr::new(self.address(to), port)
    }

    fn enter(&self, node: NodeIndex, command: &mut Command) -> io::Result<()> {
        self.spaces.enter(node, command);
        Ok(())
    }

    async fn apply(&self, links: &NetworkState) -> io::Result<()> {
        links.must_be_within(|ability| self.can(ability))?;
        self.spaces.apply(links).await
    }

    async fn probe(&self) -> io::Result<Probes> {
        self.spaces.prober.probe().await
    }

    async fn reset_connections(&self, node: NodeIndex) -> io::Result<()> {
        self.spaces.reset_connections(node).await
    }

    async fn close(&self) -> io::Result<()> {
        let run = self.spaces.run;
        tool::aside(move || clean::remove_network(run)).await
    }
}
