//! Compares every view of a cluster's health with what a fault should show.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::{Duration, Instant};

use serde_json::Value;
use warren_cluster_tests::Cluster;

use super::{LIMIT, document, http};

/// What the first node should say.
#[derive(Debug, Clone, Copy)]
pub struct Expected {
    /// `ok`, `warning` or `critical`.
    pub status: &'static str,
    pub problems: &'static [&'static str],
    /// For each node.
    pub safe_to_stop: [bool; 3],
}

type Difference = Result<(), String>;

fn same<T: PartialEq + Debug>(surface: &str, found: T, expected: T) -> Difference {
    if found == expected { Ok(()) } else { Err(format!("{surface} says {found:?} instead of {expected:?}")) }
}

fn problems(reply: &Value) -> BTreeSet<&str> {
    reply["findings"].as_array().into_iter().flatten().filter_map(|finding| finding["problem"].as_str()).collect()
}

impl Expected {
    /// Waits until all surfaces say so.
    pub fn check(self, fault: &str, cluster: &Cluster, metrics_port: u16) {
        let deadline = Instant::now() + LIMIT;
        let all = || self.api(cluster).and_then(|()| self.metrics(metrics_port)).and_then(|()| self.commands(cluster));
        while let Err(difference) = all() {
            assert!(Instant::now() < deadline, "{fault}: {difference}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn problems(self) -> BTreeSet<&'static str> {
        self.problems.iter().copied().collect()
    }

    fn api(self, cluster: &Cluster) -> Difference {
        let get = |path: &str| http(cluster.http_port(0), &format!("GET /api/{path}"), "");
        let mut reply = Value::Null;
        for path in ["health/findings", "cluster"] {
            reply = serde_json::from_str(&get(path).1).unwrap();
            same(path, problems(&reply), self.problems())?;
            same(path, reply["status"].as_str(), Some(self.status))?;
        }
        same("safe_to_stop", [0, 1, 2].map(|node| reply["nodes"][node]["safe_to_stop"] == true), self.safe_to_stop)?;

        for finding in reply["findings"].as_array().unwrap() {
            assert!(
                finding["nodes"][0].is_string() || finding["queues"][0].is_object(),
                "nothing is affected: {finding}"
            );
            let words: Vec<&str> = finding["command"].as_str().unwrap().split(' ').skip(1).collect();
            let help = cluster[0].command().args(words).arg("--help").output().unwrap();
            assert!(help.status.success(), "no such command: {finding}");
        }

        for (check, passes) in [
            ("cluster", self.status == "ok"),
            ("cluster?critical", self.status != "critical"),
            ("alarms", !self.problems.contains(&"alarm")),
            ("node-is-quorum-critical", self.safe_to_stop[0]),
        ] {
            same(check, get(&format!("health/checks/{check}")).0, if passes { 200 } else { 503 })?;
        }
        Ok(())
    }

    fn metrics(self, port: u16) -> Difference {
        let (_, page) = http(port, "GET /metrics/health", "");
        let raised = page.lines().filter(|line| line.starts_with("warren_health_findings{") && !line.ends_with(" 0"));
        same("warren_health_findings", raised.filter_map(|line| line.split('"').nth(1)).collect(), self.problems())?;

        let is_safe = |node| page.contains(&format!("warren_health_safe_to_stop{{member=\"w{node}@localhost\"}} 1\n"));
        same("warren_health_safe_to_stop", [1, 2, 3].map(is_safe), self.safe_to_stop)
    }

    fn commands(self, cluster: &Cluster) -> Difference {
        let node = &cluster[0];
        let status = document(node, &["cluster_status"]);
        same("cluster_status", problems(&status), self.problems())?;
        same("cluster_status", status["health"].as_str(), Some(self.status))?;

        // The last is what stop hooks wait with.
        let patience = if self.safe_to_stop[0] { "10" } else { "1" };
        for (command, passes) in [
            (&["check_health"][..], self.status == "ok"),
            (&["check_health", "--critical"], self.status != "critical"),
            (&["check_if_node_is_quorum_critical"], self.safe_to_stop[0]),
            (&["await_online_quorum_plus_one", "-t", patience], self.safe_to_stop[0]),
        ] {
            same(command[0], node.ctl(command).status.code(), Some(if passes { 0 } else { 69 }))?;
        }
        Ok(())
    }
}
