use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use proptest::prelude::*;
use tempfile::TempDir;
use warren_env::time::Instant;
use warren_proto::batch::BodyKey;
use warren_proto::ids::GroupId;
use warren_proto::message::Message;
use warren_proto::message::annotations::with_body_id;
use warren_queues::classic::Entry;

use super::*;

/// A store, and what it should hold.
struct Fixture {
    store: Store,
    directory: TempDir,
    config: StoreConfig,
    /// By queue and position: the message, and whether it is durable.
    model: BTreeMap<(u64, u64), (Entry, bool)>,
    next: BTreeMap<u64, u64>,
}

fn small() -> StoreConfig {
    StoreConfig { fsync: false, cache_bytes: 20_000, segment_bytes: 40_000, compaction_delay: Duration::ZERO }
}

/// Never compacted, never cached, never preallocated, and one segment.
fn plain() -> StoreConfig {
    StoreConfig { fsync: false, cache_bytes: 0, compaction_delay: Duration::from_secs(3600), ..StoreConfig::default() }
}

fn content(queue: u64, entry: &Entry) -> Vec<u8> {
    [&[queue as u8][..], &entry.position.to_le_bytes(), &vec![entry.position as u8; entry.body_size as usize]].concat()
}

fn copy(from: &Path, to: &Path) {
    for file in fs::read_dir(from).unwrap().flatten().filter(|file| file.path().is_file()) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

impl Fixture {
    fn new(config: StoreConfig) -> Fixture {
        Fixture::open(TempDir::new().unwrap(), config)
    }

    fn open(directory: TempDir, config: StoreConfig) -> Fixture {
        let mut model = BTreeMap::new();
        let mut next = BTreeMap::new();
        let restore = |found: Recovered<'_>| {
            let entries: Vec<Entry> = found.entries.collect();
            assert!(entries.is_sorted_by(|a, b| a.position < b.position));
            model.extend(entries.into_iter().map(|entry| ((found.queue.0, entry.position), (entry, true))));
            next.insert(found.queue.0, found.next_position);
        };
        let store = Store::open(directory.path(), config.clone(), restore, |error| panic!("{error}")).unwrap();
        store.shared.state.lock().index.check_invariants();
        Fixture { store, directory, config, model, next }
    }

    fn append(&mut self, queue: u64, count: u64, body_size: u32, durable: bool) {
        let next = self.next.entry(queue).or_default();
        let entry = |position| Entry {
            position,
            expires_at_ms: if position % 3 == 0 { position } else { Entry::NEVER },
            head_size: 9,
            body_size,
            delivery_count: position as u32 % 5,
            priority: position as u8,
            durable,
            redelivered: false,
        };
        let all: Vec<_> = (*next..*next + count).map(entry).map(|entry| (entry, content(queue, &entry))).collect();
        *next += count;
        let new = all.iter().map(|(entry, all)| NewMessage { entry: *entry, head: &all[..9], body: &all[9..] });
        if self.store.append(GroupId(queue), &new.collect::<Vec<_>>()) {
            self.store.after_writes(|| {});
        }
        self.model.extend(all.iter().map(|(entry, _)| ((queue, entry.position), (*entry, durable))));
    }

    fn remove(&mut self, queue: u64, which: impl Fn(u64) -> bool) {
        let gone = self.model.extract_if(.., |key, _| key.0 == queue && which(key.1));
        self.store.remove(GroupId(queue), &gone.map(|(key, _)| key.1).collect());
    }

    fn flush(&self) {
        let (done, wait) = mpsc::channel();
        self.store.after_removals(move || done.send(()).unwrap());
        wait.recv().unwrap();
    }

    /// The files as a crash leaves them. Copied on the writer thread, which changes nothing meanwhile.
    fn crash_image(&self) -> TempDir {
        let image = TempDir::new().unwrap();
        let from = self.directory.path().to_owned();
        let (done, wait) = mpsc::channel();
        self.store.after_removals(move || {
            copy(&from, image.path());
            done.send(image).unwrap();
        });
        wait.recv().unwrap()
    }

    fn restart(self) -> Fixture {
        self.store.close([]).unwrap();
        Fixture::open(self.directory, self.config)
    }

    fn check(&self) {
        self.store.shared.state.lock().index.check_invariants();

        let mut readers = BTreeMap::new();
        for (&(queue, position), (entry, _)) in &self.model {
            let reader = readers.entry(queue).or_insert_with(|| self.store.reader(GroupId(queue)));
            assert_eq!(reader.read(position).unwrap().unwrap(), content(queue, entry));
        }
    }

    fn positions(&self) -> Vec<u64> {
        self.model.keys().map(|key| key.1).collect()
    }

    fn wait_for_disk_below(&self, bytes: u64) {
        self.flush();
        let deadline = Instant::now() + Duration::from_secs(60);
        let files = || fs::read_dir(self.directory.path()).unwrap().filter_map(|file| file.ok()?.metadata().ok());
        while files().map(|file| file.len()).sum::<u64>() >= bytes {
            assert!(Instant::now() < deadline, "{:?}", self.store.stats());
            warren_env::blocking::sleep(Duration::from_millis(10));
        }
    }
}

#[test]
fn a_hold_keeps_removed_messages_readable_and_a_crash_does_not_bring_them_back() {
    let mut fixture = Fixture::new(small());
    for body_size in [10, 1000, 5000] {
        fixture.append(1, 100, body_size, true);
        fixture.append(2, 100, 1000, true);
    }
    let hold = fixture.store.hold(GroupId(1), 300);
    fixture.store.remove(GroupId(1), &(0..299).collect());
    fixture.remove(2, |_| true);
    assert_eq!(Fixture::open(fixture.crash_image(), small()).positions(), [299]);
    fixture.check();
    let _later = fixture.store.hold(GroupId(1), 300);
    drop(hold);
    assert_eq!(fixture.store.reader(GroupId(1)).read(0).unwrap(), None);
    assert_eq!(fixture.restart().positions(), [299]);
}

#[test]
fn a_removal_under_a_hold_counts_as_a_change_for_the_next_sync() {
    let mut fixture = Fixture::new(small());
    fixture.append(1, 3, 10, true);
    let fixture = fixture.restart();
    let _hold = fixture.store.hold(GroupId(1), 3);
    let before = fixture.store.sync(&crate::Synced::default()).unwrap();
    assert_eq!(fixture.store.sync(&before).unwrap(), before);

    fixture.store.remove(GroupId(1), &(0..2).collect());
    assert_ne!(fixture.store.sync(&before).unwrap(), before);
}

fn first(directory: &TempDir, extension: &str) -> PathBuf {
    directory.path().join(format!("0000000001.{extension}"))
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut data = fs::read(path).unwrap();
    change(&mut data);
    fs::write(path, data).unwrap();
}

/// Three blocks of one message each, with the length of one frame.
fn three_blocks() -> (Fixture, usize) {
    let mut f = Fixture::new(plain());
    (0..3).for_each(|_| f.append(1, 1, 4, true));
    f.flush();
    let frame = f.store.stats().live_bytes as usize / 3;
    (f, frame)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    #[test]
    fn the_store_holds_what_a_map_would_through_compaction_restarts_and_crashes(
        steps in proptest::collection::vec((0..14u8, 1..4u64, 1..100u64, any::<bool>()), 0..50)
    ) {
        let mut f = Fixture::new(small());
        for (step, queue, n, durable) in steps {
            let mut survivors = f.model.clone();
            survivors.retain(|_, (_, durable)| *durable);
            survivors.values_mut().for_each(|(entry, _)| entry.redelivered = step == 1);
            match step {
                0 => {
                    f = f.restart();
                    prop_assert_eq!(&f.model, &survivors);
                }
                1 => {
                    f = Fixture::open(f.crash_image(), small());
                    prop_assert!(survivors.iter().all(|(key, message)| f.model.get(key) == Some(message)));
                }
                2 => f.flush(),
                3..=5 => f.remove(queue, |position| position % (n % 7 + 2) != 0),
                6 => f.remove(queue, |position| position < n * 4),
                7..=9 => (1..=queue).for_each(|to| f.append(to, n % 4, 5000, durable || to == 2)),
                _ => f.append(queue, n, n as u32 * 7 % 500, durable),
            }
            f.check();
            prop_assert_eq!(f.store.corruption(), &Corruption { exact: f.store.corruption().exact, ..Corruption::default() });
        }
        (1..4).for_each(|queue| f.store.delete_queue(GroupId(queue)));
        f.store.close([]).unwrap();
        prop_assert_eq!(f.store.stats(), StoreStats::default());
    }

    #[test]
    fn a_mangled_block_is_refused_or_read_without_a_panic(changes in proptest::collection::vec((0..60usize, any::<u8>()), 1..4)) {
        let entry = Entry { head_size: 1, body_size: 20, ..Entry::default() };
        let header = record::BlockHeader { queue: GroupId(1), first: 0, present: 1, body: None, durable: true };
        let message = NewMessage { entry, head: b"h", body: &[0; 20] };
        let mut data = record::encode_block(&header, &[message]).to_vec();
        changes.into_iter().for_each(|(at, byte)| data[at] = byte);
        if let Some(block) = record::OpenBlock::parse(data.into()) {
            prop_assert!(record::OpenBlock::parse(block.retain(u64::MAX)).is_some());
        }
    }
}

#[test]
fn disk_traffic_counts_by_queue_and_stays_in_the_total() {
    let mut fixture = Fixture::new(plain());
    let queue = GroupId(1);
    fixture.append(1, 3, 10, true);
    fixture.append(2, 2, 10, true);
    fixture.flush();
    let store = &fixture.store;
    assert!(store.reader(queue).read(0).unwrap().is_some());
    assert_eq!(store.traffic(Some(queue)), DiskTraffic { reads: 3, writes: 3 });
    store.delete_queue(queue);
    assert_eq!(store.traffic(Some(queue)), DiskTraffic::default());
    assert_eq!(store.traffic(None), DiskTraffic { reads: 3, writes: 5 });
}

#[test]
fn transient_messages_reach_the_disk_only_beyond_the_cache_and_go_with_a_restart() {
    let mut f = Fixture::new(small());
    f.append(1, 10, 100, false);
    f.flush();
    assert_eq!((f.store.stats().disk_bytes, f.store.in_memory(GroupId(1)).0), (0, 10));
    f.append(1, 5000, 100, false);
    f.flush();
    assert!(f.store.stats().memory_bytes <= 20_000 && f.store.reader(GroupId(1)).cached(0).is_none());
    f.check();
    let f = f.restart();
    assert_eq!(f.positions(), [0_u64; 0]);
    f.wait_for_disk_below(1);
}

#[test]
fn a_large_body_is_stored_once_and_lives_as_long_as_one_queue_has_it() {
    let mut f = Fixture::new(StoreConfig { cache_bytes: 1 << 20, ..small() });
    (1..=10).for_each(|queue| f.append(queue, 5, 100_000, queue > 1));
    f.wait_for_disk_below(520_000);
    let mut f = f.restart();
    (1..10).for_each(|queue| f.remove(queue, |_| true));
    let mut f = f.restart();
    assert_eq!(f.positions(), [0, 1, 2, 3, 4]);
    f.check();
    f.remove(10, |_| true);
    f.wait_for_disk_below(2000);
}

#[test]
fn a_body_with_an_id_is_stored_once_however_late_its_queues_get_it() {
    let body = vec![7; 100_000];
    let plain_head = Message::new(&mut Default::default(), "", b"key", &[0, 0], Default::default()).into_parts().0;
    let head = with_body_id(&plain_head, 5).unwrap();
    let append = |f: &Fixture, queue: u64, body: &[u8]| {
        let entry = Entry { head_size: head.len() as u32, body_size: 100_000, durable: true, ..Entry::default() };
        assert!(f.store.append(GroupId(queue), &[NewMessage { entry, head: &head, body }]));
        f.flush();
        assert_eq!(f.store.reader(GroupId(queue)).read(0).unwrap().unwrap(), [&head[..], body].concat());
        f.store.stats().live_bytes / 100_000
    };

    let f = Fixture::new(plain());
    assert_eq!(append(&f, 1, &body), 1);
    assert!(!f.store.is_body_shared(GroupId(1), 0));
    assert_eq!(append(&f, 2, &body), 1);
    assert!(f.store.is_body_shared(GroupId(1), 0));

    let f = f.restart();
    assert_eq!(append(&f, 3, &body), 1);
    assert_eq!(append(&f, 4, &vec![8; 100_000]), 2, "another body under the same id");

    (1..=3).for_each(|queue| f.store.delete_queue(GroupId(queue)));
    assert!(!f.store.has_body(BodyKey::of(5, &body)));
    assert_eq!(append(&f, 5, &body), 2);
}

#[test]
fn a_checkpoint_without_body_keys_is_read() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("earlier.idx");
    checkpoint::save(&path, &(77_u32, vec![(8_u32, 69_u32)], vec![3_u8, 1, 0, 0, 0, 0, 0, 0, 0])).unwrap();
    let read = checkpoint::Checkpoint::load(&path).unwrap();
    assert_eq!((read.bytes, read.records(1).count(), read.body_keys().count()), (77, 1, 0));
}

#[test]
fn a_cached_large_message_is_read_without_a_copy() {
    let mut f = Fixture::new(StoreConfig::default());
    (1..=2).for_each(|queue| f.append(queue, 1, 100_000, true));
    let [first, second] = [(); 2].map(|()| f.store.reader(GroupId(1)).cached(0).unwrap());
    assert_eq!(first.as_ptr(), second.as_ptr());
    // The second queue has the same body behind another head.
    f.check();
}

#[test]
fn a_reused_file_shows_nothing_of_its_dead_segment_and_a_quarantined_one_is_not_reused() {
    for quarantined in [false, true] {
        let root = TempDir::new().unwrap();
        let files = directory::Directory::create(root.path()).unwrap();
        let mut spare = spare::Spare::new(0);
        let message = NewMessage { entry: Entry::default(), head: b"h", body: &[7; 20_000] };
        let write = |mut active: segment::ActiveSegment, count: usize| {
            for _ in 0..count {
                active.append(&record::Record::body(record::BodyId::MIN, &message).into()).unwrap();
                active.flush().unwrap();
            }
            u64::from(active.checkpoint.bytes)
        };
        let dead = write(spare.start_segment(&files, 1, u32::MAX).unwrap(), 5);
        assert!(!quarantined || files.quarantine(1));
        spare.retire(&files, 1).unwrap();
        let live = write(spare.start_segment(&files, 2, u32::MAX).unwrap(), 2);
        let len = || fs::metadata(files.path(2, directory::Part::Records)).unwrap().len();
        assert_eq!(len(), if quarantined { live } else { dead });

        assert_eq!(segment::scan(&files, 2).unwrap().records(2).count(), 2);
        assert_eq!((len(), files.is_quarantined(2)), (live, false));
    }
}

#[test]
fn a_few_old_messages_do_not_keep_their_segments() {
    let mut f = Fixture::new(small());
    f.append(1, 5000, 200, true);
    f.flush();
    f.remove(1, |position| position % 50 != 0);
    f.wait_for_disk_below(70_000);
    let f = f.restart();
    assert_eq!(f.model.len(), 100);
    f.check();
}

#[test]
fn a_crash_between_copying_and_deleting_a_segment_leaves_each_message_once() {
    let mut f = Fixture::new(StoreConfig { compaction_delay: Duration::ZERO, segment_bytes: 100_000, ..plain() });
    f.append(1, 64, 400, true);
    let image = f.crash_image();
    f.remove(1, |position| position > 2);
    f.wait_for_disk_below(5000);
    copy(f.crash_image().path(), image.path());
    let mut f = Fixture::open(image, plain());
    assert_eq!(f.positions(), [0, 1, 2]);
    f.remove(1, |position| position == 1);
    let f = f.restart();
    assert_eq!(f.positions(), [0, 2]);
    f.check();
}

#[test]
fn a_copied_message_stays_removed_although_its_old_segment_remains() {
    let mut f = Fixture::new(StoreConfig { compaction_delay: Duration::ZERO, ..plain() });
    f.append(1, 1, 4, true);
    f.append(2, 64, 400, true);
    let mut f = f.restart();
    // The first record cannot be copied.
    edit(&first(&f.directory, "seg"), |data| data[9] ^= 1);
    let before = f.store.stats().disk_bytes;
    f.remove(2, |position| position > 0);
    while f.store.stats().disk_bytes == before {
        f.flush();
    }
    f.remove(2, |_| true);
    assert_eq!(Vec::from_iter(f.restart().model.into_keys()), [(1, 0)]);
}

#[test]
fn a_tail_torn_anywhere_costs_the_last_record_alone() {
    let (f, frame) = three_blocks();
    for lost in 1..frame {
        let image = f.crash_image();
        edit(&first(&image, "seg"), |data| data.truncate(data.len() - lost));
        let mut torn = Fixture::open(image, plain());
        assert_eq!(torn.positions(), [0, 1]);
        torn.append(1, 1, 4, true);
        assert_eq!(torn.restart().model.len(), 3);
    }
}

#[test]
fn any_corrupt_byte_of_a_record_costs_that_record_alone() {
    let (f, frame) = three_blocks();
    for at in 8 + frame..8 + 2 * frame {
        let image = f.crash_image();
        edit(&first(&image, "seg"), |data| data[at] ^= 0x10);
        let corrupt = Fixture::open(image, plain());
        assert_eq!(corrupt.positions(), [0, 2]);
        assert_eq!(fs::read_dir(corrupt.directory.path().join("quarantine")).unwrap().count(), 1);
        corrupt.check();
    }
}

#[test]
fn corruption_behind_a_checkpoint_is_found_on_reading_and_never_served() {
    let (f, frame) = three_blocks();
    let f = f.restart();
    edit(&first(&f.directory, "seg"), |data| data[8 + 2 * frame - 1] ^= 1);
    let mut reader = f.store.reader(GroupId(1));
    assert!(matches!(reader.read(1), Err(StoreError::Corrupt { .. })));
    assert!(reader.read(2).unwrap().is_some());
}

/// A segment with a message of queue 1, whose checkpoint says that it is one of queue 2.
fn another_segments_checkpoint() -> Fixture {
    let [ours, theirs] = [1, 2].map(|queue| {
        let mut f = Fixture::new(plain());
        f.append(queue, 1, 100, true);
        f.flush();
        f.store.close([]).unwrap();
        f.directory
    });
    fs::copy(first(&theirs, "idx"), first(&ours, "idx")).unwrap();
    Fixture::open(ours, plain())
}

#[test]
fn another_segments_checkpoint_never_serves_the_wrong_message() {
    let f = another_segments_checkpoint();
    assert!(matches!(f.store.reader(GroupId(2)).read(0), Err(StoreError::Corrupt { .. })));
}

#[test]
fn compaction_never_copies_the_wrong_record() {
    let copies = |f: Fixture| {
        let mut compaction = compaction::Compaction::default();
        compaction.begin(&f.store.shared, 1);
        compaction.step(&f.store.shared).len()
    };
    assert_eq!(copies(three_blocks().0.restart()), 3);
    assert_eq!(copies(another_segments_checkpoint()), 0);
}

#[test]
fn a_torn_checkpoint_is_rebuilt_and_a_torn_removal_brings_its_message_back() {
    let (mut f, _) = three_blocks();
    f.remove(1, |position| position < 2);
    f.store.close([]).unwrap();
    for extension in ["idx", "ack"] {
        edit(&first(&f.directory, extension), |data| data.truncate(data.len() - 3));
    }
    let mut f = Fixture::open(f.directory, plain());
    assert_eq!(f.positions(), [1, 2]);
    f.remove(1, |position| position == 2);
    assert_eq!(f.restart().positions(), [1]);
}

/// A closed store. Its first segment holds three messages of queue 1, one of them removed, and then two of queue 2. The
/// second holds one of queue 3.
fn two_segments() -> TempDir {
    let mut f = Fixture::new(plain());
    f.append(1, 3, 100, true);
    f.append(2, 2, 100, true);
    f.flush();
    f.remove(1, |position| position == 0);
    let mut f = f.restart();
    f.append(3, 1, 100, true);
    f.store.close([]).unwrap();
    f.directory
}

fn by_queue<const N: usize>(counts: [(u64, u64); N]) -> BTreeMap<GroupId, u64> {
    counts.into_iter().map(|(queue, count)| (GroupId(queue), count)).collect()
}

#[test]
fn a_missing_or_shortened_segment_is_reported_once_with_its_queues() {
    for exact in [true, false] {
        let corruption = |harm: &dyn Fn(&TempDir)| {
            let directory = two_segments();
            if !exact {
                fs::remove_file(directory.path().join("clean")).unwrap();
            }
            harm(&directory);
            let f = Fixture::open(directory, plain());
            assert_eq!(Fixture::open(f.crash_image(), plain()).store.corruption(), &Corruption::default());
            f.store.corruption().clone()
        };
        let remove = |directory: &TempDir, extension| fs::remove_file(first(directory, extension)).unwrap();
        let both = Corruption { lost: by_queue([(1, 2), (2, 2)]), exact, ..Corruption::default() };
        assert_eq!(corruption(&|directory| remove(directory, "seg")), both);
        let shortened = corruption(&|directory| edit(&first(directory, "seg"), |data| data.truncate(data.len() - 1)));
        assert_eq!(shortened, Corruption { lost: by_queue([(2, 2)]), ..both.clone() });
        let traceless =
            corruption(&|directory| ["seg", "idx", "ack"].into_iter().for_each(|part| remove(directory, part)));
        assert_eq!(traceless, if exact { both } else { Corruption { unattributed: true, ..Corruption::default() } });
    }
}

#[test]
fn missing_removals_are_reported_after_an_orderly_stop() {
    let directory = two_segments();
    fs::remove_file(first(&directory, "ack")).unwrap();
    assert_eq!(Fixture::open(directory, plain()).store.corruption().returned, by_queue([(1, 1)]));
}

#[test]
fn a_segment_that_an_older_version_deleted_is_not_reported() {
    let directory = two_segments();
    let clean = directory.path().join("clean");
    let read_by_older: checkpoint::CleanShutdown = checkpoint::load(&clean).unwrap();
    checkpoint::save(&clean, &read_by_older).unwrap();
    fs::remove_file(first(&directory, "seg")).unwrap();
    assert_eq!(Fixture::open(directory, plain()).store.corruption(), &Corruption::default());
}

#[test]
fn redelivered_flags_are_exact_after_an_orderly_stop_only() {
    let flags = |f: &Fixture| f.model.values().map(|(entry, _)| entry.redelivered).collect::<Vec<_>>();
    let (f, _) = three_blocks();
    f.store.close([(GroupId(1), [2, 0].into_iter().collect())]).unwrap();
    let f = Fixture::open(f.directory, plain());
    assert_eq!(flags(&f), [true, false, true]);
    assert_eq!(flags(&Fixture::open(f.crash_image(), plain())), [true; 3]);
}

#[test]
fn a_segment_of_a_newer_format_is_refused() {
    let image = three_blocks().0.crash_image();
    edit(&first(&image, "seg"), |data| data[7] = b'2');
    assert!(matches!(Store::open(image.path(), plain(), |_| {}, drop), Err(StoreError::UnknownFormat { .. })));
}

#[test]
fn a_queue_that_cannot_be_quarantined_is_kept() {
    let mut fixture = Fixture::new(plain());
    fixture.append(1, 10, 100, true);
    fixture.flush();
    let store = &fixture.store;
    let path = fixture.store.quarantine_path();
    let live = store.stats().live_bytes;
    fs::write(&path, "not a directory").unwrap();
    assert_eq!((store.quarantine_queue(GroupId(1)), store.stats().live_bytes), (None, live));
    fs::remove_file(&path).unwrap();
    assert_eq!(store.quarantine_queue(GroupId(1)), Some(1));
    assert_eq!(fs::read_dir(&path).unwrap().count(), 1);
}

#[test]
fn small_synced_writes_seldom_grow_the_file_and_its_zeroes_are_no_torn_tail() {
    const SYNCS: usize = 1500;
    let mut fixture = Fixture::new(StoreConfig::default());
    let mut lengths = Vec::new();
    for _ in 0..SYNCS {
        fixture.append(1, 1, 1000, true);
        fixture.flush();
        lengths.push(fs::metadata(first(&fixture.directory, "seg")).unwrap().len());
    }
    lengths.dedup();
    assert!(lengths.len() < SYNCS / 100, "{lengths:?}");

    // The end marker follows the last record, which is what makes recovery stop there.
    let records = fixture.store.stats().disk_bytes;
    let image = fixture.crash_image();
    let data = fs::read(first(&image, "seg")).unwrap();
    let marker = segment::unframe(1, records as u32, &data[records as usize..]);
    assert!(marker.is_some_and(|(_, record)| record.is_empty()) && data.len() > records as usize + 4096);

    let recovered = Fixture::open(image, StoreConfig::default());
    recovered.check();
    assert_eq!((recovered.positions().len(), recovered.store.corruption()), (SYNCS, &Corruption::default()));
    assert_eq!(fs::metadata(first(&fixture.restart().directory, "seg")).unwrap().len(), records);
}

#[test]
fn large_synced_writes_are_not_preallocated() {
    let mut fixture = Fixture::new(StoreConfig::default());
    fixture.append(1, 1, 100_000, true);
    fixture.flush();
    assert_eq!(fs::metadata(first(&fixture.directory, "seg")).unwrap().len(), fixture.store.stats().disk_bytes);
}

#[test]
fn the_background_sync_ends_with_the_checkpoint_of_a_sealed_segment() {
    let fixture = Fixture::new(StoreConfig { fsync: true, segment_bytes: 100, ..plain() });
    for position in 0..2 {
        let entry = Entry { position, body_size: 200, durable: true, ..Entry::default() };
        assert!(fixture.store.append(GroupId(1), &[NewMessage { entry, head: &[], body: &[7; 200] }]));
    }
    fixture.store.after_buffered_writes(|| {});

    let deadline = Instant::now() + Duration::from_secs(60);
    while !fixture.directory.path().join("0000000001.idx").exists() {
        assert!(Instant::now() < deadline);
        warren_env::blocking::sleep(Duration::from_millis(10));
    }
}
