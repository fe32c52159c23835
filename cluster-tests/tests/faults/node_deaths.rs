//! Nodes die and come back under load; what was confirmed stays, once and in order.

use std::time::Duration;

use warren_cluster_tests::{Cluster, Load, Program, Setup, Stop, amqp, rounds, runtime, wait_for};

#[test]
fn killing_the_leader_again_and_again_loses_no_confirmed_message() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, "leader-kills");
    for _ in 0..rounds(2) {
        let victim = cluster.wait_leader("leader-kills");
        cluster[victim].stop(Stop::Kill);
        load.await_confirms(200);
        cluster.restart(victim);
        load.await_confirms(200);
    }
    load.finish();
}

#[test]
fn killing_each_node_in_turn_loses_no_confirmed_message() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, "each-in-turn");
    for victim in (0..3).cycle().take(rounds(3)) {
        cluster[victim].stop(Stop::Kill);
        load.await_confirms(200);
        cluster.restart(victim);
        load.await_confirms(200);
    }
    load.finish();
}

#[test]
fn killing_all_nodes_at_once_loses_no_confirmed_message() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, "all-at-once");
    for _ in 0..rounds(2) {
        load.await_confirms(200);
        cluster.kill_all();
        cluster.start_all();
    }
    load.await_confirms(200);
    load.finish();
}

#[test]
fn orderly_restarts_under_load_lose_nothing_either() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, "rolling");
    for victim in 0..3 {
        let status = cluster[victim].stop(Stop::Terminate);
        assert!(status.success(), "an orderly stop ended with {status}");
        cluster.restart(victim);
    }
    load.finish();
    for node in cluster.iter() {
        let log = node.log();
        let events: Vec<_> = log.lines().filter(|line| line.contains("] peer is ")).collect();
        assert!(events.len() > 2 && events.iter().all(|line| line.contains(" peer=w")), "{events:#?}");
    }
}

#[test]
fn without_a_majority_nothing_is_confirmed_and_on_its_return_everything_once() {
    // a declaration waits as long as this; the default is half a minute
    let setup = Setup::new().line("metadata_store.default_timeout = 5000");
    let mut cluster = setup.start(3);
    let queue = "majority-down";
    let runtime = runtime();
    let (_connection, known) = runtime.block_on(async {
        let (connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, queue).await.unwrap();
        amqp::publish_confirmed(&channel, queue, b"before").await;
        (connection, channel)
    });
    cluster[1].stop(Stop::Kill);
    cluster[2].stop(Stop::Kill);

    let reply = runtime.block_on(amqp::publish_for_confirm(&known, queue, b"pending"));
    let mut pending = Box::pin(reply.unwrap());
    let (_connection, newcomer) = runtime.block_on(amqp::confirm_channel(&cluster[0])).unwrap();
    let reply = runtime.block_on(amqp::publish_for_confirm(&newcomer, queue, b"first"));
    let mut first = Box::pin(reply.unwrap());
    runtime.block_on(async {
        // Neither is confirmed or refused, whether or not its channel has published before.
        tokio::select! {
            early = &mut pending => panic!("answered without a majority: {early:?}"),
            early = &mut first => panic!("a first publish was answered without a majority: {early:?}"),
            () = tokio::time::sleep(Duration::from_secs(10)) => {}
        }

        // a declaration ends in an error, in bounded time
        let (_connection, declarer) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let declared =
            tokio::time::timeout(Duration::from_secs(60), amqp::declare_quorum(&declarer, "cannot-be-declared"));
        let outcome = declared.await.expect("a declaration without a majority is answered");
        assert!(outcome.is_err(), "declared without a majority: {outcome:?}");
    });

    cluster.start_all();
    runtime.block_on(async {
        for publish in [pending, first] {
            let reply = tokio::time::timeout(Duration::from_secs(60), publish)
                .await
                .expect("the pending publish is answered when the majority is back");
            assert!(reply.unwrap().is_ack(), "the pending publish is confirmed");
        }
        let (_connection, reader) = amqp::confirm_channel(&cluster[1]).await.unwrap();
        let mut bodies = amqp::drain(&reader, queue).await.unwrap();
        bodies.sort();
        assert_eq!(bodies, [b"before".to_vec(), b"first".to_vec(), b"pending".to_vec()]);
    });
}

#[test]
fn without_a_majority_pika_gets_clear_errors_in_bounded_time_and_on_its_return_one_confirm() {
    let metadata_timeout = 8;
    let setup = Setup::new().line(&format!("metadata_store.default_timeout = {metadata_timeout}s"));
    let mut cluster = setup.start(3);
    let file = |name: &str| cluster.directory().join(name);
    let up = file("up");
    let down = file("down");
    let asked = file("asked");
    let mut program = Program::python("majority_down.py")
        .arg("--ports", cluster[0].amqp_port())
        .arg("--up-file", up.display())
        .arg("--down-file", down.display())
        .arg("--asked-file", asked.display())
        .arg("--metadata-timeout", metadata_timeout)
        .start();
    let mut await_file = |what: &str, file: &std::path::Path, limit: Duration| {
        wait_for(what, limit, || (file.exists() || !program.is_running()).then_some(()));
    };
    await_file("the queue", &up, Duration::from_secs(60));
    cluster[1].stop(Stop::Kill);
    cluster[2].stop(Stop::Kill);
    std::fs::write(&down, b"").expect("a file can be written");
    await_file("everything to be refused", &asked, Duration::from_secs(90));
    cluster.start_all();
    program.pass();
}

#[test]
fn a_node_whose_disk_was_replaced_joins_again_and_never_votes_as_its_old_self() {
    let mut cluster = Cluster::start(3);
    let queue = "wiped";
    let runtime = runtime();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, queue).await.unwrap();
        for n in 0..200u32 {
            let body = n.to_string();
            amqp::publish_confirmed(&channel, queue, body.as_bytes()).await;
        }
    });
    cluster[2].stop(Stop::Kill);
    cluster[2].wipe();
    cluster.restart(2);

    // it serves clients, knows the queue, and reaches its messages
    wait_for("three running nodes", Duration::from_secs(60), || {
        let rows = cluster[2].ctl_rows(&["cluster_status"])?;
        (rows.first()?["running_nodes"].as_array()?.len() == 3).then_some(())
    });
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        amqp::publish_confirmed(&channel, queue, b"after").await;
        assert_eq!(amqp::ready(&channel, queue).await.unwrap(), 201);
    });

    // its lost member is replaced by a new one, which votes once it has caught up
    wait_for("the lost member to be replaced", Duration::from_secs(60), || {
        let rows = cluster[1].ctl_rows(&["quorum_status", queue])?;
        let wiped = rows.iter().find(|row| row["Node Name"] == "w3@localhost")?;
        (wiped["Membership"] == "voter" && wiped["Raft State"] == "follower").then_some(())
    });
    cluster[0].stop(Stop::Kill);
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[1]).await.unwrap();
        amqp::publish_confirmed(&channel, queue, b"by two").await;
    });
    cluster.restart(0);
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let bodies = amqp::drain(&channel, queue).await.unwrap();
        assert_eq!(bodies.len(), 202);
    });
}

#[test]
fn a_node_that_dies_while_a_queue_is_made_leaves_one_that_works_or_none_and_it_can_be_deleted() {
    let mut cluster = Cluster::start(3);
    for round in 0..rounds(4) {
        let dies = round % 3;
        let queue = format!("made-{round}");
        let asked = (dies + 1) % 3;
        // Sometimes its own client's declare, sometimes another's.
        let through = if round % 2 == 0 { dies } else { asked };
        let name = queue.clone();
        let client = runtime();
        let (connection, channel) = client.block_on(amqp::confirm_channel(&cluster[through])).unwrap();
        // lapin can wait for ever if the node of its connection dies during a call.
        let limit = Duration::from_secs(if through == dies { 5 } else { 90 });
        let declaring = std::thread::spawn(move || {
            client.block_on(async move {
                let _open = connection;
                tokio::time::timeout(limit, amqp::declare_quorum(&channel, &name)).await
            })
        });
        std::thread::sleep(Duration::from_millis(2 + (52 * round / rounds(4)) as u64));
        cluster[dies].stop(Stop::Kill);
        // With the node's death it may fail; what counts is what is left.
        let is_answered = declaring.join().expect("it does not panic").is_ok();
        assert!(is_answered || through == dies, "a running node left a declare unanswered");
        cluster.restart(dies);
        runtime().block_on(async {
            let (_connection, channel) = amqp::confirm_channel(&cluster[asked]).await.unwrap();
            amqp::declare_quorum(&channel, &queue).await.unwrap();
            amqp::publish_confirmed(&channel, &queue, b"m").await;
        });
        wait_for("one leader and its followers", Duration::from_secs(60), || {
            let rows = cluster[asked].ctl_rows(&["quorum_status", &queue])?;
            let state = |wanted: &str| rows.iter().filter(|row| row["Raft State"] == wanted).count();
            (state("leader") == 1 && state("follower") == 2).then_some(())
        });
        cluster[dies].ctl_ok(&["delete_queue", &queue]);
    }
    let left = cluster[0].ctl_rows(&["list_queues", "name"]).expect("it answers");
    assert!(left.is_empty(), "{left:?}");
}
