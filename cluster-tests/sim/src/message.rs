//! What travels between nodes: Raft's messages, what clients ask of groups, and what shelves reply.

use bytes::Bytes;
use warren_proto::ids::GroupId;
use warren_proto::peer::RaftMessage;
use warren_raft::driver::TrafficClass;
use warren_raft::machine::Refusal;

use crate::shelf::{Progress, Request};

/// A message on its way to a node.
#[derive(Debug, Clone)]
pub enum Envelope {
    /// Between members of a group.
    Raft(TrafficClass, Box<RaftMessage>),
    /// For whoever leads the group, sent to the node that is thought to.
    ToGroup(GroupId, Ask),
    /// For the client of a shelf with this number, if it is still on the node.
    ToClient(u64, ShelfReply),
}

impl Envelope {
    /// About how many bytes it takes on the wire.
    pub fn size(&self) -> u64 {
        match self {
            Envelope::Raft(_, message) => {
                let entries: usize = message.entries.iter().map(|e| e.data.len() + 32).sum();
                let snapshot = message.snapshot.as_ref().map_or(0, |_| 1024);
                64 + entries as u64 + snapshot
            }
            Envelope::ToGroup(_, Ask::Shelf(requests)) => requests.iter().map(|r| r.body_bytes() + 16).sum(),
            Envelope::ToGroup(..) | Envelope::ToClient(..) => 128,
        }
    }
}

/// What can be asked of a group's leader.
#[derive(Debug, Clone)]
pub enum Ask {
    /// A shelf: consecutive requests of one client.
    Shelf(Vec<Request>),
    /// The metadata tree: an encoded command.
    Metadata(Bytes),
}

/// What a shelf's member tells a client.
#[derive(Debug, Clone, Copy)]
pub enum ShelfReply {
    /// An entry with requests of the client was applied.
    Applied {
        /// The log index.
        index: u64,
        /// What has taken effect up to there.
        progress: Progress,
        /// Whether the last request had no effect because an earlier one is missing.
        skipped: bool,
    },
    /// Its requests were not appended.
    Refused(Refusal),
}
