use bytes::{Bytes, BytesMut};
use prost::Message as _;
use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::{MachineVersion, NodeId, SessionRef};
use warren_proto::peer::{StreamActivity, StreamCommand, StreamConfig, StreamConsumer, StreamSegment, StreamSnapshot};

use super::tracking::{MAX_BYTES, NAME_OVERHEAD, Outcome, Tracking, UNUSED_MS};
use super::*;
use crate::quorum::{LATEST, MV10};

fn session(id: u64) -> SessionRef {
    SessionRef { node: NodeId(id), incarnation: 1, id }
}

/// Applies one command, and checks that the state survives a snapshot.
fn apply(stream: &mut Stream, now_ms: u64, encode: impl FnOnce(&mut BytesMut)) {
    let mut batch = BatchBuilder::new(MachineVersion(1));
    batch.push(MachineVersion(1), encode).unwrap();
    stream.apply(&Batch::parse(batch.finish(now_ms)).unwrap(), 1, LATEST);
    assert_eq!(Stream::decode(&stream.encode()).unwrap(), *stream);
}

/// Publishes empty messages, one frame each. Returns the next offset.
fn publish(stream: &mut Stream, first_seq: u64, reference: &str, ids: impl IntoIterator<Item = u64>) -> u64 {
    apply(stream, first_seq, |out| {
        begin_append(session(1), first_seq, out);
        for id in ids {
            let body = [&id.to_be_bytes()[..], &[0; 4]].concat().into();
            encode_publish(&frame_head(reference, false), &body, &mut Default::default(), out);
        }
    });
    stream.extent().next_offset
}

#[test]
fn resends_gaps_and_old_publishing_ids_append_nothing() {
    let stream = &mut Stream::default();
    assert_eq!(publish(stream, 2, "", [0]), 0);
    assert_eq!(publish(stream, 1, "", [0, 0]), 2);
    assert_eq!(publish(stream, 2, "", [0, 0]), 3);
    assert_eq!(publish(stream, 4, "named", [0, 5, 5, 3, 6]), 6);
}

#[test]
fn an_envelope_that_another_session_repeats_is_appended_once() {
    use crate::outbox::{Epoch, Stamp};

    let stream = &mut Stream::default();
    for (worker, seqs) in [(1, 0..2), (2, 0..3)] {
        apply(stream, 1, |out| {
            begin_append(session(worker), 1, out);
            for seq in seqs {
                let head = Stamp { epoch: Epoch(9), seq, floor: 0 }.prefix(b"head");
                encode_publish(&head, &Bytes::from_static(b"body"), &mut Default::default(), out);
            }
        });
    }
    assert_eq!(stream.extent().next_offset, 3);
}

#[test]
fn restored_chunks_keep_their_offsets_until_somebody_else_publishes() {
    use warren_proto::stream::{ChunkBuilder, Entry};

    let restore = |stream: &mut Stream, seq: u64, offset: u64| {
        let mut chunk = ChunkBuilder::default();
        chunk.push(Entry::read(&mut &b"\0\0\0\x01m"[..]).unwrap(), b"", 0);
        let chunk = chunk.finish(offset, 1, 1).unwrap();
        apply(stream, 1, |out| {
            begin_append(session(2), seq, out);
            encode_publish(&Restored::Chunk.head("restore"), chunk.stored(), &mut Default::default(), out);
        });
        (stream.extent().first_offset..stream.extent().next_offset, stream.extent().chunks)
    };
    let stream = &mut Stream::default();
    assert_eq!(restore(stream, 1, 7), (7..8, 1));
    assert_eq!(restore(stream, 2, 7), (7..8, 1));
    assert_eq!(restore(stream, 3, 20), (7..21, 2));
    assert_eq!(publish(stream, 1, "", [0]), 22);
    assert_eq!(restore(stream, 4, 22), (7..22, 3));

    // The chunks keep their offsets, on either side of an initial offset.
    for first in [0, 1000, 1500] {
        let stream = &mut Stream::starting_at(StreamConfig::default(), 1000);
        assert_eq!(restore(stream, 1, first), (first..first + 1, 1));
        assert_eq!(restore(stream, 2, first + 1), (first..first + 2, 2));
    }
    let in_use = &mut Stream::starting_at(StreamConfig::default(), 1000);
    publish(in_use, 1, "", [0]);
    assert_eq!(restore(in_use, 1, 1001), (1000..1001, 1));
}

#[test]
fn the_first_message_gets_the_initial_offset_also_after_a_snapshot() {
    for offset in [1000, MAX_INITIAL_OFFSET] {
        let snapshot = Stream::starting_at(StreamConfig::default(), offset).encode();
        let stream = &mut Stream::decode(&snapshot).unwrap();
        assert_eq!(stream.extent(), StreamSegment::starting_at(offset));
        assert_eq!(stream.stored_extent(), StreamSegment::default());

        assert_eq!(publish(stream, 1, "", [0, 0]), offset + 2);
        assert_eq!(stream.stored_extent().first_offset, offset);
        // Warren 0.8 reads only format 1, and so refuses just the state that it would misread.
        assert_eq!([snapshot[0], stream.encode()[0], Stream::default().encode()[0]], [2, 1, 1]);
    }
}

#[test]
fn a_chunk_has_at_most_65535_entries() {
    let stream = &mut Stream::default();
    assert_eq!(publish(stream, 1, "", 0..70_000), 70_000);
    assert_eq!(stream.extent().last_chunk, 65_535);
}

#[test]
fn timestamps_follow_the_wall_clock_and_retention_does_not() {
    const HOUR: i64 = 3_600_000;
    let stream = &mut Stream::new(StreamConfig { max_age_ms: Some(100), ..Default::default() });
    let start = 10 * HOUR as u64;
    for (seq, wall_offset_ms) in [(1, -HOUR), (2, HOUR), (3, 0)] {
        let mut batch = BatchBuilder::new(MachineVersion(1));
        batch.push(MachineVersion(1), |out| encode_wall_offset(wall_offset_ms, out)).unwrap();
        let append = |out: &mut BytesMut| {
            begin_append(session(1), seq, out);
            encode_publish(&frame_head("", false), &vec![0; 12].into(), &mut Default::default(), out);
        };
        batch.push(MachineVersion(1), append).unwrap();
        stream.apply(&Batch::parse(batch.finish(start + seq)).unwrap(), 1, LATEST);
        assert_eq!(stream.extent().last_timestamp_ms as i64, (start + seq) as i64 + wall_offset_ms);
    }
    for (now_ms, first_offset) in [(start + 100, 0), (start + 101, 1), (start + 102, 2)] {
        apply(stream, now_ms, |_| {});
        assert_eq!(stream.extent().first_offset, first_offset);
    }
}

#[test]
fn retention_keeps_the_size_limit_and_the_last_segment() {
    let stream = &mut Stream::new(StreamConfig { max_bytes: Some(150), max_age_ms: Some(100), ..Default::default() });
    for seq in 1..=10 {
        publish(stream, seq, "", [0]);
    }
    assert_eq!((stream.extent().first_offset, stream.expires_at()), (7, Some(108)));
    apply(stream, 1000, |_| {});
    assert_eq!((stream.extent().first_offset, stream.expires_at()), (9, None));
}

#[test]
fn a_consumer_becomes_active_only_after_the_last_has_stepped_down_or_is_lost() {
    use StreamActivity::{Active, SteppingDown, Waiting};
    let mut stream = Stream::default();
    let mut run = |id, operation| {
        let command = StreamCommand { session: Some(session(id).into()), correlation: 0, operation: Some(operation) };
        apply(&mut stream, 0, |out| encode_control(&command, out));
        stream.consumers().iter().map(StreamConsumer::activity).collect::<Vec<_>>()
    };
    let subscribe = || Operation::Subscribe(StreamConsumer { group: "g".into(), partition: 1, ..Default::default() });
    assert_eq!(run(1, subscribe()), [Active]);
    assert_eq!(run(2, subscribe()), [SteppingDown, Waiting]);
    assert_eq!(run(2, subscribe()), [SteppingDown, Waiting]);
    assert_eq!(run(1, Operation::StepDown(Bytes::new())), [Waiting, Active]);
    assert_eq!(run(0, Operation::NodeLost(2)), [Active]);
}

#[test]
fn version_10_forgets_the_least_recently_updated_name() {
    let mut table = Tracking::default();
    for n in 0..KEPT_NAMES as u64 {
        table.set("busy", n, n, MV10);
        table.touch("0", n, MV10);
        table.set(&n.to_string(), n, n, MV10);
    }
    assert!(table.get("0").is_none() && table.get("1").is_some() && table.get("busy").is_some());
    assert_eq!((table.expires_at(), table.crowding()), (None, Crowding::Few));
}

/// A name with as many bytes as make [`FULL`] of them fill a table exactly.
fn name(number: usize) -> String {
    format!("{number:0128}")
}

const FULL: usize = MAX_BYTES / (NAME_OVERHEAD + 128);

/// A stream with `count` names in each table. Each was last used at the time of its number.
fn with_names(count: usize) -> Stream {
    let mut stream = Stream::default();
    for number in 0..count {
        for table in [&mut stream.offsets, &mut stream.sequences] {
            assert_eq!(table.set(&name(number), 0, number as u64, LATEST), Outcome::Stored);
        }
    }
    stream
}

/// Stores the offset 1 and publishes a message with the id 1 under a name. Returns the effects that concern names.
fn use_name(stream: &mut Stream, reference: &str, now_ms: u64, version: MachineVersion) -> Vec<(&'static str, String)> {
    let offset = warren_proto::peer::StreamTracked { reference: reference.into(), value: 1, updated_ms: 0 };
    let store = StreamCommand { operation: Some(Operation::StoreOffset(offset)), ..Default::default() };
    let seq = stream.extent().next_offset + 1;
    let publish = |out: &mut BytesMut| {
        let body = [&1_u64.to_be_bytes()[..], &[0; 4]].concat().into();
        begin_append(session(1), seq, out);
        encode_publish(&frame_head(reference, false), &body, &mut Default::default(), out);
    };
    let mut batch = BatchBuilder::new(version);
    batch.push(version, |out| encode_control(&store, out)).unwrap();
    batch.push(version, publish).unwrap();

    let effects = stream.apply(&Batch::parse(batch.finish(now_ms)).unwrap(), 1, version);
    assert_eq!(stream.extent().next_offset, seq, "the message is appended whatever becomes of its name");
    let of_names = |effect| match effect {
        Effect::OffsetForgotten(name) => Some(("forgot offset", name)),
        Effect::SequenceForgotten(name) => Some(("forgot sequence", name)),
        Effect::NoRoomForOffset(name) => Some(("no room for offset", name)),
        Effect::NoRoomForSequence(name) => Some(("no room for sequence", name)),
        _ => None,
    };
    effects.into_iter().filter_map(of_names).collect()
}

fn forgot(number: usize) -> [(&'static str, String); 2] {
    [("forgot offset", name(number)), ("forgot sequence", name(number))]
}

#[test]
fn a_new_name_replaces_the_oldest_only_up_to_version_10() {
    assert_eq!(use_name(&mut with_names(KEPT_NAMES), "new", 1 << 20, MV10), forgot(0));

    let stream = &mut with_names(KEPT_NAMES);
    assert_eq!(stream.crowding(), Crowding::Few);
    assert!(use_name(stream, "new", 1 << 20, LATEST).is_empty());
    assert_eq!((stream.offsets.get(&name(0)), stream.sequences.get("new")), (Some(0), Some(1)));
    assert_eq!(stream.crowding(), Crowding::Many);
}

#[test]
fn only_surplus_names_that_were_neither_set_nor_queried_for_a_week_are_forgotten() {
    let stream = &mut with_names(KEPT_NAMES + 2);
    assert_eq!(stream.expires_at(), Some(UNUSED_MS));
    for query in [Operation::QueryOffset(name(0)), Operation::QuerySequence(name(0))] {
        let command = StreamCommand { operation: Some(query), ..Default::default() };
        apply(stream, UNUSED_MS - 1, |out| encode_control(&command, out));
    }
    assert!(use_name(stream, &name(1), UNUSED_MS, LATEST).is_empty());
    assert_eq!(use_name(stream, &name(9), UNUSED_MS + 2, LATEST), forgot(2));

    assert_eq!(use_name(stream, &name(10), 100 * UNUSED_MS, LATEST), forgot(3));
    assert_eq!((stream.expires_at(), stream.crowding()), (None, Crowding::Few));
}

#[test]
fn a_full_table_keeps_its_names_and_takes_new_ones_once_old_ones_have_gone() {
    let stream = &mut with_names(FULL);
    let new = name(FULL);
    assert_eq!(stream.crowding(), Crowding::NearlyFull);
    let refused = [("no room for offset", new.clone()), ("no room for sequence", new.clone())];
    assert_eq!(use_name(stream, &new, UNUSED_MS - 1, LATEST), refused);
    assert!(use_name(stream, &name(5), UNUSED_MS - 1, LATEST).is_empty());
    assert_eq!([&new, &name(5)].map(|name| stream.offsets.get(name)), [None, Some(1)]);

    assert_eq!(use_name(stream, &new, UNUSED_MS, LATEST), forgot(0));
    assert_eq!((stream.offsets.get(&new), stream.sequences.get(&new)), (Some(1), Some(1)));

    // A restore loses no name, and neither does a snapshot.
    apply(stream, UNUSED_MS, |out| {
        begin_append(session(2), 1, out);
        let offset = 7_u64.to_be_bytes().to_vec().into();
        encode_publish(&Restored::Offset.head("restored"), &offset, &mut Default::default(), out);
    });
    assert_eq!((stream.offsets.get("restored"), stream.offsets.rows().len()), (Some(7), FULL + 1));
}

#[test]
fn a_discarded_segment_keeps_its_offsets_and_takes_no_more_chunks() {
    let stream = &mut Stream::new(StreamConfig { segment_bytes: 100, ..Default::default() });
    for seq in 1..=3 {
        publish(stream, seq, "", [0]);
    }
    let discard = |first| StreamCommand { operation: Some(Operation::DiscardSegment(first)), ..Default::default() };
    apply(stream, 3, |out| encode_control(&discard(2), out));
    assert_eq!(publish(stream, 4, "", [0]), 4);
    assert_eq!(stream.segments().iter().map(|segment| segment.chunks).collect::<Vec<_>>(), [2, 0, 1]);
    apply(stream, 4, |out| encode_control(&discard(0), out));
    assert_eq!(stream.extent().first_offset, 3);
}

#[test]
fn a_snapshot_whose_segment_sizes_overflow_is_refused() {
    for (bytes, chunks) in [(u64::MAX, 1), (1, u64::MAX)] {
        let segments = vec![StreamSegment { bytes, chunks, ..Default::default() }; 2];
        let snapshot = StreamSnapshot { config: Some(StreamConfig::default()), segments, ..Default::default() };
        let state = [vec![1], snapshot.encode_to_vec()].concat();
        assert_eq!(Stream::decode(&state), Err(crate::DecodeError::Value("segment sizes")));
    }
}
