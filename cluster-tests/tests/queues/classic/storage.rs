//! What the local store keeps on disk. A single node has no other host for a classic queue.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use warren_cluster_tests::process::{resident_megabytes, written_bytes};
use warren_cluster_tests::{Cluster, DiskFault, Host, Setup, Stop, on_both_hosts, wait_for};

use super::*;
use crate::queues::hosts::fewest_nodes;

const LIMIT: Duration = Duration::from_secs(60);

fn segments(node: &Node) -> Vec<PathBuf> {
    let files = fs::read_dir(node.database("classic")).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "seg")).collect()
}

fn disk_bytes(node: &Node) -> u64 {
    segments(node).iter().filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum()
}

fn restart(cluster: &mut Cluster) -> Client {
    cluster[0].stop(Stop::Terminate);
    cluster.restart(0);
    Client::of(&cluster[0])
}

#[test]
fn an_orderly_restart_keeps_all_messages_their_flags_and_their_expiry() {
    let mut cluster = Cluster::start(1);
    let client = Client::of(&cluster[0]);
    let dead_letters = [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("expired"))];
    // The stop must come before the expiry, because a dead letter that is on its way during a stop may be repeated.
    client.declare("expiring", &[&dead_letters[..], &[("x-message-ttl", 5000.into())]].concat());
    client.declare("expired", &[]);
    client.declare("q", &[]);
    client.bind("q", "amq.fanout");
    let transient = client.channel.queue_declare("transient".into(), Default::default(), Default::default());
    client.runtime.block_on(transient).unwrap();
    for (numbers, size, mode) in [(0..3, 4, PERSISTENT), (3..5, 4, TRANSIENT), (5..6, 200_000, PERSISTENT)] {
        client.publish(("", "q"), numbers, size, mode);
    }
    let _held = client.get("q");
    let acknowledged = client.get("q");
    client.runtime.block_on(acknowledged.acker.ack(Default::default())).unwrap();
    client.publish(("", "expiring"), 0..100, 4, PERSISTENT);

    let client = restart(&mut cluster);
    client.publish(("amq.fanout", ""), 6..7, 4, PERSISTENT);
    let found = [(); 6].map(|()| client.get("q")).map(|delivery| (number(&delivery), delivery.redelivered));
    assert_eq!(found, [(0, true), (2, false), (3, false), (4, false), (5, false), (6, false)]);
    assert_eq!(client.ready("q"), 0);
    client.expect("expired", 0..100);
    assert!(client.runtime.block_on(amqp::ready(&client.channel, "transient")).is_err());
}

#[test]
fn missing_files_are_reported_with_the_queues_that_lost_messages() {
    let mut cluster = Cluster::start(1);
    let reported = |node: &Node, event: &str, queue: &str| {
        node.log().lines().find(|line| line.contains(event) && line.contains(queue)).map(str::to_owned)
    };
    let client = Client::of(&cluster[0]);
    client.declare("orders", &[]);
    client.publish(("", "orders"), 0..7, 100, PERSISTENT);
    let client = restart(&mut cluster);
    client.declare("intact", &[]);
    client.publish(("", "intact"), 0..3, 100, PERSISTENT);
    let small_segments = ("x-stream-max-segment-size-bytes", 100.into());
    client.declare("events", &[("x-queue-type", text("stream")), small_segments]);
    (0..2).for_each(|n| client.publish(("", "events"), n..n + 1, 200, PERSISTENT));
    cluster[0].ctl_ok(&["force_checkpoint"]);
    cluster[0].stop(Stop::Terminate);

    fs::remove_file(segments(&cluster[0]).into_iter().min().unwrap()).unwrap();
    let stream = fs::read_dir(cluster[0].database("streams")).unwrap().next().unwrap().unwrap().path();
    fs::remove_file(stream.join(format!("{:020}.segment", 0))).unwrap();
    cluster.restart(0);
    let line = reported(&cluster[0], "classic queue lost messages", "orders").expect("the loss is reported");
    assert!(line.contains("messages=7"), "{line}");
    wait_for("the stream's report", LIMIT, || reported(&cluster[0], "stream segments are missing", "events"));
    assert_eq!(reported(&cluster[0], "lost messages", "intact"), None);

    cluster[0].stop(Stop::Kill);
    fs::remove_dir_all(cluster[0].database("classic")).unwrap();
    cluster.restart(0);
    assert!(reported(&cluster[0], "may have lost messages", "intact").is_some());
}

on_both_hosts!(a_kill_during_publishes_loses_nothing_confirmed_and_revives_nothing_purged_or_deleted);
fn a_kill_during_publishes_loses_nothing_confirmed_and_revives_nothing_purged_or_deleted(host: Host) {
    let mut cluster = Cluster::start(fewest_nodes(host));
    let client = Client::of(&cluster[0]);
    let publisher = Client::of(&cluster[0]);
    for queue in ["q", "purged", "deleted"] {
        client.declare(queue, &[]);
        client.publish(("", queue), 0..10, 100, PERSISTENT);
    }
    let publishing = std::thread::spawn(move || publisher.try_publish(("", "q"), 10..u32::MAX, 100, PERSISTENT));
    wait_for("a backlog", LIMIT, || (client.ready("q") > 5000).then_some(()));
    client.runtime.block_on(client.channel.queue_delete("deleted".into(), Default::default())).unwrap();
    client.runtime.block_on(client.channel.queue_purge("purged".into(), Default::default())).unwrap();
    cluster.kill_all();
    cluster.start_all();
    let client = Client::of(&cluster[0]);
    let confirmed = publishing.join().unwrap();
    let stored = client.ready("q");
    assert!(*confirmed.last().unwrap() < stored);
    client.expect("q", 0..stored);
    client.declare("deleted", &[]);
    assert_eq!((client.ready("purged"), client.ready("deleted")), (0, 0));
}

#[test]
fn a_torn_tail_and_a_corrupt_record_are_logged_and_cost_no_other_message() {
    let mut cluster = Cluster::start(1);
    let client = Client::of(&cluster[0]);
    for queue in ["corrupt", "polled", "intact", "torn"] {
        client.declare(queue, &[]);
        (1..4).for_each(|n| client.publish(("", queue), n..n + 1, 400, PERSISTENT));
    }
    cluster[0].stop(Stop::Kill);
    let segment = &segments(&cluster[0])[0];
    let data = fs::read(segment).unwrap();
    // Preallocated space follows the last record.
    let last_body = data.windows(400).rposition(|bytes| bytes == body(3, 400)).unwrap();
    fs::write(segment, &data[..last_body + 393]).unwrap();
    cluster.restart(0);
    let mut data = fs::read(segment).unwrap();
    for _ in ["corrupt", "polled"] {
        let second = data.windows(400).position(|bytes| bytes == body(2, 400)).unwrap();
        data[second + 9] ^= 1;
    }
    fs::write(segment, data).unwrap();

    let client = Client::of(&cluster[0]);
    client.expect("torn", 1..3);
    client.expect("intact", 1..4);
    client.expect("corrupt", [1, 3]);
    assert_eq!([(); 2].map(|()| number(&client.get("polled"))), [1, 3]);
    for line in ["truncated the torn tail", "dropped corrupt messages"] {
        wait_for(line, LIMIT, || cluster[0].log().contains(line).then_some(()));
    }
}

#[test]
fn a_fanout_from_another_node_is_stored_once_and_its_space_comes_back() {
    const COUNT: u32 = 400;
    const SIZE: usize = 100 << 10;
    // The test measures the segments of the local store.
    let cluster = Setup::new().host(Host::Local).start(3);
    let home = Client::of(&cluster[0]);
    let remote = Client::of(&cluster[1]);
    let queues: Vec<String> = (0..10).map(|n| format!("q{n}")).collect();
    for queue in &queues {
        home.declare(queue, &[]);
        remote.bind(queue, "amq.fanout");
    }
    remote.publish(("amq.fanout", ""), 0..COUNT, SIZE, PERSISTENT);
    let stored = disk_bytes(&cluster[0]);
    let one_copy = u64::from(COUNT) * SIZE as u64;
    assert!((one_copy..one_copy * 12 / 10).contains(&stored), "{stored} bytes");
    queues[1..].iter().for_each(|queue| home.expect(queue, 0..COUNT));
    remote.expect(&queues[0], 0..COUNT);
    wait_for("the space to come back", LIMIT, || (disk_bytes(&cluster[0]) < 2 << 20).then_some(()));
}

#[test]
fn a_fanout_to_replicated_queues_is_stored_once_on_each_node() {
    const COUNT: u32 = 20;
    const SIZE: usize = 32 << 10;
    // Each shard hands its own entries to the log, so many shards are the hard case. Sixteen need this budget.
    let cluster = Setup::new().line("cpu_cores = 16").line("memory_budget = 3GiB").start(3);
    let clients = [0, 1, 2].map(|node| Client::of(&cluster[node]));
    for (queue, client) in (0..60).map(|n| format!("q{n}")).zip(clients.iter().cycle()) {
        client.declare(&queue, &[]);
        client.bind(&queue, "amq.fanout");
    }
    let publish = |number: u32| clients[0].publish(("amq.fanout", ""), number..number + 1, SIZE, PERSISTENT);
    let written = || -> u64 { (0..3).map(|node| written_bytes(cluster[node].pid().unwrap())).sum() };

    // The first message is not counted, because it also registers the publisher with each queue.
    publish(0);
    let before = written();
    (1..=COUNT).for_each(publish);
    let bodies = (written() - before) as f64 / f64::from(COUNT) / SIZE as f64;
    println!("{bodies:.1} bodies were written for each message");
    assert!(bodies <= 12.0, "{bodies:.1} bodies were written for each message");

    for (queue, client) in ["q1", "q2", "q3"].into_iter().zip(&clients) {
        client.expect(queue, 0..=COUNT);
    }
}

#[test]
fn a_transient_backlog_waits_on_disk() {
    const COUNT: u32 = 8000;
    let cluster = Cluster::start(1);
    let client = Client::of(&cluster[0]);
    let transient = client.channel.queue_declare("q".into(), Default::default(), Default::default());
    client.runtime.block_on(transient).unwrap();
    let resident = || resident_megabytes(cluster[0].pid().unwrap());
    let before = resident();
    client.publish(("", "q"), 0..COUNT, 50_000, TRANSIENT);
    assert!(resident() - before < 150.0, "400 MB of messages: from {before} MB to {} MB", resident());
    // A transient queue confirms while up to a quarter of the cache is still on its way to the disk.
    wait_for("only the cache to stay in memory", LIMIT, || {
        let row = &cluster[0].ctl_rows(&["list_queues", "messages_persistent", "messages_ram"]).unwrap()[0];
        assert_eq!(row["messages_persistent"], 0);
        (1..1000).contains(&row["messages_ram"].as_u64().unwrap()).then_some(())
    });
    client.expect("q", 0..COUNT);
}

#[test]
fn a_failed_write_or_sync_confirms_nothing_and_stops_the_node() {
    let mut cluster = Setup::new().faulty_disks().start(1);
    for (queue, fault) in [("sync", DiskFault::FailOneSync), ("write", DiskFault::Full)] {
        let client = Client::of(&cluster[0]);
        client.declare(queue, &[]);
        client.publish(("", queue), 0..1, 4, PERSISTENT);
        cluster[0].break_disk(fault);
        assert!(client.try_publish(("", queue), 1..2, 4, PERSISTENT).is_empty());
        assert_eq!(wait_for("the node to stop", LIMIT, || cluster[0].exited()).code(), Some(74));
        cluster[0].mend_disk();
        cluster.restart(0);
        assert_eq!(number(&Client::of(&cluster[0]).get(queue)), 0);
    }
}

#[test]
fn a_failed_sync_that_no_confirm_waits_for_stops_the_node_too() {
    let mut cluster = Setup::new().faulty_disks().start(1);
    let client = Client::of(&cluster[0]);
    client.declare("q", &[]);
    client.publish(("", "q"), 0..1, 4, PERSISTENT);
    cluster[0].break_disk(DiskFault::FailOneSync);
    client.runtime.block_on(async {
        let channel = client.connection.create_channel().await.unwrap();
        channel.basic_publish("".into(), "q".into(), Default::default(), b"1", Default::default()).await.unwrap();
    });
    assert_eq!(wait_for("the node to stop", LIMIT, || cluster[0].exited()).code(), Some(74));
}
