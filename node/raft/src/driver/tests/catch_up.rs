//! What it costs a follower to catch up.

use super::*;

/// Replicates a backlog of 200 entries, and lets one follower miss 100 more and a snapshot. Returns that follower.
fn fall_behind(c: &mut Cluster) -> usize {
    let behind = (c.wait_leader() + 1) % 3;
    churn(c, 400, 0);
    c.wait_equal();
    c.cut_off(behind);
    churn(c, 100, 1000);

    let leader = c.wait_leader();
    c.run(100);
    c.driver(leader).force_snapshot(GROUP);
    c.run(200);
    c.heal();
    c.record_sent = true;
    behind
}

/// The indexes of all entries that were sent to a node, as appends or with snapshots.
fn sent_entries(c: &Cluster, node: usize) -> Vec<u64> {
    let mut indexes = Vec::new();
    for (.., message) in c.sent.iter().filter(|(_, to, ..)| *to == c.nodes[node].id) {
        let entries = match message.snapshot.as_ref().and_then(|snapshot| snapshot.step.as_ref()) {
            Some(snapshot_step::Step::Entries(piece)) => &piece.entries,
            _ => &message.entries,
        };
        indexes.extend(entries.iter().map(|entry| entry.index));
    }
    indexes.sort_unstable();
    indexes
}

fn leader_keeps_log(c: &mut Cluster) -> bool {
    let leader = c.wait_leader();
    c.driver(leader).groups.iter().flatten().any(|group| group.followers.retains_log())
}

#[track_caller]
fn assert_nothing_sent_twice(c: &Cluster, node: usize) {
    let sent = sent_entries(c, node);
    assert!(!sent.is_empty() && sent.is_sorted_by(|a, b| a < b), "{sent:?}");
}

#[test]
fn a_follower_of_a_busy_group_installs_one_snapshot_and_gets_only_what_it_missed() {
    let mut c = Cluster::new(3, 3, 1, |config| {
        small_snapshots(config);
        config.max_append_bytes = 1;
        config.max_inflight_messages = 4;
    });
    let behind = fall_behind(&mut c);
    let applied = c.status(behind).unwrap().applied;

    churn(&mut c, 400, 2000);

    let leader = c.status(c.leader().unwrap()).unwrap();
    assert!(leader.last_index - c.status(behind).unwrap().applied < 10, "it has not caught up under load");
    assert!(!leader_keeps_log(&mut c));
    assert_eq!(c.driver(behind).counters().snapshots_installed, 1);
    assert!(sent_entries(&c, behind)[0] > applied);
    c.check_bodies(behind);
}

#[test]
fn the_log_that_is_kept_for_a_follower_is_bounded() {
    let mut c = Cluster::new(3, 3, 2, |config| {
        small_snapshots(config);
        config.snapshot_tick_bytes = 1;
        config.max_retained_bytes = 2_000;
    });
    let behind = fall_behind(&mut c);
    let leader = c.wait_leader();

    let kept_from = c.status(leader).unwrap().snapshot_index;

    churn(&mut c, 500, 2000);

    assert_eq!(c.machine(behind).restored, 0, "the transfer is slower than the traffic");
    assert!(c.status(leader).unwrap().snapshot_index > kept_from);
    c.run_for_equal(200_000).unwrap();
    c.check_bodies(behind);
}

#[test]
fn a_slow_link_carries_a_snapshot_once() {
    let mut c = Cluster::new(3, 3, 3, |config| {
        small_snapshots(config);
        config.snapshot_chunk_bytes = 1000;
    });
    let behind = fall_behind(&mut c);
    c.data_delay.insert(behind, 2_000);

    c.wait_equal();

    assert!(c.machine(behind).restored > 0);
    assert_nothing_sent_twice(&c, behind);
}

#[test]
fn a_slow_link_carries_missed_entries_once() {
    let mut c = Cluster::new(3, 3, 4, plain);
    let behind = fall_behind(&mut c);
    c.data_delay.insert(behind, 2_000);

    c.wait_equal();

    assert_nothing_sent_twice(&c, behind);
}

#[test]
fn a_drop_of_other_messages_repeats_no_entry_that_is_on_its_way() {
    let mut c = Cluster::new(3, 3, 5, plain);
    let leader = c.wait_leader();
    c.wait_equal();
    let far = (leader + 1) % 3;
    c.data_delay.insert(far, 2_000);
    c.record_sent = true;

    churn(&mut c, 20, 0);
    let node = c.nodes[far].id;
    c.driver(leader).peer_lost(node);
    churn(&mut c, 20, 1000);
    c.wait_equal();

    assert_nothing_sent_twice(&c, far);
}

#[test]
fn a_follower_without_disk_space_stays_behind_and_catches_up_once_it_has_some() {
    let mut c = Cluster::new(3, 3, 1, plain);
    let behind = fall_behind(&mut c);
    c.nodes[behind].store.set_room(Some(0));
    let last_index = c.status(behind).unwrap().last_index;

    c.run(12_000);
    assert_eq!(c.status(behind).unwrap().last_index, last_index);
    let sent = sent_entries(&c, behind);
    assert!(sent.chunk_by(|a, b| a == b).all(|copies| copies.len() <= 6), "{sent:?}");

    c.nodes[behind].store.set_room(None);
    c.run(6_000);
    c.wait_equal();
    c.check_bodies(behind);
}

#[test]
fn no_log_is_kept_for_a_follower_that_responds_and_takes_nothing() {
    let mut c = Cluster::new(3, 3, 6, small_snapshots);
    let leader = c.wait_leader();
    c.wait_equal();
    let stuck = (leader + 1) % 3;
    c.data_delay.insert(stuck, 1_000_000);

    churn(&mut c, 100, 0);
    c.run(20_000);

    let status = c.status(leader).unwrap();
    assert!(status.last_index - status.snapshot_index <= 10);
}

#[test]
fn a_leader_with_a_nearly_full_disk_keeps_no_log() {
    let mut c = Cluster::new(3, 3, 7, |config| {
        small_snapshots(config);
        config.snapshot_tick_bytes = 1;
    });
    fall_behind(&mut c);
    let leader = c.wait_leader();
    churn(&mut c, 300, 2000);
    assert!(leader_keeps_log(&mut c));

    c.nodes[leader].store.set_room(Some(0));
    c.run(300);

    assert!(!leader_keeps_log(&mut c));
}

#[test]
fn a_store_without_room_for_a_piece_still_learns_which_snapshot_is_staged() {
    let mut c = Cluster::new(3, 3, 1, small_snapshots);
    let behind = fall_behind(&mut c);
    c.nodes[behind].store.set_room(Some(1 << 20));

    c.run(10_000);
    assert_eq!(c.nodes[behind].store.staged_counts().last(), Some(&0));

    c.nodes[behind].store.set_room(None);
    c.run(60_000);
    c.wait_equal();
    c.check_bodies(behind);
}

/// Replicates a backlog, and replaces all of it while one follower is down. Returns that follower, which is at the
/// limit of its disk and still down.
fn replace_backlog(c: &mut Cluster, has_snapshot: bool) -> usize {
    let leader = c.wait_leader();
    let behind = (leader + 1) % 3;
    churn(c, 100, 0);
    c.wait_equal();
    if has_snapshot {
        c.driver(behind).force_snapshot(GROUP);
        c.poll(behind);
        c.run(100);
    }
    c.crash(behind);
    c.nodes[behind].store.set_at_limit(true);

    c.ask(leader, &[Ask::Pop; 100]);
    churn(c, 100, 1000);
    c.run(100);
    c.driver(leader).force_snapshot(GROUP);
    c.run(200);
    behind
}

#[test]
fn a_follower_at_its_disk_limit_drops_its_dead_backlog_and_waits_with_its_vote_and_its_log() {
    for has_snapshot in [false, true] {
        let mut c = Cluster::new(3, 3, 8, small_snapshots);
        let behind = replace_backlog(&mut c, has_snapshot);
        let store = c.nodes[behind].store.clone();
        let before = store.durable_record(GROUP).unwrap();
        assert!(store.durable_entries(GROUP).len() >= 50);

        c.start(behind);
        c.run(10_000);

        let after = store.durable_record(GROUP).unwrap();
        assert!(store.durable_entries(GROUP).len() <= 2);
        assert_eq!(store.staged_counts().iter().sum::<usize>(), 0);
        assert_eq!((after.last_index, after.hard_state.vote), (before.last_index, before.hard_state.vote));

        c.crash(behind);
        store.set_at_limit(false);
        c.start(behind);
        c.run_for_equal(60_000).unwrap();
        c.check_bodies(behind);
    }
}

#[test]
fn a_follower_crosses_its_disk_limit_if_the_group_has_no_majority_without_it() {
    let mut c = Cluster::new(3, 3, 9, small_snapshots);
    let behind = replace_backlog(&mut c, true);
    c.start(behind);
    c.run(3_000);

    c.crash((behind + 1) % 3);
    c.run_for_equal(60_000).unwrap();
    c.check_bodies(behind);
}

#[test]
fn a_follower_at_its_disk_limit_takes_new_entries_and_no_old_ones() {
    let mut c = Cluster::new(3, 3, 10, plain);
    let behind = (c.wait_leader() + 1) % 3;
    c.nodes[behind].store.set_at_limit(true);
    churn(&mut c, 20, 0);
    c.wait_equal();

    c.cut_off(behind);
    churn(&mut c, 20, 1000);
    c.run(11_000);
    let last_index = c.status(behind).unwrap().last_index;

    // The follower hears the others first. While it counts them as down, it believes that the majority needs it.
    c.cut.retain(|(from, _)| *from == behind);
    c.run(300);
    c.heal();
    c.run(12_000);
    assert_eq!(c.status(behind).unwrap().last_index, last_index);

    c.nodes[behind].store.set_at_limit(false);
    c.wait_equal();
}

#[test]
fn a_follower_at_its_disk_limit_takes_nothing_that_was_appended_during_its_short_restart() {
    let mut c = Cluster::new(3, 3, 10, plain);
    let behind = (c.wait_leader() + 1) % 3;
    churn(&mut c, 20, 0);
    c.wait_equal();
    let last_index = c.status(behind).unwrap().last_index;

    c.crash(behind);
    c.nodes[behind].store.set_at_limit(true);
    churn(&mut c, 20, 1000);
    c.run(500);
    c.start(behind);
    c.run(5_000);
    assert_eq!(c.status(behind).unwrap().last_index, last_index);

    c.nodes[behind].store.set_at_limit(false);
    c.wait_equal();
}
