//! The web UI in headless Chromium.

use warren_cluster_tests::{Program, Setup, can_isolate, isolated};

#[test]
fn an_operator_runs_a_cluster_from_the_browser() {
    // Chromium aborts its requests when any interface gains or loses an address, as those of the harness's tests do.
    if can_isolate() { isolated(operate) } else { operate() }
}

fn operate() {
    let setup = Setup::new().http().shovels().line("feature_flags.forced_on_init = -khepri_db,-track_qq_members_uids");
    let cluster = setup.start(3);
    Program::node("web_ui.js")
        .arg("--ports", cluster.ports())
        .arg("--url", format!("http://127.0.0.1:{}/", cluster.http_port(0)))
        .arg("--third-pid", cluster[2].pid().unwrap())
        .arg("--limit", 500)
        .pass();
}
