//! A group that grows from one voter to three, or shrinks back, never has two.

use super::cluster::{Cluster, GROUP};
use super::{plain, pushes};
use crate::driver::{Event, MemberChange};
use crate::log_store::{Member, MemberRole};

/// The first of `nodes` is the only member, and has a few entries.
fn sole_voter(nodes: usize) -> Cluster {
    let mut c = Cluster::new(nodes, 1, 1, plain);
    c.wait_leader();
    c.ask(0, &pushes(0..5));
    c.run(500);
    c
}

fn as_role(c: &Cluster, node: usize, role: MemberRole) -> MemberChange {
    MemberChange::Add(Member { uid: c.nodes[node].uid, node: c.nodes[node].id, role })
}

fn change(c: &mut Cluster, change: Vec<MemberChange>) {
    c.driver(0).change_members(GROUP, 1, change);
    c.poll(0);
    c.run(3_000);
}

fn add(c: &mut Cluster, node: usize) {
    c.create(node, 1, false);
    let learner = as_role(c, node, MemberRole::Promotable { target: 0 });
    change(c, vec![learner]);
}

/// The numbers of voters that the first node has seen, without repetitions.
fn voter_counts(c: &Cluster) -> Vec<usize> {
    let count = |event: &Event| match event {
        Event::Membership { membership, .. } => Some(membership.voters().count()),
        _ => None,
    };
    let mut counts: Vec<usize> = c.nodes[0].events.iter().filter_map(count).collect();
    counts.dedup();
    counts
}

/// Whether the first node commits a further entry.
fn commits(c: &mut Cluster) -> bool {
    let before = c.machine(0).pushed;
    c.ask(0, &pushes(before..before + 1));
    c.run(3_000);
    c.machine(0).pushed > before
}

/// The second node has caught up. The third is a learner too, and has received nothing.
fn one_learner_behind(nodes: usize) -> Cluster {
    let mut c = sole_voter(nodes);
    c.cut_off(2);
    add(&mut c, 2);
    add(&mut c, 1);
    assert_eq!(c.machine(1).pushed, 5);
    c
}

#[test]
fn a_learner_waits_for_the_member_that_its_group_expects() {
    let mut c = sole_voter(3);
    c.machine(0).expected.borrow_mut().push(c.nodes[2].uid);
    add(&mut c, 1);
    assert_eq!(voter_counts(&c), [1]);
    add(&mut c, 2);
    assert_eq!(voter_counts(&c), [1, 3]);

    c.crash(0);
    c.run_until(10_000, |c| c.leader().is_some());
}

#[test]
fn a_learner_that_was_asked_for_alone_is_promoted_alone() {
    let mut c = sole_voter(2);
    add(&mut c, 1);
    assert_eq!(voter_counts(&c), [1, 2]);
}

#[test]
fn a_learner_that_stopped_after_catching_up_is_no_partner() {
    let mut c = one_learner_behind(3);
    c.crash(1);
    c.heal();
    assert!(commits(&mut c));
    assert_eq!((voter_counts(&c), c.machine(2).pushed), (vec![1], 6));

    c.start(1);
    c.run(5_000);
    assert_eq!(voter_counts(&c), [1, 3]);
}

#[test]
fn a_third_learner_stands_in_for_one_that_never_catches_up() {
    let mut c = one_learner_behind(4);
    add(&mut c, 3);
    assert_eq!(voter_counts(&c), [1, 3]);
    assert!(commits(&mut c));
}

#[test]
fn either_learner_may_be_lost_in_the_joint_configuration() {
    for lost in [1, 2] {
        let mut c = one_learner_behind(3);
        c.heal();
        let is_joint = |c: &Cluster| c.status(0).unwrap().membership.is_joint();
        assert!((0..10_000).any(|_| {
            c.run(1);
            is_joint(&c)
        }));

        let seen = c.status(0).unwrap().membership.settled_role(c.nodes[lost].uid);
        assert!(matches!(seen, Some(MemberRole::Promotable { .. })), "it cannot stand in for the old voter yet");

        c.crash(lost);
        assert!(commits(&mut c) && !is_joint(&c));
    }
}

#[test]
fn two_voters_give_up_their_votes_in_one_change() {
    let mut c = one_learner_behind(3);
    c.heal();
    c.run(5_000);
    c.crash(2);
    let demotions = [1, 2].map(|node| as_role(&c, node, MemberRole::NonVoter));
    change(&mut c, demotions.into());
    assert_eq!(voter_counts(&c), [1, 3, 1]);

    c.crash(1);
    assert!(commits(&mut c));
}
