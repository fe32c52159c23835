//! Entry points for the fuzz targets in `node/raft/fuzz` and the property tests. Each feeds bytes to the decoders of
//! stored data, and asserts that whatever they accept survives a round trip.

use bytes::Bytes;
use prost::Message;
use warren_proto::peer::{SnapshotOffer, StoredMembership, StoredRuns, StoredSegment, StoredSnapshot, StoredTombstone};

use super::keys::{self, ENTRY_KEY, EntryKey, GroupKey};
use super::state_blocks::BlockList;
use super::{bodies, pages, ranges, shared, values, wal_tail};
use crate::driver::{decode_change, encode_change, snapshot_of_offer};

/// A key of any column family.
pub fn key(bytes: &[u8]) {
    if let Some(key) = EntryKey::parse(bytes) {
        assert_eq!(key.encode(&mut [0; ENTRY_KEY + 8]), bytes);
    }
    if let Some((segment, group)) = keys::parse_runs(bytes) {
        assert_eq!(keys::runs(segment, group), bytes);
    }
    if let Some((segment, body)) = keys::parse_body(bytes) {
        assert_eq!(keys::body(segment, body), bytes);
    }
    if let Some(segment) = keys::parse_segment(bytes) {
        assert_eq!(keys::segment(segment), bytes);
    }
    let kinds = [GroupKey::Member, GroupKey::HardState, GroupKey::Membership, GroupKey::Snapshot, GroupKey::Tombstone];
    for kind in kinds {
        if let Some(group) = keys::group_of(kind, bytes) {
            assert_eq!(keys::group(kind, group), bytes);
        }
    }
}

/// A value of any column family, and the live ranges that chunks make.
pub fn value(bytes: &[u8]) {
    if let Ok((kind, data)) = values::entry(Bytes::copy_from_slice(bytes)) {
        let mut again = Vec::new();
        values::put_entry(kind, &data, &mut again);
        assert_eq!(again, bytes);
    }
    if let Ok(blobs) = shared::parse_list(1, bytes) {
        assert_eq!(shared::encode_list(&blobs), bytes);
    }
    if let Ok(Some(head)) = bodies::Head::parse(bytes) {
        let mut again = Vec::new();
        bodies::Head::put_table(&head.bodies, &mut again);
        assert_eq!([&again[..], head.pages].concat(), bytes);
    }
    if let Ok(list) = BlockList::parse(bytes) {
        assert_eq!(BlockList::parse(&list.encode()).expect("what was written can be read"), list);
    }
    if let Ok(state) = values::parse_hard_state(bytes) {
        assert_eq!(values::hard_state(&state), bytes);
    }
    if let Ok(number) = values::parse_open_segment(bytes) {
        assert_eq!(values::open_segment(number), bytes);
    }
    if let Ok(stored) = values::parse_message::<StoredMembership>("membership", bytes)
        && let Ok(membership) = values::parse_membership(stored)
    {
        let again = values::parse_membership(values::membership(&membership));
        assert_eq!(again.expect("what was written can be read"), membership);
    }
    if let Ok(stored) = values::parse_message::<StoredSnapshot>("snapshot", bytes) {
        let _ = values::parse_snapshot(&stored, Vec::new());
    }

    // The same bytes stand for a head and for each of its pages.
    let _ = pages::PageReader::new(bytes, &mut |_| Ok(Some(bytes.to_vec()))).and_then(pages::PageReader::batch);
    let _ = bodies::parse_list(1, bytes);
    let _ = bodies::parse_value(1, bytes);
    let _ = values::parse_founding(bytes);
    let _ = values::parse_message::<StoredRuns>("row", bytes);
    let _ = values::parse_message::<StoredSegment>("segment", bytes);
    let _ = values::parse_message::<StoredTombstone>("tombstone", bytes);
    if let Ok(live) = values::parse_live(bytes) {
        assert!(ranges::is_valid(&live));
        assert_eq!(values::parse_live(&values::live(&live)).expect("what was written can be read"), live);
    }
}

/// A write-ahead log file. Cutting it where the check says must leave a whole one.
pub fn write_ahead_log(bytes: &[u8]) {
    check_tail(bytes);
}

/// A write-ahead log file of several blocks, generated from a script.
pub fn write_ahead_log_of(script: &[u8]) {
    let (log, tail) = wal_tail::scripted(script);
    let found = check_tail(&log);
    if let Some(tail) = tail {
        assert_eq!(found, tail);
    }
}

fn check_tail(bytes: &[u8]) -> wal_tail::Tail {
    let tail = wal_tail::tail_of(bytes);
    if let wal_tail::Tail::Torn(end) | wal_tail::Tail::Room(end) = tail {
        assert_eq!(wal_tail::tail_of(&bytes[..end as usize]), wal_tail::Tail::Whole);
    }
    tail
}

/// The data of a membership entry.
pub fn membership_change(bytes: &[u8]) {
    if let Some(change) = decode_change(bytes) {
        assert_eq!(decode_change(&encode_change(&change)).expect("what was written can be read"), change);
    }
}

/// A leader's offer of a snapshot: refused, or one that the store takes and reads back.
pub fn snapshot_offer(bytes: &[u8]) {
    let Some(meta) = SnapshotOffer::decode(bytes).ok().as_ref().and_then(snapshot_of_offer) else { return };
    assert!(ranges::is_valid(&meta.live) && meta.live.iter().all(|range| *range.end() <= meta.index));
    assert_eq!(values::parse_live(&values::live(&meta.live)).expect("what was written can be read"), meta.live);
    let membership = values::parse_membership(values::membership(&meta.membership));
    assert_eq!(membership.expect("what was written can be read"), meta.membership);
}
