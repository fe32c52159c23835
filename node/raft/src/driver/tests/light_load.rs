//! What the driver saves when requests come one by one.

use super::*;

fn settled() -> (Cluster, usize) {
    let mut c = Cluster::new(3, 3, 1, plain);
    let leader = c.wait_leader();
    c.wait_equal();
    c.run(300);
    (c, leader)
}

#[test]
fn small_requests_do_not_wait_for_the_commit_of_earlier_ones() {
    for leader_disk_stalls in [false, true] {
        let (mut c, leader) = settled();
        c.stuck.extend(leader_disk_stalls.then_some(leader));
        (0..5).for_each(|n| c.ask(leader, &[Ask::PushSmall(n)]));
        c.run(500);
        assert_eq!(c.machine(leader).proposed.len(), 5);
        let applied = c.machine((leader + 1) % 3).waiting.iter().map(|(value, _)| *value);
        assert_eq!(applied.collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    }
}

#[test]
fn only_urgent_followers_are_sent_each_commit() {
    let (mut c, leader) = settled();
    let [urgent, other] = [1, 2].map(|n| c.nodes[(leader + n) % 3].id);
    c.record_sent = true;
    for n in 1..=50 {
        c.ask(leader, &[Ask::Notify(urgent)]);
        c.run_until(1000, |c| c.machine(leader).times.len() == n);
    }
    c.wait_equal();
    let notices = |node| {
        let appends = c.sent.iter().filter(|(_, to, _, m)| *to == node && m.kind() == RaftMessageKind::RaftAppend);
        appends.filter(|(.., message)| message.entries.is_empty()).count()
    };
    assert!(notices(urgent) >= 50 && notices(other) < 25, "{} and {}", notices(urgent), notices(other));
}

#[test]
fn deferrable_requests_wait_for_another_or_for_the_deadline() {
    let mut c = Cluster::new(3, 3, 1, |config| {
        plain(config);
        config.linger_ms = 1000;
    });
    let leader = c.wait_leader();
    c.wait_equal();
    let mut entries_after = |asks: &[Ask], ms| {
        c.ask(leader, asks);
        c.run(ms);
        c.machine(leader).proposed.len()
    };
    assert_eq!(entries_after(&[Ask::PushDeferrable(0)], 300), 0);
    assert_eq!(entries_after(&[Ask::PushDeferrable(1)], 200), 0);
    assert_eq!(entries_after(&[Ask::PushSmall(2)], 200), 1);
    assert_eq!(entries_after(&[Ask::PushDeferrable(3)], 700), 1);
    assert_eq!(entries_after(&[], 500), 2);
}
