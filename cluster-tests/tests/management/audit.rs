//! The history, the metadata tree and the log's outputs. The cases in `clients/python/audit` start their own nodes.

use warren_cluster_tests::{PortBlock, Pytest, warren_binary};

fn pass(selection: &str) {
    let ports = PortBlock::new();
    let directory = tempfile::tempdir().unwrap();
    Pytest::new("audit", selection)
        .arg("--warren", warren_binary().display())
        .arg("--port", ports.amqp(0))
        .arg("--basetemp", directory.path().display())
        .pass();
}

#[test]
fn the_history_and_the_tree_tell_who_changed_what() {
    pass("trail,tree");
}

#[test]
fn incidents_can_be_previewed_and_leave_a_record() {
    pass("incidents");
}

#[test]
fn logs_reach_syslog_and_the_exchange_and_never_stall_the_node() {
    pass("outputs");
}

#[test]
fn a_setting_applies_or_is_named() {
    pass("settings");
}
