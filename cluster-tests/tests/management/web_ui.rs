//! The web UI in headless Chromium.

use std::time::Duration;

use warren_cluster_tests::{PortBlock, Program, Setup, amqp, can_isolate, isolated, wait_for};

#[test]
fn an_operator_runs_a_cluster_from_the_browser() {
    // Chromium aborts its requests when any interface gains or loses an address, as those of the harness's tests do.
    if can_isolate() { isolated(operate) } else { operate() }
}

fn operate() {
    // The operator enables these flags in the browser.
    let setup = Setup::new().http().shovels().line("feature_flags.forced_on_init = -khepri_db,-track_qq_members_uids");
    let cluster = setup.start(3);
    Program::node("web_ui.js")
        .arg("--ports", cluster.ports())
        .arg("--url", format!("http://127.0.0.1:{}/", cluster.http_port(0)))
        .arg("--third-pid", cluster[2].pid().unwrap())
        .arg("--limit", 500)
        .pass();

    // The third node is still down, and its queue has dropped publishes.
    let findings = cluster[0].ctl_rows(&["list_attention"]).expect("list_attention works while a node is down");
    let stranded = findings.iter().filter(|finding| finding["name"] == "stranded");
    assert_eq!(stranded.map(|finding| &finding["problem"]).collect::<Vec<_>>(), ["unavailable", "dropping"]);
}

#[test]
fn the_operator_on_call_sees_what_is_wrong_and_gets_messages_back() {
    if can_isolate() { isolated(be_on_call) } else { be_on_call() }
}

fn be_on_call() {
    let mut cluster = Setup::new().http().lay_out(3);
    let mqtt = PortBlock::new();
    cluster[1].configure(|text| format!("{text}mqtt.listeners.tcp.1 = 127.0.0.1:{}\n", mqtt.amqp(0)));
    cluster.start_all();
    Program::node("web_ui.js")
        .arg("--suite", "on-call")
        .arg("--ports", cluster.ports())
        .arg("--url", format!("http://127.0.0.1:{}/", cluster.http_port(0)))
        .arg("--mqtt-port", mqtt.amqp(0))
        .arg("--limit", 500)
        .pass();

    let explained = cluster[0].ctl_ok(&["explain_route", "webshop", "order.created", "--header", "region=eu"]);
    assert!(explained.contains("no match: binding 'orders.*' -> queue 'shipping'"), "{explained}");
    let sizes = cluster[0].ctl_rows(&["list_disk_usage"]).unwrap();
    assert!(sizes.iter().any(|queue| queue["name"] == "large-stream"), "{sizes:?}");
    assert!(!cluster[0].ctl(&["list_unacknowledged", "large-stream"]).status.success());
    let is_logged = || cluster[1].log().contains("dropped unroutable messages").then_some(());
    wait_for("the log line", Duration::from_secs(30), is_logged);

    // The command line has the same findings. Only a replicated queue knows its messages' ages after a crash.
    cluster.keep_one_copy("^long-single$");
    amqp::with_channel(&cluster[2], async |channel| {
        amqp::declare(&channel, "long-single", "classic", &[]).await;
        amqp::publish_confirmed(&channel, "long-single", b"old").await;
    });
    cluster.kill_all();
    cluster.start_all();
    for (queue, is_lower_bound) in [("long-single", true), ("long-classic", false), ("long-quorum", false)] {
        let finding = wait_for("an old message", Duration::from_secs(60), || {
            let findings = cluster[0].ctl_rows(&["list_attention", "--global", "--older-than", "1"])?;
            findings.into_iter().find(|finding| finding["name"] == queue && finding["problem"] == "old_messages")
        });
        assert_eq!(finding["reason"].as_str().unwrap().contains("at least"), is_lower_bound, "{finding}");
    }
    assert!(!cluster[0].ctl(&["list_attention", "--older-than", "soon"]).status.success());
    assert!(!cluster[0].ctl(&["list_attention", "-p", "missing"]).status.success());
}

#[test]
fn an_operator_in_a_hurry_is_told_what_each_action_will_do() {
    if can_isolate() { isolated(hurry) } else { hurry() }
}

fn hurry() {
    let backups = tempfile::tempdir().unwrap();
    let destination = backups.path().display();
    let primary =
        Setup::new().named("primary").http().shovels().line(&format!("backup.destination = {destination}")).start(1);
    let standby = Setup::new().http().start(1);
    let upstream = format!("http://guest:guest@127.0.0.1:{}", primary.http_port(0));
    let follow = standby[0].command().args(["standby", "-n", standby[0].name(), "follow", &upstream]).output().unwrap();
    assert!(follow.status.success(), "{follow:?}");

    Program::node("web_ui.js")
        .arg("--suite", "in-a-hurry")
        .arg("--ports", primary.ports())
        .arg("--url", format!("http://127.0.0.1:{}/", primary.http_port(0)))
        .arg("--standby-url", format!("http://127.0.0.1:{}/", standby.http_port(0)))
        .arg("--backup-destination", destination)
        .arg("--limit", 500)
        .pass();
}

#[test]
fn an_operator_rebalances_and_shrinks_a_cluster_from_the_browser() {
    if can_isolate() { isolated(resize) } else { resize() }
}

fn resize() {
    let cluster = Setup::new().http().start(3);
    Program::node("web_ui.js")
        .arg("--suite", "resizing")
        .arg("--ports", cluster.ports())
        .arg("--url", format!("http://127.0.0.1:{}/", cluster.http_port(0)))
        .arg("--limit", 500)
        .pass();
}
