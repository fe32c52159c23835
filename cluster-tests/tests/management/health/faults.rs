//! For each fault, what every surface says.

use std::process::Command;

use serde_json::json;
use warren_cluster_tests::{Cluster, DiskFault, Node, PortBlock, Setup, Stop, wait_for};

use super::firewall::Firewall;
use super::surfaces::Expected;
use super::{LIMIT, declare, publish, put, replace_port};

/// Three nodes with a quorum queue and a classic queue that the first leads, and a queue with one copy on the second.
struct Site {
    cluster: Cluster,
    metrics: PortBlock,
    /// Before the third node.
    firewall: Firewall,
}

impl Site {
    fn start() -> Site {
        let metrics = PortBlock::new();
        // A node whose disk is stalled has to stay until every surface has been asked.
        let mut cluster = Setup::new().http().faulty_disks().line("raft.disk_stall_timeout = 600s").lay_out(3);
        let listener = format!("prometheus.tcp.ip = 127.0.0.1\nprometheus.tcp.port = {}\n", metrics.amqp(0));
        cluster[0].configure(|text| text + &listener);
        let firewall = Firewall::before(&cluster[2]);

        cluster.start_all();
        declare(&cluster, 0, "orders", "quorum");
        declare(&cluster, 0, "jobs", "classic");
        cluster.keep_one_copy("^local$");
        declare(&cluster, 1, "local", "classic");
        Site { cluster, metrics, firewall }
    }

    fn ctl(&self, node: usize, command: &str) {
        self.cluster[node].ctl_ok(&command.split(' ').collect::<Vec<_>>());
    }

    fn lead_on(&self, node: usize) {
        let transfer = ["transfer_leadership", "orders", self.cluster[node].name()];
        wait_for("the leader to move", LIMIT, || self.cluster[0].ctl(&transfer).status.success().then_some(()));
    }

    fn expect(&self, fault: &str, expected: Expected) {
        expected.check(fault, &self.cluster, self.metrics.amqp(0));
    }
}

struct Fault {
    name: &'static str,
    make: fn(&mut Site),
    expected: Expected,
    mend: fn(&mut Site),
}

const ALL_SAFE: [bool; 3] = [true; 3];
const HEALTHY: Expected = says("ok", &[], ALL_SAFE);

const fn says(status: &'static str, problems: &'static [&'static str], safe_to_stop: [bool; 3]) -> Expected {
    Expected { status, problems, safe_to_stop }
}

const FAULTS: &[Fault] = &[
    Fault {
        name: "a memory alarm",
        make: |site| site.ctl(2, "set_vm_memory_high_watermark 0"),
        expected: says("critical", &["alarm"], ALL_SAFE),
        mend: |site| site.ctl(2, "set_vm_memory_high_watermark 0.6"),
    },
    Fault {
        name: "a disk alarm",
        make: |site| site.ctl(1, "set_disk_free_limit 1000000GB"),
        expected: says("critical", &["alarm"], ALL_SAFE),
        mend: |site| site.ctl(1, "set_disk_free_limit 1MB"),
    },
    Fault {
        name: "a drained node",
        make: |site| site.ctl(2, "drain"),
        expected: says("ok", &["maintenance"], [false, false, true]),
        mend: |site| site.ctl(2, "revive"),
    },
    Fault {
        name: "a removed replica",
        make: |site| site.ctl(0, "delete_member orders w3@localhost"),
        expected: says("warning", &["at_risk"], [false, false, true]),
        mend: |site| site.ctl(0, "grow w3@localhost even"),
    },
    Fault {
        name: "a stalled disk",
        make: |site| {
            site.lead_on(0);
            site.cluster[2].break_disk(DiskFault::Stall);

            // The verdict compares the disk with its peers' latest writes, and a single write may happen to be slow.
            wait_for("the disk to count as slow", LIMIT, || {
                publish(&site.cluster[0], "orders", b"missed", 1);
                site.cluster[2].log().contains("disk is much slower").then_some(())
            });
        },
        expected: says("warning", &["slow_disk", "replica_behind", "at_risk"], [false, false, true]),
        mend: |site| site.cluster[2].mend_disk(),
    },
    Fault {
        name: "a broken link",
        make: |site| site.firewall.block(&site.cluster[1]),
        expected: says("warning", &["link_down", "sole_relay", "at_risk"], [false, true, true]),
        mend: |site| site.firewall.unblock(),
    },
    Fault {
        name: "a frozen node",
        make: |site| site.cluster[2].suspend(),
        expected: says("warning", &["node_down", "at_risk"], [false, false, true]),
        mend: |site| site.cluster[2].resume(),
    },
    Fault {
        name: "a lost majority",
        make: |site| site.cluster[1..].iter().for_each(Node::suspend),
        expected: says("critical", &["no_metadata_leader", "unavailable", "node_down"], [false, true, true]),
        mend: |site| site.cluster[1..].iter().for_each(Node::resume),
    },
    Fault {
        name: "a crash of the node with a queue's only copy",
        make: |site| assert!(!site.cluster[1].stop(Stop::Kill).success()),
        expected: says("critical", &["unavailable", "node_down", "at_risk"], [false, true, false]),
        mend: |site| site.cluster.restart(1),
    },
];

#[test]
fn every_surface_reports_each_fault_until_it_is_mended() {
    let mut site = Site::start();
    site.expect("no fault", HEALTHY);
    let hook = site.cluster[1].ctl(&["await_online_quorum_plus_one"]);
    assert!(String::from_utf8_lossy(&hook.stderr).contains("queue 'local' in vhost '/' is not replicated"), "{hook:?}");
    let version = format!("w1@localhost: Warren {},", env!("CARGO_PKG_VERSION"));
    assert!(site.cluster[0].ctl_ok(&["cluster_status"]).contains(&version));

    for fault in FAULTS {
        (fault.make)(&mut site);
        site.expect(fault.name, fault.expected);
        (fault.mend)(&mut site);
        site.expect(&format!("after {}", fault.name), HEALTHY);
    }
}

#[test]
fn every_surface_reports_a_stalled_outbox_and_a_slow_disk() {
    let site = Site::start();
    let arguments = json!({
        "x-queue-type": "quorum", "x-message-ttl": 1, "x-overflow": "reject-publish",
        "x-dead-letter-strategy": "at-least-once", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead",
    });
    put(&site.cluster, 1, "queues/%2F/source", json!({"durable": true, "arguments": arguments}));
    publish(&site.cluster[0], "source", b"expires", 1);
    site.expect("dead letters without a target", says("warning", &["outbox_stalled"], ALL_SAFE));
    declare(&site.cluster, 0, "dead", "quorum");
    site.expect("dead letters with a target", HEALTHY);

    // The node need not lead anything.
    site.lead_on(0);
    site.cluster[2].break_disk(DiskFault::Slow);
    wait_for("the disk to count as slow", LIMIT, || {
        publish(&site.cluster[0], "orders", b"slowly", 3);
        site.cluster[2].log().contains("disk is much slower").then_some(())
    });
    site.expect("a slow disk", says("warning", &["slow_disk"], ALL_SAFE));
    assert_eq!(site.cluster[2].ctl(&["check_health", "--local"]).status.code(), Some(69));
    wait_for("another node to pass", LIMIT, || {
        site.cluster[0].ctl(&["check_health", "--local"]).status.success().then_some(())
    });
}

#[test]
fn a_second_process_of_a_node_is_refused_and_reported() {
    let mut site = Site::start();
    let mut copies = Setup::new().lay_out(3);
    for peer in [0, 2] {
        replace_port(&copies[1], copies[peer].peer_address().port(), site.cluster[peer].peer_address().port());
    }
    let twin = &mut copies[1];
    twin.set_secret(site.cluster[1].secret());

    site.cluster[1].stop(Stop::Terminate);
    let copied = Command::new("cp").arg("-aT").arg(site.cluster[1].data_dir()).arg(twin.data_dir()).status();
    assert!(copied.unwrap().success());
    site.cluster.restart(1);
    site.expect("no fault", HEALTHY);

    let (code, log) = twin.refused_start(LIMIT);
    assert!(code == Some(69) && log.contains("another process runs as node w2@localhost"), "{code:?}: {log}");
    site.expect("a copy of a node", says("warning", &["duplicate_node"], ALL_SAFE));
    publish(&site.cluster[0], "local", b"to the original", 1);
}
