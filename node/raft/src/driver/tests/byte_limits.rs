//! Limits so low that the test machine's entries count as large.

use super::*;

const PIECE: usize = 100;

fn tight(config: &mut DriverConfig) {
    small_snapshots(config);
    config.max_piece_bytes = PIECE;
    config.max_read_bytes = 200;
    config.tails_bytes = 300;
}

#[test]
fn nothing_committed_is_lost_while_every_limit_is_reached() {
    for seed in 0..seeds(30) {
        let nodes = if seed % 4 == 3 { 5 } else { 3 };
        assert_eq!(chaos(5000 + seed, nodes, tight), Ok(()), "seed {seed}");
    }
}

/// Bytes of the largest append to a follower that catches up.
fn largest_append(config: fn(&mut DriverConfig)) -> usize {
    let mut c = Cluster::new(3, 3, 1, config);
    let leader = c.wait_leader();
    c.cut_off((leader + 1) % 3);
    for n in 0..40 {
        c.ask(leader, &[Ask::Push(n)]);
        c.run(20);
    }
    c.record_sent = true;
    c.heal();
    c.wait_equal();
    c.sent.iter().map(|(.., message)| message.entries.iter().map(|entry| entry.data.len()).sum()).max().unwrap()
}

#[test]
fn appends_that_raft_merges_beyond_its_own_limit_are_split() {
    assert!(largest_append(|config| config.max_append_bytes = 1) > PIECE);
    assert!(largest_append(|config| (config.max_append_bytes, config.max_piece_bytes) = (1, PIECE)) <= PIECE);
}

#[test]
fn a_leader_stays_while_its_followers_write() {
    let mut c = Cluster::new(3, 3, 2, plain);
    let leader = c.wait_leader();
    c.wait_equal();
    c.stuck = vec![(leader + 1) % 3, (leader + 2) % 3];
    c.ask(leader, &[Ask::Push(1)]);
    c.run(5_000);
    assert_eq!(c.leader(), Some(leader));
    assert!(c.machine(leader).waiting.is_empty(), "committed without a majority's disks");
}
