//! Nodes of different releases call each other by name, so a name stays while the previous release depends on it.
//!
//! Unit tests pin the admin commands that nodes forward, and the two calls that only a leaving voter serves.

use std::collections::BTreeSet;

use regex::Regex;
use warren_cluster_tests::Setup;

/// Add a new call here.
const NAMES: &str = "
    addresses/reply-address broker/quota broker/used cluster.hello cluster.join
    cluster.standing cluster.time deduplication/evict feature_flags.ask feature_flags.join_turn metadata.announce
    metadata.applied metadata.legacy placement/report placement/room queues/browse queues/deleters queues/evicted
    queues/order queues/repair queues/restarting queues/stopping recent-history/fetch recent-history/push secret/fingerprints
    standby/append standby/drains standby/outboxes standby/outflows standby/read streams/clients streams/endpoints
    streams/holes streams/read streams/status metadata.synced queues/results queues/configure mqtt/takeover
    broker/evict-client connections/closing
    placement/bodies queues/backlogs mqtt/writing queues/discard-dead-letters
";

#[test]
fn the_names_of_peer_calls_are_pinned() {
    // A node on the legacy store serves that store's call in addition to all others.
    let setup = Setup::new().line("feature_flags.forced_on_init = -khepri_db");
    let cluster = setup.line("log.default.level = debug").line("log.console.level = debug").start(1);
    let log = cluster[0].log();

    let registration = Regex::new(r#"peer call registered.*method="?([^\s"]+)"#).unwrap();
    let served: BTreeSet<&str> = registration.captures_iter(&log).map(|found| found.extract::<1>().1[0]).collect();
    let pinned: BTreeSet<&str> = NAMES.split_whitespace().collect();
    let differing: Vec<_> = served.symmetric_difference(&pinned).collect();
    assert!(differing.is_empty(), "renamed, removed or not pinned yet: {differing:?}");
}
