//! Peer discovery through a registry, which is Consul or etcd.
//!
//! A registry holds two kinds of records. Each running node keeps one of its own there, which expires. The cluster has
//! one *founder key*, which never expires, and only the node that created it may form the cluster. A list of nodes
//! could not decide that, because it is also empty while every node of an existing cluster is down. The key is
//! removed only when the cluster ends, by a reset of its last node.
//!
//! [`Settings::open`] makes the [`Registry`], and a [`Registration`] keeps both records in it.

mod consul;
mod etcd;
mod http;
mod registration;

use std::sync::Arc;
use std::time::Duration;

use warren_cluster::membership::formation::Peer;

pub use consul::ConsulSettings;
pub use etcd::EtcdSettings;
pub use registration::{Applicant, Registration};

/// Time for one request to one server.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Characters of a refusal that are kept for the log.
const MAX_ERROR_TEXT: usize = 200;

/// Which registry a node uses, and how.
#[derive(Clone, Debug)]
pub enum Settings {
    /// `cluster_formation.consul.*`.
    Consul(Box<ConsulSettings>),
    /// `cluster_formation.etcd.*`.
    Etcd(Box<EtcdSettings>),
}

impl Settings {
    /// Loads the certificates for the node `own`. It sends nothing yet. Call it within a runtime.
    pub fn open(&self, own: &Peer) -> Result<Arc<dyn Registry>, RegistryError> {
        Ok(match self {
            Settings::Consul(settings) => Arc::new(consul::Consul::new(settings, own)?),
            Settings::Etcd(settings) => Arc::new(etcd::Etcd::new(settings, own)?),
        })
    }
}

/// The records of one cluster, as one node uses them. Requests block the thread for a bounded time.
pub trait Registry: Send + Sync {
    /// The nodes whose records have not expired.
    fn peers(&self) -> Result<Vec<Peer>, RegistryError>;

    /// Writes this node's record, which lasts for [`ttl`](Self::ttl).
    fn register(&self) -> Result<(), RegistryError>;

    /// Extends the life of this node's record. Returns false if the registry no longer has it.
    fn renew(&self) -> Result<bool, RegistryError>;

    /// Removes this node's record.
    fn deregister(&self) -> Result<(), RegistryError>;

    /// How long a node's record lasts without renewal.
    fn ttl(&self) -> Duration;

    /// The name of the founder key, as the registry's own tools take it.
    fn founder_key(&self) -> String;

    /// Reads the founder key, linearizably.
    fn founder(&self) -> Result<Option<String>, RegistryError>;

    /// Creates the founder key, unless it exists.
    fn create_founder(&self, value: &str) -> Result<(), RegistryError>;

    /// Deletes the founder key if it has this value, atomically.
    fn delete_founder(&self, value: &str) -> Result<(), RegistryError>;
}

/// Why a registry could not be used.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// The TLS options are unusable.
    #[error("ssl_options: {0}")]
    Tls(#[from] warren_net::TlsError),
    /// The address to register could not be found.
    #[error("failed to find the address of {0}")]
    NoAddress(String),
    /// No complete reply arrived.
    #[error("no reply from {server}: {cause}")]
    Unreachable {
        /// The last server that was tried.
        server: String,
        /// What went wrong there.
        cause: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The server replied with an error.
    #[error("the registry replied with status {status}: {text:?}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The start of the reply's body.
        text: String,
    },
    /// A gRPC server refused a call.
    #[error("{server} refused the call with {code:?}: {text:?}")]
    CallRefused {
        /// The server that was called.
        server: String,
        /// The gRPC status.
        code: tonic::Code,
        /// The start of its message.
        text: String,
    },
    /// The node is stopping.
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
    /// The reply does not have the form that this kind of registry uses.
    #[error("the registry's reply has no valid {0}")]
    Malformed(&'static str),
}

/// A node from its record. A record that another program wrote has no address, and is taken to use `own`'s port.
fn peer(name: &str, address: Option<&str>, own: &Peer) -> Option<Peer> {
    let (_, host) = name.split_once('@')?;
    let (_, port) = own.address.rsplit_once(':')?;
    let address = address.map_or_else(|| http::authority(host, port), str::to_owned);
    Some(Peer { name: name.to_owned(), address })
}
