//! What a member with damaged entries asks of the other members' stores. No leader takes part, and no group wakes.
//!
//! An entry with one index and term is the same in all logs of a group, with one exception: a member may have *pruned*
//! an entry below its snapshot to the commands that are still needed. A pruned copy is given only to a member whose own
//! snapshot covers the entry too. That member will never apply the entry, or send it to be applied.
//!
//! A request names the member that it is for, because the group id is not enough: a queue that is mirrored a second
//! time has the same group id but a different log.

use bytes::Bytes;
use prost::Message;
use warren_proto::ids::{GroupId, MemberUid};
use warren_proto::peer::{RaftEntry, SnapshotOffer};

use crate::driver::{offer_of, snapshot_of_offer, wire};
use crate::log_store::{Entry, SnapshotMeta};
use crate::storage::Database;

/// A reply takes no further entry once it has this many bytes.
const MAX_REPLY_BYTES: usize = 4 << 20;

/// A request to one member.
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(uint64, tag = "2")]
    member: u64,
    /// The indexes and terms of the entries that are wanted.
    #[prost(message, repeated, tag = "3")]
    entries: Vec<RaftEntry>,
    /// The index of the asker's durable snapshot.
    #[prost(uint64, tag = "4")]
    floor: u64,
    #[prost(bool, tag = "5")]
    wants_snapshot: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Reply {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<RaftEntry>,
    /// The index of the supplier's durable snapshot.
    #[prost(uint64, tag = "2")]
    floor: u64,
    #[prost(message, optional, tag = "3")]
    snapshot: Option<SnapshotOffer>,
    #[prost(bytes = "bytes", tag = "4")]
    state: Bytes,
}

/// What a member has supplied of the entries that were asked for.
#[derive(Debug)]
pub struct Supply {
    /// The first of those that it has in a form that the asker can use.
    pub entries: Vec<Entry>,
    /// The index of its snapshot.
    pub floor: u64,
}

/// Another member's snapshot.
#[derive(Debug)]
pub struct PeerSnapshot {
    pub(crate) asked_by: MemberUid,
    pub(crate) meta: SnapshotMeta,
    pub(crate) state: Bytes,
}

impl Request {
    /// Asks `member` for the entries with these indexes and terms. The asker has a durable snapshot at `floor`.
    pub fn entries(group: GroupId, member: MemberUid, wanted: &[(u64, u64)], floor: u64) -> Self {
        let entries = wanted.iter().map(|&(index, term)| RaftEntry { index, term, ..RaftEntry::default() }).collect();
        Request { group: group.0, member: member.0, entries, floor, wants_snapshot: false }
    }

    /// Asks `member` for its snapshot.
    pub fn snapshot(group: GroupId, member: MemberUid) -> Self {
        Request { group: group.0, member: member.0, wants_snapshot: true, ..Request::default() }
    }

    /// The form in which it travels.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

/// The reply to an encoded request. `None` if the request is malformed, or its member is not here. Blocks.
pub fn answer(store: &dyn Database, request: &[u8]) -> Option<Bytes> {
    let request = Request::decode(request).ok()?;
    let group = GroupId(request.group);
    let is_meant = || store.member(group) == Some(MemberUid(request.member));
    is_meant().then_some(())?;

    let mut reply = Reply::default();
    let mut bytes = 0;
    for wanted in &request.entries {
        // Skip an entry that is unreadable here too. The store has reported the damage, which starts this member's own
        // repair.
        let entry = store.read(group, &[wanted.index]).ok().and_then(|mut read| read.pop().flatten());
        // Read the floor after the entry. Entries are pruned only at or below the floor, so an entry that is still
        // above it was read whole.
        let is_usable = |entry: &Entry| entry.index <= request.floor || entry.index > store.floor(group);
        if let Some(entry) = entry.filter(|entry| entry.term == wanted.term && is_usable(entry)) {
            bytes += entry.data.len();
            reply.entries.push(wire::entry_to_wire(entry));
        }
        if bytes >= MAX_REPLY_BYTES {
            break;
        }
    }

    if request.wants_snapshot {
        let (meta, state) = store.snapshot(group).ok()??;
        reply.snapshot = Some(offer_of(&meta));
        reply.state = state;
    }
    reply.floor = store.floor(group);
    is_meant().then(|| reply.encode_to_vec().into())
}

impl Supply {
    /// Decodes the reply to [`Request::entries`].
    pub fn decode(reply: Bytes) -> Option<Self> {
        let Reply { entries, floor, .. } = Reply::decode(reply).ok()?;
        Some(Supply { entries: entries.into_iter().map(wire::entry_from_wire).collect::<Option<_>>()?, floor })
    }
}

impl PeerSnapshot {
    /// Decodes and verifies the reply to [`Request::snapshot`], for the local member `asked_by`. Reads all of it.
    pub fn decode(reply: Bytes, asked_by: MemberUid) -> Option<Self> {
        let Reply { snapshot, state, .. } = Reply::decode(reply).ok()?;
        let meta = snapshot_of_offer(&snapshot?)?;
        (crc32c::crc32c(&state) == meta.state_crc).then_some(PeerSnapshot { asked_by, meta, state })
    }
}
