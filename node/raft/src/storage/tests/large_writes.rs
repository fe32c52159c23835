//! Writes that overlap with the sync of their predecessor, and blob files that are used again.

use super::paged::batch;
use super::shared_blobs::{blob_bytes, close_segment};
use super::shared_bodies::{copies, open_sharing};
use super::*;

const OTHER: GroupId = GroupId(8);

fn large(index: u64) -> Entry {
    batch(index, &[600_000; 2])
}

fn drop_up_to(group: GroupId, index: u64) -> Write {
    Write::Snapshot(group, snapshot(index, 1, Vec::new(), b""), Bytes::new())
}

/// The inode numbers of the blob files and spares.
fn inodes(dir: &TempDir) -> BTreeSet<u64> {
    let files = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap());
    let blobs = files.filter(|file| file.file_name().to_string_lossy().contains("blob-"));
    blobs.map(|file| file.metadata().unwrap().ino()).collect()
}

fn settle(store: &RocksStore) {
    store.write(&[]).unwrap();
    store.shared.recycler.await_idle().unwrap();
}

/// A store whose first segment is dead, and whose file has become a spare.
fn with_spare(dir: &TempDir) -> Arc<RocksStore> {
    let store = open_sharing(dir);
    append_to_new(&store, G, vec![large(1)]);
    append(&store, G, vec![large(2)]);
    close_segment(&store);
    store.write(&[Write::Delete(G)]).unwrap();
    settle(&store);
    assert!(blob_bytes(dir) == 0 && store.shared.recycler.spare_bytes() > 0);
    store
}

#[test]
fn a_begun_write_is_invisible_until_it_is_finished_and_the_next_builds_on_it() {
    let dir = TempDir::new().unwrap();
    let store = open_sharing(&dir);
    store.begin_write(&[Write::Create(record(G)), Write::Append(G, vec![large(1)])]).unwrap();
    assert!(store.index(G).is_none());

    store.begin_write(&[Write::Append(G, vec![large(2)])]).unwrap();
    assert_eq!(store.entries(G, 1, 3, u64::MAX).unwrap(), [large(1)]);
    store.finish_write().unwrap();
    assert_eq!(store.entries(G, 1, 3, u64::MAX).unwrap(), [large(1), large(2)]);
}

#[test]
fn writes_overlap_with_syncs_upkeep_and_readers() {
    let dir = TempDir::new().unwrap();
    let store = RocksStore::open(dir.path(), StoreConfig { segment_bytes: 4 << 20, ..StoreConfig::queues() }).unwrap();
    store.allow_new_formats(Box::new(|| true));
    store.write(&[Write::Create(record(G)), Write::Create(record(OTHER))]).unwrap();
    let shared = |index| copies(OTHER, index, [index / 2], 100_000);

    let (begun, to_finish) = crossbeam_channel::bounded(0);
    let (reading, to_read) = crossbeam_channel::unbounded::<!>();
    std::thread::scope(|scope| {
        scope.spawn(|| to_finish.iter().for_each(|()| store.finish_write().unwrap()));
        scope.spawn(|| {
            while to_read.recv_timeout(Duration::from_millis(1)).is_err_and(|error| error.is_timeout()) {
                assert!(store.entries(G, 0, 99, 1).unwrap().iter().all(|entry| *entry == large(entry.index)));
                assert!(store.entries(OTHER, 0, 99, 1).unwrap().iter().all(|entry| *entry == shared(entry.index)));
                store.maintain().unwrap();
            }
        });

        for index in 1..=40 {
            let mut writes = vec![Write::Append(G, vec![large(index)]), Write::Append(OTHER, vec![shared(index)])];
            writes.extend([G, OTHER].into_iter().filter(|_| index > 3).map(|group| drop_up_to(group, index - 3)));
            store.begin_write(&writes).unwrap();
            begun.send(()).unwrap();
        }
        drop((begun, reading));
    });

    drop(store);
    let store = open_sharing(&dir);
    assert!(store.entries(G, 0, 99, u64::MAX).unwrap().into_iter().eq((38..=40).map(large)));
    assert!(store.entries(OTHER, 0, 99, u64::MAX).unwrap().into_iter().eq((38..=40).map(shared)));
}

#[test]
fn a_steady_flood_makes_no_new_blob_file() {
    let dir = TempDir::new().unwrap();
    let store = with_spare(&dir);
    // The open handles keep the file system from giving a new file the number of a deleted one.
    let files = fs::read_dir(dir.path()).unwrap().filter_map(|file| File::open(file.unwrap().path()).ok());
    let _open: Vec<_> = files.collect();
    let before = inodes(&dir);

    append_to_new(&store, G, Vec::new());
    for index in [1, 3, 5] {
        append(&store, G, vec![large(index)]);
        append(&store, G, vec![large(index + 1)]);
        assert_eq!(inodes(&dir), before);
        close_segment(&store);
        store.write(&[drop_up_to(G, index + 1)]).unwrap();
        settle(&store);
    }
}

#[test]
fn a_reused_file_is_shortened_when_its_segment_closes_and_a_start_deletes_spares() {
    let dir = TempDir::new().unwrap();
    let store = with_spare(&dir);
    let killed = image(&dir);
    drop(open_sharing(&killed));
    assert!(inodes(&killed).is_empty());

    append_to_new(&store, G, vec![batch(1, &[300_000])]);
    close_segment(&store);
    settle(&store);
    assert_eq!(blob_bytes(&dir) / 100_000, 3);
    assert_eq!(store.entries(G, 1, 2, u64::MAX).unwrap(), [batch(1, &[300_000])]);
}

#[test]
fn spares_go_when_the_disk_is_short() {
    let dir = TempDir::new().unwrap();
    let store = with_spare(&dir);
    store.follow_disk_limit(Box::new(|| u64::MAX / 4));
    settle(&store);
    assert!(inodes(&dir).is_empty());
}

#[test]
fn an_old_record_in_a_reused_file_does_not_pass_for_a_lost_write() {
    let dir = TempDir::new().unwrap();
    let store = with_spare(&dir);
    let old = fs::read(dir.path().join("spare-blob-0000000001.0")).unwrap();

    // The same group, index, length and offset as before.
    append_to_new(&store, G, vec![large(1)]);
    fs::write(shared::path(dir.path(), 2, 0), old).unwrap();
    assert_eq!(store.verify(G, 0, u64::MAX).unwrap().damaged, [(1, 1)]);
}

#[test]
fn a_reader_whose_file_is_reused_under_it_reports_no_damage() {
    let dir = TempDir::new().unwrap();
    let store = open_sharing(&dir);
    append_to_new(&store, G, vec![large(1)]);
    let blob = store.shared.catalog.lock().alive_of(1, G)[0];

    let read = shared::Reader::with(dir.path(), &blob.key, blob.pointer, |reader| {
        close_segment(&store);
        store.write(&[drop_up_to(G, 1)]).unwrap();
        settle(&store);
        append(&store, G, vec![large(2)]);
        reader.batch()
    });
    assert!(read.unwrap().is_none());
}

/// Corrupts the last record of the write-ahead log, which recovery then cuts off.
fn tear_last_batch(dir: &TempDir) {
    let wal = newest_wal(dir);
    let mut log = fs::read(&wal).unwrap();
    log.pop();
    fs::write(wal, log).unwrap();
}

#[test]
fn a_crash_at_any_step_leaves_the_last_write_or_its_predecessor_whole() {
    let dir = TempDir::new().unwrap();
    let store = open_sharing(&dir);
    let state = |store: &RocksStore| (dump(store, G), dump(store, OTHER));
    let append = |group, index, id| Write::Append(group, vec![copies(group, index, [id], 600_000), large(index + 1)]);
    store.write(&[Write::Create(record(G)), Write::Create(record(OTHER))]).unwrap();

    // With each step, whether it opens a new segment.
    let steps = [
        (false, vec![append(G, 1, 1)]),
        (false, vec![append(OTHER, 1, 1)]),
        (true, vec![drop_up_to(G, 2)]),
        // This frees the body and the first segment's file.
        (false, vec![drop_up_to(OTHER, 2)]),
        // A late copy of the freed body. The file becomes a spare once this batch is durable.
        (false, vec![append(G, 3, 1)]),
        // The spare is overwritten.
        (true, vec![append(OTHER, 3, 2), drop_up_to(G, 4)]),
        (false, vec![append(G, 5, 2)]),
    ];
    for (closes, writes) in steps {
        let before = state(&store);
        if closes {
            store.writer.lock().unflushed = store.config.segment_bytes;
        }
        store.begin_write(&writes).unwrap();
        store.await_flush().unwrap();
        assert!(state(&open_sharing(&image(&dir))) == before);

        store.finish_write().unwrap();
        store.shared.recycler.await_idle().unwrap();
        assert!(state(&open_sharing(&image(&dir))) == state(&store));
        let torn = image(&dir);
        tear_last_batch(&torn);
        assert!(state(&open_sharing(&torn)) == before);
    }
}

#[test]
fn upkeep_frees_a_file_only_behind_another_batch() {
    let dir = TempDir::new().unwrap();
    let store = open_sharing(&dir);
    append_to_new(&store, OTHER, entries(1..=1, 1, 10));
    append_to_new(&store, G, vec![large(1)]);
    close_segment(&store);
    store.write(&[drop_up_to(G, 1)]).unwrap();
    let freed_at = store.db.latest_sequence_number();

    // The other steps of upkeep write batches of their own, which would hide a missing one.
    store.sweep_blobs().unwrap();
    assert!(blob_bytes(&dir) == 0 && store.db.latest_sequence_number() > freed_at);
}
