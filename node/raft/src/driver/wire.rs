//! Raft's messages and entries in Warren's own types, and back.

use bytes::Bytes;
use raft::eraftpb::{self, EntryType, MessageType};
use warren_proto::ids::GroupId;
use warren_proto::peer::{RaftEntry, RaftEntryKind, RaftMessage, RaftMessageKind};

use super::output::TrafficClass;
use crate::log_store::{Entry, EntryKind};

/// In a Raft entry's context: marks data that is a machine version. Membership entries carry Warren's own encoding in
/// the context instead.
const VERSION_MARK: &[u8] = b"v";

pub(crate) fn entry_from_raft(e: &eraftpb::Entry) -> Entry {
    let (kind, data) = match e.get_entry_type() {
        EntryType::EntryNormal if e.context.is_empty() => (EntryKind::Commands, e.data.clone()),
        EntryType::EntryNormal => (EntryKind::Version, e.data.clone()),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => (EntryKind::Membership, e.context.clone()),
    };
    Entry { index: e.index, term: e.term, kind, data }
}

pub(crate) fn entry_to_raft(e: Entry) -> eraftpb::Entry {
    let mut out = eraftpb::Entry { index: e.index, term: e.term, ..eraftpb::Entry::default() };
    match e.kind {
        EntryKind::Commands => out.data = e.data,
        EntryKind::Version => {
            out.data = e.data;
            out.context = Bytes::from_static(VERSION_MARK);
        }
        EntryKind::Membership => {
            out.set_entry_type(EntryType::EntryConfChangeV2);
            out.context = e.data;
        }
    }
    out
}

pub(crate) fn entry_to_wire(e: Entry) -> RaftEntry {
    let kind = match e.kind {
        EntryKind::Commands => RaftEntryKind::RaftEntryCommands,
        EntryKind::Membership => RaftEntryKind::RaftEntryMembership,
        EntryKind::Version => RaftEntryKind::RaftEntryVersion,
    };
    RaftEntry { index: e.index, term: e.term, kind: kind.into(), data: e.data }
}

pub(crate) fn entry_from_wire(e: RaftEntry) -> Option<Entry> {
    let kind = match RaftEntryKind::try_from(e.kind).ok()? {
        RaftEntryKind::RaftEntryCommands => EntryKind::Commands,
        RaftEntryKind::RaftEntryMembership => EntryKind::Membership,
        RaftEntryKind::RaftEntryVersion => EntryKind::Version,
    };
    Some(Entry { index: e.index, term: e.term, kind, data: e.data })
}

fn kind_to_wire(t: MessageType) -> Option<RaftMessageKind> {
    Some(match t {
        MessageType::MsgAppend => RaftMessageKind::RaftAppend,
        MessageType::MsgAppendResponse => RaftMessageKind::RaftAppendResponse,
        MessageType::MsgRequestVote => RaftMessageKind::RaftVote,
        MessageType::MsgRequestVoteResponse => RaftMessageKind::RaftVoteResponse,
        MessageType::MsgRequestPreVote => RaftMessageKind::RaftPreVote,
        MessageType::MsgRequestPreVoteResponse => RaftMessageKind::RaftPreVoteResponse,
        MessageType::MsgHeartbeat => RaftMessageKind::RaftHeartbeat,
        MessageType::MsgHeartbeatResponse => RaftMessageKind::RaftHeartbeatResponse,
        MessageType::MsgTimeoutNow => RaftMessageKind::RaftTimeoutNow,
        MessageType::MsgReadIndex => RaftMessageKind::RaftReadIndex,
        MessageType::MsgReadIndexResp => RaftMessageKind::RaftReadIndexResponse,
        // These have no wire form. Snapshots have their own transfer protocol, and local messages and forwarded
        // proposals are never sent.
        MessageType::MsgSnapshot
        | MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader => return None,
    })
}

fn kind_from_wire(k: RaftMessageKind) -> Option<MessageType> {
    Some(match k {
        RaftMessageKind::RaftAppend => MessageType::MsgAppend,
        RaftMessageKind::RaftAppendResponse => MessageType::MsgAppendResponse,
        RaftMessageKind::RaftVote => MessageType::MsgRequestVote,
        RaftMessageKind::RaftVoteResponse => MessageType::MsgRequestVoteResponse,
        RaftMessageKind::RaftPreVote => MessageType::MsgRequestPreVote,
        RaftMessageKind::RaftPreVoteResponse => MessageType::MsgRequestPreVoteResponse,
        RaftMessageKind::RaftHeartbeat => MessageType::MsgHeartbeat,
        RaftMessageKind::RaftHeartbeatResponse => MessageType::MsgHeartbeatResponse,
        RaftMessageKind::RaftTimeoutNow => MessageType::MsgTimeoutNow,
        RaftMessageKind::RaftReadIndex => MessageType::MsgReadIndex,
        RaftMessageKind::RaftReadIndexResponse => MessageType::MsgReadIndexResp,
        RaftMessageKind::RaftSnapshot
        | RaftMessageKind::RaftHibernate
        | RaftMessageKind::RaftHibernateResponse
        | RaftMessageKind::RaftWake
        | RaftMessageKind::RaftUnspecified => return None,
    })
}

/// The lane of a message.
pub(crate) fn lane(kind: RaftMessageKind) -> TrafficClass {
    match kind {
        // A request to hibernate must not overtake the entries that the follower needs in order to agree.
        RaftMessageKind::RaftAppend | RaftMessageKind::RaftHibernate => TrafficClass::Append,
        RaftMessageKind::RaftSnapshot => TrafficClass::Bulk,
        RaftMessageKind::RaftUnspecified
        | RaftMessageKind::RaftAppendResponse
        | RaftMessageKind::RaftVote
        | RaftMessageKind::RaftVoteResponse
        | RaftMessageKind::RaftPreVote
        | RaftMessageKind::RaftPreVoteResponse
        | RaftMessageKind::RaftHeartbeat
        | RaftMessageKind::RaftHeartbeatResponse
        | RaftMessageKind::RaftTimeoutNow
        | RaftMessageKind::RaftReadIndex
        | RaftMessageKind::RaftReadIndexResponse
        | RaftMessageKind::RaftHibernateResponse
        | RaftMessageKind::RaftWake => TrafficClass::Control,
    }
}

/// A message as it leaves; `None` for one that is for this member alone, or that no member would take.
pub(crate) fn message_to_wire(group: GroupId, mut m: eraftpb::Message) -> Option<RaftMessage> {
    let kind = kind_to_wire(m.get_msg_type())?;
    // raft-rs merges entries into an empty append of the same round without comparing their indexes. Such an append is
    // dropped here, because the receiver would report it as malformed. Raft recovers as from any lost message.
    if kind == RaftMessageKind::RaftAppend && m.entries.first().is_some_and(|first| first.index != m.index + 1) {
        return None;
    }

    let entries = m.take_entries().iter().map(|e| entry_to_wire(entry_from_raft(e))).collect();
    Some(RaftMessage {
        group: group.0,
        from_uid: m.from,
        to_uid: m.to,
        kind: kind.into(),
        term: m.term,
        log_term: m.log_term,
        index: m.index,
        commit: m.commit,
        commit_term: m.commit_term,
        reject: m.reject,
        reject_hint: m.reject_hint,
        context: m.take_context(),
        entries,
        supported: None,
        snapshot: None,
        effective_version: 0,
        applied: 0,
    })
}

/// Cuts an append that has more than `max_bytes` of entries: returns its first part and leaves the rest, which follows
/// that part's last entry. raft-rs merges the appends of one round without regard to `max_size_per_msg`.
pub(crate) fn split_append(message: &mut RaftMessage, max_bytes: usize) -> Option<RaftMessage> {
    let mut bytes = 0;
    let fitting = message.entries.iter().position(|entry| {
        bytes += entry.data.len();
        bytes > max_bytes
    })?;
    let count = Some(fitting.max(1)).filter(|count| *count < message.entries.len())?;

    let rest = message.entries.split_off(count);
    let first = message.clone();
    let last = &first.entries[count - 1];
    message.index = last.index;
    message.log_term = last.term;
    message.entries = rest;
    Some(first)
}

/// Converts a received message for Raft. Returns `None` if it is malformed or of a kind that Raft does not handle.
pub(crate) fn message_from_wire(m: RaftMessage) -> Option<eraftpb::Message> {
    let kind = kind_from_wire(RaftMessageKind::try_from(m.kind).ok()?)?;
    // Refuse a message without a term, which Raft would treat as a local one. Only a forwarded read request has no
    // term.
    if (m.term == 0) != (kind == MessageType::MsgReadIndex) || m.from_uid == 0 {
        return None;
    }

    let mut out = eraftpb::Message::default();
    out.set_msg_type(kind);
    out.from = m.from_uid;
    out.to = m.to_uid;
    out.term = m.term;
    out.log_term = m.log_term;
    out.index = m.index;
    out.commit = m.commit;
    out.commit_term = m.commit_term;
    out.reject = m.reject;
    out.reject_hint = m.reject_hint;
    out.context = m.context;

    let mut entries = Vec::with_capacity(m.entries.len());
    for e in m.entries {
        entries.push(entry_to_raft(entry_from_wire(e)?));
    }
    match kind {
        // Validate the entries of a peer's message here, because Raft assumes that they are well formed.
        MessageType::MsgAppend => {
            let consecutive = entries.iter().zip(1..).all(|(e, n)| m.index.checked_add(n) == Some(e.index));
            if !consecutive {
                return None;
            }
        }
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp if entries.len() != 1 => return None,
        _ => {}
    }
    out.set_entries(entries.into());
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_append_whose_entries_do_not_follow_its_index_is_not_sent() {
        let append = |index| {
            let mut message = eraftpb::Message { index, ..eraftpb::Message::default() };
            message.set_msg_type(MessageType::MsgAppend);
            let entry = Entry { index: 5, term: 1, kind: EntryKind::Commands, data: Default::default() };
            message.set_entries(vec![entry_to_raft(entry)].into());
            message_to_wire(GroupId(1), message)
        };
        assert!(append(4).is_some());
        assert!(append(3).is_none() && append(5).is_none());
    }

    #[test]
    fn an_append_whose_indexes_overflow_is_dropped() {
        let append = |index| {
            let entries = vec![entry_to_wire(Entry {
                index: u64::MAX,
                term: 1,
                kind: EntryKind::Commands,
                data: Default::default(),
            })];
            let kind = RaftMessageKind::RaftAppend.into();
            message_from_wire(RaftMessage { kind, term: 1, from_uid: 1, index, entries, ..RaftMessage::default() })
        };
        assert!(append(u64::MAX - 1).is_some());
        assert!(append(u64::MAX).is_none());
    }
}
