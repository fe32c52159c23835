//! Entries that are stored in pages, and what it costs to read one command.

use proptest::prelude::*;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::Reference;

use super::*;
use crate::driver::EntryCache;
use crate::machine::EntryReader;

/// An entry whose commands have these sizes, and differ from each other.
pub(super) fn batch(index: u64, sizes: &[usize]) -> Entry {
    let mut builder = BatchBuilder::new(MachineVersion(1));
    for (position, size) in sizes.iter().enumerate() {
        let command = format!("{index}.{position:05}").repeat(size / 7 + 1);
        builder.push(MachineVersion(1), |out| out.extend_from_slice(&command.as_bytes()[..*size])).unwrap();
    }
    Entry { index, term: 1, kind: EntryKind::Commands, data: builder.finish(index) }
}

pub(super) fn command(entry: &Entry, position: u16) -> Option<Bytes> {
    Batch::parse(entry.data.clone()).unwrap().get(position.into()).filter(|command| !command.is_empty())
}

/// A store without a block cache, so that every read is counted.
pub(super) fn open_paged(dir: &TempDir, allowed: bool) -> Arc<RocksStore> {
    let config = StoreConfig { segment_bytes: 64 << 20, block_cache: 0, holds_messages: allowed, ..small() };
    Arc::new(RocksStore::open(dir.path(), config).unwrap())
}

/// A store that has this log in a table file.
pub(super) fn flushed(dir: &TempDir, log: &[Entry], paged: bool) -> Arc<RocksStore> {
    open_paged(dir, paged).write(&[Write::Create(record(G)), Write::Append(G, log.to_vec())]).unwrap();
    open_paged(dir, true)
}

pub(super) fn read_commands(store: &Arc<RocksStore>, references: &[Reference]) -> Vec<Option<Bytes>> {
    EntryCache::new(store.clone(), 0, 1).read_commands(G, references).unwrap()
}

/// The bytes that `work` reads from table files.
pub(super) fn bytes_read(work: impl FnOnce()) -> usize {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counters = PerfContext::default();
    counters.reset();
    work();
    counters.metric(PerfMetric::BlockReadByte) as usize
}

pub(super) fn table_bytes(store: &RocksStore) -> usize {
    store.log_files().unwrap().iter().map(|file| file.size).sum()
}

#[test]
fn a_command_costs_its_size_and_16_kib_to_read_whatever_its_neighbours() {
    let shapes = [
        vec![1000; 500],
        vec![40; 8000],
        vec![20],
        vec![300_000],
        vec![20, 30],
        vec![50_000, 10, 50_000, 10],
        vec![10, split::THRESHOLD + 5, 10],
    ];
    let log: Vec<_> = shapes.iter().zip(1..).map(|(sizes, index)| batch(index, sizes)).collect();
    let dir = TempDir::new().unwrap();
    let store = flushed(&dir, &log, true);

    for (entry, sizes) in log.iter().zip(&shapes) {
        for (size, position) in sizes.iter().zip(0..).step_by(sizes.len() / 50 + 1) {
            let reference = Reference::new(entry.index, position);
            let read = bytes_read(|| assert!(read_commands(&store, &[reference]) == [command(entry, position)]));
            assert!((*size..=size + size / 100 + (16 << 10)).contains(&read), "{read} bytes for {reference:?}");
        }
    }
    assert!(store.entries(G, 1, 8, u64::MAX).unwrap() == log);
}

#[test]
fn commands_come_in_the_order_asked_for_and_share_their_reads() {
    let log = [batch(1, &[1000; 200]), batch(2, &[1000; 200])];
    let mut references: Vec<_> = (0..404).map(|n| Reference::new(1 + n % 2, (n * 37 % 201) as u16)).collect();
    references.push(Reference::new(3, 0));
    let expected = |reference: &Reference| command(log.get(reference.index() as usize - 1)?, reference.position());

    for paged in [true, false] {
        let dir = TempDir::new().unwrap();
        let store = flushed(&dir, &log, paged);
        assert_eq!(store.log_files().unwrap()[0].num_entries > 2, paged);
        let read =
            bytes_read(|| assert!(read_commands(&store, &references).into_iter().eq(references.iter().map(expected))));
        assert!(read < 500_000, "{read}");
    }
}

#[test]
fn pages_die_in_the_memtable_with_their_entry() {
    let dir = TempDir::new().unwrap();
    let store = open_paged(&dir, true);
    store.write(&[Write::Create(record(G)), Write::Append(G, vec![batch(1, &[1000; 500])])]).unwrap();
    append(&store, G, vec![Entry { term: 2, ..batch(1, &[1000; 100]) }]);
    store.write(&[Write::Snapshot(G, snapshot(1, 2, vec![], b""), Bytes::new())]).unwrap();
    store.flush(&mut store.writer.lock(), true).unwrap();
    assert_eq!(table_bytes(&store), 0);
}

#[test]
fn a_missing_page_is_corruption() {
    let dir = TempDir::new().unwrap();
    let store = flushed(&dir, &[batch(1, &[5000; 3])], true);
    let key = keys::EntryKey { segment: 1, group: G, index: 1, term: 1, staged: 0 };
    store.db.delete_cf(store.family(keys::LOG).unwrap(), split::part_key(&key, 1)).unwrap();
    assert!(matches!(store.read_commands(G, 1, &[1]), Err(StoreError::Corrupt(_))));
    assert!(matches!(store.read(G, &[1]), Err(StoreError::Corrupt(_))));
    assert!(matches!(store.entries(G, 1, 2, u64::MAX), Err(StoreError::Corrupt(_))));
}

#[test]
fn paged_entries_around_a_corrupt_page_are_set_aside_once_and_salvaged() {
    let log: Vec<_> = (1..=9).map(|index| batch(index, &[1000; 100])).collect();
    let dir = TempDir::new().unwrap();
    let table = dir.path().join(flushed(&dir, &log, true).log_files().unwrap()[0].name.trim_start_matches('/'));
    let mut content = fs::read(&table).unwrap();
    content[450_000] ^= 1;
    fs::write(&table, &content).unwrap();

    let file = open_paged(&dir, true).set_aside(G, &dir.path().join("aside"), &|| true).unwrap().file;
    assert!(fs::metadata(&file).unwrap().len() < content.len() as u64);
    for logs in [salvage::Salvage::of_file(&file).unwrap(), salvage::Salvage::of_database(dir.path()).unwrap()] {
        let lost = log.iter().filter(|entry| logs.entry(G, entry.index).as_ref() != Some(entry));
        assert_eq!(lost.map(|entry| entry.index).collect::<Vec<_>>(), [5]);
    }
}

proptest! {
    #[test]
    fn pages_give_back_the_batch_and_any_of_its_commands(
        sizes in prop::collection::vec(prop_oneof![Just(0), 1..200_usize, 3000..9000_usize], 0..30),
        positions in prop::collection::btree_set(0..32_u16, 0..10),
    ) {
        let entry = batch(1, &sizes);
        let Some(layout) = pages::Layout::of(&entry) else { return Ok(()) };
        let mut head = Vec::new();
        layout.put_head(&mut head);
        let mut fetch = |number| {
            let mut page = Vec::new();
            layout.put_page(number, &mut page);
            Ok(Some(page))
        };

        let positions = Vec::from_iter(positions);
        let expected = positions.iter().map(|position| command(&entry, *position).unwrap_or_default()).collect();
        prop_assert!(pages::PageReader::new(&head, &mut fetch)?.commands(&positions)? == Some(expected));
        prop_assert!(pages::PageReader::new(&head, &mut fetch)?.batch()? == Some(entry.data));
    }
}
