//! What the driver saves when requests come one by one.

use std::sync::Arc;

use warren_proto::ids::GroupId;

use super::machine::TestMachine;
use super::*;
use crate::driver::mem_store::MemStore;
use crate::driver::{Driver, EntryCache, GroupSpec, Output};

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

#[test]
fn rounds_among_many_awake_groups_are_brief_unless_the_load_is_heavy() {
    let store = Arc::new(MemStore::new());
    let cache = Arc::new(EntryCache::new(store.clone(), 1 << 20, 1));
    let mut driver = Driver::new(DriverConfig::new(NodeId(1), 1), store, cache);
    let groups = || (1..=50).map(GroupId);
    for group in groups() {
        let members = (1..=3).map(|n| Member { uid: MemberUid(n), node: NodeId(n), role: MemberRole::Voter }).collect();
        let (version, init, machine) = (MachineVersion(1), bytes::Bytes::new(), TestMachine::new(2));
        let spec = GroupSpec { group, me: MemberUid(1), members, version, init, machine, campaign: false };
        driver.create_group(spec).unwrap();
    }
    let settle = |driver: &mut Driver<TestMachine>| {
        let mut out = Output::default();
        while driver.has_work() {
            driver.poll(&mut out);
            out.write.iter().for_each(|write| driver.persisted(write.number));
        }
    };

    settle(&mut driver);
    assert!(driver.is_brief(groups().take(3)));
    assert!(!driver.is_brief(groups()), "one round has work for too many groups");

    for group in groups().cycle().take(1000) {
        driver.requests(group, []);
        settle(&mut driver);
    }
    assert!(!driver.is_brief(groups().take(3)));

    for now_ms in [100, 200] {
        driver.tick(now_ms);
        settle(&mut driver);
    }
    assert!(driver.is_brief(groups().take(3)));
}
