//! What tools ask of a node, and nodes of each other. Either direction is a line of JSON followed by an encoded page.

pub mod answers;
mod link;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_broker::meter::Charge;
use warren_management::{Code, Error as NodeError};
use warren_metastore::records::ImportProgress;
use warren_raft::transport::CallError;

use self::answers::Answer;
use crate::format::manifest::{Limits, QueueEntry, Retention};
use crate::{Result, Selection, Take};

pub use link::{Link, retry};

/// The method on the admin socket and the peer port.
pub const METHOD: &str = "backup/1";

/// Names a queue or stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QueueName {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
}

impl fmt::Display for QueueName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "queue '{}' in virtual host '{}'", self.name.escape_debug(), self.vhost.escape_debug())
    }
}

impl From<&QueueEntry> for QueueName {
    fn from(entry: &QueueEntry) -> Self {
        QueueName { vhost: entry.vhost.clone(), name: entry.name.clone() }
    }
}

/// Names an open scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    pub node: u64,
    pub id: u64,
    /// Whether its pages count as those of an export.
    #[serde(default)]
    pub is_export: bool,
}

impl Cursor {
    /// A mask that limits the numbers in a take's cursor to 53 bits. Clients send the cursor back as JSON, and
    /// JavaScript rounds larger integers.
    pub const EXACT_BITS: u64 = (1 << 53) - 1;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    Backup,
    Export,
}

/// How restored and imported messages enter a queue.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Admission {
    pub restart_ttl: bool,
    pub allow_overflow: bool,
    /// The limits of the original queue, if the target is to become its copy. The target then accepts all messages,
    /// unless its own limits are lower.
    pub source_limits: Option<SourceLimits>,
    /// The retention of that queue. The messages keep their deadlines in its copy, unless the copy's retention is lower.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_retention: Option<Retention>,
}

/// The limits under which a backup's queue held its messages.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum SourceLimits {
    Effective(Limits),
    /// The limits in the queue's arguments. A backup of Warren 0.3 records no effective limits.
    Declared(Limits),
}

/// The activity that a hold suspends on all nodes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Suspension {
    /// Shovels and jobs remove nothing from their sources, for the backup with this id.
    Moves(u64),
    /// No queue expires.
    Expiry,
}

/// One page of a queue's file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Put {
    pub queue: QueueName,
    pub backup: u64,
    pub number: u64,
    /// The number of following pages that are sent in the same request.
    #[serde(default)]
    pub joined: u64,
    pub admission: Admission,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Operation {
    /// Opens a scan of one version of the metadata.
    Catalog,
    /// Opens a scan of a queue.
    Scan {
        queue: QueueName,
        purpose: Purpose,
        /// Asks only to open the scan, without reading its first page.
        #[serde(default)]
        only_open: bool,
        /// Makes `only_open` hold for a stream too.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        defer_stream: bool,
    },
    Read(Cursor),
    Close(Cursor),
    /// Asks for the users and virtual hosts that exist.
    Survey,
    /// Asks how often shovels and jobs have moved messages on each node. Peers are asked for it with a survey.
    Moves,
    /// Fails if one of the queues cannot take the backup. Changes nothing.
    Check {
        backup: u64,
        queues: Vec<QueueEntry>,
        append: bool,
        again: bool,
    },
    /// Imports definitions, which the request carries instead of a page.
    Define,
    /// Like `Define`, also if their policies drop waiting messages.
    DefineForced,
    /// Declares a queue that only the broker may declare, from its definition.
    Declare(Value),
    /// Notes that the queues are being restored, and asks how many pages they have.
    Begin {
        backup: u64,
        again: bool,
        queues: Vec<QueueEntry>,
    },
    /// Publishes a page of a backup into a queue, unless that page was already restored.
    Put(Put),
    /// Returns once this node has no `Put` under way for the queue.
    Await(QueueName),
    /// Stores the page's MQTT sessions and retained messages, except those that exist.
    Records {
        vhost: Option<String>,
    },
    Import {
        queue: QueueName,
        admission: Admission,
        /// What to record once the queue has confirmed this page.
        record: Option<Box<ImportProgress>>,
        /// Asks only for the queue's mark.
        mark: Option<Marking>,
    },
    /// Asks how far the latest import into the queue has come. It is never forwarded.
    LastImport(QueueName),
    /// Asks which of the queues' dead letters would have no route. It is never forwarded.
    CheckRoutes {
        queues: Vec<QueueName>,
        /// Whether to also report queues that have no dead-letter exchange at all.
        needs_exchange: bool,
    },
    /// Has the node log a tool's start or end.
    Log {
        action: String,
        subject: String,
        outcome: String,
        messages: u64,
        /// Set if the tool works in one virtual host.
        #[serde(default)]
        vhost: Option<String>,
    },
    /// Opens a scan of the catalog's queues alone.
    Queues,
    /// Gives a notice for each queue that removes messages sooner than it did at the backup.
    CompareRetention(Vec<QueueEntry>),
    /// Asks whether a queue that this node knows to be deleted still passes messages on. Gives a notice for each
    /// node that is down and may have one.
    Drains,
    /// Suspends moves of messages or queue expiry on every node, or renews that suspension. A `ttl_ms` of 0 ends it.
    Hold {
        hold: Suspension,
        ttl_ms: u32,
    },
    /// Begins or renews the lease under which a queue keeps the messages that it passes on, or ends it with a `ttl_ms`
    /// of 0.
    Lease {
        queue: QueueName,
        backup: u64,
        ttl_ms: u32,
    },
    /// Restarts the expiry of these queues.
    Renew(Vec<QueueName>),
    Take(QueueName, Take),
    /// Restarts the idle time of these scans, on whichever nodes they are.
    KeepScans(Vec<Cursor>),
    /// Waits briefly for the results of earlier atomic commits, and asks which queues still have some.
    LateResults,
    /// Opens a scan of a queue's waiting results for each of their targets.
    ScanResults(QueueName),
    /// Asks whether this node is close to its disk alarm.
    DiskRoom,
    /// Opens the scan of an export whose pages have only the selected messages.
    Search(QueueName, Box<Selection>),
}

/// Which mark a tool asks for. A mark is a reading of a queue's identity and counters. A tool compares the marks from
/// before and after it fills the queue to detect lost messages.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Marking {
    Current,
    /// The current mark, which the cluster also stores for a repeated restore.
    Begin,
    /// The mark that an earlier `Begin` stored.
    Earlier,
}

/// A request to a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Request {
    pub(crate) operation: Operation,
    /// The name that the tool expects the node to have.
    pub node: Option<String>,
    /// The request was forwarded by another node, and must not be forwarded again.
    pub(crate) forwarded: bool,
    #[serde(skip)]
    pub(crate) page: Bytes,
}

/// A node's reply, as links and forwarding nodes carry it. Only the caller knows the type of its answer.
#[derive(Debug, Clone)]
pub struct Reply {
    /// One of the [`answers`], as JSON.
    head: Bytes,
    pub(crate) page: Bytes,
    /// Charges an export's page to the memory budget for as long as the reply or its encoding lives.
    pub(crate) charge: Option<Arc<Charge>>,
}

struct EncodedReply {
    bytes: Bytes,
    _charge: Option<Arc<Charge>>,
}

impl AsRef<[u8]> for EncodedReply {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn join(head: &[u8], page: &[u8]) -> Bytes {
    [head, b"\n", page].concat().into()
}

/// The head and the page. Without a line break the head is empty, which is not valid JSON.
fn split(bytes: &Bytes) -> (Bytes, Bytes) {
    let end = bytes.iter().position(|byte| *byte == b'\n');
    end.map(|end| (bytes.slice(..end), bytes.slice(end + 1..))).unwrap_or_default()
}

impl Request {
    pub(crate) fn new(operation: Operation, page: Bytes) -> Self {
        Request { operation, node: None, forwarded: false, page }
    }

    /// The payload of a call of [`METHOD`].
    pub fn encode(&self) -> Bytes {
        join(&serde_json::to_vec(self).unwrap_or_default(), &self.page)
    }

    /// Decodes the payload of a call of [`METHOD`].
    pub fn decode(bytes: &Bytes) -> Result<Self, NodeError> {
        let (head, page) = split(bytes);
        Ok(Request { page, ..serde_json::from_slice(&head).map_err(NodeError::internal)? })
    }
}

impl Reply {
    pub(crate) fn new(answer: impl Answer) -> Self {
        Reply::with_page(answer, Bytes::new())
    }

    pub(crate) fn with_page(answer: impl Answer, page: Bytes) -> Self {
        Reply { head: serde_json::to_vec(&answer).unwrap_or_default().into(), page, charge: None }
    }

    pub(crate) fn answer<A: Answer>(&self) -> Result<A, NodeError> {
        serde_json::from_slice(&self.head).map_err(NodeError::internal)
    }

    /// The payload of the call's one reply.
    pub fn encode(&self) -> Bytes {
        Bytes::from_owner(EncodedReply { bytes: join(&self.head, &self.page), _charge: self.charge.clone() })
    }

    /// Reads the outcome of a call.
    pub fn decode(outcome: Result<Bytes, CallError>) -> Result<Self, NodeError> {
        match outcome {
            Ok(bytes) => {
                let (head, page) = split(&bytes);
                Ok(Reply { head, page, charge: None })
            }
            Err(CallError::Failed { code, message }) => Err(NodeError::from_wire(&code, message)),
            Err(error) => Err(NodeError::new(Code::Unavailable, error.to_string())),
        }
    }
}
