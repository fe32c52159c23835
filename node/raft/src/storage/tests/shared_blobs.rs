//! Entries in the blob files that all groups share.

use proptest::prelude::*;
use warren_proto::ids::Reference;

use super::paged::{batch, command, read_commands, table_bytes};
use super::*;

const OTHER: GroupId = GroupId(8);

fn open_shared(dir: &TempDir, allowed: bool) -> Arc<RocksStore> {
    let config = StoreConfig { segment_bytes: 64 << 20, min_blob_bytes: 4 << 10, blob_writers: 2, ..small() };
    Arc::new(RocksStore::open(dir.path(), StoreConfig { holds_messages: allowed, ..config }).unwrap())
}

/// Ten entries of 400 kB.
fn log() -> Vec<Entry> {
    (1..=10).map(|index| batch(index, &[1000; 400])).collect()
}

/// A store with that log in its open segment, beside a small entry of another group.
fn with_log(dir: &TempDir) -> Arc<RocksStore> {
    let store = open_shared(dir, true);
    append_to_new(&store, OTHER, entries(1..=1, 1, 10));
    append_to_new(&store, G, log());
    store
}

pub(super) fn close_segment(store: &RocksStore) {
    store.writer.lock().unflushed = store.config.segment_bytes;
    store.write(&[]).unwrap();
    store.await_flush().unwrap();
}

fn keep(live: impl IntoIterator<Item = RangeInclusive<u64>>) -> Write {
    Write::Snapshot(G, snapshot(10, 1, live.into_iter().collect(), b""), Bytes::new())
}

fn blob_sizes(dir: &TempDir) -> Vec<u64> {
    let files = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap());
    let blobs = files.filter(|file| file.file_name().to_string_lossy().starts_with("blob-"));
    blobs.map(|file| file.metadata().unwrap().len()).collect()
}

pub(super) fn blob_bytes(dir: &TempDir) -> u64 {
    blob_sizes(dir).iter().sum()
}

fn assert_holds(store: &RocksStore, entries: &[Entry]) {
    let indexes: Vec<u64> = entries.iter().map(|entry| entry.index).collect();
    assert!(store.read(G, &indexes).unwrap().iter().flatten().eq(entries));
}

#[test]
fn many_groups_share_one_file_per_writer_and_their_bytes_are_written_once() {
    let dir = TempDir::new().unwrap();
    let store = open_shared(&dir, true);
    let log = |group: GroupId| vec![batch(1, &[100_000 + group.0 as usize])];
    let groups = (1..=40).map(GroupId);
    let writes = groups.clone().flat_map(|group| [Write::Create(record(group)), Write::Append(group, log(group))]);
    store.write(&writes.collect::<Vec<_>>()).unwrap();

    assert_eq!(blob_sizes(&dir).len(), 2);
    assert!(fs::metadata(newest_wal(&dir)).unwrap().len() < 20_000);
    assert!((4_000_000..4_020_000).contains(&blob_bytes(&dir)));
    assert_eq!(store.disk_demand().stored, blob_bytes(&dir));

    // The first restart finds the pointers in the open segment, and the second in the list that the first wrote.
    let killed = image(&dir);
    for _ in 0..2 {
        let store = open_shared(&killed, true);
        store.maintain().unwrap();
        assert!(groups.clone().all(|group| store.entries(group, 1, 2, u64::MAX).unwrap() == log(group)));
        assert!((100_000..110_000).contains(&store.stored_bytes(&[G])[0]));
        assert!(table_bytes(&store) < 20_000);
    }
}

#[test]
fn entries_stay_in_rocksdb_before_the_flag_in_small_writes_and_with_tiny_commands() {
    for (allowed, sizes) in [(false, vec![1 << 20]), (true, vec![100_000]), (true, vec![50; 8000])] {
        let dir = TempDir::new().unwrap();
        let store = open_shared(&dir, allowed);
        append_to_new(&store, G, vec![batch(1, &sizes)]);
        assert!(blob_sizes(&dir).is_empty());
        assert_holds(&store, &[batch(1, &sizes)]);
    }
}

#[test]
fn entries_go_to_rocksdb_if_no_file_can_be_opened() {
    let dir = TempDir::new().unwrap();
    let store = open_shared(&dir, true);
    for stripe in 0..2 {
        fs::create_dir(shared::path(dir.path(), 1, stripe)).unwrap();
    }
    append_to_new(&store, G, log());
    assert_holds(&store, &log());
}

#[test]
fn a_command_costs_its_size_and_four_blocks_to_read() {
    let dir = TempDir::new().unwrap();
    let store = open_shared(&dir, true);
    let shapes = [vec![200; 8000], vec![10, 5 << 20, 10], vec![300_000]];
    let log: Vec<_> = shapes.iter().zip(1..).map(|(sizes, index)| batch(index, sizes)).collect();
    append_to_new(&store, G, log.clone());

    for (entry, sizes) in log.iter().zip(&shapes) {
        for (size, position) in sizes.iter().zip(0..).step_by(sizes.len() / 100 + 1) {
            let blob = store.shared.catalog.lock().alive_of(1, G)[entry.index as usize - 1];
            let read = |reader: &mut shared::Reader| Ok((reader.commands(&[position])?.pop(), reader.bytes_read));
            let (found, bytes) = shared::Reader::with(store.path(), &blob.key, blob.pointer, read).unwrap().unwrap();
            assert!(found == command(entry, position));
            assert!(bytes <= size + size / 100 + (8 << 10), "{bytes} bytes for {size}");
        }
    }
}

#[test]
fn files_go_without_upkeep_one_write_after_their_last_entry() {
    let dir = TempDir::new().unwrap();
    let store = with_log(&dir);
    close_segment(&store);

    for (writes, files) in [(vec![keep([3..=3])], 2), (vec![], 2), (vec![keep([])], 2), (vec![], 0)] {
        store.write(&writes).unwrap();
        store.shared.recycler.await_idle().unwrap();
        assert_eq!(blob_sizes(&dir).len(), files);
    }
    assert_eq!(store.entries(OTHER, 1, 2, u64::MAX).unwrap(), entries(1..=1, 1, 10));
}

#[test]
fn a_write_that_fails_frees_no_file() {
    let dir = TempDir::new().unwrap();
    let store = with_log(&dir);
    close_segment(&store);

    assert!(store.write(&[keep([]), Write::Create(record(OTHER))]).is_err());
    assert!(store.write(&[]).is_err() && store.maintain().is_err());
    drop(store);
    assert_holds(&open_shared(&dir, true), &log());
}

#[test]
fn records_that_a_crash_left_without_pointers_are_ignored() {
    let dir = TempDir::new().unwrap();
    drop(with_log(&dir));
    // The lost batch may also have been the one to open the next segment.
    for segment in [1, 2] {
        let path = shared::path(dir.path(), segment, 0);
        fs::write(&path, [fs::read(&path).unwrap_or_default(), vec![9; 5000]].concat()).unwrap();
    }

    let store = open_shared(&dir, true);
    assert_eq!(blob_sizes(&dir).len(), 2);
    let next = vec![batch(11, &[1 << 20])];
    append(&store, G, next.clone());
    drop(store);
    assert_holds(&open_shared(&dir, true), &[log(), next].concat());
}

#[test]
fn files_are_copied_forward_once_less_than_half_is_alive() {
    for (alive, restart, left) in [(6, false, 10), (6, true, 10), (4, false, 4), (4, true, 4)] {
        let dir = TempDir::new().unwrap();
        let mut store = with_log(&dir);
        store.write(&[keep([1..=alive])]).unwrap();
        if restart {
            drop(store);
            store = open_shared(&dir, true);
        } else {
            close_segment(&store);
        }

        store.maintain().unwrap();
        assert_eq!(blob_bytes(&dir) / 400_000, left);
        assert_holds(&open_shared(&image(&dir), true), &log()[..alive as usize]);
    }
}

#[test]
fn a_large_entry_is_copied_forward_only_if_the_disk_has_room_for_it() {
    for (allowed, room, copied) in [(true, 1, false), (true, 3, true), (false, 3, false), (false, 6, true)] {
        let dir = TempDir::new().unwrap();
        let store = open_shared(&dir, allowed);
        let log = vec![batch(1, &[2 << 20]), batch(2, &[3 << 20])];
        append_to_new(&store, G, log.clone());
        close_segment(&store);
        store.write(&[Write::Snapshot(G, snapshot(2, 1, vec![1..=1], b""), Bytes::new())]).unwrap();

        // Leaves so many MiB beyond the margin, and keeps the store from measuring the real disk again.
        store.writer.lock().errors_checked += Duration::from_secs(3600);
        store.space.take(4 * store.space.max_copy() - (room << 20));
        store.maintain().unwrap();
        assert_eq!(store.writer.lock().segments.contains_key(&1), !copied);
        assert_holds(&store, &log[..1]);
    }
}

#[test]
fn scattered_commands_keep_less_than_twice_their_size_on_disk() {
    for one_in in [3, 300] {
        let dir = TempDir::new().unwrap();
        let store = with_log(&dir);
        close_segment(&store);
        let live: Vec<_> = (1..4000).step_by(one_in).map(|n| Reference::new(1 + n / 400, (n % 400) as u16)).collect();
        store.write(&[keep([1..=10])]).unwrap();
        store.retain(G, LiveCommands::new(live.iter().map(|reference| (*reference, 1000))));
        store.maintain().unwrap();

        let killed = image(&dir);
        let store = open_shared(&killed, true);
        assert!(blob_bytes(&killed) as usize + table_bytes(&store) < 2 * 1000 * live.len());
        let log = log();
        let expected = live.iter().map(|reference| command(&log[reference.index() as usize - 1], reference.position()));
        assert!(expected.eq(read_commands(&store, &live)));
    }
}

#[test]
fn staged_entries_keep_their_files_until_their_transfer_is_lost() {
    let dir = TempDir::new().unwrap();
    let store = open_shared(&dir, true);
    append_to_new(&store, G, Vec::new());
    store.stage(G, 10, &log()).unwrap();
    close_segment(&store);
    store.maintain().unwrap();
    assert_eq!(blob_bytes(&dir) / 400_000, 10);

    let killed = image(&dir);
    drop(open_shared(&killed, true));
    assert!(blob_sizes(&killed).is_empty());

    store.write(&[Write::Install(G, snapshot(10, 1, vec![1..=10], b""), Bytes::new(), 0)]).unwrap();
    assert_holds(&open_shared(&image(&dir), true), &log());
}

#[test]
fn a_changed_swapped_short_or_missing_file_is_corruption() {
    let dir = TempDir::new().unwrap();
    let store = with_log(&dir);
    let path = shared::path(dir.path(), 1, 0);
    let swapped = fs::read(shared::path(dir.path(), 1, 1)).unwrap();
    let mut changed = fs::read(&path).unwrap();
    changed[3000] ^= 1;

    for content in [Some(&changed[..]), Some(&swapped[..]), Some(&changed[..50]), None] {
        content.map_or_else(|| fs::remove_file(&path), |content| fs::write(&path, content)).unwrap();
        assert!(matches!(store.read(G, &[1]), Err(StoreError::Corrupt(_))));
        assert!(matches!(store.read_commands(G, 1, &[0]), Err(StoreError::Corrupt(_))));
        assert!(matches!(store.entries(G, 1, 11, u64::MAX), Err(StoreError::Corrupt(_))));
    }
}

#[test]
fn a_damaged_entry_of_the_open_segment_is_found_and_replaced_by_its_own_copy_alone() {
    let dir = TempDir::new().unwrap();
    let store = with_log(&dir);
    let path = shared::path(dir.path(), 1, 0);
    let mut content = fs::read(&path).unwrap();
    content[1_000_000] ^= 1;
    fs::write(&path, content).unwrap();
    assert_eq!(store.verify(G, 0, u64::MAX).unwrap().damaged, [(5, 1)]);
    assert_eq!(store.verify(G, 0, 500_000).unwrap().next, Some(3));

    let me = record(G).me;
    let copy = &log()[4..5];
    assert_eq!(store.replace(G, MemberUid(99), copy).unwrap(), 0);
    assert_eq!(store.replace(G, me, &[Entry { term: 2, ..copy[0].clone() }]).unwrap(), 0);
    assert_eq!(store.replace(G, me, copy).unwrap(), 1);

    assert_holds(&store, &log());
    assert_holds(&open_shared(&image(&dir), true), &log());
}

#[test]
fn a_short_or_missing_file_is_noticed_at_the_start() {
    let dir = TempDir::new().unwrap();
    close_segment(&with_log(&dir));
    let incomplete = || Database::incomplete_groups(&*open_shared(&dir, true));
    assert!(incomplete().is_empty());

    let path = shared::path(dir.path(), 1, 0);
    let content = fs::read(&path).unwrap();
    fs::write(&path, &content[..content.len() - 1]).unwrap();
    assert_eq!(incomplete(), [G]);
    fs::remove_file(&path).unwrap();
    assert_eq!(incomplete(), [G]);
}

#[test]
fn a_large_snapshot_counts_towards_the_disk_demand_however_well_it_compresses() {
    let dir = TempDir::new().unwrap();
    let store = with_log(&dir);
    let state = Bytes::from(vec![0; 8 << 20]);
    store.write(&[Write::Snapshot(G, snapshot(10, 1, vec![1..=10], &state), state.clone())]).unwrap();
    close_segment(&store);
    assert!(store.disk_demand().unwritten >= 2 * state.len() as u64);
}

#[test]
fn an_entry_that_stays_missing_while_its_group_is_busy_is_corruption() {
    let dir = TempDir::new().unwrap();
    let store = with_log(&dir);
    let outcome = store.by_index(G, |index| {
        append(&store, G, vec![entry(index.last() + 1, 1, 10)]);
        Ok(read::ReadAttempt::<()>::Missing(1))
    });
    assert!(matches!(outcome, Err(StoreError::Corrupt(_))));
}

#[test]
fn a_salvage_loses_only_the_corrupt_record_even_without_the_pointers() {
    let dir = TempDir::new().unwrap();
    let store = with_log(&dir);
    let logs = salvage::Salvage::of_database(dir.path()).unwrap();
    assert!((1..=10).filter_map(|index| logs.entry(G, index)).eq(log()));

    close_segment(&store);
    let table = dir.path().join(store.log_files().unwrap()[0].name.trim_start_matches('/'));
    drop(store);
    for (path, offset) in [(table, 50), (shared::path(dir.path(), 1, 0), 1_000_000)] {
        let mut content = fs::read(&path).unwrap();
        content[offset] ^= 1;
        fs::write(&path, content).unwrap();
    }

    let file = open_shared(&dir, true).set_aside(G, &dir.path().join("aside"), &|| true).unwrap().file;
    for logs in [salvage::Salvage::of_file(&file).unwrap(), salvage::Salvage::of_database(dir.path()).unwrap()] {
        let lost = log().into_iter().filter(|entry| logs.entry(G, entry.index).as_ref() != Some(entry));
        assert_eq!(lost.map(|entry| entry.index).collect::<Vec<_>>(), [5]);
    }
}

proptest! {
    #[test]
    fn a_record_gives_back_the_batch_and_any_of_its_commands(
        sizes in prop::collection::vec(prop_oneof![Just(0), 1..200_usize, 2000..5000_usize, Just(70_000)], 0..20),
        positions in prop::collection::btree_set(0..24_u16, 1..10),
        reuses_files: bool,
    ) {
        let dir = TempDir::new().unwrap();
        let config = StoreConfig { min_blob_bytes: 1, blob_write_bytes: 1, sync: false, ..small() };
        let (blobs, _) = SharedBlobs::open(dir.path(), &config, Default::default()).unwrap();
        let entry = batch(1, &[sizes, vec![3000]].concat());
        let key = keys::EntryKey { segment: 1, group: G, index: 1, term: 1, staged: 0 };
        let mut appends = blobs.begin(1, &[entry.data.len()], &[]);
        let pointer = blobs.place(&mut appends, key, &entry, reuses_files).unwrap();
        blobs.write(1, appends, reuses_files).unwrap();

        let positions = Vec::from_iter(positions);
        let expected = positions.iter().map(|position| command(&entry, *position).unwrap_or_default());
        let read = |reader: &mut shared::Reader| {
            Ok((reader.commands(&positions)?, reader.batch_of(&positions)?, reader.batch()?))
        };
        let (commands, pruned, whole) = shared::Reader::with(dir.path(), &key, pointer, read)?.unwrap();
        prop_assert!(expected.eq(commands));
        prop_assert!(crate::live_commands::prune(&entry.data, &positions).is_none_or(|expected| pruned == expected));
        prop_assert!(whole == entry.data);
    }
}
