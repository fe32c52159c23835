//! What a mirrored queue takes back from a full channel.

use super::*;
use crate::classic;
use crate::handover::Copies;
use crate::purges::RecentPurges;

/// Applies it as a follower would that has just installed a snapshot.
fn mirror(m: &mut Member, operation: Mirroring) -> Reply {
    let mut batch = BatchBuilder::new(m.version);
    Encoder::for_group(m.version).encode_operation(&Operation::Mirroring(operation), &mut batch).unwrap();
    let bytes = Batch::parse(batch.finish(m.ts_ms)).unwrap().get(0).unwrap();

    m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
    m.index += 1;
    m.fx.clear();
    let reply = m.queue.apply_encoded(&m.meta(), &mut Decoder::new(m.version), bytes, &mut m.fx);
    m.queue.check_invariants().unwrap();
    reply
}

pub(super) fn mirrored(version: MachineVersion, config: Config) -> Member {
    let mut m = Member::with(version, config);
    mirror(&mut m, Mirroring::SetRules(Some(ClassicRules::default())));
    m
}

/// The log indexes of a consumer's messages, none of which may be marked.
fn held(m: &Member, key: ConsumerKey) -> Vec<u64> {
    let unmarked = |message: Delivered| {
        assert_eq!(message.acquired_count, 0);
        message.reference.index()
    };
    m.queue.held(&key.into(), 0).map(unmarked).collect()
}

#[test]
fn withheld_messages_keep_their_place_unmarked_and_a_repeat_takes_no_more() {
    let m = &mut mirrored(MV6, Config::default());
    m.publish(6);
    let busy = m.attach(&consumer(1, "busy"), 3);
    let withhold = Mirroring::Withhold { key: busy, from_msg_id: 1, serial: 7 };

    assert_eq!(mirror(m, withhold.clone()), Reply::Ok);
    let idle = m.attach(&consumer(2, "idle"), 3);
    assert_eq!((held(m, busy), held(m, idle)), (vec![3], vec![4, 5, 6]));

    m.attach(&consumer(1, "busy"), 3);
    assert_eq!(mirror(m, withhold), Reply::Ok);
    assert_eq!(held(m, busy), [3, 7, 8]);
    assert_eq!(m.queue.first_id_after_withholding(busy), Some(3));
}

#[test]
fn the_next_single_active_consumer_gets_what_a_cancelled_one_gives_back() {
    let m = &mut mirrored(MV6, Config { single_active: true, ..Config::default() });
    m.publish(2);
    let first = m.attach(&consumer(1, "first"), 2);
    let second = m.attach(&consumer(2, "second"), 2);

    m.apply(Command::Cancel { consumer: first.into() });
    mirror(m, Mirroring::Withhold { key: first, from_msg_id: 0, serial: 1 });
    assert_eq!(held(m, second), [3, 4]);
}

#[test]
fn a_consumer_stays_withheld_across_conversions() {
    let m = &mut mirrored(MV6, Config::default());
    let key = m.attach(&consumer(1, "busy"), 3);
    mirror(m, Mirroring::Withhold { key, from_msg_id: 0, serial: 1 });

    let (machine, _) = m.queue.to_classic(m.ts_ms, classic::Config::default(), 1, &mut Copies::default()).unwrap();
    m.queue = Queue::from_classic(&machine, false, RecentPurges::default(), &mut Copies::default()).unwrap();
    m.publish(1);
    assert!(held(m, key).is_empty());

    m.attach(&consumer(1, "busy"), 3);
    assert_eq!(held(m, key).len(), 1);
}

#[test]
fn neither_an_earlier_version_nor_a_quorum_queue_withholds() {
    let withhold = Mirroring::Withhold { key: ConsumerKey(1), from_msg_id: 0, serial: 1 };
    let operation = Operation::Mirroring(withhold.clone());
    assert!(Encoder::for_group(MV5).encode_operation(&operation, &mut BatchBuilder::new(MV5)).is_err());
    assert_eq!(mirror(&mut Member::new(MV6), withhold), Reply::Unsupported);
}
