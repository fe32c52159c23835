//! What a backup, a restore or a transfer of messages can fail with.

use std::io;
use std::path::{Path, PathBuf};

use warren_management::Code;

use crate::QueueName;
use crate::format::line::LineError;
use crate::format::pages::Corruption;
use crate::store::S3Error;

/// The result of this crate's operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation stopped.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant's text says what it is")]
pub enum Error {
    #[error(transparent)]
    Node(#[from] warren_management::Error),
    #[error("{queue}: {cause}")]
    Queue { queue: QueueName, cause: Box<Error> },
    #[error("{path}: {cause}")]
    File { path: PathBuf, cause: io::Error },
    #[error("{path}: {cause}")]
    Bucket { path: PathBuf, cause: S3Error },
    #[error("an S3 address has the form s3://BUCKET/PREFIX, and none of its parts is empty, '.' or '..'")]
    InvalidAddress,
    #[error(
        "backups are written only in format 2, because format 1 lacks the waiting results of atomic commits: \
         leave the format out"
    )]
    InvalidFormat,
    #[error("{path} has format 1, which is read only from a directory: copy it into one")]
    FilesInBucket { path: PathBuf },
    #[error("failed to write the messages: {0}")]
    Output(io::Error),
    #[error(transparent)]
    ClassicStore(#[from] warren_classic_store::StoreError),
    #[error("the backup is corrupt: {path}: {cause}")]
    Corrupt { path: PathBuf, cause: Corruption },
    #[error("{path} is no complete backup: it has no manifest.crc32c, which is written last")]
    Incomplete { path: PathBuf },
    #[error("the backup has format {format}, which this version cannot read: use the Warren that wrote it")]
    NewerFormat { format: u64 },
    #[error("{path} is not empty: a backup needs a directory of its own")]
    NotEmpty { path: PathBuf },
    #[error("the disk of {path} is nearly full")]
    DiskFull { path: PathBuf },
    #[error("node {node} is close to its disk alarm, and a backup keeps consumed messages on disk: free some space")]
    NearDiskAlarm { node: String },
    #[error("the backup made no progress for {minutes} minutes: check that its destination responds")]
    Stalled { minutes: u64 },
    #[error("{first} (warning 1 of {count})")]
    Warnings { first: String, count: usize },
    #[error("{0}; --skip-unavailable backs up what can be read")]
    Unavailable(Box<Error>),
    #[error("the backup has no {0}")]
    QueueNotInBackup(QueueName),
    #[error("the backup has no virtual host '{0}'")]
    VhostNotInBackup(String),
    #[error("its dead letters would be lost: {0}. Set up their route, or use --drill")]
    NoRoute(String),
    #[error("{queue} already has {messages} messages: --append adds those of the backup behind them")]
    Occupied { queue: QueueName, messages: u64 },
    #[error(
        "{0} is a stream with messages from elsewhere, so offsets cannot be kept: stop its publishers and delete it"
    )]
    StreamInUse(QueueName),
    #[error("{queue} has the type {found}, and {expected} in the backup: delete it first")]
    WrongType { queue: QueueName, found: &'static str, expected: String },
    #[error("the cluster is too old for this tool: enable all its feature flags, or use the tool of its own release")]
    ClusterTooOld,
    #[error("the node is too old to select the messages of an export: upgrade it, or export all messages")]
    CannotSearch,
    #[error("it was deleted, or another backup was restored into it, while this restore ran")]
    Superseded,
    #[error("the queue is at its length limit, and rejects messages")]
    Rejected,
    #[error("a message is too large for a disk of the queue")]
    TooLargeForDisk,
    #[error(
        "the messages would exceed the queue's length limit: consume some, lift the limit (with set_arguments if it is an argument, which no policy can raise), or let the queue drop or reject them with --allow-overflow"
    )]
    OverLimit,
    #[error("the metadata has no majority, so recent queues and definitions may be missing")]
    StaleMetadata,
    #[error("the queue did not confirm the messages in time")]
    Unconfirmed,
    #[error("the queue has no reachable leader")]
    NoLeader,
    #[error("the copy was interrupted: its node restarted, or nothing was read for two minutes")]
    ScanLost,
    #[error(transparent)]
    Unreadable(#[from] warren_broker::queue::scan::Unreadable),
    #[error(transparent)]
    Stream(#[from] warren_broker::stream::ReadError),
    #[error("its copy has {copied} of its {found} messages")]
    Short { found: u64, copied: u64 },
    #[error(transparent)]
    Cursor(#[from] warren_broker::queue::cursor::CursorError),
    #[error("messages can be taken only from classic and quorum queues that are not exclusive")]
    NotTakeable,
    #[error("`moved` has a position that the last page lacks")]
    NotOnPage,
    #[error("the virtual hosts {} each have such a queue: choose one with --vhost", .0.join(", "))]
    AmbiguousQueue(Vec<String>),
    #[error("the node is busy with other backups or exports: try again later")]
    Busy,
    #[error("it was cancelled")]
    Cancelled,
    #[error("a message has {size} bytes, and max_message_size is {limit}")]
    TooLarge { size: usize, limit: usize },
    #[error("a compressed sub-batch can be imported only into a stream")]
    Compressed,
    #[error("line {number}: {cause}")]
    Line { number: u64, cause: LineError },
    #[error(
        "{cause}; the first {imported} messages are imported, and some later ones may be: run again with --skip {imported} to resume"
    )]
    PartlyImported { imported: u64, cause: Box<Error> },
    #[error("no import into the queue is on record: start without --resume, or use --skip")]
    NothingToResume,
    #[error("the queue's latest import, which stopped after {messages} messages, had another input")]
    OtherInput { messages: u64 },
    #[error("--skip exceeds the input, which has {messages} messages")]
    SkipBeyondInput { messages: u64 },
    #[error("{path} belongs to a running node: stop it, or use `warren messages export`")]
    Running { path: PathBuf },
    #[error("{path} has no message files: give one node's data directory, a quarantine file or directory, or a backup")]
    NothingToSalvage { path: PathBuf },
    #[error("a backup's name has up to 100 letters, digits, '-', '_' and '.', and does not begin with '.'")]
    InvalidName,
    #[error("this node has no backup '{0}'")]
    NoSuchBackup(String),
}

impl Error {
    /// Its class, which decides the exit status or the HTTP status.
    pub fn code(&self) -> Code {
        match self {
            Error::Node(error) => error.code,
            Error::Queue { cause, .. } | Error::PartlyImported { cause, .. } => cause.code(),
            Error::Unconfirmed | Error::NoLeader | Error::ScanLost | Error::Unreadable(_) | Error::Busy => {
                Code::Timeout
            }
            Error::Unavailable(_) | Error::Stream(_) | Error::Cursor(_) | Error::Running { .. } => Code::Unavailable,
            Error::Bucket { cause, .. } if cause.is_transient() => Code::Unavailable,
            Error::NoSuchBackup(_) => Code::NotFound,
            _ => Code::Invalid,
        }
    }

    /// Whether another attempt may succeed. A request to a bucket has had its attempts already.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.code(), Code::Timeout | Code::Unavailable) && !self.is_store_down()
    }

    /// Whether the bucket is unavailable, so that further requests would only wait in vain.
    pub(crate) fn is_store_down(&self) -> bool {
        match self {
            Error::Bucket { cause, .. } => cause.is_transient(),
            Error::Queue { cause, .. } => cause.is_store_down(),
            _ => false,
        }
    }

    /// Whether the bucket gave no answer. One that answers a write with a server error may just be full, and then only
    /// deletions can mend it.
    pub(crate) fn is_store_unreachable(&self) -> bool {
        match self {
            Error::Bucket { cause: S3Error::Refused { .. }, .. } => false,
            Error::Queue { cause, .. } => cause.is_store_unreachable(),
            _ => self.is_store_down(),
        }
    }

    pub(crate) fn of(self, queue: &QueueName) -> Self {
        Error::Queue { queue: queue.clone(), cause: Box::new(self) }
    }
}

impl From<Error> for warren_management::Error {
    fn from(error: Error) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

/// Names the file of an I/O error.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> Error {
    move |cause| Error::File { path: path.to_owned(), cause }
}
