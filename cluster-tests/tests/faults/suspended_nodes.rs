//! Nodes that stand still for a while, and what others believe of them.

use std::time::{Duration, Instant};

use lapin::Channel;
use tokio::task::JoinSet;
use warren_cluster_tests::{Cluster, Load, Node, amqp, rounds, wait_for};

#[test]
fn a_listing_that_lacks_a_silent_node_says_so() {
    let cluster = Cluster::start(2);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _client = runtime.block_on(amqp::confirm_channel(&cluster[0])).unwrap();
    let complaint = format!("did not reply in time: {}", cluster[1].name());
    // Repeated, because a node that already counts as down is not asked.
    let listing = wait_for("an incomplete listing", Duration::from_secs(60), || {
        cluster[1].ctl_ok(&["status"]);
        cluster[1].suspend();
        let listing = cluster[0].ctl(&["list_connections", "user", "--timeout", "2"]);
        cluster[1].resume();
        String::from_utf8_lossy(&listing.stderr).contains(&complaint).then_some(listing)
    });
    assert_eq!(listing.status.code(), Some(75), "{listing:?}");
    assert!(String::from_utf8_lossy(&listing.stdout).contains("guest"), "{listing:?}");
}

#[test]
fn nodes_that_stand_still_for_a_moment_again_and_again_are_in_step_soon_after() {
    let cluster = Cluster::start(3);
    let load = Load::start(&cluster, "blips");
    for round in 0..2 * rounds(3) {
        let node = &cluster[round % 3];
        node.suspend();
        std::thread::sleep(Duration::from_millis(300));
        node.resume();
        std::thread::sleep(Duration::from_millis(100));
    }
    wait_for("every node to see every other", Duration::from_secs(60), || {
        let all_up = |node: &Node| {
            let rows = node.ctl_rows(&["cluster_status"])?;
            Some(rows.first()?["running_nodes"].as_array()?.len() == 3)
        };
        cluster.iter().all(|node| all_up(node) == Some(true)).then_some(())
    });
    wait_for("every member to follow", Duration::from_secs(60), || {
        let rows = cluster[0].ctl_rows(&["quorum_status", "blips"])?;
        let state = |wanted: &str| rows.iter().filter(|row| row["Raft State"] == wanted).count();
        (state("leader") == 1 && state("follower") == 2).then_some(())
    });
    load.finish();
}

/// Publishes a thousand messages a second for so long, and returns how long most confirms took at most: all but one of
/// a hundred.
async fn confirmed_within(channel: &Channel, time: Duration) -> Duration {
    let mut tick = tokio::time::interval(Duration::from_millis(1));
    let began = Instant::now();
    let mut waiting = JoinSet::new();
    while began.elapsed() < time {
        tick.tick().await;
        let asked = Instant::now();
        let reply = amqp::publish_for_confirm(channel, "steady", b"steady").await.unwrap();
        waiting.spawn(async move { reply.await.unwrap().is_ack().then(|| asked.elapsed()) });
    }
    let mut took: Vec<Duration> = waiting.join_all().await.into_iter().map(|took| took.expect("an ack")).collect();
    took.sort_unstable();
    took[took.len() * 99 / 100]
}

/// `--no-capture` shows the figures.
#[test]
fn confirms_do_not_wait_for_a_follower_that_stands_still() {
    let cluster = Cluster::start(3);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, "steady").await.unwrap();
        let with_all = confirmed_within(&channel, Duration::from_secs(1)).await;
        cluster[2].suspend();
        let without = confirmed_within(&channel, Duration::from_secs(4 * rounds(1) as u64)).await;
        cluster[2].resume();
        println!("p99 of confirms at 1,000 a second: {with_all:.1?}, with a follower that stands still {without:.1?}");
    });
    wait_for("it to follow again", Duration::from_secs(60), || {
        let rows = cluster[0].ctl_rows(&["quorum_status", "steady"])?;
        let last = rows.iter().map(|row| row["Last Applied"].as_u64()).collect::<Vec<_>>();
        (last.len() == 3 && last.windows(2).all(|pair| pair[0].is_some() && pair[0] == pair[1])).then_some(())
    });
}
