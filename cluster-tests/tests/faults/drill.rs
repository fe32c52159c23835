//! The bad-day drill at a small size. It is in `clients/python/drill`, and starts its own nodes.

use warren_cluster_tests::{PortBlock, Pytest, warren_binary};

#[test]
fn a_rolling_restart_and_a_replacement_cost_what_was_missed() {
    let ports = PortBlock::new();
    // The system's temporary directory may be in memory, where the kernel counts no writes.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    Pytest::new("drill", "costs")
        .arg("--warren", warren_binary().display())
        .arg("--port", ports.amqp(0))
        .arg("--basetemp", directory.path().display())
        .pass();
}
