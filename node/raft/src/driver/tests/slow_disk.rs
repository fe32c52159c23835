//! Groups on slow and stalled disks.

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
    assert!(c.driver(0).disk().is_outlier());

    c.sync_delay.clear();
    c.run(40_000);
    assert!(!c.driver(0).disk().is_outlier());
    c.wait_equal();
}

#[test]
fn one_long_sync_moves_no_leader() {
    assert_eq!(run_with_slow_disks(&[0], 1).leader(), Some(0));
}

#[test]
fn no_disk_counts_as_slow_among_equally_slow_ones() {
    let mut c = run_with_slow_disks(&[0, 1, 2], 10);
    assert!((0..3).all(|node| !c.driver(node).disk().is_outlier()));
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

        // Only a leader whose peers have better disks may be replaced.
        let first = c.leader().unwrap();
        if delays[first - 1] > delays[0] {
            c.run(30_000);
        }
        let reign = |c: &Cluster| c.leader().map(|leader| (leader, c.status(leader).unwrap().term));
        let settled = reign(&c);
        c.run(30_000);
        assert!(settled.is_some() && reign(&c) == settled, "{settled:?} did not last with {delays:?}, seed {seed}");
    }
}

/// Three members that have applied the same. Node 0 leads, and the syncs of `node` take five seconds from now on.
fn with_stalling_disk(node: usize, config: fn(&mut DriverConfig)) -> Cluster {
    let mut c = Cluster::new(3, 3, 1, config);
    assert_eq!(c.wait_leader(), 0);
    c.wait_equal();
    c.run(300);
    c.sync_delay.insert(node, 5_000);
    c
}

#[test]
fn what_a_majority_has_synced_is_applied_and_readable_ahead_of_the_own_disk() {
    for node in [0, 1] {
        let mut c = with_stalling_disk(node, plain);
        c.ask(0, &pushes(0..3));
        c.run(500);

        let status = c.status(node).unwrap();
        assert!(status.applied > status.last_written, "{status:?}");
        assert_eq!(c.machine(node).pushed, 3);
        c.nodes[node].cache.release(GROUP, u64::MAX);
        c.check_bodies(node);

        c.crash(node);
        c.sync_delay.clear();
        c.start(node);
        c.wait_equal();
        c.check_bodies(node);
    }
}

#[test]
fn a_leader_does_not_count_its_own_unsynced_entry() {
    let mut c = with_stalling_disk(0, plain);
    c.crash(2);
    c.ask(0, &pushes(0..3));
    c.run(1_500);
    assert_eq!([0, 1].map(|node| c.machine(node).pushed), [0, 0]);
}

#[test]
fn at_the_bound_a_leader_waits_and_then_leaves_its_disk() {
    let mut c = with_stalling_disk(0, |config| config.max_unsynced_bytes = 1);
    for n in 0..5 {
        c.ask(0, &[Ask::Push(n)]);
        c.run(100);
    }
    assert_eq!(c.machine(0).pushed, 1);

    c.run_until(3_000, |c| c.leader().is_some_and(|leader| leader != 0));
    assert_eq!(c.machine(c.leader().unwrap()).pushed, 5);
}

#[test]
fn snapshots_and_changes_of_members_wait_for_the_own_disk() {
    let mut c = with_stalling_disk(1, plain);
    c.ask(0, &pushes(0..3));
    c.run(500);
    let applied = c.status(1).unwrap().applied;
    let writes = c.nodes[1].store.pending();
    c.driver(1).force_snapshot(GROUP);
    c.poll(1);
    assert_eq!(c.nodes[1].store.pending(), writes);

    c.replace(2);
    c.run(500);
    assert_eq!([0, 1].map(|node| c.status(node).unwrap().membership.members.len()), [2, 3]);

    c.run(12_000);
    let status = c.status(1).unwrap();
    assert_eq!((status.snapshot_index, status.membership.members.len()), (applied, 2));
}
