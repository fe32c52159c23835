//! Removals that have to leave a working majority.

use super::cluster::{Cluster, GROUP};
use super::{plain, pushes};
use crate::driver::{ChangeError, Event, MemberChange, Removal};
use crate::majority::{Fitness, NoMajority};

/// Three voters with equal logs, of which the first leads.
fn three() -> Cluster {
    let mut c = Cluster::new(3, 3, 1, plain);
    assert_eq!(c.wait_leader(), 0);
    c.ask(0, &pushes(0..5));
    c.wait_equal();
    c
}

fn remove(c: &mut Cluster, node: usize, stopping: &[usize]) -> Result<(), ChangeError> {
    let change = MemberChange::Remove(c.nodes[node].uid);
    let stopping = stopping.iter().map(|node| c.nodes[*node].id).collect();
    c.nodes[0].events.clear();
    c.driver(0).remove_safely(GROUP, 1, Removal { change, stopping });
    c.poll(0);

    let outcome = |c: &Cluster| {
        c.nodes[0].events.iter().find_map(|event| match event {
            Event::Changed { outcome, .. } => Some(*outcome),
            _ => None,
        })
    };
    c.run_until(10_000, |c| outcome(c).is_some());
    outcome(c).unwrap()
}

fn refusal(c: &Cluster, node: usize, fitness: Fitness) -> Result<(), ChangeError> {
    Err(ChangeError::NoMajority(NoMajority { nearest: Some((c.nodes[node].id, fitness)) }))
}

#[test]
fn a_voter_that_died_unnoticed_stands_in_for_nobody_and_can_be_removed() {
    let mut c = three();
    c.run(10_000);
    c.crash(2);
    assert_eq!(remove(&mut c, 1, &[]), refusal(&c, 2, Fitness::Unreachable));
    assert_eq!(remove(&mut c, 0, &[]), refusal(&c, 2, Fitness::Unreachable));
    assert_eq!(remove(&mut c, 2, &[]), Ok(()));
    assert_eq!(remove(&mut c, 1, &[]), Ok(()));
}

#[test]
fn a_voter_that_replies_but_lacks_entries_stands_in_for_nobody() {
    let mut c = three();
    c.data_delay.insert(2, 60_000);
    c.ask(0, &pushes(5..10));
    c.run(500);
    assert_eq!(remove(&mut c, 1, &[]), refusal(&c, 2, Fitness::Behind));
}

#[test]
fn a_drained_voter_stands_in_only_for_one_that_is_no_better() {
    let mut c = three();
    assert_eq!(remove(&mut c, 1, &[2]), refusal(&c, 2, Fitness::Stopping));
    assert_eq!(remove(&mut c, 1, &[1, 2]), Ok(()));
}

#[test]
fn a_drained_voter_stays_while_the_group_needs_it() {
    let mut c = three();
    c.crash(2);
    c.run(500);
    assert_eq!(remove(&mut c, 1, &[1]), refusal(&c, 2, Fitness::Unreachable));
}

#[test]
fn a_leader_leaves_its_own_removal_to_its_successor() {
    assert_eq!(remove(&mut three(), 0, &[]), Err(ChangeError::RemovesLeader));
}
