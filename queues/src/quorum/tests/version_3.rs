//! What machine version 3 added.

use super::*;

fn expiring() -> Member {
    let mut m = Member::with(MV3, Config { expires_ms: Some(100), ..Config::default() });
    m.publish(1);
    m.ts_ms += 100;
    m
}

fn restore(m: &mut Member) {
    m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
}

#[test]
fn a_renewal_that_comes_before_the_expiry_in_the_log_wins() {
    let mut m = expiring();
    assert_eq!(m.apply(Command::Renew), Reply::Ok);
    m.apply(Command::Expire);
    assert!(!m.queue.is_expired());
    assert_eq!(m.queue.expires_at(), Some(m.ts_ms + 100));
}

#[test]
fn an_expired_queue_stays_expired() {
    let mut m = expiring();
    m.apply(Command::Expire);
    m.apply(Command::UpdateConfig(Config::default()));
    restore(&mut m);
    assert_eq!(m.apply(Command::Renew), Reply::NotFound);
    assert_eq!(m.apply(attach(&consumer(1, "c"), 1, 0)), Reply::NotFound);
}

#[test]
fn a_repeated_purge_spares_later_messages() {
    let mut m = Member::new(MV3);
    m.publish(5);
    assert_eq!(m.apply(Command::PurgeOnce { id: 1 }), Reply::Purged { count: 5 });
    m.publish(2);
    restore(&mut m);
    assert_eq!(m.apply(Command::PurgeOnce { id: 1 }), Reply::Purged { count: 5 });
    assert_eq!(m.apply(Command::PurgeOnce { id: 2 }), Reply::Purged { count: 2 });
}

#[test]
fn fair_mode_survives_a_purge_and_a_snapshot() {
    let mut m = Member::new(MV3);
    m.apply(Command::SetPriorityMode(PriorityMode::Fair));
    m.apply(Command::Purge);
    restore(&mut m);
    for priority in [0, 4, 5, 31, 6, 7] {
        let Command::Enqueue(enqueue) = publish(None, priority.into()) else { unreachable!() };
        m.apply(Command::Enqueue(Enqueue { priority: Some(priority), ..enqueue }));
    }
    m.attach(&consumer(1, "c"), 10);
    assert_eq!(m.delivered().iter().map(|(_, message)| message.size).collect::<Vec<_>>(), [5, 31, 0, 6, 7, 4]);
}

#[test]
fn version_2_neither_writes_nor_reads_the_new_commands() {
    let prefetch = Command::DlxPrefetch { session: session(1, 1), prefetch: 1 };
    for command in [
        Command::Renew,
        Command::Expire,
        Command::PurgeOnce { id: 1 },
        Command::SetPriorityMode(PriorityMode::Fair),
        prefetch,
    ] {
        assert!(Encoder::for_group(MV2).encode(&command, &mut BatchBuilder::new(MV2)).is_err());
        let mut bytes = bytes::BytesMut::new();
        command.encode(MV3, &mut bytes);
        assert!(Command::decode(MV2, bytes.freeze()).is_err());
    }
}
