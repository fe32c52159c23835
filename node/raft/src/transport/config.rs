//! What a transport is started with.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use warren_net::PeerTls;
use warren_proto::ids::NodeId;

use super::{Encryption, Suspicion};

/// A [`TransportConfig::receive_window`] that suffices on a local network. Replies to calls always have this window.
pub const BASE_WINDOW: u32 = 4 << 20;

/// What a transport needs to know.
#[derive(Debug, Clone)]
pub struct TransportConfig {
    /// This node; must be [`NodeId::of_name`] of `name`.
    pub me: NodeId,
    /// `name@host`.
    pub name: String,
    /// What peers are told in [`PeerEvent::Up`](super::PeerEvent::Up).
    pub incarnation: u64,
    /// Address of the peer port.
    pub listen: SocketAddr,
    /// Admin socket: created with mode 0600, so that whoever opens it needs no secret.
    pub unix_socket: Option<PathBuf>,
    /// The cluster's secret; not empty.
    pub secret: Bytes,
    /// A second secret that opens links in both directions, while the cluster changes from it to `secret`.
    pub previous_secret: Option<Bytes>,
    /// Certificates for mutual TLS on the peer port.
    pub tls: Option<PeerTls>,
    /// Applies to the connections that use no certificates.
    pub encryption: Encryption,
    /// When a silent peer is suspected, and when it is gone.
    pub suspicion: Suspicion,
    /// Bytes that a peer may have on their way to this node on one connection. They take memory here only while a lane
    /// is [throttled](super::Transport::throttle). Each lane also keeps about this many bytes of recent shared bodies.
    pub receive_window: u32,
    /// Decides at each handshake whether two nodes are compatible. Without one, all are.
    pub introduction: Option<Arc<dyn Introduction>>,
}

/// The part of the handshake that belongs to the layer above, such as feature flags. It is asked for each connection,
/// because its answers may change.
pub trait Introduction: Send + Sync + fmt::Debug {
    /// The product version.
    fn version(&self) -> String;
    /// What the other node gets to verify, at most 12 KiB.
    fn handshake_payload(&self) -> Bytes;
    /// Fails if the node that sent this payload cannot be in a cluster with this one.
    fn verify_handshake(&self, name: &str, version: &str, payload: &[u8]) -> Result<(), Incompatibility>;
    /// Whether every node of the cluster can encrypt, so that plain text between hosts must end. It has to be cheap:
    /// such a connection asks before each read and write.
    fn requires_encryption(&self) -> bool {
        false
    }
    /// Called when a dial has failed because either end found the other incompatible.
    fn refused(&self, reason: &str);
    /// Called before that if the refusal came from a listener that has proved the secret, with that node's payload.
    fn refused_by(&self, _name: &str, _payload: &[u8]) {}
}

/// Why two nodes cannot be in one cluster. The other node is sent its text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {reason}")]
pub struct Incompatibility {
    /// One word, for programs.
    pub code: &'static str,
    /// For the operator.
    pub reason: String,
}
