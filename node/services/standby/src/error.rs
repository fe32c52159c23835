//! Why a standby does not follow, or is not promoted.

use warren_broker::BrokerError;
use warren_broker::metadata::WriteError;
use warren_broker::operations::Denied;
use warren_broker::uri_cipher::EncryptError;
use warren_management::Code;
use warren_metastore::legacy::InvalidRow;
use warren_metastore::records::Invalid;
use warren_net::TlsError;
use warren_queue_host::standby::StandbyError;

use crate::LinkError;

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

/// A failed command, or a failed attempt of the service. No text has a password.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant's text says what it and its fields are")]
pub enum Error {
    #[error("a URL must look like https://USER:PASSWORD@HOST:PORT, with special characters percent-encoded")]
    InvalidUrl,
    #[error("the URL's option '{key}' has no effect: {reason}")]
    IneffectiveOption { key: String, reason: &'static str },
    #[error(
        "{address} would get passwords and messages in plain text: use https, or on a private network end the URL with \
         ?allow_plaintext=true"
    )]
    Plaintext { address: String },
    #[error("invalid TLS options in the URL: {0}")]
    Tls(#[from] TlsError),
    #[error("the stored URL cannot be decrypted with this cluster secret: run `warren standby follow` again")]
    UndecryptableUrl,
    #[error("failed to reach {address}: {cause}")]
    Unreachable { address: String, cause: LinkError },
    #[error("{address} refuses: {reason}")]
    Refused { address: String, reason: String },
    #[error("{}", .0.iter().map(Error::to_string).collect::<Vec<_>>().join("; "))]
    AllUrlsFailed(Vec<Error>),

    #[error("a disk alarm of this cluster has paused the copy: add disk space, or lower disk_free_limit")]
    DiskAlarm,
    #[error("a memory alarm of this cluster has paused the copy: add memory, or raise vm_memory_high_watermark")]
    MemoryAlarm,
    #[error("the node is still starting")]
    NotStarted,
    #[error("a warm standby needs the feature flag khepri_db")]
    LegacyStore,
    #[error("the primary is newer than the standby: upgrade the standby first")]
    OutdatedStandby,
    #[error("the URL leads to this cluster itself")]
    OwnCluster,
    #[error("it is not the expected cluster: it was wiped, or the URL leads elsewhere")]
    OtherCluster,
    #[error(
        "the primary was wiped, replaced or set back, and lacks what this standby has: promote the standby, or follow with \
         --discard to give up its data"
    )]
    PrimaryLostData,
    #[error("the cluster to follow is a standby itself")]
    Chained,
    #[error("the cluster to follow is in a drill: end the drill there with follow --discard, or promote it for real")]
    PrimaryInDrill,
    #[error("the primary has no vhost '{vhost}'")]
    NoSuchVhost { vhost: String },
    #[error("vhost '{vhost}' has data of its own: take a backup, then follow with --discard to replace it")]
    OwnData { vhost: String },
    #[error("vhost '{vhost}' is protected from deletion, so its data is not discarded")]
    Protected { vhost: String },
    #[error("vhost '{vhost}' is followed already, and must be named again")]
    VhostLeftOut { vhost: String },

    #[error("this cluster is not a standby")]
    NotStandby,
    #[error("a promotion is under way; see `warren standby status`")]
    Busy,
    #[error("the standby's state was changed meanwhile; see `warren standby status`")]
    Superseded,
    #[error("the first copy is not complete: wait for it, or promote with --force to serve what has arrived")]
    Incomplete,
    #[error("this cluster has stopped for a planned promotion: use --force only if its standby was not promoted")]
    Yielding,
    #[error(
        "the standby was promoted without waiting for this cluster: follow it with --discard, or promote with --force to take a backup first"
    )]
    Overtaken,
    #[error("this node has no management listener like the primary's: give this cluster's URL with --own-url")]
    NoOwnUrl,
    #[error(
        "the primary would follow this cluster at {address} in plain text: give --own-url an https URL, or on a private \
         network one that ends with ?allow_plaintext=true"
    )]
    PlaintextWayBack { address: String },
    #[error("it could not follow this cluster afterwards; give this cluster's URL with --own-url ({0})")]
    NoWayBack(Box<Error>),
    #[error(
        "queue '{queue}' in vhost '{vhost}' is not replicated, and its {messages} messages would be lost: mirror it with a \
         policy, drain it, or accept the loss with --accept-uncovered"
    )]
    Uncovered { vhost: String, queue: String, messages: u64 },
    #[error(
        "queue '{queue}' in vhost '{vhost}' is not replicated, and its node does not say whether it is empty: start \
         that node, or add --accept-uncovered"
    )]
    UncoveredUnavailable { vhost: String, queue: String },
    #[error("a deleted queue has yet to forward {messages} dead letters, which would be lost: try again later")]
    DeletedQueueDrains { messages: u64 },
    #[error("waiting for clients to close")]
    ClientsRemain,
    #[error("the standby is behind, so the primary was not stopped; see `warren standby status`")]
    Behind,
    #[error("the planned promotion timed out and is called off; the primary serves again")]
    SwitchoverTimeout,
    #[error("the promotion is still running: {reason}")]
    PromotionPending { reason: String },
    #[error("some of the primary's records could not be written yet")]
    NotConverged,

    #[error("malformed message from the other cluster")]
    Malformed,
    #[error(transparent)]
    Queues(#[from] StandbyError),
    #[error(transparent)]
    Record(#[from] Invalid),
    #[error(transparent)]
    Encrypt(#[from] EncryptError),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error("the export of the metadata was interrupted")]
    ExportInterrupted,
}

impl From<prost::DecodeError> for Error {
    fn from(_: prost::DecodeError) -> Self {
        Error::Malformed
    }
}

impl From<InvalidRow> for Error {
    fn from(_: InvalidRow) -> Self {
        Error::Malformed
    }
}

impl From<Error> for warren_management::Error {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Write(cause) => return cause.into(),
            Error::Broker(cause) => return cause.into(),
            Error::Denied(cause) => return cause.into(),
            Error::InvalidUrl | Error::IneffectiveOption { .. } | Error::Tls(_) => Code::Invalid,
            Error::Plaintext { .. } | Error::PlaintextWayBack { .. } => Code::Invalid,
            Error::Behind | Error::SwitchoverTimeout | Error::PromotionPending { .. } => Code::Timeout,
            Error::Record(_) | Error::Encrypt(_) => Code::Internal,
            _ => Code::Unavailable,
        };
        Self::new(code, error.to_string())
    }
}
