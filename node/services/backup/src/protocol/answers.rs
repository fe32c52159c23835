//! What a node answers to each [`Operation`](super::Operation).
//!
//! An answer is a JSON object that does not name its type. Every type ignores unknown fields and has a default for
//! each of its own, so that a release can add fields.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use warren_metastore::records::{ImportProgress, QueueMark};

use super::{Cursor, QueueName};
use crate::format::manifest::QueueEntry;

/// A type that can be sent as the JSON head of a reply.
pub trait Answer: Serialize + DeserializeOwned {}

impl Answer for Alarm {}
impl Answer for Begun {}
impl Answer for CatalogPart {}
impl Answer for CheckedRoutes {}
impl Answer for DiskRoom {}
impl Answer for Done {}
impl Answer for Drains {}
impl Answer for LastImport {}
impl Answer for LateResults {}
impl Answer for Leased {}
impl Answer for Marked {}
impl Answer for Moves {}
impl Answer for Notices {}
impl Answer for Published {}
impl Answer for QueuePart {}
impl Answer for ResultScans {}
impl Answer for Survey {}
impl Answer for Taken {}

/// Answers the operations that only succeed or fail.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Done {}

/// Replaces the normal answer to a request with a page while a resource alarm is in effect.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Alarm {
    /// A resource alarm is in effect, and nothing was done.
    pub blocked: bool,
}

/// Answers `Catalog`, `Queues` and each `Read` of their scans. Its page has MQTT's sessions and retained messages.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CatalogPart {
    /// Set while the scan has more.
    pub cursor: Option<Cursor>,
    /// The catalog is from a node that may be behind. It is set only in the first part.
    pub stale: bool,
    /// The next piece of the definitions' JSON text.
    pub definitions: String,
    pub queues: Vec<QueueEntry>,
}

/// Answers `Scan` or `Search`, and each `Read` of that scan.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueuePart {
    /// Set while the scan has more.
    pub cursor: Option<Cursor>,
    /// The queue's total number of messages. It is set only in the first part, and never for a stream. A search sets
    /// it in each part, to the messages that it has selected for that part.
    pub found: Option<u64>,
    /// A bound on the bytes of the queue's largest message. It is set only in a backup's first part, and never for a
    /// stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub largest: Option<u64>,
    /// The messages in the page.
    pub messages: u64,
    /// What a stream's retention or an operator has removed since the scan began. That is no fault of the copy.
    pub notices: Vec<String>,
}

/// Answers `Survey`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Survey {
    pub users: Vec<String>,
    pub vhosts: Vec<String>,
    /// The cluster's `internal_cluster_id`.
    pub cluster: Option<String>,
    /// Always true. The tool of 0.10 refuses a cluster that does not send it.
    pub has_warren_0_8: bool,
    /// Whether the node knows the operation `Search`.
    pub can_search: bool,
    /// What shovels and jobs have moved on the answering node alone.
    #[serde(flatten)]
    pub own_moves: Moves,
}

/// Answers `Moves`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Moves {
    /// By node, how often shovels and jobs have moved messages. Nodes without moves are left out. `None` if the
    /// counts are unknown.
    pub moves: Option<BTreeMap<String, u64>>,
    /// The messages that shovels and links have acknowledged at their sources, and whose copies are unconfirmed.
    pub in_transit: usize,
    /// The names of the shovels and links with messages in transit.
    pub carriers: Vec<String>,
    /// By node, the name of the shovel, link or job that has made the last of its `moves`.
    pub latest_movers: BTreeMap<String, String>,
}

/// Answers `DiskRoom`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskRoom {
    pub is_low: bool,
}

/// Answers `Drains`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Drains {
    /// A deleted queue still passes messages on.
    pub is_draining: bool,
    /// Names those queues, as far as they are known.
    pub draining: Vec<String>,
    pub notices: Vec<String>,
}

/// Answers `LateResults`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LateResults {
    pub sources: Vec<QueueName>,
    /// The queues whose logs may have an earlier commit that is not applied yet.
    pub undecided: Vec<QueueName>,
}

/// Answers `ScanResults`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ResultScans {
    /// Each target with the scan of the results that it lacks.
    pub targets: Vec<(QueueName, Cursor)>,
    /// Some results are in no scan, because their target was deleted and they have no new one yet.
    pub has_unrouted: bool,
}

/// Answers `Lease`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Leased {
    /// The lease, which makes the queue keep the messages that it would pass to other queues, has never lapsed.
    pub unbroken: bool,
}

/// Answers `Define` and `CompareRetention`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Notices {
    pub notices: Vec<String>,
}

/// Answers `Begin`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Begun {
    /// In the order of the request's queues.
    pub starts: Vec<Start>,
}

/// Where the restore of a queue resumes.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Start {
    /// The number of pages that earlier runs have restored.
    pub pages: u64,
    /// The queue's current number of messages, if earlier runs have restored any.
    pub depth: Option<u64>,
}

/// Answers `Put`, and the `Import` of a page.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Published {
    pub messages: u64,
    /// The published messages whose time to live had already ended.
    pub expired: u64,
    /// The messages that were on their way to a dead-letter exchange, and are ready again.
    pub revived: u64,
    /// The messages for which the queue had no room.
    pub overflowed: u64,
    /// The messages that will expire before their saved deadline, because their queue's time to live is shorter.
    pub shortened: u64,
}

/// Answers an `Import` that asks for the queue's mark: its identity and counters, by which a tool detects losses.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Marked {
    pub mark: Option<QueueMark>,
}

/// Answers `LastImport`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LastImport {
    pub imported: Option<ImportProgress>,
}

/// Answers `CheckRoutes`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckedRoutes {
    /// Each queue with what its route lacks.
    pub missing_routes: Vec<(QueueName, String)>,
}

/// Answers `Take`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Taken {
    /// Set if the page has messages.
    pub cursor: Option<Cursor>,
    /// The messages that this step has deleted.
    #[serde(rename = "messages")]
    pub deleted: u64,
    /// The ready and delayed messages that the queue has after that.
    #[serde(rename = "found")]
    pub left: Option<u64>,
    /// Clients take from the queue too.
    pub shared: bool,
}
