//! Loads that are larger than a node's memory. `WARREN_TEST_FULL_SIZE=1` runs them at full size.

use std::time::{Duration, Instant};

use serde_json::Value;
use warren_cluster_tests::process::{peak_mebibytes, resident_megabytes};
use warren_cluster_tests::{Cluster, Host, Node, PortBlock, Program, Setup, Stop, on_both_hosts, scaled, wait_for};

const MIB: u64 = 1 << 20;
const SOON: Duration = Duration::from_secs(120);

fn start(nodes: usize, total_mib: u64) -> Cluster {
    let total = format!("total_memory_available_override_value = {total_mib}MiB");
    Setup::new().line(&total).line("max_message_size = 134217728").start(nodes)
}

fn load(cluster: &Cluster, case: &str, count: u64, size: u64) -> Program {
    let program = Program::python("memory/budget.py").arg("--ports", cluster.ports()).arg("--limit", 1100);
    program.arg("--case", case).arg("--count", count).arg("--size", size)
}

fn peak(node: &Node) -> u64 {
    peak_mebibytes(node.pid().expect("the node runs"))
}

fn assert_peaks(cluster: &Cluster, most_mib: u64) {
    let peaks: Vec<u64> = cluster.iter().map(peak).collect();
    println!("peak MiB: {peaks:?} of {most_mib}");
    assert!(peaks.iter().all(|peak| *peak <= most_mib), "peaks of {peaks:?} MiB, above {most_mib}");
}

fn terms(cluster: &Cluster) -> Option<u64> {
    let members = cluster[0].ctl_rows(&["quorum_status", "q"])?;
    members.iter().filter_map(|member| member["Term"].as_u64()).max()
}

#[test]
fn a_fanout_larger_than_memory_is_confirmed() {
    let total = scaled(320, 512);
    let cluster = start(3, total);
    load(&cluster, "fanout", scaled(150, 1000), MIB).pass();
    assert_peaks(&cluster, total);
}

#[test]
fn a_follower_gets_large_messages_behind_small_ones_in_one_transfer() {
    let total = scaled(320, 512);
    let count = scaled(60, 130);
    let size = scaled(4, 16) * MIB;
    let mut cluster = start(3, total);
    load(&cluster, "publish", 1, 10).pass();
    let behind = if cluster.wait_leader("q") == 2 { 1 } else { 2 };
    cluster[behind].stop(Stop::Kill);
    load(&cluster, "publish", 100, 10).pass();
    load(&cluster, "publish", count, size).pass();
    let failures = |cluster: &Cluster| -> usize {
        cluster.iter().map(|node| node.log().matches("snapshot transfer failed").count()).sum()
    };
    let before = failures(&cluster);
    cluster.restart(behind);
    wait_for("the snapshot", SOON, || cluster[behind].log().contains("snapshot installed").then_some(()));
    let peer = format!("peer=w{}@localhost", behind + 1);
    let has_sent = |node: &Node| node.log().lines().any(|line| line.contains("snapshot sent") && line.contains(&peer));
    wait_for("the leader to name the follower", SOON, || cluster.iter().any(has_sent).then_some(()));
    assert_eq!(failures(&cluster), before);
    load(&cluster, "consume", 101 + count, 0).arg("--node", behind).pass();
    assert_peaks(&cluster, total);
}

#[test]
fn publishers_without_confirms_stay_within_memory() {
    let total = scaled(256, 512);
    let cluster = start(scaled(1, 3) as usize, total);
    load(&cluster, "flood", scaled(1500, 15_000), 100_000).arg("--queues", 2).pass();
    assert_peaks(&cluster, total);
}

#[test]
fn drained_queues_leave_no_alarm() {
    let cluster = start(1, 256);
    load(&cluster, "flood", scaled(300, 3000), 100_000).arg("--queues", 8).pass();
    let clear = || cluster[0].ctl(&["check_local_alarms"]).status.success().then_some(());
    wait_for("the alarm to clear", Duration::from_secs(scaled(60, 5)), clear);
    assert_peaks(&cluster, 256);

    let memory: Value = serde_json::from_str(&cluster[0].ctl_ok(&["memory_breakdown", "--formatter", "json"])).unwrap();
    let parts = memory["budget"].as_object().unwrap();
    let limit_of = |name: &str| parts[name]["limit"].as_u64().unwrap();
    let bursts = [
        "intake",
        "dead_letters",
        "peer_lanes",
        "forwarding",
        "unacknowledged",
        "conversions",
        "deduplication",
        "scans",
        "exports",
        "held_publishes",
        "classic_outboxes",
        "listings",
        "replies",
        "refusals",
        "closed_channels",
        "commits",
        "direct_replies",
        "reply_backlogs",
    ]
    .map(limit_of);
    assert_eq!(
        bursts.map(|limit| limit / MIB),
        [19, 12, 38, 12, 38, 12, 19, 12, 12, 19, 19, 12, 12, 19, 19, 12, 12, 12]
    );
    let shares = parts.keys().map(|name| limit_of(name)).sum::<u64>() - bursts.iter().sum::<u64>();
    assert_eq!(shares / MIB, 76, "half the watermark: {memory}");
    let [used, limit] = ["used", "limit"].map(|key| memory["budget"]["entry_cache"][key].as_u64().unwrap());
    assert!((1..=limit).contains(&used), "{memory}");
    assert_eq!(memory["budget"]["publishes"]["used"], 0);
    assert!(cluster[0].ctl_ok(&["memory_breakdown"]).contains("budget.entry_cache: "));
}

#[test]
fn a_huge_message_costs_less_than_four_times_its_size_and_no_election() {
    let size = scaled(64, 128);
    let cluster = start(3, 2048);
    load(&cluster, "publish", 1, 10).pass();
    let idle = cluster.iter().map(peak).max().unwrap();
    let term = wait_for("the term", SOON, || terms(&cluster));
    // At full size the idle process fits in as well.
    let most = scaled(idle, 0) + 4 * size - 1;
    load(&cluster, "publish", 1, size * MIB).pass();
    assert_peaks(&cluster, most);
    // The copies of the write outlast its confirm, for as long as the disk takes. A delivery would add its own to them.
    let is_written = |node: &Node| resident_megabytes(node.pid().expect("the node runs")) < (idle + 2 * size) as f64;
    wait_for("the copies of the write to be freed", SOON, || cluster.iter().all(is_written).then_some(()));
    load(&cluster, "consume", 2, 0).arg("--node", 1).pass();
    assert_peaks(&cluster, most);
    assert_eq!(terms(&cluster), Some(term));
    assert!(cluster.iter().all(|node| !node.log().contains("peer is down")));
}

#[test]
fn small_messages_do_not_keep_a_deleted_queues_disk_space() {
    let cluster = start(1, scaled(256, 2048));
    let rounds = scaled(80, 1000);
    load(&cluster, "interleave", rounds, MIB).pass();
    wait_for("the log to shrink", Duration::from_secs(60), || {
        let files = std::fs::read_dir(cluster[0].database("queues")).unwrap();
        let bytes: u64 = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum();
        (bytes < scaled(30, 100) * 1_000_000).then_some(())
    });
    load(&cluster, "consume", 3 * rounds, 0).pass();
}

#[test]
fn a_backlog_that_expires_at_once_is_dead_lettered_within_memory() {
    let cluster = start(1, 256);
    load(&cluster, "expire", scaled(200, 2000), MIB).pass();
    assert_peaks(&cluster, 256);
}

#[test]
fn dead_letters_of_many_queues_share_one_budget() {
    let cluster = start(1, 256);
    let queues = scaled(150, 900);
    load(&cluster, "reject", 6 * queues, 250_000).arg("--queues", queues).pass();
    assert_peaks(&cluster, 256);
}

#[test]
fn dead_letters_that_wait_for_their_target_stay_on_disk() {
    let cluster = start(1, 256);
    load(&cluster, "keep", scaled(100, 600), 2 * MIB).arg("--queues", scaled(10, 100)).pass();
    assert_peaks(&cluster, 256);
}

#[test]
fn large_messages_that_arrive_at_once_stay_within_memory() {
    let total = scaled(256, 512);
    let ports = PortBlock::new();
    let cluster = Setup::new()
        .line(&format!("total_memory_available_override_value = {total}MiB"))
        .line(&format!("mqtt.listeners.tcp.1 = 127.0.0.1:{}", ports.amqp(0)))
        .line(&format!("stomp.listeners.tcp.1 = 127.0.0.1:{}\nstomp.max_frame_size = 16MiB", ports.amqp(1)))
        .http()
        .start(1);
    // The intake has to hold without the alarm, under which HTTP refuses publishes.
    cluster[0].ctl_ok(&["set_vm_memory_high_watermark", "absolute", "2GB"]);
    let program = Program::python("memory/large_publishers.py").arg("--ports", cluster.ports());
    let program = program.arg("--mqtt", ports.amqp(0)).arg("--stomp", ports.amqp(1));
    program.arg("--http", cluster.http_port(0)).arg("--size", scaled(4, 8) * MIB).pass();
    assert_peaks(&cluster, total);
}

/// Runs cases of `memory/tenants.py` on one node.
fn tenants(watermark_mib: u64, cases: &str) -> Cluster {
    let ports = PortBlock::new();
    let cluster = Setup::new()
        .line(&format!("vm_memory_high_watermark.absolute = {watermark_mib}MiB"))
        .line(&format!("mqtt.listeners.tcp.1 = 127.0.0.1:{}", ports.amqp(0)))
        .line(&format!("stomp.listeners.tcp.1 = 127.0.0.1:{}", ports.amqp(1)))
        .http()
        .start(1);
    let program = Program::python("memory/tenants.py").arg("--ports", cluster.ports()).arg("--cases", cases);
    program.arg("--mqtt", ports.amqp(0)).arg("--stomp", ports.amqp(1)).arg("--http", cluster.http_port(0)).pass();
    cluster
}

#[test]
fn one_tenant_neither_holds_up_another_nor_sets_the_alarm() {
    assert_peaks(&tenants(256, "transactions,uploads,bindings,publishers"), 256);
}

#[test]
fn open_transactions_larger_than_memory_set_no_alarm_and_all_commit() {
    assert_peaks(&tenants(200, "idle,channels"), 200);
}

#[test]
fn hundreds_of_open_transactions_set_no_alarm() {
    assert_peaks(&tenants(280, "crowd"), 280);
}

#[test]
fn a_mixed_load_with_kills_stays_within_memory() {
    let mut cluster = start(3, 512);
    let seconds = scaled(8, 600);
    let phase = Duration::from_secs(scaled(2, 15));
    let end = Instant::now() + Duration::from_secs(seconds);
    let clients = load(&cluster, "mixed", seconds, 16 * MIB).start();
    wait_for("the queues", SOON, || cluster.leader_of("q"));
    for victim in (0..3).cycle() {
        std::thread::sleep(phase);
        assert_peaks(&cluster, 512);
        cluster[victim].stop(Stop::Kill);
        std::thread::sleep(phase);
        cluster.restart(victim);
        if Instant::now() + 2 * phase > end {
            break;
        }
    }
    println!("confirmed MiB: {}", clients.pass().number("confirmed_mib"));
    assert_peaks(&cluster, 512);
}

/// The bytes in use and the limit of one of a node's accounts.
fn account(node: &Node, name: &str) -> [u64; 2] {
    let memory: Value = serde_json::from_str(&node.ctl_ok(&["memory_breakdown", "--formatter", "json"])).unwrap();
    ["used", "limit"].map(|key| memory["budget"][name][key].as_u64().unwrap())
}

#[test]
fn a_follower_with_little_memory_has_deduplication_keys_evicted_on_all_replicas() {
    let mut cluster = start(2, 2048);
    cluster[1].stop(Stop::Kill);
    cluster[1].configure(|text| text.replace("2048MiB", "320MiB"));
    cluster.restart(1);
    load(&cluster, "keys", 10_000, 0).arg("--queues", 30).pass();

    let agree_within_the_limit = |cluster: &Cluster| {
        let [used, limit] = account(&cluster[1], "deduplication");
        ((limit / 2..=limit).contains(&used) && account(&cluster[0], "deduplication")[0] == used).then_some(())
    };
    wait_for("the eviction", SOON, || agree_within_the_limit(&cluster));
    assert!(cluster[1].log().contains("deduplication keys exceed the node's limit"));
    let queues =
        cluster[0].ctl_rows(&["list_queues", "name", "deduplication_keys", "deduplication_evictions"]).unwrap();
    assert_eq!(queues.len(), 31);
    for queue in queues {
        let [keys, evictions] =
            ["deduplication_keys", "deduplication_evictions"].map(|key| queue[key].as_u64().unwrap());
        assert!(if queue["name"] == "few" { keys == 1 } else { keys + evictions == 10_000 }, "{queue}");
    }

    cluster[1].stop(Stop::Kill);
    cluster.restart(1);
    wait_for("the same keys after a restart", SOON, || agree_within_the_limit(&cluster));
}

on_both_hosts!(the_deduplication_keys_of_classic_queues_have_the_same_limit);

fn the_deduplication_keys_of_classic_queues_have_the_same_limit(host: Host) {
    let cluster = start(if host == Host::Group { 3 } else { 1 }, 320);
    cluster[0].ctl_ok(&["set_policy", "window", "^", r#"{"cache-ttl": 86400000}"#]);
    load(&cluster, "classic_keys", 10_000, 0).arg("--queues", 30).pass();
    wait_for("the eviction", SOON, || {
        let [used, limit] = account(&cluster[0], "deduplication");
        (limit / 2..=limit).contains(&used).then_some(())
    });
}

#[test]
fn exports_of_large_messages_take_turns_on_both_of_their_nodes() {
    let cluster = Setup::new().http().line("total_memory_available_override_value = 400MiB").start(2);
    load(&cluster, "publish", 2, 15 * MIB).pass();
    let follower = 1 - cluster.wait_leader("q");
    load(&cluster, "export", 2, 15 * MIB).arg("--http", cluster.http_port(follower)).pass();
    assert_peaks(&cluster, 400);
    wait_for("the pages to be freed", SOON, || {
        cluster.iter().all(|node| account(node, "exports")[0] == 0).then_some(())
    });
}

#[test]
fn large_messages_for_a_paused_peer_hold_up_no_other_publisher() {
    // They take three times the intake of 38 MiB.
    let cluster = start(3, 512);
    // A replicated queue would go on without the paused node.
    cluster.keep_one_copy("^paused$");
    load(&cluster, "paused_peer", 15, 8 * MIB).arg("--pid", cluster[1].pid().expect("the node runs")).pass();
}
