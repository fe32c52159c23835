//! Tells which of a cluster's nodes have restarted.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::queue_marks::now_ms;
use crate::api::{Api, text};
use crate::error::Result;

/// By how much two estimates of one start may differ. RabbitMQ samples its uptime only now and then.
const START_TOLERANCE_MS: u64 = 60_000;

/// One run of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Process {
    node: String,
    /// The operating system's process id. In a container it can be the same after a restart.
    pid: String,
    started_ms: u64,
    uptime_ms: u64,
}

/// A cluster's nodes at one moment, by name. One that is down or does not answer has no process.
#[derive(Default, Serialize, Deserialize)]
pub struct Nodes(BTreeMap<String, Option<Process>>);

impl Nodes {
    pub fn read(api: &Api) -> Result<Self> {
        Ok(Nodes::of(&api.list("nodes")?))
    }

    pub fn of(listed: &[Value]) -> Self {
        let process = |node: &Value| {
            let uptime = node["uptime"].as_u64().filter(|_| node["running"] != false)?;
            Some(Process {
                node: text(node, "name").to_owned(),
                pid: text(node, "os_pid").to_owned(),
                started_ms: now_ms().saturating_sub(uptime),
                uptime_ms: uptime,
            })
        };
        Nodes(listed.iter().map(|node| (text(node, "name").to_owned(), process(node))).collect())
    }

    pub fn process(&self, node: &str) -> Option<&Process> {
        self.0.get(node)?.as_ref()
    }

    pub fn has_ended(&self, earlier: &Process) -> bool {
        self.process(&earlier.node).is_none_or(|now| {
            now.pid != earlier.pid || now.started_ms.abs_diff(earlier.started_ms) > START_TOLERANCE_MS
        })
    }

    /// Whether these are the nodes of an `earlier` reading, and each has run without a break since.
    pub fn continue_from(&self, earlier: &Nodes) -> bool {
        // Also require that the node started before the earlier reading. If it had only just started then, `has_ended`
        // could miss a restart within its tolerance.
        let has_lasted = |old: &Process| {
            let read_ms = old.started_ms.saturating_add(old.uptime_ms);
            !self.has_ended(old) && self.process(&old.node).is_some_and(|now| now.started_ms <= read_ms)
        };
        self.0.keys().eq(earlier.0.keys()) && earlier.0.values().all(|old| old.as_ref().is_some_and(has_lasted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(starts: &[(&str, u64)]) -> Nodes {
        let process =
            |node: &str, started_ms| Process { node: node.into(), pid: "1".into(), started_ms, uptime_ms: 500 };
        Nodes(starts.iter().map(|&(node, start)| (node.to_owned(), Some(process(node, start)))).collect())
    }

    #[test]
    fn a_cluster_continues_only_if_no_node_has_restarted_left_or_joined() {
        let earlier = nodes(&[("a", 1000), ("b", 1000)]);
        assert!(nodes(&[("a", 990), ("b", 1010)]).continue_from(&earlier));

        for now in [&[("a", 1000), ("b", 2000)][..], &[("a", 1000)], &[("a", 1000), ("b", 1000), ("c", 1000)]] {
            assert!(!nodes(now).continue_from(&earlier), "{now:?}");
        }
        assert!(!earlier.continue_from(&Nodes::default()));
    }
}
