//! The annotations of requeued messages.

use std::collections::BTreeMap;

use super::*;

/// Requeues a delivery with one annotation, and returns the command as the log has it.
fn annotate(m: &mut Member, key: ConsumerKey, id: u64, name: &'static str, value: Bytes) -> (Reference, Bytes) {
    let command = Command::Modify(Box::new(Modify {
        consumer: key.into(),
        ids: id.into(),
        failed: false,
        undeliverable_here: false,
        deliver_at_ms: None,
        annotations: vec![(name.into(), value)],
    }));
    let mut batch = BatchBuilder::new(m.version);
    Encoder::for_group(m.version).encode(&command, &mut batch).unwrap();
    m.apply(command);
    (m.meta().reference, Batch::parse(batch.finish(0)).unwrap().get(0).unwrap())
}

fn is_live(m: &Member, command: Reference) -> bool {
    m.queue.live().iter().any(|range| range.contains(&command.index()))
}

#[test]
fn values_stay_in_the_log_for_as_long_as_their_message_needs_them() {
    let large = Bytes::from(vec![7; 20_000]);
    let mut m = Member::new(MV10);
    m.publish(1);
    let key = m.attach(&consumer(1, "c"), 1);
    let replaced = annotate(&mut m, key, 0, "x-opt-a", "old".into());
    let kept = annotate(&mut m, key, 1, "x-opt-b", large.clone());
    let latest = annotate(&mut m, key, 2, "x-opt-a", "new".into());
    assert_eq!([replaced.0, kept.0, latest.0].map(|command| is_live(&m, command)), [false, true, true]);

    let state = m.queue.encode_state();
    assert!(state.len() < 1_000, "a snapshot of {} bytes", state.len());
    m.queue = Queue::decode_state(&state).unwrap();
    m.requeue(key, [3], false);

    let log = BTreeMap::from([kept.clone(), latest]);
    let values = m.delivered()[0].1.annotations.as_ref().unwrap().values(|command| log.get(&command).cloned());
    assert_eq!(values, Some(BTreeMap::from([("x-opt-a".into(), "new".into()), ("x-opt-b".into(), large)])));

    m.settle(key, [4]);
    assert!(!is_live(&m, kept.0));
}

#[test]
fn values_of_an_earlier_version_are_kept_beside_later_ones() {
    let mut m = Member::new(MV9);
    m.publish(1);
    let key = m.attach(&consumer(1, "c"), 1);
    let earlier = annotate(&mut m, key, 0, "x-opt-a", "1".into());
    assert!(!is_live(&m, earlier.0));

    m.version = MV10;
    let later = annotate(&mut m, key, 1, "x-opt-b", "2".into());
    let values = m.delivered()[0].1.annotations.as_ref().unwrap().values(|_| Some(later.1.clone()));
    assert_eq!(values, Some(BTreeMap::from([("x-opt-a".into(), "1".into()), ("x-opt-b".into(), "2".into())])));
}
