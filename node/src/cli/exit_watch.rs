//! Tells a node that has exited during its restart from one that is slow to boot.
//!
//! A node that fails to boot cannot report that, so the command line watches from outside.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Pid;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::admin::rolling_restart::Member;
use crate::admin::state::address;
use crate::data_dir;
use crate::process::status::has_ended;

/// How long a restart may keep the peer port closed, beyond the time for reading files. A node closes that port near
/// the end of its stop, and opens it again before it recovers any data.
const CLOSED_GRACE: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The best evidence that this machine can get on whether a node's process still exists.
pub enum ExitWatch {
    /// The process runs on this machine. A restart keeps its id.
    Process(Pid),
    /// The process is out of sight, but its peer port can be reached.
    Port {
        address: String,
        /// How much longer the port may refuse connections. It is never refilled, so a crash loop uses it up too.
        allowance: Duration,
        /// The time of the last probe, if that probe was refused.
        refused_at: Option<Instant>,
    },
    /// Neither the process nor the port can be seen, so only the timeout ends the wait.
    Blind,
}

impl ExitWatch {
    /// Begins to watch a member that still runs. `check_time` is how long the nodes took to check their files, which a
    /// boot reads before it opens the peer port.
    pub async fn begin(member: &Member, cluster_status: &Value, check_time: Duration) -> Self {
        if let Some(pid) = member.next.directories.first().and_then(|own| data_dir::holder(Path::new(own))) {
            return ExitWatch::Process(pid);
        }
        match peer_address(&member.name, cluster_status) {
            // A port that refuses already, as a firewall may, would prove nothing later.
            Some(address) if probe(&address).await.is_ok() => {
                ExitWatch::Port { address, allowance: CLOSED_GRACE + check_time, refused_at: None }
            }
            _ => ExitWatch::Blind,
        }
    }

    /// Describes the evidence if the node has exited.
    pub async fn exited(&mut self) -> Option<String> {
        match self {
            ExitWatch::Process(pid) => has_ended(*pid).then(|| "has exited".to_owned()),
            ExitWatch::Port { address, allowance, refused_at } => {
                let previous = refused_at.take();
                // Only a refusal shows that nothing listens. Silence may be a slow host or network.
                if probe(address).await == Err(ErrorKind::ConnectionRefused) {
                    *allowance = allowance.saturating_sub(previous.map_or(Duration::ZERO, |at| at.elapsed()));
                    *refused_at = Some(Instant::now());
                }
                allowance.is_zero().then(|| format!("seems to have exited: {address} keeps refusing connections"))
            }
            ExitWatch::Blind => None,
        }
    }
}

fn peer_address(node: &str, cluster_status: &Value) -> Option<String> {
    let listeners = cluster_status["listeners"][node].as_array()?;
    let port = listeners.iter().find(|listener| listener["protocol"] == "clustering")?["port"].as_u64()?;
    Some(address(node.split_once('@')?.1, port.try_into().ok()?))
}

async fn probe(address: &str) -> Result<(), ErrorKind> {
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(connected) => connected.map(drop).map_err(|error| error.kind()),
        Err(_) => Err(ErrorKind::TimedOut),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn after_two_probes(address: std::net::SocketAddr, allowance: Duration) -> Option<String> {
        let mut watch = ExitWatch::Port { address: address.to_string(), allowance, refused_at: None };
        assert_eq!(watch.exited().await, None);
        watch.exited().await
    }

    #[tokio::test]
    async fn only_a_port_that_stays_closed_counts_as_an_exit() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        assert_eq!(after_two_probes(address, Duration::MAX).await, None);
        assert!(after_two_probes(address, Duration::from_nanos(1)).await.is_some());

        let _listening = socket.listen(8).unwrap();
        assert_eq!(after_two_probes(address, Duration::from_nanos(1)).await, None);
    }
}
