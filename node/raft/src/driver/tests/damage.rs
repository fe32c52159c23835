//! Members with entries that they cannot read.

use super::*;
use crate::driver::AdoptError;

/// Damages an entry that a follower has to replay, and restarts that follower. Returns it, and the entry's index.
fn restart_with_gap(c: &mut Cluster) -> (usize, u64) {
    let damaged = (c.wait_leader() + 1) % 3;
    churn(c, 20, 0);
    c.wait_equal();
    c.crash(damaged);
    c.nodes[damaged].store.damage(GROUP, 10);
    c.start(damaged);
    (damaged, 10)
}

fn copy_entry(c: &Cluster, from: usize, to: usize, index: u64) {
    let entry = c.nodes[from].store.read(GROUP, &[index]).unwrap().pop().flatten().unwrap();
    assert!(c.nodes[to].store.replace(GROUP, &entry));
}

/// Has `from` take a snapshot, and offers it to `to`.
fn adopt(c: &mut Cluster, from: usize, to: usize) -> Result<(), AdoptError> {
    c.driver(from).force_snapshot(GROUP);
    c.poll(from);
    c.run(100);
    let (meta, state) = c.nodes[from].store.snapshot(GROUP).unwrap().unwrap();
    let adopted = c.driver(to).adopt_snapshot(GROUP, &meta, &state);
    c.poll(to);
    adopted
}

#[test]
fn a_member_that_cannot_replay_an_entry_votes_and_appends_and_applies_the_rest_once_it_has_a_copy() {
    let mut c = Cluster::new(3, 3, 1, |config| config.tail_bytes = 0);
    let (damaged, index) = restart_with_gap(&mut c);
    let other = (damaged + 1) % 3;

    c.crash((damaged + 2) % 3);
    churn(&mut c, 20, 1000);
    c.run(500);
    assert_eq!((c.leader(), c.machine(other).pushed), (Some(other), 80));
    let status = c.status(damaged).unwrap();
    assert_eq!((status.applied, status.stopped), (index - 1, None));

    copy_entry(&c, other, damaged, index);
    c.wait_equal();
    c.check_bodies(damaged);
}

#[test]
fn a_member_takes_a_peers_state_without_a_leader_and_keeps_the_entries_that_only_it_has() {
    let mut c = Cluster::new(3, 3, 2, plain);
    let (damaged, _) = restart_with_gap(&mut c);
    let other = (damaged + 1) % 3;
    c.cut_off(other);
    churn(&mut c, 5, 1000);
    c.run(2_000);

    c.crash((damaged + 2) % 3);
    c.heal();
    c.run(5_000);
    assert_eq!(c.leader(), None, "one has a gap, and the other a shorter log");

    assert_eq!(adopt(&mut c, other, damaged), Ok(()));
    c.wait_equal();
    assert_eq!((c.leader(), c.machine(other).pushed), (Some(damaged), 50));

    c.crash(damaged);
    c.start(damaged);
    c.wait_equal();
}

#[test]
fn a_snapshot_is_adopted_only_if_the_log_reaches_it_and_has_its_members() {
    let mut c = Cluster::new(3, 3, 3, plain);
    let (damaged, _) = restart_with_gap(&mut c);
    let leader = c.wait_leader();
    c.cut_off(damaged);
    churn(&mut c, 5, 1000);
    assert_eq!(adopt(&mut c, leader, damaged), Err(AdoptError::NotNow));

    let mut c = Cluster::new(3, 3, 3, plain);
    let (damaged, _) = restart_with_gap(&mut c);
    let leader = c.wait_leader();
    c.replace((damaged + 1) % 3);
    c.run(1_000);
    assert_eq!(adopt(&mut c, leader, damaged), Err(AdoptError::MembersChanged));
}

#[test]
fn a_member_whose_uncommitted_entry_is_damaged_leaves_leading_to_others_which_overwrite_it() {
    let mut c = Cluster::new(3, 3, 4, plain);
    let first = c.wait_leader();
    c.wait_equal();
    c.cut_off(first);
    c.ask(first, &pushes(0..1));
    c.run(100);
    let index = c.status(first).unwrap().last_index;
    c.crash(first);
    c.nodes[first].store.damage(GROUP, index);

    // With one other member, only the longer log can win.
    c.crash((first + 1) % 3);
    c.heal();
    c.start(first);
    c.run(10_000);
    let status = c.status(first).unwrap();
    assert_eq!((status.role, status.stopped), (Role::Follower, None));
    assert!(status.last_index >= index, "the damaged entry is not cut off");

    c.start((first + 1) % 3);
    c.wait_equal();
    assert!(c.nodes[first].store.damaged(GROUP).is_empty());
}

#[test]
fn a_leader_serves_on_while_a_follower_waits_for_an_entry_that_is_damaged() {
    let mut c = Cluster::new(3, 3, 5, |config| config.tail_bytes = 0);
    let leader = c.wait_leader();
    let behind = (leader + 1) % 3;
    c.cut_off(behind);
    churn(&mut c, 20, 0);
    c.run(100);
    c.nodes[leader].store.damage(GROUP, 10);
    c.heal();

    churn(&mut c, 20, 1000);
    c.run(2_000);
    assert_eq!((c.leader(), c.machine(leader).pushed), (Some(leader), 80));
    assert_eq!(c.status(behind).unwrap().last_index, 9);

    copy_entry(&c, (leader + 2) % 3, leader, 10);
    c.wait_equal();
}
