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
