//! A mirrored queue that becomes a quorum queue.

use super::version_4::operate;
use super::*;

fn set_rules(m: &mut Member, rules: Option<ClassicRules>) {
    assert_eq!(operate(m, &Operation::Mirroring(Mirroring::SetRules(rules))), Reply::Ok);
}

fn mirrored(version: MachineVersion) -> Member {
    let mut m = Member::with(version, Config { delivery_limit: Some(2), ..Config::default() });
    set_rules(&mut m, Some(ClassicRules::default()));
    m
}

/// Messages are told apart by their size.
fn send(m: &mut Member, size: usize, priority: u8) {
    let Command::Enqueue(enqueue) = publish(None, size) else { unreachable!() };
    operate(m, &Operation::Command(Command::Enqueue(Enqueue { priority: Some(priority), ..enqueue })));
}

#[test]
fn the_backlog_goes_first_from_version_5_and_new_messages_have_their_priorities() {
    for (version, expected) in [(MV4, [4, 3, 1, 2, 5]), (MV5, [1, 2, 4, 3, 5])] {
        let mut m = mirrored(version);
        send(&mut m, 1, 5);
        send(&mut m, 2, 9);
        set_rules(&mut m, None);
        send(&mut m, 3, 5);
        send(&mut m, 4, 9);
        send(&mut m, 5, 4);

        assert_eq!(Vec::from_iter(m.queue.messages.bands().messages().map(|message| message.size)), expected);
        assert_eq!(["a", "b", "c", "d", "e"].map(|tag| m.get(tag).1.size), expected);
    }
}

#[test]
fn the_delivery_limit_counts_from_the_conversion_from_version_5() {
    for (version, is_held, expected) in [(MV4, false, 1), (MV4, true, 1), (MV5, false, 3), (MV5, true, 3)] {
        let mut m = mirrored(version);
        m.publish(1);
        for _ in 0..5 {
            let (key, message) = m.get("get");
            m.requeue(key, [message.msg_id], true);
        }
        if is_held {
            m.get("get");
        }
        set_rules(&mut m, None);

        let mut deliveries = 0;
        while m.queue.message_count() > 0 {
            let (key, message) = m.get("get");
            assert_eq!(message.delivery_count, 5 + deliveries);
            m.requeue(key, [message.msg_id], true);
            deliveries += 1;
        }
        assert_eq!(deliveries, expected);
    }
}

#[test]
fn an_inherited_message_that_is_requeued_to_the_back_is_still_listed() {
    let mut m = mirrored(MV6);
    send(&mut m, 1, 4);
    set_rules(&mut m, None);
    version_6::operate(&mut m, &Operation::SetOptions(Options { requeues_to_back: true, ..Options::default() }));
    let (key, message) = m.get("get");
    m.requeue(key, [message.msg_id], true);
    send(&mut m, 2, 9);

    assert_eq!(Vec::from_iter(m.queue.inventory().map(|listed| listed.size)), [2, 1]);
    assert_eq!(version_6::drain(&mut m), [2, 1]);
}
