//! Why a migration stopped.

use std::io;
use std::path::PathBuf;

use warren_client::amqp091;

use crate::TargetError;
use crate::api::Name;
use crate::transfer::show;

/// How a command ended, and its exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Complete.
    Ok = 0,
    /// Completed with warnings, or found differences.
    Warnings = 1,
    /// Wrong arguments.
    Usage = 64,
    /// The input was refused.
    Refused = 65,
    /// A cluster or an output file failed.
    Failed = 69,
    /// Work is left, and the command is to be repeated.
    Unfinished = 75,
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{option}: {problem}")]
    Usage { option: &'static str, problem: String },
    #[error("cannot read {path:?}: {source}")]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot write {path:?}: {source}")]
    Write { path: PathBuf, source: io::Error },
    #[error(
        "{0:?} has no schema.DAT; name a disc node's directory, such as /var/lib/rabbitmq/mnesia/rabbit@HOST \
         (with Khepri there is none: export definitions from a running node instead)"
    )]
    NotMnesia(PathBuf),
    #[error(
        "{0:?} has no virtual hosts: it is corrupt, was reset, or its metadata is in Khepri; \
         export definitions from a running node instead"
    )]
    NoMetadata(PathBuf),
    #[error("khepri_db is enabled: metadata is in Khepri; export definitions from a running node instead")]
    Khepri,
    #[error("{path:?} is in use by process {pid}; stop the node first")]
    Running { path: PathBuf, pid: u32 },
    #[error("{0:?} changed while it was read; stop the node first")]
    Changed(PathBuf),
    #[error(
        "this node may be stale: it stopped before {}; use the directory of the node that stopped last, \
         or --allow-stale", .0.join(", ")
    )]
    Stale(Vec<String>),
    #[error("{0:?} and {1:?} each stopped last and differ: they were partitioned or are of two clusters; name one")]
    Diverged(PathBuf, PathBuf),
    #[error("{url} refused the credentials (HTTP {status}); the user needs the administrator tag")]
    Unauthorized { url: String, status: u16 },
    #[error("cannot fetch {url}: {reason}")]
    Fetch { url: String, reason: String },
    /// The parser's own message is left out: it quotes the input, which has credentials.
    #[error("{origin} sent no valid cluster definitions (line {line}, column {column})")]
    Document { origin: String, line: usize, column: usize },
    #[error("objects that differ in the target: {0}; nothing was changed; choose --on-conflict=skip or replace")]
    Conflicts(usize),
    #[error("the {0} is not the one that was followed so far; nothing was changed; start again with a new state file")]
    OtherCluster(&'static str),
    #[error("objects that the target rejected: {0}; the others were imported")]
    Rejected(usize),
    #[error("{request}: {reason}")]
    Request { request: String, reason: String },
    #[error("{uri}: {source}")]
    Amqp { uri: String, source: amqp091::Error },
    #[error("{path:?} is not valid at line {line}, column {column}; see `warren migrate cutover --help`")]
    Plan { path: PathBuf, line: usize, column: usize },
    #[error("upstream {} differs from its copy in /api/{copy}; choose with --prefer original or copy", show(.upstream))]
    UpstreamConflict { upstream: Name, copy: String },
    #[error(
        "upstream {} also federates exchanges, which would miss messages while it is disabled; set its \
         resource-cleanup-mode to never, or use --interrupt-exchanges",
        show(.0)
    )]
    FederatesExchanges(Name),
    #[error("the target is the source cluster, so messages would loop; name a --target-queue")]
    SameCluster,
    #[error("a target queue differs from its source: {0}; to use it anyway, pass --allow-different-queues")]
    DifferentQueue(String),
    #[error("cannot reach the source over AMQP ({0}); give its address with --source-amqp")]
    NoSourceAmqp(String),
    #[error("gave up with {0} messages left")]
    GaveUp(u64),
    #[error("/api/{0} still lists what was deleted")]
    StillRunning(&'static str),
    #[error("interrupted")]
    Interrupted,
    #[error("no random numbers: {0}")]
    Random(#[from] getrandom::Error),
    #[error(transparent)]
    Target(#[from] TargetError),
}

impl Error {
    pub fn usage(option: &'static str, problem: impl Into<String>) -> Self {
        Error::Usage { option, problem: problem.into() }
    }

    pub fn status(&self) -> Status {
        match self {
            Error::Usage { .. } => Status::Usage,
            Error::Interrupted => Status::Unfinished,
            Error::Amqp { source: amqp091::Error::ChannelClosed(..), .. }
            | Error::Plan { .. }
            | Error::UpstreamConflict { .. }
            | Error::FederatesExchanges(_)
            | Error::DifferentQueue(_)
            | Error::SameCluster => Status::Refused,
            Error::Request { .. }
            | Error::Amqp { .. }
            | Error::NoSourceAmqp(_)
            | Error::GaveUp(_)
            | Error::StillRunning(_) => Status::Failed,
            Error::Read { .. }
            | Error::NotMnesia(_)
            | Error::NoMetadata(_)
            | Error::Khepri
            | Error::Running { .. }
            | Error::Changed(_)
            | Error::Stale(_)
            | Error::Diverged(..)
            | Error::Unauthorized { .. }
            | Error::Document { .. }
            | Error::Conflicts(_)
            | Error::OtherCluster(_) => Status::Refused,
            Error::Write { .. } | Error::Fetch { .. } | Error::Rejected(_) | Error::Random(_) | Error::Target(_) => {
                Status::Failed
            }
        }
    }
}
