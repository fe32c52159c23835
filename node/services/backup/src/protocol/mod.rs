//! What tools ask of a node, and nodes of each other. Either direction is a line of JSON followed by an encoded page.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_broker::meter::Charge;
use warren_management::{Code, Error as NodeError};
use warren_metastore::records::{ImportProgress, QueueMark};
use warren_raft::transport::CallError;

use crate::format::manifest::{Limits, QueueEntry};
use crate::{Progress, Result, Take};

/// The method on the admin socket and the peer port.
pub const METHOD: &str = "backup/1";
/// Attempts at a step that a change of leader may have interrupted.
const ATTEMPTS: usize = 3;
const PAUSE: Duration = Duration::from_secs(1);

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
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Cursor {
    pub node: u64,
    pub id: u64,
    /// Whether its pages count as those of an export. Warren 0.3 neither sends nor reads this.
    #[serde(default)]
    pub is_export: bool,
}

impl Cursor {
    /// The bits of the numbers in a take's cursor. Clients send it back as JSON, and JavaScript rounds larger integers.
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
    /// Set if the queue is to become a copy of another one. It takes all messages unless its limits are lower.
    pub source_limits: Option<SourceLimits>,
}

/// The limits under which a backup's queue held its messages.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum SourceLimits {
    Effective(Limits),
    /// Those of its arguments, which are all that a backup of Warren 0.3 tells.
    Declared(Limits),
}

/// What all nodes are to leave undone for a while.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Hold {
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
    /// Further pages that are joined to it. Needs `warren_0.4.0`.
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
        /// The reply need not have a page. Warren 0.3 sends one anyway.
        #[serde(default)]
        only_open: bool,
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
    /// Imports the definitions that stand in place of the page.
    Define,
    /// Declares a queue that only the broker may declare, from its definition.
    Declare(Value),
    /// Notes that the queues are being restored, and asks how many pages they have.
    Begin {
        backup: u64,
        again: bool,
        queues: Vec<QueueEntry>,
    },
    /// Gives a queue a page unless it has it.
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
        /// What to record once the queue has confirmed this page. Warren 0.3 neither sends nor reads it.
        record: Option<Box<ImportProgress>>,
        /// Asks only for the queue's mark. Warren 0.3 takes this for an empty page, and tells nothing.
        mark: Option<Marking>,
    },
    /// Asks how far the latest import into the queue has come. It is never forwarded.
    LastImport(QueueName),
    /// Asks which of the queues' dead letters would have no route. It is never forwarded, and Warren 0.3 refuses it.
    CheckRoutes {
        queues: Vec<QueueName>,
        /// Whether a queue without a dead-letter exchange is among them.
        needs_exchange: bool,
    },
    /// Has the node log a tool's start or end.
    Log {
        action: String,
        subject: String,
        outcome: String,
        messages: u64,
        /// Set if the tool works in one virtual host. Releases before 0.5 neither send nor read it.
        #[serde(default)]
        vhost: Option<String>,
    },
    // The following ones need `warren_0.4.0`.
    /// Opens a scan of the catalog's queues alone.
    Queues,
    /// Gives a notice for each queue that removes messages sooner than it did at the backup.
    CompareRetention(Vec<QueueEntry>),
    /// Asks whether a queue that this node knows to be deleted still passes messages on. Gives a notice for each
    /// node that is down and may have one.
    Drains,
    /// Begins or renews a hold on every node, or ends it with a `ttl_ms` of 0.
    Hold {
        hold: Hold,
        ttl_ms: u32,
    },
    /// The same for the lease under which a queue keeps what it passes on.
    Lease {
        queue: QueueName,
        backup: u64,
        ttl_ms: u32,
    },
    /// Restarts the expiry of these queues.
    Renew(Vec<QueueName>),
    Take(QueueName, Take),
}

/// Where a queue's restore goes on.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Start {
    /// The pages that it was given before.
    pub pages: u64,
    /// The messages that it has now, if it was given any.
    pub depth: Option<u64>,
}

/// Which mark of a queue a tool asks for.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Marking {
    Current,
    /// The current one, which the cluster stores for a repeated restore.
    Begin,
    /// The stored one.
    Earlier,
}

/// A request to a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Request {
    pub(crate) operation: Operation,
    /// The name that the tool expects the node to have.
    pub node: Option<String>,
    /// Another node took this one for the right one, so the request goes no further.
    pub(crate) forwarded: bool,
    #[serde(skip)]
    pub(crate) page: Bytes,
}

/// A node's reply. Each operation fills in a few of its fields.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Reply {
    /// Set while a scan has more.
    pub(crate) cursor: Option<Cursor>,
    /// Messages that were read or published.
    pub(crate) messages: u64,
    /// Those of them whose time to live was over.
    pub(crate) expired: u64,
    /// Those that were on their way to a dead-letter exchange, and are ready again.
    pub(crate) revived: u64,
    /// Those for which the queue had no room.
    pub(crate) overflowed: u64,
    /// All messages of the queue that a scan or a take has opened.
    pub(crate) found: Option<u64>,
    /// The lease has had no break.
    pub(crate) unbroken: bool,
    /// The queue's machine version is too old for a lease.
    pub(crate) has_no_outbox: bool,
    /// Clients take from the queue too.
    pub(crate) shared: bool,
    /// Whether `warren_0.4.0` is enabled, in the reply to a survey.
    pub(crate) has_warren_0_4: bool,
    /// A resource alarm is in effect, and nothing was done.
    pub(crate) blocked: bool,
    /// The catalog is from a node that may be behind.
    pub(crate) stale: bool,
    /// How often shovels and jobs have moved messages, for each node on which they have. Warren 0.3 cannot tell.
    pub(crate) moves: Option<BTreeMap<String, u64>>,
    /// The messages that shovels and links have acknowledged at their sources, and whose copies are unconfirmed.
    pub(crate) in_transit: usize,
    /// The names of those shovels and links. Warren 0.4 tells neither them nor the next, nor `draining`.
    pub(crate) carriers: Vec<String>,
    /// By node, the name of the shovel, link or job that has made the last of its `moves`.
    pub(crate) latest_movers: BTreeMap<String, String>,
    /// A deleted queue still passes messages on.
    pub(crate) is_draining: bool,
    /// Names those queues, as far as they are known.
    pub(crate) draining: Vec<String>,
    /// How far the latest import has come.
    pub(crate) imported: Option<ImportProgress>,
    pub(crate) mark: Option<QueueMark>,
    /// Each with what its route lacks.
    pub(crate) missing_routes: Vec<(QueueName, String)>,
    pub(crate) definitions: String,
    pub(crate) queues: Vec<QueueEntry>,
    pub(crate) starts: Vec<Start>,
    pub(crate) users: Vec<String>,
    pub(crate) vhosts: Vec<String>,
    pub(crate) notices: Vec<String>,
    #[serde(skip)]
    pub(crate) page: Bytes,
    /// Counts the page of an export for as long as the reply or its encoding lives.
    #[serde(skip)]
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

fn encode(head: &impl Serialize, page: &[u8]) -> Bytes {
    [&serde_json::to_vec(head).unwrap_or_default()[..], b"\n", page].concat().into()
}

fn decode<T: DeserializeOwned>(bytes: &Bytes) -> Result<(T, Bytes), NodeError> {
    let end = bytes.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    Ok((serde_json::from_slice(&bytes[..end]).map_err(NodeError::internal)?, bytes.slice(end..)))
}

impl Request {
    pub(crate) fn new(operation: Operation, page: Bytes) -> Self {
        Request { operation, node: None, forwarded: false, page }
    }

    /// The payload of a call of [`METHOD`].
    pub fn encode(&self) -> Bytes {
        encode(self, &self.page)
    }

    /// The other way.
    pub fn decode(bytes: &Bytes) -> Result<Self, NodeError> {
        decode(bytes).map(|(head, page)| Request { page, ..head })
    }
}

impl Reply {
    /// The payload of the call's one reply.
    pub fn encode(&self) -> Bytes {
        Bytes::from_owner(EncodedReply { bytes: encode(self, &self.page), _charge: self.charge.clone() })
    }

    /// Reads the outcome of a call.
    pub fn decode(outcome: Result<Bytes, CallError>) -> Result<Self, NodeError> {
        match outcome {
            Ok(bytes) => decode(&bytes).map(|(head, page)| Reply { page, ..head }),
            Err(CallError::Failed { code, message }) => Err(NodeError::from_wire(&code, message)),
            Err(error) => Err(NodeError::new(Code::Unavailable, error.to_string())),
        }
    }
}

/// A tool's way to a node.
pub trait Link: Sync {
    /// Blocks until the node has replied.
    fn call(&self, request: Request) -> Result<Reply, NodeError>;

    /// Whether the operator has asked the tool's process to end.
    fn is_interrupted(&self) -> bool {
        false
    }

    /// Whether the tool's process was started without a standard output.
    fn is_stdout_closed(&self) -> bool {
        false
    }
}

impl dyn Link + '_ {
    pub(crate) fn ask(&self, operation: Operation) -> Result<Reply> {
        Ok(self.call(Request::new(operation, Bytes::new()))?)
    }

    /// `None` if none is stored, or the release of a node has no marks.
    pub(crate) fn mark(&self, queue: &QueueName, which: Marking) -> Result<Option<QueueMark>> {
        let admission = Admission::default();
        Ok(retry(|| self.ask(Operation::Import { queue: queue.clone(), admission, record: None, mark: Some(which) }))?
            .mark)
    }

    /// Sends a page, and waits out resource alarms as a publisher does.
    pub(crate) fn send(&self, operation: &Operation, page: &Bytes, progress: &Progress) -> Result<Reply> {
        loop {
            let reply = self.call(Request::new(operation.clone(), page.clone()))?;
            progress.update(|status| status.blocked = reply.blocked);
            if !reply.blocked {
                progress.update(|status| {
                    status.expired += reply.expired;
                    status.revived += reply.revived;
                    status.balance.arrive(reply.messages);
                });
                return progress.add(reply.messages, page.len()).map(|()| reply);
            }
            progress.add(0, 0)?;
            std::thread::sleep(PAUSE);
        }
    }

    /// Opens a scan and reads it to its end.
    pub(crate) fn scan(&self, mut operation: Operation, each: &mut dyn FnMut(Reply) -> Result<()>) -> Result<()> {
        loop {
            let reply = self.ask(operation)?;
            let Some(cursor) = reply.cursor else { return each(reply) };
            each(reply).inspect_err(|_| drop(self.ask(Operation::Close(cursor))))?;
            operation = Operation::Read(cursor);
        }
    }

    /// Does `work` between two lines in the node's log.
    pub(crate) fn logged(
        &self,
        action: &str,
        subject: &dyn fmt::Display,
        progress: &Progress,
        work: &mut dyn FnMut() -> Result<()>,
    ) -> Result<()> {
        self.logged_in(None, action, subject, progress, work)
    }

    /// The same for work that may be limited to one virtual host, under which the history then lists it.
    pub(crate) fn logged_in(
        &self,
        vhost: Option<&str>,
        action: &str,
        subject: &dyn fmt::Display,
        progress: &Progress,
        work: &mut dyn FnMut() -> Result<()>,
    ) -> Result<()> {
        let log = |outcome, messages| {
            let vhost = vhost.map(str::to_owned);
            self.ask(Operation::Log {
                action: action.to_owned(),
                subject: subject.to_string(),
                outcome,
                messages,
                vhost,
            })
        };
        log("started".to_owned(), 0)?;
        let result = work();
        let outcome = result.as_ref().map_or_else(|error| format!("failed: {error}"), |()| "finished".to_owned());
        // The work counts even if the node has gone since.
        let _ = log(outcome, progress.status().messages);
        result
    }
}

/// Repeats a step that is safe to repeat while it fails for a reason that may pass.
pub fn retry<T>(mut step: impl FnMut() -> Result<T>) -> Result<T> {
    for _ in 1..ATTEMPTS {
        match step() {
            Err(error) if error.is_transient() => std::thread::sleep(PAUSE),
            outcome => return outcome,
        }
    }
    step()
}
