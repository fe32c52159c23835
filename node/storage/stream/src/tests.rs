use warren_env::simulation::Host;
use warren_files as fs;
use warren_files::simulation::Disk;
use warren_proto::peer::{StreamCursor, StreamSegment};
use warren_proto::stream::{Chunk, ChunkBuilder, Entry};

use crate::files::{INDEX, SEGMENT, TIMES};
use crate::{Blob, READ_BYTES, Repair, Store};

/// Appends chunks of two messages, whose time is ten times their offset.
fn append(store: &Store, mut segment: StreamSegment, chunks: usize) -> StreamSegment {
    for _ in 0..chunks {
        let mut builder = ChunkBuilder::default();
        (0..2).for_each(|_| builder.push(Entry::read(&mut &b"\0\0\0\x01m"[..]).unwrap(), b"", 16));
        let chunk = builder.finish(segment.next_offset, segment.next_offset * 10, 1).unwrap();
        store.append(&segment, chunk.clone()).unwrap();
        store.check_invariants();
        segment.push(&chunk);
    }
    segment
}

fn first_read(store: &Store, offset: u64, timestamp_ms: u64) -> Option<u64> {
    store.check_invariants();
    Some(
        store
            .read(&StreamCursor { offset, timestamp_ms, position: None }, READ_BYTES)
            .ok()?
            .chunks
            .first()?
            .first_offset(),
    )
}

fn repair(store: &Store, from: &Store) {
    assert_eq!(store.marked(), [0]);
    while store.status().missing_bytes > 0 {
        if let Repair::Missing(cursor) = store.verify(0).unwrap() {
            assert!(store.fill(0, from.read(&cursor, READ_BYTES).unwrap().chunks).unwrap());
        }
        store.check_invariants();
    }
    for kind in [SEGMENT, INDEX] {
        assert_eq!(fs::read(store.files.path(0, kind)).unwrap(), fs::read(from.files.path(0, kind)).unwrap());
    }
}

#[test]
fn reads_begin_at_the_chunk_of_an_offset_or_time() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::new(directory.path().join("a"));
    append(&store, StreamSegment::starting_at(0), 5);
    append(&store, StreamSegment::starting_at(10), 5);
    for offset in 0..19 {
        assert_eq!(first_read(&store, offset, 0), Some(offset / 2 * 2));
        assert_eq!(first_read(&store, 0, offset * 10), Some(offset.next_multiple_of(2)));
    }
    store.trim(10);
    assert_eq!([first_read(&store, 3, 0), first_read(&store, 20, 0)], [Some(10), None]);
}

/// Appends one message for each time, in segments of four.
fn append_at(store: &Store, times: &[u64]) -> Vec<StreamSegment> {
    let fill = |(number, times): (u64, &[u64])| {
        let mut segment = StreamSegment::starting_at(4 * number);
        for time in times {
            let mut builder = ChunkBuilder::default();
            builder.push(Entry::read(&mut &b"\0\0\0\x01m"[..]).unwrap(), b"", 16);
            let chunk = builder.finish(segment.next_offset, *time, 1).unwrap();
            store.append(&segment, chunk.clone()).unwrap();
            segment.push(&chunk);
        }
        segment
    };
    (0..).zip(times.chunks(4)).map(fill).collect()
}

#[test]
fn a_read_by_time_skips_no_chunk_although_timestamps_go_back() {
    let times = [10, 20, 1, 30, 31, 50, 2, 3, 4, 5, 6, 7, 40, 60, 8];
    let directory = tempfile::tempdir().unwrap();
    let store = Store::new(directory.path().join("a"));
    let segments = append_at(&store, &times);
    let check = || {
        for time in 1..=61 {
            let first = times.iter().position(|stored| *stored >= time).map(|offset| offset as u64);
            assert_eq!(first_read(&store, 0, time), first, "from {time}");
        }
    };
    check();

    // After a restart, one summary is missing, one belongs to another segment, and one is intact.
    let saved = fs::read(store.files.path(4, TIMES)).unwrap();
    fs::rename(store.files.path(0, TIMES), store.files.path(4, TIMES)).unwrap();
    store.restore(segments).unwrap();
    check();
    assert_eq!(fs::read(store.files.path(4, TIMES)).unwrap(), saved);
}

#[test]
fn a_read_by_time_needs_an_earlier_index_only_without_its_summary() {
    for saves in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::new(directory.path().join("a"));
        store.restore(append_at(&store, &[1, 2, 3, 4, 5, 6])).unwrap();
        fs::remove_file(store.files.path(0, INDEX)).unwrap();
        if !saves {
            fs::remove_file(store.files.path(0, TIMES)).unwrap();
        }

        assert_eq!(first_read(&store, 0, 6).is_some(), saves);
        assert_eq!(store.marked().is_empty(), saves);
        assert_eq!(first_read(&store, 0, 6), Some(5), "a repair does not hold up a reader behind it");
    }
}

#[test]
fn a_hole_behind_new_appends_is_remembered_across_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let [full, late, restarted] = ["a", "b", "b"].map(|name| Store::new(directory.path().join(name)));
    let snapshot = append(&full, StreamSegment::default(), 2);
    late.restore(vec![snapshot]).unwrap();
    append(&full, snapshot, 20);
    restarted.restore(vec![append(&late, snapshot, 20)]).unwrap();
    repair(&restarted, &full);
}

#[test]
fn a_torn_tail_is_cut_and_corruption_is_repaired_instead_of_served() {
    let directory = tempfile::tempdir().unwrap();
    let [good, bad] = ["a", "b"].map(|name| Store::new(directory.path().join(name)));
    let snapshot = append(&good, StreamSegment::default(), 3);
    append(&bad, StreamSegment::default(), 4);
    bad.restore(vec![snapshot]).unwrap();
    for kind in [SEGMENT, INDEX] {
        let mut bytes = fs::read(bad.files.path(0, kind)).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(bad.files.path(0, kind), bytes).unwrap();
        assert_eq!(first_read(&bad, 2, 0), None);
        repair(&bad, &good);
    }
}

#[test]
fn a_chunk_is_lacking_once_repair_stops_at_it_and_skipped_once_discarded() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::new(directory.path().join("a"));
    let segment = append(&store, StreamSegment::default(), 3);
    let file = store.files.open_to_write(0, SEGMENT).unwrap();
    // The second loss is in the part that was verified after the first.
    for kept in [2, 1] {
        file.set_len(segment.bytes / 3 * kept).unwrap();
        let cursor = StreamCursor { offset: 2 * kept, ..StreamCursor::default() };
        let error = store.read(&cursor, READ_BYTES).unwrap_err();
        assert!(!store.lacks(&cursor, &error));
        while store.verify(0).unwrap() == Repair::Progressed {}
        assert!(store.lacks(&cursor, &error));
        assert_eq!((store.holes()[0].1.offset, first_read(&store, 0, 0)), (cursor.offset, Some(0)));
    }
    store.discard(0).unwrap();
    store.check_invariants();
    assert_eq!(store.read(&StreamCursor::default(), READ_BYTES).unwrap().next.offset, 6);
    store.restore(vec![StreamSegment { bytes: 0, chunks: 0, ..segment }]).unwrap();
    assert!(store.marked().is_empty() && !store.files.path(0, SEGMENT).exists());
}

#[test]
fn a_power_loss_keeps_the_synced_chunks_and_the_rest_is_marked_for_repair() {
    let host = Host::new(1);
    let _entered = host.enter();
    let open = || Store::new("/streams/1".into());
    let store = open();
    let synced = append(&store, StreamSegment::starting_at(0), 3);
    store.sync().unwrap();
    let written = append(&store, synced, 2);
    host.device::<Disk>().crash();

    let store = open();
    store.restore(vec![synced]).unwrap();
    assert!(store.marked().is_empty());
    assert_eq!([first_read(&store, 5, 0), first_read(&store, 6, 0)], [Some(4), None]);

    let store = open();
    store.restore(vec![written]).unwrap();
    let peer = Store::new("/streams/2".into());
    append(&peer, StreamSegment::starting_at(0), 5);
    repair(&store, &peer);
    assert_eq!(first_read(&store, 9, 0), Some(8));
}

/// Appends a chunk of ten messages. Its log entry is in the blob file `/log/blob`, if `shared`, and also holds
/// duplicates.
fn append_large(store: &Store, segment: &mut StreamSegment, shared: bool) -> Chunk {
    let mut data = Vec::new();
    let mut entries = Vec::new();
    let mut builder = ChunkBuilder::default();
    for number in segment.next_offset..segment.next_offset + 20 {
        data.extend(number.to_be_bytes());
        entries.push(data.len()..data.len() + 1004);
        data.extend(1000_u32.to_be_bytes().into_iter().chain([number as u8; 1000]));
    }
    entries.iter().step_by(2).for_each(|at| builder.push(Entry::read(&mut &data[at.clone()]).unwrap(), b"f", 16));
    let chunk = builder.finish(segment.next_offset, 1, 1).unwrap();
    let path = std::path::Path::new("/log/blob");
    let offset = segment.next_offset * 3000;
    fs::create_dir_all("/log").unwrap();
    let file = fs::File::options().write(true).create(true).open(path).unwrap();
    file.write_all_at(&data, offset).and_then(|()| file.sync_data()).unwrap();
    let mut blob = Blob { path, offset, data: &data, entries: entries.into_iter() };
    store.append_shared(segment, chunk.clone(), shared.then_some(&mut blob)).unwrap();
    segment.push(&chunk);
    chunk
}

fn read_all(store: &Store, max_bytes: u64) -> Vec<Chunk> {
    store.check_invariants();
    let mut all = Vec::new();
    let mut cursor = StreamCursor::default();
    loop {
        let read = store.read(&cursor, max_bytes).unwrap();
        if read.chunks.is_empty() {
            return all;
        }
        assert!(read.chunks.len() == 1 || read.buffer_bytes as u64 <= max_bytes);
        cursor = read.next;
        all.extend(read.chunks);
    }
}

#[test]
fn shared_chunks_outlive_the_log_a_power_loss_and_the_segment_before() {
    let host = Host::new(1);
    let _entered = host.enter();
    let store = Store::new("/streams/1".into());
    let mut segments = [0, 50].map(StreamSegment::starting_at);
    let mut chunks = Vec::new();
    for segment in &mut segments {
        chunks.extend([true, false, false, true, true].map(|shared| append_large(&store, segment, shared)));
    }
    store.sync().unwrap();
    fs::remove_file("/log/blob").unwrap();
    host.device::<Disk>().crash();

    let store = Store::new("/streams/1".into());
    store.restore(segments.into()).unwrap();
    assert!(store.marked().is_empty() && fs::exists(store.files.link_path(0, 0)));
    for max_bytes in (10_100..10_200).chain([1, 25_000, READ_BYTES]) {
        assert!(read_all(&store, max_bytes) == chunks);
    }
    store.trim(50);
    store.delete_below(50).unwrap();
    assert!(read_all(&store, READ_BYTES) == chunks[5..] && !fs::exists(store.files.link_path(0, 0)));
}

#[test]
fn a_corrupt_short_or_missing_blob_file_is_repaired_from_another_replica() {
    for length in [Some(100_000), Some(100), None] {
        let host = Host::new(1);
        let _entered = host.enter();
        let [store, peer] = [true, false].map(|shared| {
            let store = Store::new(format!("/streams/{shared}").into());
            let mut segment = StreamSegment::starting_at(0);
            (0..3).for_each(|_| drop(append_large(&store, &mut segment, shared)));
            store
        });
        let link = store.files.link_path(0, 0);
        length.map_or_else(|| fs::remove_file(&link), |length| fs::write(&link, vec![7; length])).unwrap();
        assert_eq!(first_read(&store, 0, 0), None);
        repair(&store, &peer);
    }
}

#[test]
fn a_scrub_marks_a_damaged_segment_once_and_goes_on_behind_it() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::new(directory.path().join("a"));
    let [_, damaged, _] = [0, 10, 20].map(|first| append(&store, StreamSegment::starting_at(first), 5));
    store.files.open_to_write(10, SEGMENT).unwrap().write_all_at(b"?", damaged.bytes - 1).unwrap();

    let scrub = || {
        let steps = std::iter::successors(store.scrub(&StreamCursor::default()).unwrap(), |step| {
            store.scrub(&step.next).unwrap()
        });
        steps.map(|step| (step.next.offset, step.found_damage)).collect::<Vec<_>>()
    };
    assert_eq!(scrub(), [(10, false), (18, false), (20, true), (30, false)]);
    assert_eq!(store.marked(), [10]);
    assert_eq!(scrub(), [(10, false), (20, false), (30, false)]);
}
