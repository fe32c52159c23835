//! Leaders and replicas that return without a command.

use std::time::Duration;

use serde_json::json;
use warren_cluster_tests::{Cluster, Setup, Stop, amqp, runtime, wait_for};

use super::{LIMIT, declare, put};

/// Several times the delay and the interval of the tests' nodes.
const MANY_ROUNDS: Duration = Duration::from_secs(2);
const QUEUES: [&str; 6] = ["q0", "q1", "q2", "q3", "q4", "q5"];

/// The number of the node that leads each queue.
fn leaders(cluster: &Cluster) -> Vec<usize> {
    wait_for("all queues to have leaders", LIMIT, || {
        let rows = cluster[0].ctl_rows(&["list_queues", "name", "leader"])?;
        rows.iter().map(|row| cluster.iter().position(|node| row["leader"] == node.name())).collect()
    })
}

fn await_leaders(cluster: &Cluster, expected: &[usize]) {
    wait_for(&format!("leaders on {expected:?}"), LIMIT, || (leaders(cluster) == expected).then_some(()));
}

#[test]
fn leaders_return_to_where_they_were_placed() {
    let mut cluster = Setup::new().http().line("queue_leader_return.delay = 500").start(3);
    for (queue, kind) in QUEUES.into_iter().zip(["quorum", "quorum", "quorum", "quorum", "classic", "stream"]) {
        declare(&cluster, 2, queue, kind);
    }
    cluster[0].ctl_ok(&["transfer_leadership", "q0", cluster[1].name()]);
    let placed = [1, 2, 2, 2, 2, 2];

    cluster[2].ctl_ok(&["drain"]);
    std::thread::sleep(MANY_ROUNDS);
    assert!(!leaders(&cluster).contains(&2), "a drained node got a leader");

    // One connection has every publish confirmed while the leaders return.
    cluster[2].stop(Stop::Terminate);
    cluster[2].start();
    let runtime = runtime();
    let (_connection, channel) = runtime.block_on(amqp::confirm_channel(&cluster[0])).unwrap();
    let mut sent = 0;
    wait_for("the leaders to return", LIMIT, || {
        for queue in QUEUES {
            assert_eq!(runtime.block_on(amqp::publish(&channel, queue, b"m", LIMIT)).unwrap(), Some(true));
        }
        sent += 1;
        (leaders(&cluster) == placed).then_some(())
    });
    assert_eq!(runtime.block_on(amqp::ready(&channel, "q1")).unwrap(), sent);

    let balanced = wait_for("an even spread", LIMIT, || {
        cluster[0].ctl(&["rebalance", "all"]);
        Some(leaders(&cluster)).filter(|all| (0..3).all(|node| all.iter().filter(|led| **led == node).count() == 2))
    });
    cluster[1].stop(Stop::Kill);
    cluster.restart(1);
    await_leaders(&cluster, &balanced);
}

#[test]
fn a_key_keeps_leaders_where_they_are_and_only_internal_queues_regrow() {
    let cluster = Setup::new().http().leaders_stay().line("queue_leader_return.delay = 100").start(3);
    declare(&cluster, 2, "orders", "quorum");
    cluster[2].ctl_ok(&["drain"]);
    cluster[2].ctl_ok(&["revive"]);
    std::thread::sleep(MANY_ROUNDS);
    assert!(cluster.iter().all(|node| !node.log().contains("returning leaders")));

    let exchange = json!({"type": "x-delayed-message", "durable": true, "arguments": {"x-delayed-type": "fanout"}});
    put(&cluster, 0, "exchanges/%2F/later", exchange);
    for command in [&["stop_app"][..], &["reset"], &["join_cluster", cluster[0].name()], &["start_app"]] {
        cluster[2].ctl_ok(command);
    }
    wait_for("the exchange's queue to have three replicas", LIMIT, || {
        let rows = cluster[0].ctl_rows(&["list_queues", "name", "members"])?;
        let sizes: Vec<usize> = rows.iter().filter_map(|row| Some(row["members"].as_array()?.len())).collect();
        (sizes == [3, 2]).then_some(())
    });
}
