//! Snapshots that share blocks of their state.

use super::*;
use crate::split_state::{SplitState, StateBlock};
use crate::storage::salvage::Salvage;

const BLOCK_BYTES: usize = 4096;

fn sharing(dir: &TempDir) -> RocksStore {
    // One segment, so that `unflushed` counts all that is written.
    RocksStore::open(dir.path(), StoreConfig { segment_bytes: 64 << 20, holds_messages: true, ..small() }).unwrap()
}

fn create(store: &RocksStore) {
    store.write(&[Write::Create(record(G)), Write::Append(G, entries(1..=10, 1, 10))]).unwrap();
}

/// Stores a snapshot with these blocks, checks that it reads back, and returns the bytes written.
fn take(store: &RocksStore, index: u64, numbers: impl Iterator<Item = u8>) -> usize {
    let blocks = numbers.map(|number| (5, StateBlock::new(vec![number; BLOCK_BYTES].into())));
    let state = SplitState::new(format!("head {index}").into(), blocks.collect());
    let whole = state.to_bytes();

    let before = store.writer.lock().unflushed;
    store.write(&[Write::SplitSnapshot(G, snapshot(index, 1, vec![], &whole), state)]).unwrap();
    assert!(store.snapshot(G).unwrap().unwrap().1 == whole);
    store.writer.lock().unflushed - before
}

fn stored_blocks(store: &RocksStore) -> usize {
    let mut count = 0;
    recovery::for_each(&store.db, keys::SNAP, ([0u8; 0], vec![0xff; 40]), |key, _| {
        count += usize::from(key.len() == keys::BLOCK_KEY);
        Ok(())
    })
    .unwrap();
    count
}

#[test]
fn a_snapshot_writes_only_its_new_blocks_also_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let store = sharing(&dir);
    create(&store);
    assert!(take(&store, 1, 0..100) > 100 * BLOCK_BYTES);
    assert!(take(&store, 2, 10..101) < 2 * BLOCK_BYTES);
    let reused = store.reused_state_bytes(G);
    assert!(reused > 90 * BLOCK_BYTES as u64);

    drop(store);
    let store = sharing(&dir);
    assert_eq!(store.reused_state_bytes(G), reused);
    assert!(take(&store, 3, (20..102).chain([101, 20])) < 2 * BLOCK_BYTES);
    assert_eq!(stored_blocks(&store), 82);
    assert!(store.disk_demand().unwritten >= 82 * BLOCK_BYTES as u64);
}

#[test]
fn no_block_outlives_the_snapshots_that_list_it() {
    let dir = TempDir::new().unwrap();
    let store = sharing(&dir);
    let whole = Bytes::from_static(b"whole");
    let replacements = [
        Write::Snapshot(G, snapshot(2, 1, vec![], &whole), whole.clone()),
        Write::Install(G, snapshot(20, 1, vec![], &whole), whole.clone(), 0),
        Write::Delete(G),
    ];
    for replacement in replacements {
        create(&store);
        take(&store, 1, 0..3);
        store.write(&[replacement]).unwrap();
        assert_eq!((stored_blocks(&store), store.reused_state_bytes(G)), (0, 0));
        assert!(store.snapshot(G).unwrap().is_none_or(|(_, state)| state == whole));
        store.write(&[Write::Delete(G)]).unwrap();
    }
}

#[test]
fn a_state_is_stored_whole_until_blocks_are_allowed() {
    let dir = TempDir::new().unwrap();
    let store = open(&dir);
    create(&store);
    take(&store, 1, 0..3);
    assert_eq!((stored_blocks(&store), store.reused_state_bytes(G)), (0, 0));

    drop(store);
    let store = open_for_messages(&dir);
    take(&store, 2, 0..3);
    assert_eq!(stored_blocks(&store), 3);
}

#[test]
fn a_missing_block_is_corruption() {
    let dir = TempDir::new().unwrap();
    let store = sharing(&dir);
    create(&store);
    take(&store, 1, 0..3);

    let block = StateBlock::new(vec![1; BLOCK_BYTES].into());
    store.db.delete_cf(store.family(keys::SNAP).unwrap(), keys::block(G, block.digest())).unwrap();
    assert!(matches!(store.snapshot(G), Err(StoreError::Corrupt(_))));
}

#[test]
fn a_state_in_blocks_is_salvaged_from_the_quarantine() {
    let dir = TempDir::new().unwrap();
    let store = sharing(&dir);
    create(&store);
    take(&store, 1, 0..3);

    let quarantine = TempDir::new().unwrap();
    let file = store.set_aside(G, quarantine.path(), &|| true).unwrap().file;
    let state = Salvage::of_file(&file).unwrap().start(G).unwrap().state;
    assert!(state == Some(store.snapshot(G).unwrap().unwrap().1));
}
