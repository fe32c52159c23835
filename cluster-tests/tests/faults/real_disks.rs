//! Real file systems that stand still or are full. They need root, to mount them.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use lapin::Channel;
use lapin::types::AMQPValue;
use warren_cluster_tests::{Cluster, Load, Setup, amqp, rounds, runtime, wait_for};

/// The exit status of a node that stopped since its log cannot be written.
const LOG_FAILED: i32 = 74;

/// Takes everything out of the queue: the numbers up to `count`, each once and in order.
async fn drain(channel: &Channel, queue: &str, count: u32) {
    let bodies = amqp::drain(channel, queue).await.expect("the queue can be read");
    let numbers: Vec<u32> =
        bodies.iter().map(|body| String::from_utf8_lossy(body).parse().expect("a number")).collect();
    assert!(numbers.iter().copied().eq(0..count), "{numbers:?}");
}

/// How a member takes part, as its own node sees it.
fn raft_state(cluster: &Cluster, queue: &str, index: usize) -> Option<String> {
    let asked = (index + 1) % cluster.len();
    let rows = cluster[asked].ctl_rows(&["quorum_status", queue])?;
    let row = rows.into_iter().find(|row| row["Node Name"] == cluster[index].name())?;
    (row["Membership"] == "voter").then(|| row["Raft State"].as_str().map(str::to_owned))?
}

#[test]
fn a_leader_whose_file_system_is_frozen_is_replaced_and_takes_part_again_after_the_thaw() {
    let mut cluster = Setup::new().own_disks(256).start(3);
    let queue = "frozen";
    let runtime = runtime();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, queue).await.unwrap();
        amqp::publish_numbers(&channel, queue, 0..20, amqp::REPLY_TIMEOUT).await;
    });
    let frozen = cluster.wait_leader(queue);
    cluster.freeze_disk(frozen);
    let began = Instant::now();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[(frozen + 1) % 3]).await.unwrap();
        amqp::publish_numbers(&channel, queue, 20..21, Duration::from_secs(60)).await;
        println!("the queue confirmed {:?} after the freeze", began.elapsed());
        amqp::publish_numbers(&channel, queue, 21..100, amqp::REPLY_TIMEOUT).await;
    });
    // The followers' disks make a majority, so the confirms come before the leadership moves.
    wait_for("another leader", Duration::from_secs(25), || (cluster.wait_leader(queue) != frozen).then_some(()));
    std::thread::sleep(Duration::from_secs(30).saturating_sub(began.elapsed()));
    assert!(cluster[frozen].exited().is_none(), "it ended after half a minute");
    cluster.thaw_disk(frozen);
    let thawed = Instant::now();
    wait_for("the member to follow again", Duration::from_secs(60), || {
        (raft_state(&cluster, queue, frozen)? == "follower").then_some(())
    });
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[frozen]).await.unwrap();
        amqp::publish_numbers(&channel, queue, 100..101, amqp::REPLY_TIMEOUT).await;
        println!("it took part again {:?} after the thaw", thawed.elapsed());
        // It counts: without it there is no majority once another one is gone.
        cluster[(frozen + 1) % 3].stop(warren_cluster_tests::Stop::Kill);
        amqp::publish_numbers(&channel, queue, 101..102, Duration::from_secs(60)).await;
        drain(&channel, queue, 102).await;
    });
}

#[test]
fn a_freeze_that_lasts_ends_the_node_which_serves_nobody_until_the_thaw() {
    // It gives up the process after six times that.
    let mut cluster = Setup::new().line("raft.disk_stall_timeout = 2s").own_disks(256).start(3);
    let queue = "frozen-for-good";
    let runtime = runtime();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, queue).await.unwrap();
        amqp::publish_numbers(&channel, queue, 0..20, amqp::REPLY_TIMEOUT).await;
    });
    let frozen = cluster.wait_leader(queue);
    let client = runtime.block_on(amqp::connect(&cluster[frozen])).unwrap();
    cluster.freeze_disk(frozen);
    let began = Instant::now();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[(frozen + 1) % 3]).await.unwrap();
        amqp::publish_numbers(&channel, queue, 20..100, Duration::from_secs(60)).await;
    });
    // The kernel ends no thread that waits for a frozen file system, so the process stays; but it has left the network.
    let address = SocketAddr::from(([127, 0, 0, 1], cluster[frozen].amqp_port()));
    wait_for("the node to refuse connections", Duration::from_secs(60), || {
        let refused = TcpStream::connect_timeout(&address, Duration::from_secs(1));
        refused.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused).then_some(())
    });
    let refused = began.elapsed();
    println!("it refused connections {refused:?} after the freeze");
    assert!(refused > Duration::from_secs(10), "after {refused:?}");
    wait_for("its client to be told", Duration::from_secs(60), || (!client.status().connected()).then_some(()));
    let log = cluster[frozen].log();
    assert!(log.contains("disk stalled"), "the reason is not named: {log}");
    let state = std::fs::read_to_string(format!("/proc/{}/status", cluster[frozen].pid().unwrap()));
    println!(
        "what is left of the process: {:?}",
        state.ok().and_then(|s| s.lines().find(|line| line.starts_with("State:")).map(str::to_owned))
    );
    cluster.thaw_disk(frozen);
    let status = wait_for("the process to end", Duration::from_secs(60), || cluster[frozen].exited());
    assert_eq!(status.code(), Some(LOG_FAILED), "ended with {status}");
    cluster.restart(frozen);
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[frozen]).await.unwrap();
        drain(&channel, queue, 100).await;
    });
}

#[test]
fn a_disk_that_has_little_room_left_stops_publishers_everywhere_until_there_is_more() {
    let mut cluster = Setup::new().own_disks(256).start(3);
    let queue = "little-room";
    let runtime = runtime();
    let (_connection, channel) = runtime.block_on(async {
        let (connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, queue).await.unwrap();
        amqp::publish_numbers(&channel, queue, 0..20, amqp::REPLY_TIMEOUT).await;
        (connection, channel)
    });
    // Below the default limit of a tenth of the volume, and enough for all that is under way.
    cluster.fill_disk_up_to(2, 18_000_000);
    let alarm = format!("Free disk space alarm on node {}", cluster[2].name());
    wait_for("another node to know", Duration::from_secs(60), || {
        String::from_utf8_lossy(&cluster[0].ctl(&["check_alarms"]).stderr).contains(&alarm).then_some(())
    });
    let held = runtime.block_on(amqp::publish_for_confirm(&channel, queue, b"20")).unwrap();
    wait_for("the publisher to be blocked", Duration::from_secs(60), || {
        let rows = cluster[0].ctl_rows(&["list_connections", "state"])?;
        rows.iter().all(|row| row["state"] == "blocked").then_some(())
    });
    cluster.release_disk(2);
    runtime.block_on(async {
        let replied = tokio::time::timeout(Duration::from_secs(60), held).await;
        assert!(replied.expect("it goes on by itself").unwrap().is_ack());
        amqp::publish_numbers(&channel, queue, 21..40, amqp::REPLY_TIMEOUT).await;
        drain(&channel, queue, 40).await;
    });
    assert!(cluster.iter_mut().all(|node| node.exited().is_none()), "no node ended");
}

#[test]
fn file_systems_that_fill_up_and_are_freed_every_two_seconds_lose_nothing_confirmed() {
    // No alarm stops the publishers before the disks are full.
    let mut cluster = Setup::new().line("disk_free_limit.absolute = 0").own_disks(64).start(3);
    let load = Load::start(&cluster, "filling");
    let enough = rounds(3);
    let mut ended = 0;
    // A node can get through a round on space that it had allocated before, so the rounds go on until enough have
    // ended.
    for round in 0..24.max(3 * enough) {
        if round >= enough && ended >= enough {
            break;
        }
        // Of one node, of two, of all.
        let full = 1 + round % 3;
        (0..full).for_each(|index| cluster.fill_disk(index));
        std::thread::sleep(Duration::from_secs(2));
        (0..full).for_each(|index| cluster.release_disk(index));
        // Whoever met the full disk in the last moment is still ending.
        std::thread::sleep(Duration::from_millis(500));
        // What a supervisor does.
        for node in cluster.iter_mut() {
            if let Some(status) = node.exited() {
                assert_eq!(status.code(), Some(LOG_FAILED), "{} ended with {status}", node.name());
                ended += 1;
                node.start();
            }
        }
        cluster.wait_ready();
        std::thread::sleep(Duration::from_secs(2));
    }
    println!("nodes ended {ended} times for a full disk");
    assert!(ended >= enough, "the disks were full {ended} times");
    load.finish();
}

/// The body of the messages that fill a disk.
const LARGE: usize = 256 << 10;

fn has_alarm(cluster: &Cluster, index: usize) -> bool {
    String::from_utf8_lossy(&cluster[index].ctl(&["check_local_alarms"]).stderr).contains("Free disk space alarm")
}

#[test]
fn a_backlog_sets_the_alarm_in_time_and_is_drained_after_a_start_on_a_full_disk() {
    // A flush of one segment of the usual size would need far more than this limit.
    let mut cluster = Setup::new().line("disk_free_limit.absolute = 10MB").own_disks(128).start(1);
    let queue = "backlog";
    let runtime = runtime();
    let confirmed = runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, queue).await.unwrap();
        let body = vec![7; LARGE];
        let mut confirmed = 0;
        loop {
            // A blocked client may not even send.
            let publishing = amqp::publish(&channel, queue, &body, amqp::REPLY_TIMEOUT);
            match tokio::time::timeout(Duration::from_secs(1), publishing).await {
                Ok(reply) => confirmed += usize::from(reply.unwrap() == Some(true)),
                Err(_) if has_alarm(&cluster, 0) => return confirmed,
                Err(_) => {}
            }
        }
    });
    assert!(confirmed * LARGE > 30 << 20, "the alarm came after {confirmed} messages");
    assert!(cluster[0].exited().is_none());

    cluster[0].stop(warren_cluster_tests::Stop::Kill);
    cluster.fill_disk(0);
    cluster.restart(0);
    assert!(has_alarm(&cluster, 0), "publishers must not get the space of the reserve");
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        assert!(amqp::drain(&channel, queue).await.unwrap().len() >= confirmed);
        amqp::publish_numbers(&channel, queue, 0..1, Duration::from_secs(120)).await;
    });
}

#[test]
fn a_stream_replica_copies_no_history_onto_a_full_disk_and_completes_once_there_is_room() {
    const SOON: Duration = Duration::from_secs(120);
    const HISTORY_BYTES: usize = 32 << 20;
    let mut cluster = Setup::new().line("disk_free_limit.absolute = 10MB").own_disks(256).start(2);
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare(&channel, "history", "stream", &[("x-initial-cluster-size", AMQPValue::LongInt(1))]).await;
        let body = vec![7; LARGE];
        for _ in 0..HISTORY_BYTES / LARGE {
            assert_eq!(amqp::publish(&channel, "history", &body, SOON).await.unwrap(), Some(true));
        }
    });

    cluster.fill_disk_up_to(1, HISTORY_BYTES as u64 * 3 / 4);
    cluster[0].ctl_ok(&["add_replica", "history", cluster[1].name()]);
    wait_for("the copy to wait for room", SOON, || {
        assert!(cluster[1].exited().is_none());
        cluster[1].log().contains("disk nearly full").then_some(())
    });

    cluster.release_disk(1);
    wait_for("both replicas to be complete", SOON, || {
        let rows = cluster[0].ctl_rows(&["stream_status", "history"])?;
        (rows.iter().filter(|row| row["missing_bytes"] == 0).count() == 2).then_some(())
    });
}
