//! Entries that are rewritten without their dead commands.

use warren_proto::ids::Reference;

use super::paged::{batch, bytes_read, command, flushed, open_paged, read_commands, table_bytes};
use super::*;

/// Ten entries with about 4 MB.
fn log(size: usize) -> Vec<Entry> {
    (1..=10).map(|index| batch(index, &vec![size; 400_000 / size])).collect()
}

fn references(indexes: RangeInclusive<u64>, positions: impl Iterator<Item = u16> + Clone) -> Vec<Reference> {
    indexes.flat_map(|index| positions.clone().map(move |position| Reference::new(index, position))).collect()
}

fn take_snapshot(store: &RocksStore, index: u64) {
    store.write(&[Write::Snapshot(G, snapshot(index, 1, vec![1..=index], b""), Bytes::new())]).unwrap();
}

fn retain(store: &RocksStore, live: &[Reference], listed_size: u64) {
    store.retain(G, LiveCommands::new(live.iter().map(|reference| (*reference, listed_size))));
}

fn assert_readable(store: &Arc<RocksStore>, log: &[Entry], live: &[Reference]) {
    let expected = live.iter().map(|reference| command(&log[reference.index() as usize - 1], reference.position()));
    assert!(expected.eq(read_commands(store, live)));
}

#[test]
fn scattered_commands_keep_less_than_twice_their_size_on_disk() {
    for (size, one_in, paged) in [(1000, 300, true), (1000, 300, false), (1000, 3, true), (50, 1000, true)] {
        let dir = TempDir::new().unwrap();
        let log = log(size);
        let store = flushed(&dir, &log, paged);
        let live = references(1..=10, (1..(400_000 / size) as u16).step_by(one_in));
        take_snapshot(&store, 10);
        assert!(store.stored_bytes(&[G])[0] > 3_900_000);

        retain(&store, &live, size as u64);
        store.maintain().unwrap();
        let bounds = live.len() * size..2 * live.len() * size;
        assert!(bounds.contains(&(store.stored_bytes(&[G])[0] as usize)));
        assert_readable(&store, &log, &live);

        let killed = image(&dir);
        let store = open_paged(&killed, true);
        assert!(bounds.contains(&table_bytes(&store)), "{} bytes for {bounds:?}", table_bytes(&store));
        assert_readable(&store, &log, &live);
        assert_eq!(read_commands(&store, &[Reference::new(1, 0)]), [None]);
    }
}

#[test]
fn commands_that_are_larger_than_listed_are_measured_once_and_copied_only_when_most_have_died() {
    let dir = TempDir::new().unwrap();
    let log = log(1000);
    let store = flushed(&dir, &log, true);
    take_snapshot(&store, 10);
    let upkeep = |live, listed_size| {
        retain(&store, &references(1..=10, 0..live), listed_size);
        bytes_read(|| store.maintain().unwrap())
    };

    assert!(upkeep(300, 1000) < 100_000);
    assert!(upkeep(300, 1) > 3_000_000);
    assert!(upkeep(290, 1) < 100_000);
    assert!(table_bytes(&store) > 4_000_000);

    upkeep(100, 1);
    assert_eq!(table_bytes(&store), 0);
    assert_readable(&store, &log, &references(1..=10, 0..100));
}

#[test]
fn entries_stay_whole_above_the_snapshot_and_where_nothing_is_listed() {
    let dir = TempDir::new().unwrap();
    let log = log(1000);
    let store = flushed(&dir, &log, true);
    take_snapshot(&store, 8);
    retain(&store, &references(2..=10, 5..6), 1000);
    store.maintain().unwrap();

    assert_eq!(table_bytes(&store), 0);
    assert!(store.entries(G, 1, 11, u64::MAX).unwrap() == log[8..]);
    assert!(store.read(G, &[1]).unwrap() == [Some(log[0].clone())]);
}

#[test]
fn nothing_is_pruned_until_pages_are_allowed() {
    let dir = TempDir::new().unwrap();
    let log = log(1000);
    take_snapshot(&flushed(&dir, &log, false), 10);
    let store = open_paged(&dir, false);
    retain(&store, &references(1..=10, 5..6), 1000);
    store.copy_segment(1, &mut { u64::MAX }).unwrap();
    assert_readable(&store, &log, &references(1..=10, 0..400));
}

#[test]
fn the_list_of_a_deleted_member_does_not_prune_its_successor() {
    let dir = TempDir::new().unwrap();
    let log = log(1000);
    let store = flushed(&dir, &log, true);
    take_snapshot(&store, 10);
    retain(&store, &references(1..=10, 5..6), 1000);

    store.write(&[Write::Delete(G), Write::Create(record(G)), Write::Append(G, log.clone())]).unwrap();
    take_snapshot(&store, 10);
    for _ in 0..3 {
        store.maintain().unwrap();
    }
    assert!(table_bytes(&store) > 4_000_000);
    assert_readable(&store, &log, &references(1..=10, 0..400));
}
