//! When segments close.

use super::*;

/// Segments after 100 entries of 10 KiB, of which the last `lag` are alive at any time.
fn segments(lag: u64) -> u64 {
    let dir = TempDir::new().unwrap();
    let config = StoreConfig { segment_bytes: 2 << 20, short_segment_bytes: 300 << 10, ..small() };
    let store = RocksStore::open(dir.path(), config).unwrap();
    store.write(&[Write::Create(record(G))]).unwrap();
    for index in 1..=100u64 {
        let meta = SnapshotMeta {
            index,
            term: 1,
            membership: members(3),
            version: MachineVersion(2),
            live: vec![index.saturating_sub(lag) + 1..=index],
            state_len: 0,
            state_crc: 0,
            time_ms: 0,
        };
        store
            .write(&[Write::Append(G, vec![entry(index, 1, 10 << 10)]), Write::Snapshot(G, meta, Bytes::new())])
            .unwrap();
    }
    store.usage().segments
}

#[test]
fn only_a_lagging_consumer_makes_segments_long() {
    assert_eq!([1, 10, 100].map(segments), [4, 2, 4]);
}
