//! Leaders on disks whose syncs take half a second.

use super::*;

/// Runs ten seconds of traffic, with these disks slow for so many of them. Node 0 leads at first.
fn run_with_slow_disks(nodes: &[usize], seconds: u64) -> Cluster {
    let mut c = Cluster::new(3, 3, 1, plain);
    assert_eq!(c.wait_leader(), 0);
    c.sync_delay.extend(nodes.iter().map(|node| (*node, 500)));
    for second in 0..10 {
        if second == seconds {
            c.sync_delay.clear();
        }
        churn(&mut c, 1, 2 * second);
        c.run(1_000);
    }
    c
}

#[test]
fn a_leader_with_the_only_slow_disk_hands_over_until_the_disk_recovers() {
    let mut c = run_with_slow_disks(&[0], 10);
    assert_ne!(c.wait_leader(), 0);
    assert!(c.driver(0).shared.disk.is_slow());

    c.sync_delay.clear();
    c.run(40_000);
    assert!(!c.driver(0).shared.disk.is_slow());
    c.wait_equal();
}

#[test]
fn one_long_sync_moves_no_leader() {
    assert_eq!(run_with_slow_disks(&[0], 1).leader(), Some(0));
}

#[test]
fn no_disk_counts_as_slow_among_equally_slow_ones() {
    let mut c = run_with_slow_disks(&[0, 1, 2], 10);
    assert!((0..3).all(|node| !c.driver(node).shared.disk.is_slow()));
}

#[test]
fn disks_that_are_slow_together_cause_no_election() {
    let mut c = Cluster::new(3, 3, 1, plain);
    let leader = c.wait_leader();
    c.wait_equal();
    let term = c.status(leader).unwrap().term;

    c.sync_delay.extend((0..3).map(|node| (node, 3_000)));
    for n in 0..40 {
        c.ask(leader, &[Ask::Push(n)]);
        c.run(500);
    }
    c.wait_equal();
    assert_eq!((c.status(leader).unwrap().term, c.machine(leader).pushed), (term, 40));
}

#[test]
fn an_election_among_slow_disks_ends() {
    let delays: [&[u64]; 5] =
        [&[700, 700], &[4_000, 4_000], &[0, 3_000], &[1_500, 1_500, 1_500, 1_500], &[0, 0, 2_500, 2_500]];
    for (delays, seed) in delays.into_iter().flat_map(|delays| (0..10).map(move |seed| (delays, seed))) {
        let mut c = Cluster::new(delays.len() + 1, delays.len() + 1, seed, plain);
        assert_eq!(c.wait_leader(), 0);
        c.wait_equal();

        c.sync_delay.extend((1..).zip(delays.iter().copied()));
        c.crash(0);
        c.run_until(45_000, |c| c.leader().is_some());
        let leader = c.leader();
        c.run(10_000);
        assert!(c.leader().is_some(), "{leader:?} was deposed with {delays:?} under seed {seed}");
    }
}
