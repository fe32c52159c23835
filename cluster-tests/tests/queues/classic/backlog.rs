//! Publishers and consumers of a backlog that is larger than the cache.

use warren_cluster_tests::{Cluster, Host, Stop, on_both_hosts};

use super::*;
use crate::queues::hosts::fewest_nodes;

const SIZE: usize = 100 << 10;

on_both_hosts!(a_backlog_arrives_in_order_beside_a_publisher_and_what_follows_survives_a_crash);
fn a_backlog_arrives_in_order_beside_a_publisher_and_what_follows_survives_a_crash(host: Host) {
    let mut cluster = Cluster::start(fewest_nodes(host).max(2));
    let publisher = Client::of(&cluster[0]);
    publisher.declare("q", &[]);
    // The other node's forwarder reads ahead, and then the home's connection.
    for node in [1, 0] {
        publisher.publish(("", "q"), 0..600, SIZE, PERSISTENT);
        let consumer = Client::of(&cluster[node]);
        std::thread::scope(|scope| {
            scope.spawn(move || consumer.expect("q", 0..1000));
            publisher.publish(("", "q"), 600..1000, SIZE, PERSISTENT);
        });
    }
    // More than a segment. Unless the machine is slow, the crash finds a reused file.
    publisher.declare("kept", &[]);
    publisher.publish(("", "kept"), 0..350, SIZE, PERSISTENT);
    cluster[0].stop(Stop::Kill);
    cluster.restart(0);
    Client::of(&cluster[0]).expect("kept", 0..350);
}
