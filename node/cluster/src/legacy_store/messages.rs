//! What nodes of the legacy store send each other, and the header that each stores.

use prost::{Message, Oneof};
use warren_metastore::legacy::{Batch, Position, Row};

use super::progress::Progress;

/// The nodes that took part in the last commit.
///
/// Tag 5 is reserved: 0.9 stores and sends it.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct View {
    /// Rises whenever the set of nodes changes, or one of the nodes restarts.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Sorted. Empty on a node that has no tables.
    #[prost(string, repeated, tag = "2")]
    pub nodes: Vec<String>,
    /// The number of the latest view in the tables' history that had a majority of the nodes. 0 if it is not recorded.
    #[prost(uint64, tag = "3")]
    pub last_majority: u64,
    /// Whether an operator has forced these tables to boot, and no majority has loaded them since.
    #[prost(bool, tag = "4")]
    pub is_forced: bool,
}

/// Stored with every change of the rows.
///
/// Tags 5 to 7 are reserved: 0.9 stores and sends them.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Header {
    #[prost(message, required, tag = "1")]
    pub position: Position,
    #[prost(fixed64, tag = "2")]
    pub digest: u64,
    #[prost(message, required, tag = "3")]
    pub view: View,
    /// The migration attempt that froze the tables. Only its abort, read from the Raft log, thaws them.
    #[prost(uint64, optional, tag = "4")]
    pub frozen_by: Option<u64>,
    /// A view number that is taken, although this node may never get that view. Every later view has a higher number.
    #[prost(uint64, tag = "8")]
    pub promised: u64,
}

#[derive(Clone, Message)]
pub(super) struct Request {
    #[prost(fixed64, tag = "1")]
    pub cluster: u64,
    #[prost(string, tag = "2")]
    pub from: String,
    #[prost(oneof = "Call", tags = "3, 4, 5, 6, 7, 8, 9, 10, 11")]
    pub call: Option<Call>,
}

#[derive(Clone, Oneof)]
pub(super) enum Call {
    /// Takes the write lock for the two-phase commit (round) with this id. Replies `header`, `loaded`,
    /// `has_unpublished` and `is_upgraded`.
    #[prost(fixed64, tag = "3")]
    Lock(u64),
    /// Ends a round and releases the lock. Replies `header`.
    #[prost(message, tag = "4")]
    Commit(Commit),
    /// Succeeds if the callee's round is still running.
    #[prost(fixed64, tag = "5")]
    IsActive(u64),
    /// Replies the `batches` after a position; fails if they are not available.
    #[prost(message, tag = "6")]
    BatchesSince(Position),
    /// Replies all `rows` and their `header`.
    #[prost(message, tag = "7")]
    Tables(()),
    /// Waits until the callee has staged these chunks. Replies `spare_disk`.
    #[prost(message, tag = "8")]
    Staged(Staged),
    /// Replies the `progress` of the last migration that the callee coordinated.
    #[prost(message, tag = "9")]
    Progress(()),
    /// Stores a new view's number as `promised`. Fails if the round has lost the lock.
    #[prost(message, tag = "10")]
    Promise(Promise),
    /// Says that a majority has stored the history up to this position, so that clients may see it.
    #[prost(message, tag = "11")]
    Publish(Position),
}

#[derive(Clone, Copy, Message)]
pub(super) struct Promise {
    #[prost(fixed64, tag = "1")]
    pub round: u64,
    #[prost(uint64, tag = "2")]
    pub view: u64,
}

/// Tag 5 is reserved: 0.9 sends it.
#[derive(Clone, Message)]
pub(super) struct Commit {
    #[prost(fixed64, tag = "1")]
    pub round: u64,
    /// The batches that the callee has missed, followed by the new batch.
    #[prost(message, repeated, tag = "2")]
    pub batches: Vec<Batch>,
    /// `None` only releases the lock.
    #[prost(message, optional, tag = "3")]
    pub view: Option<View>,
    #[prost(uint64, optional, tag = "4")]
    pub freeze: Option<u64>,
    /// Whether clients must not see the batches before a [`Call::Publish`].
    #[prost(bool, tag = "6")]
    pub awaits_publish: bool,
}

#[derive(Clone, Copy, Message)]
pub(super) struct Staged {
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    #[prost(uint64, tag = "2")]
    pub chunks: u64,
}

/// Each [`Call`] names the fields that its response has.
#[derive(Clone, Message)]
pub(super) struct Response {
    #[prost(message, required, tag = "1")]
    pub header: Header,
    #[prost(bool, tag = "2")]
    pub loaded: bool,
    #[prost(message, repeated, tag = "3")]
    pub batches: Vec<Batch>,
    #[prost(message, repeated, tag = "4")]
    pub rows: Vec<Row>,
    #[prost(uint64, tag = "5")]
    pub spare_disk: u64,
    #[prost(message, optional, tag = "6")]
    pub progress: Option<Progress>,
    #[prost(bool, tag = "7")]
    pub has_unpublished: bool,
    /// Whether the node has `warren_0.10.0`. Without it, the node still follows the rules of its stored tables: it
    /// publishes a batch at once, and gets neither [`Call::Promise`] nor [`Call::Publish`].
    #[prost(bool, tag = "8")]
    pub is_upgraded: bool,
}
