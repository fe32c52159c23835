//! The clusters that tests share.

use std::path::Path;
use std::time::Duration;

use warren_cluster_tests::{Cluster, amqp, runtime, wait_for};

/// No other test shares a cluster of this size, so none takes this one in between.
const NODES: usize = 4;

#[test]
#[ignore = "the process that owns the shared clusters"]
fn keeper() {
    warren_cluster_tests::keeper::run();
}

#[test]
fn a_cluster_is_lent_again_empty_and_is_ended_after_a_failure() {
    let first = Cluster::shared(NODES);
    let pid = first[0].pid().unwrap();
    first[0].ctl_ok(&["add_user", "left", "behind"]);
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&first[1]).await.unwrap();
        amqp::declare_quorum(&channel, "left").await.unwrap();
    });
    drop(first);

    let second = Cluster::shared(NODES);
    assert_eq!(second[0].pid(), Some(pid));
    assert_eq!(second[0].ctl_ok(&["-s", "list_queues"]), "");
    assert!(!second[0].ctl_ok(&["list_users"]).contains("left"));

    // No reset removes this, so giving the cluster back fails the test that set it.
    second[0].ctl_ok(&["set_global_parameter", "left", "1"]);
    let pids: Vec<u32> = second.iter().filter_map(|node| node.pid()).collect();
    let kept = [second.directory(), second[0].log_path().ancestors().nth(2).unwrap().to_owned()];
    assert!(std::thread::spawn(move || drop(second)).join().is_err());
    wait_for("the nodes to end", Duration::from_secs(60), || {
        pids.iter().all(|pid| !Path::new(&format!("/proc/{pid}")).exists()).then_some(())
    });
    kept.iter().for_each(|directory| std::fs::remove_dir_all(directory).expect("its files are kept"));
}
