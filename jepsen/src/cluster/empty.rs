//! The cluster of a run that starts no nodes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use std::process::Command;

use super::{Cluster, Program};
use crate::host::{Ability, Network, NetworkState, NodeIndex, Probes};

impl Cluster {
    /// Has no node to signal and no link to cut.
    pub(crate) fn empty() -> Self {
        Cluster { nodes: Vec::new(), initial: 0, network: Arc::new(NoNetwork), program: Program::Release }
    }
}

struct NoNetwork;

#[async_trait]
impl Network for NoNetwork {
    fn can(&self, _ability: Ability) -> bool {
        false
    }

    fn address(&self, _node: NodeIndex) -> IpAddr {
        Ipv4Addr::UNSPECIFIED.into()
    }

    fn between(&self, _from: NodeIndex, to: NodeIndex, port: u16) -> SocketAddr {
        SocketAddr::new(self.address(to), port)
    }

    fn enter(&self, _node: NodeIndex, _command: &mut Command) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn apply(&self, _links: &NetworkState) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn probe(&self) -> io::Result<Probes> {
        Ok(Probes::default())
    }

    async fn close(&self) -> io::Result<()> {
        Ok(())
    }
}
