//! Boot errors.

use std::time::Duration;

use warren_cluster::feature_flags::FlagsError;
use warren_cluster::membership::identity_file::IdentityError;
use warren_cluster::membership::removal::ADVICE;
use warren_cluster::metadata::WriteError;
use warren_raft::log_store::StoreError;
use warren_raft::runtime;
use warren_raft::transport::TransportError;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port or socket is not to be had, or the configuration contradicts itself.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The data directory's identity cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A database cannot be opened or read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The Raft host did not start.
    #[error(transparent)]
    Host(#[from] runtime::StartError),
    /// The metadata group's state cannot be rebuilt.
    #[error("failed to recover the metadata: {0}")]
    Metadata(String),
    /// No metadata leader within the time allowed.
    #[error(
        "no metadata leader within {within:?}; a majority of the metadata members must be running, and these cannot be \
         reached: {}", missing.join(", ")
    )]
    NoLeader {
        /// How long the node waited for a leader.
        within: Duration,
        /// Names of the members that cannot be reached.
        missing: Vec<String>,
    },
    /// The legacy tables were not loaded in time.
    #[error(
        "timeout_waiting_for_tables: no current legacy tables within {within:?}; start these nodes, or run force_boot \
         if they are lost: {}", missing.join(", ")
    )]
    NoTables {
        /// The timeout.
        within: Duration,
        /// Nodes that may have newer tables, or that a majority lacks.
        missing: Vec<String>,
    },
    /// This node has legacy tables that a minority has written, and the majority has others.
    #[error(
        "legacy_store_diverged: this node's legacy tables differ from those of {}; run force_boot and start it, empty the \
         queues that only it has, and then restart it to discard its tables", nodes.join(", ")
    )]
    Diverged {
        /// Running nodes with other tables.
        nodes: Vec<String>,
    },
    /// The cluster goes on without this node.
    #[error("{ADVICE}")]
    Removed,
    /// Its feature flags do not let it start.
    #[error(transparent)]
    Flags(#[from] FlagsError),
    /// The upgrade of this node would drop messages.
    #[error("{0}. Start 0.9 again for that")]
    LossyPolicy(#[from] super::LossyPolicy),
    /// What a new cluster starts with could not be written.
    #[error("failed to create the default virtual host and user: {0}")]
    Defaults(#[from] WriteError),
}
