//! What planned maintenance guarantees to clients. The cases in `clients/python/maintenance` start their own nodes.

use warren_cluster_tests::{Pytest, isolated, warren_binary};

fn pass(selection: &str) {
    let directory = tempfile::tempdir().unwrap();
    Pytest::new("maintenance", selection)
        .arg("--warren", warren_binary().display())
        .arg("--basetemp", directory.path().display())
        .pass();
}

#[test]
fn traffic_of_all_protocols_outlasts_a_rolling_restart_and_a_decommission() {
    isolated(|| pass("under_load:rolling_restart,under_load:decommission"));
}

#[test]
fn traffic_of_all_protocols_outlasts_each_operation() {
    isolated(|| pass("under_load"));
}

#[test]
fn a_shared_subscription_and_a_dead_letter_wait_for_their_queues() {
    isolated(|| pass("stops:outlasts_a_restart"));
}

#[test]
fn a_drain_or_a_stop_lets_a_commit_finish() {
    isolated(|| pass("stops:commit"));
}

#[test]
fn a_stored_qos_0_subscription_ties_no_client_to_its_node() {
    isolated(|| pass("stops:qos_0"));
}

#[test]
fn a_transient_queues_consumer_is_cancelled_only_when_its_node_has_ended() {
    isolated(|| pass("stops:transient"));
}
