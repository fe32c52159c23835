//! Bodies that the entries of several groups have in common.

use warren_proto::batch::BatchBuilder;
use warren_proto::ids::Reference;

use super::paged::{command, read_commands, table_bytes};
use super::shared_blobs::{blob_bytes, close_segment};
use super::*;

const BODY: usize = 32 << 10;

/// The shipped sizes, except that upkeep closes an idle segment at once.
pub(super) fn open_sharing(dir: &TempDir) -> Arc<RocksStore> {
    let store = RocksStore::open(dir.path(), StoreConfig { idle_close: Duration::ZERO, ..StoreConfig::queues() });
    let store = store.unwrap();
    store.allow_new_formats(Box::new(|| true));
    Arc::new(store)
}

/// An entry with a command for each of these body ids.
pub(super) fn copies(group: GroupId, index: u64, ids: impl IntoIterator<Item = u64>, size: usize) -> Entry {
    let mut builder = BatchBuilder::new(MachineVersion(1));
    for id in ids {
        let command = [format!("{group}.{index}").as_bytes(), &id.to_le_bytes().repeat(size / 8)].concat();
        builder.push(MachineVersion(1), |out| out.extend_from_slice(&command)).unwrap();
        builder.share_body(id, size);
    }
    Entry { index, term: 1, kind: EntryKind::Commands, data: builder.finish(index) }
}

fn groups() -> impl Iterator<Item = GroupId> + Clone {
    (1..=20).map(GroupId)
}

/// Ten entries with ten of the same hundred bodies each.
fn log(group: GroupId) -> Vec<Entry> {
    (1..=10).map(|index| copies(group, index, 10 * index..10 * index + 10, BODY)).collect()
}

/// Each group gets its log in a write of its own.
fn with_fan_out(dir: &TempDir) -> Arc<RocksStore> {
    let store = open_sharing(dir);
    groups().for_each(|group| append_to_new(&store, group, log(group)));
    store
}

fn keep(store: &RocksStore, group: GroupId, live: Vec<RangeInclusive<u64>>) {
    store.write(&[Write::Snapshot(group, snapshot(10, 1, live, b""), Bytes::new())]).unwrap();
}

fn holds_log(store: &RocksStore, group: GroupId) -> bool {
    store.read(group, &Vec::from_iter(1..=10)).unwrap().into_iter().flatten().eq(log(group))
}

/// The bodies' worth of bytes in the store's files, once upkeep has nothing left to do.
fn bodies_on_disk(dir: &TempDir, store: &RocksStore) -> usize {
    for _ in 0..3 {
        close_segment(store);
        store.maintain().unwrap();
    }
    (blob_bytes(dir) as usize + table_bytes(store)) / BODY
}

#[test]
fn a_body_is_written_once_and_stays_shared_after_restarts() {
    let dir = TempDir::new().unwrap();
    let store = with_fan_out(&dir);
    assert_eq!(blob_bytes(&dir) as usize, 100 * BODY);
    assert!(fs::metadata(newest_wal(&dir)).unwrap().len() < 20 * 100 * 60);
    assert!((5 * BODY..6 * BODY).contains(&(store.stored_bytes(&[G])[0] as usize)));

    // The first restart finds the references in the open segment, and the second in the list that the first wrote.
    let killed = image(&dir);
    for late in [21, 22].map(GroupId) {
        let store = open_sharing(&killed);
        append_to_new(&store, late, log(late));
        assert!(groups().chain([late]).all(|group| holds_log(&store, group)));
        assert_eq!(read_commands(&store, &[Reference::new(3, 4)]), [command(&log(G)[2], 4)]);
        assert_eq!(blob_bytes(&killed) as usize, 100 * BODY);
    }
}

#[test]
fn no_body_is_shared_before_the_flag() {
    let dir = TempDir::new().unwrap();
    let store = RocksStore::open(dir.path(), StoreConfig::queues()).unwrap();
    store.allow_new_formats(Box::new(|| false));
    groups().take(2).for_each(|group| append_to_new(&store, group, log(group)));
    assert_eq!(blob_bytes(&dir) as usize / BODY, 200);
    assert!(!store.shared.catalog.lock().alive_of(1, GroupId(1))[0].pointer.is_tied_to_segment);
}

#[test]
fn a_staged_snapshot_shares_bodies_and_an_abandoned_one_frees_them() {
    let dir = TempDir::new().unwrap();
    let store = open_sharing(&dir);
    for group in groups() {
        append_to_new(&store, group, Vec::new());
        store.stage(group, 10, &log(group)).unwrap();
    }
    close_segment(&store);
    let killed = image(&dir);
    assert_eq!(bodies_on_disk(&killed, &open_sharing(&killed)), 0);

    store.write(&[Write::Install(G, snapshot(10, 1, vec![1..=10], b""), Bytes::new(), 0)]).unwrap();
    assert_eq!(blob_bytes(&dir) as usize, 100 * BODY);
    assert!(holds_log(&open_sharing(&image(&dir)), G));
}

#[test]
fn a_slow_group_keeps_only_its_own_bodies_and_the_last_frees_them() {
    let dir = TempDir::new().unwrap();
    let store = with_fan_out(&dir);
    groups().filter(|group| *group != G).for_each(|group| store.write(&[Write::Delete(group)]).unwrap());
    assert!((100..105).contains(&bodies_on_disk(&dir, &store)));
    assert!(holds_log(&store, G));

    // Every entry stays alive, for the sake of one command each.
    let live: Vec<_> = (1..=10).map(|index| Reference::new(index, 3)).collect();
    keep(&store, G, vec![1..=10]);
    store.retain(G, LiveCommands::new(live.iter().map(|command| (*command, BODY as u64))));
    assert!((10..15).contains(&bodies_on_disk(&dir, &store)));
    let expected: Vec<_> = log(G).iter().map(|entry| command(entry, 3)).collect();
    assert_eq!(read_commands(&open_sharing(&image(&dir)), &live), expected);

    keep(&store, G, Vec::new());
    assert!(bodies_on_disk(&dir, &store) < 5);
    assert_eq!((blob_bytes(&dir), store.usage().alive), (0, 0));
}

#[test]
fn copying_forward_keeps_the_bodies_shared() {
    let dir = TempDir::new().unwrap();
    let store = with_fan_out(&dir);
    groups().for_each(|group| keep(&store, group, vec![2..=4]));
    assert!((30..35).contains(&bodies_on_disk(&dir, &store)));
    assert!(!store.writer.lock().segments.contains_key(&1));

    let killed = image(&dir);
    let store = open_sharing(&killed);
    for group in groups() {
        assert!(store.read(group, &[2, 3, 4]).unwrap().iter().flatten().eq(&log(group)[1..4]));
    }
}

#[test]
fn a_freed_body_is_written_again_for_a_late_copy() {
    // A small body is a value in RocksDB, and a large one lies in a blob file.
    for (size, closes) in [(4096, false), (4096, true), (BODY, false), (BODY, true)] {
        let dir = TempDir::new().unwrap();
        let store = open_sharing(&dir);
        append_to_new(&store, GroupId(1), vec![copies(GroupId(1), 1, [5], size)]);
        if closes {
            close_segment(&store);
        }
        store.write(&[Write::Delete(GroupId(1))]).unwrap();
        store.write(&[]).unwrap();
        store.shared.recycler.await_idle().unwrap();

        let late = vec![copies(G, 1, [5], size)];
        append_to_new(&store, G, late.clone());
        assert_eq!(open_sharing(&image(&dir)).entries(G, 1, 2, u64::MAX).unwrap(), late);
        bodies_on_disk(&dir, &store);
        assert_eq!(open_sharing(&image(&dir)).entries(G, 1, 2, u64::MAX).unwrap(), late);
    }
}

#[test]
fn two_bodies_with_one_id_are_kept_apart() {
    let dir = TempDir::new().unwrap();
    let store = open_sharing(&dir);
    let log = vec![copies(G, 1, [5], BODY), copies(G, 2, [5], 2 * BODY)];
    append_to_new(&store, G, log.clone());
    assert_eq!(store.entries(G, 1, 3, u64::MAX).unwrap(), log);
}

#[test]
fn one_copy_of_an_entry_heals_a_damaged_body_for_all_groups() {
    let dir = TempDir::new().unwrap();
    let store = with_fan_out(&dir);
    let path = shared::path(dir.path(), 1, 0);
    let mut content = fs::read(&path).unwrap();
    content[100] ^= 1;
    fs::write(&path, content).unwrap();

    let damaged = store.verify(G, 0, u64::MAX).unwrap().damaged;
    let [(index, _)] = damaged[..] else { panic!("{damaged:?} are damaged") };
    assert!(groups().all(|group| matches!(store.read(group, &[index]), Err(StoreError::Corrupt(_)))));

    // A restart forgets which bodies are damaged.
    drop(store);
    let store = open_sharing(&dir);
    assert_eq!(store.replace(G, record(G).me, &log(G)[index as usize - 1..][..1]).unwrap(), 1);
    assert!(groups().all(|group| holds_log(&store, group)));
    let killed = image(&dir);
    let store = open_sharing(&killed);
    assert!(groups().all(|group| holds_log(&store, group)));
}

#[test]
fn a_missing_file_of_bodies_is_noticed_at_the_start_for_all_groups() {
    let dir = TempDir::new().unwrap();
    drop(with_fan_out(&dir));
    assert!(open_sharing(&dir).incomplete_groups().is_empty());
    fs::remove_file(shared::path(dir.path(), 1, 0)).unwrap();
    assert!(open_sharing(&dir).incomplete_groups().into_iter().eq(groups()));
}

#[test]
fn the_quarantine_and_a_salvage_have_whole_entries() {
    let dir = TempDir::new().unwrap();
    let store = with_fan_out(&dir);
    close_segment(&store);

    // This entry has pages of its own beside a body, which is in RocksDB.
    let mut builder = BatchBuilder::new(MachineVersion(1));
    for size in [9000, 9000, 4100] {
        builder.push(MachineVersion(1), |out| out.extend_from_slice(&vec![7; size])).unwrap();
    }
    builder.share_body(1, 4096);
    let mixed = Entry { index: 11, term: 1, kind: EntryKind::Commands, data: builder.finish(0) };
    append(&store, G, vec![mixed.clone()]);

    let aside = store.set_aside(G, &dir.path().join("aside"), &|| true).unwrap();
    assert_eq!(aside.unreadable, 0);
    for logs in [salvage::Salvage::of_file(&aside.file).unwrap(), salvage::Salvage::of_database(dir.path()).unwrap()] {
        assert!((1..=11).filter_map(|index| logs.entry(G, index)).eq(log(G).into_iter().chain([mixed.clone()])));
    }
}
