//! Entries that are stored in parts.

use super::*;

const SECOND: keys::EntryKey = keys::EntryKey { segment: 1, group: G, index: 2, term: 1, staged: 0 };

/// A huge entry between two small ones.
fn log() -> Vec<Entry> {
    let data = (0..251).collect::<Vec<u8>>().repeat(split::THRESHOLD / 250).into();
    vec![entry(1, 1, 10), Entry { data, ..entry(2, 1, 0) }, entry(3, 1, 10)]
}

fn with_log(dir: &TempDir, may_split: bool) -> RocksStore {
    let store = if may_split { open_for_messages(dir) } else { open(dir) };
    store.write(&[Write::Create(record(G)), Write::Append(G, log())]).unwrap();
    store
}

fn assert_intact(store: &RocksStore) {
    assert!(store.entries(G, 1, 4, u64::MAX).unwrap() == log());
    assert!(store.read(G, &[1, 2, 3]).unwrap().into_iter().flatten().eq(log()));
}

#[test]
fn a_split_entry_survives_a_restart_and_a_copy_and_goes_with_its_group() {
    let dir = TempDir::new().unwrap();
    assert_intact(&with_log(&dir, true));
    let store = open_for_messages(&dir);
    assert_intact(&store);
    let mut budget = u64::MAX;
    store.copy_segment(1, &mut budget).unwrap();
    store.maintain().unwrap();
    assert_intact(&store);
    store.write(&[Write::Delete(G)]).unwrap();
    for _ in 0..3 {
        store.await_flush().unwrap();
        store.maintain().unwrap();
    }
    assert!(store.log_files().unwrap().iter().all(|file| file.size < 1 << 20));
}

#[test]
fn nothing_is_split_until_that_is_allowed() {
    let dir = TempDir::new().unwrap();
    let store = with_log(&dir, false);
    assert!(store.db.get_cf(store.family(keys::LOG).unwrap(), split::part_key(&SECOND, 0)).unwrap().is_none());
    assert_intact(&store);
}

#[test]
fn a_missing_part_is_corruption() {
    let dir = TempDir::new().unwrap();
    let store = with_log(&dir, true);
    store.db.delete_cf(store.family(keys::LOG).unwrap(), split::part_key(&SECOND, 5)).unwrap();
    assert!(matches!(store.read(G, &[2]), Err(StoreError::Corrupt(_))));
    assert!(matches!(store.entries(G, 1, 4, u64::MAX), Err(StoreError::Corrupt(_))));
}

#[test]
fn parts_that_a_crash_left_without_their_entry_are_ignored() {
    let dir = TempDir::new().unwrap();
    let store = open(&dir);
    store.write(&[Write::Create(record(G)), Write::Append(G, entries(1..=1, 1, 10))]).unwrap();
    // The lost batch may also have been the one to open the next segment.
    let parts = split::Parts::Slices(vec![9; 100].into());
    for segment in [1, 2] {
        store.write_parts(&mut store.writer.lock(), &keys::EntryKey { segment, ..SECOND }, &parts).unwrap();
    }
    drop(store);
    let store = open_for_messages(&dir);
    assert_eq!(store.groups().unwrap()[0].last_index, 1);
    append(&store, G, log().split_off(1));
    store.maintain().unwrap();
    drop(store);
    assert_intact(&open(&dir));
}
