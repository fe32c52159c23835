//! Why a node does not run, and the exit status that tells a supervisor whether to try again.

use std::io;
use std::path::PathBuf;

use warren_broker::definitions::{ImportError, ImportFailure, RehearsalError};
use warren_broker::feature_flags::FlagsError;
use warren_broker::membership::identity_file::IdentityError;
use warren_broker::start::StartError;
use warren_raft::log_store::StoreError;

use crate::boot::definitions::ReadError;
use crate::boot::first_boot::FirstBootError;
use crate::data_dir::DataDirError;
use crate::process::exit::Exit;
use crate::server::exposure::NarrowedPort;
use crate::server::listeners::ListenError;
use crate::server::readiness::NotReady;

#[derive(Debug, thiserror::Error)]
pub enum BootError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("stream.data_dir: move {} to {} first", old.display(), new.display())]
    StreamsLeftBehind { old: PathBuf, new: PathBuf },
    #[error(transparent)]
    FirstBoot(#[from] FirstBootError),
    #[error("failed to open the log file: {0}")]
    LogFile(io::Error),
    #[error("failed to install signal handlers: {0}")]
    Signals(io::Error),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("failed to import definitions: {0}")]
    UnreadableDefinitions(#[from] ReadError),
    #[error("peer discovery failed: {0}")]
    Discovery(crate::boot::peer_lookup::LookupError),
    #[error("cluster_formation: {0}")]
    RegistrySettings(warren_discovery::RegistryError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("failed to import definitions: {0}")]
    Import(#[from] ImportError),
    #[error(transparent)]
    Rehearsal(#[from] RehearsalError),
    #[error("failed to create the user or the virtual hosts of Bitnami's variables: {0}")]
    Provision(warren_broker::operations::admin::AdminError),
    #[error("failed to mark the node as initialized: {0}")]
    Initialized(io::Error),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error("the cluster is not ready for this release: {0}")]
    NotReady(#[from] NotReady),
    #[error(
        "the next boot would cut off clients ({connections} connected): {port}. If that is meant, give this listener \
         its own address, or `none`"
    )]
    PortInUse { port: NarrowedPort, connections: usize },
}

impl BootError {
    pub fn exit(&self) -> Exit {
        use BootError::*;
        match self {
            DataDir(DataDirError::Io { error, .. })
            | Identity(IdentityError::Io { error, .. })
            | LogFile(error)
            | Initialized(error) => exit_of(error),
            Import(error) if matches!(error.kind, ImportFailure::NoQuorum | ImportFailure::Timeout) => Exit::Timeout,
            RegistrySettings(_) | Provision(_) | Rehearsal(RehearsalError::Flags(_)) => Exit::Config,
            Discovery(_) => Exit::Timeout,
            Listen(ListenError::Unusable(..)) => Exit::Unavailable,
            Signals(_) | Rehearsal(RehearsalError::Copy(_)) => Exit::Software,
            Start(error) => exit_of_start(error),
            DataDir(DataDirError::InUse { .. } | DataDirError::SecretExposed(_))
            | StreamsLeftBehind { .. }
            | FirstBoot(_)
            | NotReady(_)
            | PortInUse { .. }
            | Identity(_)
            | UnreadableDefinitions(_)
            | Import(_) => Exit::Config,
        }
    }
}

/// A disk that is full may have room again when the node is started the next time; other errors need somebody.
fn exit_of(error: &io::Error) -> Exit {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Exit::Io,
        _ => Exit::Config,
    }
}

fn exit_of_start(error: &StartError) -> Exit {
    match error {
        StartError::Transport(_) => Exit::Unavailable,
        StartError::Identity(IdentityError::Io { error, .. }) => exit_of(error),
        StartError::Identity(_) => Exit::Config,
        // Status 78 keeps the supervisor from restarting the node, since these errors need an operator.
        StartError::Store(StoreError::Corrupt(_) | StoreError::Newer(_)) => Exit::Config,
        StartError::Host(warren_raft::runtime::StartError::Store(StoreError::Corrupt(_))) => Exit::Config,
        StartError::Store(_) => Exit::Io,
        StartError::Removed | StartError::LossyPolicy(_) => Exit::Config,
        StartError::Flags(FlagsError::Incompatible(_) | FlagsError::Sync(_)) => Exit::Unavailable,
        StartError::Flags(_) => Exit::Config,
        StartError::NoLeader { .. }
        | StartError::NoTables { .. }
        | StartError::Diverged { .. }
        | StartError::Defaults(_) => Exit::Timeout,
        StartError::Host(_) | StartError::Metadata(_) => Exit::Software,
    }
}
