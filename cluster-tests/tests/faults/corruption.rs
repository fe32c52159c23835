//! Bits that flip on disk, in every column family of every database: no panic, no loss, and a way out that is named.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lapin::Channel;
use warren_cluster_tests::table_files::{flip, flip_in_first_block, table_files};
use warren_cluster_tests::{Cluster, Node, Setup, Stop, amqp, runtime, wait_for};

/// The exit status of a node that somebody has to do something about.
const NEEDS_SOMEBODY: i32 = 78;
const SOON: Duration = Duration::from_secs(60);

/// Declares the queue and publishes numbers to it, each of which must be confirmed.
async fn fill(channel: &Channel, queue: &str, count: u32) {
    amqp::declare_quorum(channel, queue).await.unwrap();
    let mut replies = Vec::new();
    for number in 0..count {
        replies.push(amqp::publish_for_confirm(channel, queue, body(number).as_bytes()).await.unwrap());
    }
    for reply in replies {
        let replied = tokio::time::timeout(amqp::REPLY_TIMEOUT, reply).await.expect("an answer");
        assert!(replied.unwrap().is_ack());
    }
}

/// Long enough that a few hundred take more than one block.
fn body(number: u32) -> String {
    format!("{number:0>400}")
}

/// Takes everything out of the queue: the numbers up to `count`, each once and in order.
async fn drain(channel: &Channel, queue: &str, count: u32) {
    let bodies = amqp::drain(channel, queue).await.expect("the queue can be read");
    let expected: Vec<Vec<u8>> = (0..count).map(|number| body(number).into_bytes()).collect();
    assert_eq!(bodies.len(), expected.len());
    assert!(bodies == expected, "{queue} gives back other messages");
}

/// Starts a node whose data is corrupted. `None`: it serves clients. Else what it said before it gave up.
fn start(node: &mut Node) -> Option<String> {
    let said_before = node.log().len();
    node.start();
    let ended = wait_for("the node to serve or to give up", SOON, || {
        if let Some(status) = node.exited() {
            return Some(Some(status));
        }
        node.log()[said_before..].contains(" started ").then_some(None)
    });
    let said = node.log()[said_before..].to_owned();
    assert!(!said.contains("panicked"), "{said}");
    let status = ended?;
    assert_eq!(status.code(), Some(NEEDS_SOMEBODY), "ended with {status}: {said}");
    Some(said)
}

/// Waits until the node's member of the queue votes and takes part.
fn wait_member(cluster: &Cluster, queue: &str, index: usize) {
    wait_for("the member to vote", SOON, || {
        let rows = cluster[(index + 1) % cluster.len()].ctl_rows(&["quorum_status", queue])?;
        let row = rows.iter().find(|row| row["Node Name"] == cluster[index].name())?;
        let state = row["Raft State"].as_str()?;
        (row["Membership"] == "voter" && ["leader", "follower"].contains(&state)).then_some(())
    });
}

/// The stopped node's biggest table file of a family, with a bit flipped.
fn corrupted(node: &Node, database: &str, family: &str) -> PathBuf {
    let files = table_files(&node.database(database), family);
    let file = files.first().unwrap_or_else(|| panic!("{database} has no table files of {family}")).clone();
    if family == "log" {
        // The first block may hold no message.
        flip(&file, fs::metadata(&file).unwrap().len() as usize / 2);
    } else {
        flip_in_first_block(&file);
    }
    file
}

fn file_name(file: &Path) -> String {
    file.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Waits until the node has mended the damage in `file`, with the replica that it had.
fn wait_repaired(node: &Node, queue: &str, file: &Path) {
    let logged =
        |what: &str| node.log().lines().find(|line| line.contains(what) && line.contains(queue)).map(str::to_owned);
    wait_for("the repair", SOON, || logged("replica repaired"));
    assert!(logged("replica has corrupt entries").unwrap().contains(&file_name(file)), "the file is not named");
    assert!(node.quarantine().is_empty(), "the replica was rebuilt");
}

/// A cluster whose first queue has a snapshot and a log, all of it in table files.
fn with_table_files(queue: &str, count: u32) -> Cluster {
    let mut cluster = Cluster::start(3);
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        fill(&channel, queue, count).await;
    });
    cluster.flush();
    cluster
}

#[test]
fn a_bit_in_the_records_or_the_snapshots_of_the_queues_is_refused_or_costs_the_group_alone() {
    let queue = "records";
    let count = 300;
    let mut cluster = with_table_files(queue, count);
    cluster[0].ctl_ok(&["force_checkpoint", "--queue-pattern", "^records$"]);
    std::thread::sleep(Duration::from_secs(2));
    cluster.flush();
    for family in ["meta", "snap"] {
        cluster[2].stop(Stop::Kill);
        let aside = cluster[2].quarantine().len();
        let file = corrupted(&cluster[2], "queues", family);
        match start(&mut cluster[2]) {
            Some(said) => {
                println!("{family}: the node is refused");
                assert!(said.contains(&file_name(&file)), "the file is not named: {said}");
                assert!(said.contains("delete its data directory"), "the way out is not named: {said}");
                cluster[2].wipe();
                cluster.restart(2);
            }
            None => {
                println!("{family}: the node runs");
                wait_for("the damaged data to be set aside", SOON, || {
                    (cluster[2].quarantine().len() > aside).then_some(())
                });
                assert!(cluster[2].log().contains(&file_name(&file)));
            }
        }
        wait_member(&cluster, queue, 2);
        cluster.flush();
    }
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        drain(&channel, queue, count).await;
    });
}

#[test]
fn a_missing_or_shortened_write_ahead_log_is_reported_with_its_queues() {
    let mut cluster = Cluster::start(1);
    let reports = |node: &Node| {
        node.log().lines().filter(|line| line.contains("may have lost") && line.contains("orders")).count()
    };
    for (round, how) in [Stop::Terminate, Stop::Kill].into_iter().enumerate() {
        runtime().block_on(async {
            let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
            let queue = format!("orders-{round}");
            amqp::declare_quorum(&channel, &queue).await.unwrap();
            amqp::publish_confirmed(&channel, &queue, b"m").await;
        });
        cluster[0].stop(how);
        let before = reports(&cluster[0]);
        let files = fs::read_dir(cluster[0].database("queues")).unwrap().map(|file| file.unwrap().path());
        for log in files.filter(|path| path.extension().is_some_and(|end| end == "log")) {
            if round == 0 { fs::write(log, "") } else { fs::remove_file(log) }.unwrap();
        }
        cluster.restart(0);
        assert_eq!(reports(&cluster[0]), before + round + 1);
        cluster[0].stop(Stop::Terminate);
        cluster.restart(0);
        assert_eq!(reports(&cluster[0]), before + round + 1, "a start without a loss reports none");
    }
}

#[test]
fn a_bit_in_entries_that_a_start_replays_is_repaired_from_a_peer() {
    let queue = "replayed";
    let count = 300;
    let mut cluster = with_table_files(queue, count);
    cluster[2].stop(Stop::Kill);
    let file = corrupted(&cluster[2], "queues", "log");
    assert!(start(&mut cluster[2]).is_none(), "one group's damage costs the whole node");
    wait_repaired(&cluster[2], queue, &file);
    // The member counts: without it there is no majority.
    cluster[0].stop(Stop::Kill);
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        amqp::publish_confirmed(&channel, queue, body(count).as_bytes()).await;
        drain(&channel, queue, count + 1).await;
    });
}

#[test]
fn a_bit_in_a_message_is_repaired_when_the_leader_or_a_scrub_reads_it() {
    let queue = "read-late";
    let count = 300;
    let mut cluster = with_table_files(queue, count);
    cluster[0].ctl_ok(&["force_checkpoint", "--queue-pattern", "^read-late$"]);
    std::thread::sleep(Duration::from_secs(2));
    cluster.flush();
    cluster[2].stop(Stop::Kill);
    // The messages lie below the snapshot: no start reads them.
    let file = corrupted(&cluster[2], "queues", "log");
    assert!(start(&mut cluster[2]).is_none());
    wait_member(&cluster, queue, 2);

    cluster[1].stop(Stop::Kill);
    let scrubbed = corrupted(&cluster[1], "queues", "log");
    assert!(start(&mut cluster[1]).is_none());
    wait_member(&cluster, queue, 1);
    let scrub = || cluster[1].ctl_rows(&["scrub"]).expect("an answer")[0]["damaged"].as_u64();
    assert!(scrub() > Some(0));
    wait_repaired(&cluster[1], queue, &scrubbed);
    assert_eq!(scrub(), Some(0));

    wait_for("the damaged member to lead", SOON, || {
        let moved = cluster[0].ctl(&["transfer_leadership", queue, cluster[2].name()]);
        moved.status.success().then_some(())
    });
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        drain(&channel, queue, count).await;
    });
    wait_repaired(&cluster[2], queue, &file);
    assert!(!cluster.iter().any(|node| node.log().contains("panicked")));
}

/// Starts a node whose metadata is corrupted, in one of these files at least, and does what it says.
fn repair_metadata(node: &mut Node, files: &[PathBuf]) {
    let said = start(node).expect("a node with damaged metadata is refused");
    assert!(files.iter().any(|file| said.contains(&file_name(file))), "no file is named: {said}");
    assert!(said.contains("move that directory away"), "the way out is not named: {said}");
    let directory = node.database("metadata");
    let aside = node.database("metadata-aside");
    let _ = fs::remove_dir_all(&aside);
    fs::rename(directory, aside).expect("a folder can be moved");
    node.start();
    node.wait_ready(SOON);
}

/// From now on no other snapshot of the metadata takes the place of the one that there is.
fn no_more_snapshots(cluster: &mut Cluster) {
    for node in cluster.iter() {
        node.configure(|lines| lines.replace("snapshot_interval = 20", "snapshot_interval = 1000000"));
    }
    cluster.flush();
}

#[test]
fn a_bit_in_the_metadata_is_refused_and_the_queues_outlive_the_repair() {
    let queue = "kept";
    let count = 200;
    let mut cluster = Setup::new().line("metadata_store.khepri.snapshot_interval = 20").start(3);
    let declare = |cluster: &Cluster, kind: &str, count: usize| {
        runtime().block_on(async {
            let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
            for number in 0..count {
                amqp::declare_quorum(&channel, &format!("{kind}-{number}")).await.unwrap();
            }
        });
    };
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        fill(&channel, queue, count).await;
    });
    declare(&cluster, "other", 40);
    no_more_snapshots(&mut cluster);
    for family in ["log", "meta", "snap"] {
        // What a start reads of the log is what came after the snapshot.
        declare(&cluster, family, 5);
        cluster.flush();
        cluster[2].stop(Stop::Kill);
        let files = table_files(&cluster[2].database("metadata"), family);
        assert!(!files.is_empty(), "there are no table files of {family}");
        files.iter().for_each(|file| flip_in_first_block(file));
        repair_metadata(&mut cluster[2], &files);
        // Its member of the queue is the one that it was.
        wait_member(&cluster, queue, 2);
        assert!(cluster[2].log().contains("rejoining the metadata group"));
        // The new metadata member counts: without it there is no majority.
        wait_for("the node's metadata member to vote", SOON, || {
            let rows = cluster[0].ctl_rows(&["metadata_store_status"])?;
            let row = rows.iter().find(|row| row["Node Name"] == cluster[2].name())?;
            (row["Membership"] == "voter").then_some(())
        });
        cluster[0].stop(Stop::Kill);
        runtime().block_on(async {
            let (_connection, channel) = amqp::confirm_channel(&cluster[2]).await.unwrap();
            amqp::declare_quorum(&channel, &format!("after-{family}")).await.unwrap();
        });
        cluster.restart(0);
        cluster.flush();
    }
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        drain(&channel, queue, count).await;
    });
}

#[test]
fn corrupted_metadata_snapshots_on_two_of_five_nodes_cost_no_queue() {
    let mut cluster = Setup::new().line("metadata_store.khepri.snapshot_interval = 20").start(5);
    let queues: Vec<String> = (0..10).map(|number| format!("five-{number}")).collect();
    runtime().block_on(async {
        for (number, queue) in queues.iter().enumerate() {
            let (_connection, channel) = amqp::confirm_channel(&cluster[number % 5]).await.unwrap();
            fill(&channel, queue, 20).await;
        }
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        for number in 0..30 {
            amqp::declare_quorum(&channel, &format!("other-{number}")).await.unwrap();
        }
    });
    no_more_snapshots(&mut cluster);
    cluster.kill_all();
    let files: Vec<PathBuf> = (0..2).map(|index| corrupted(&cluster[index], "metadata", "snap")).collect();
    for index in 2..5 {
        cluster[index].start();
    }
    for (index, file) in files.iter().enumerate() {
        repair_metadata(&mut cluster[index], std::slice::from_ref(file));
    }
    cluster.wait_ready();
    let rows = cluster[0].ctl_rows(&["list_queues", "name"]).expect("an answer");
    assert_eq!(rows.len(), 40);
    runtime().block_on(async {
        for (number, queue) in queues.iter().enumerate() {
            let (_connection, channel) = amqp::confirm_channel(&cluster[(number + 1) % 5]).await.unwrap();
            drain(&channel, queue, 20).await;
        }
    });
    assert!(cluster.iter().all(|node| node.quarantine().is_empty()), "data of queues was set aside");
}
