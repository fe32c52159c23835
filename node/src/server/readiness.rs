//! Finds out whether a cluster of the previous release could work beside a node of this one.

use serde::Deserialize as _;
use serde_json::Value;
use warren_broker::OLDEST_SERVED;
use warren_broker::feature_flags::catalogue::{WARREN_0_10, WARREN_0_11};
use warren_management::health::Problem;
use warren_management::wire::{Request, Row};

use super::running_node::{QueryError, RunningNode};

const LIMIT_KEY: &str = "quorum_queue.machine_version_limit";

/// What an operator has to do before the upgrade.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    #[error(
        "the feature flag {WARREN_0_10} is not enabled: while all nodes run 0.10, run `warren ctl \
         enable_feature_flag {WARREN_0_10}`"
    )]
    Flag,
    #[error(
        "{what} is at machine version {version}, and this release needs {}: remove {LIMIT_KEY} from all nodes, and \
         restart them on 0.10",
        OLDEST_SERVED.0
    )]
    MachineVersion { what: String, version: u64 },
    #[error(
        "the nodes have different legacy tables, and the minority would not start on this release: while all nodes run \
         0.10, resolve the finding tables_diverged of `warren diagnostics check_health`"
    )]
    DivergedTables,
}

/// What keeps the cluster of a running node from being upgraded node by node. `None` too if the node runs this release
/// or a later one.
pub async fn obstacle(node: &RunningNode) -> Result<Option<NotReady>, QueryError> {
    let flags = node.ask("list_feature_flags", Request::default()).await?.rows;
    let state_of = |name| flags.iter().find(|row| text(row, "name") == name).map(|row| text(row, "state"));
    if state_of(WARREN_0_11).is_some() {
        return Ok(None);
    }

    // A node without peers works beside no other release. It enables the flags and raises its queues as it boots.
    let status = node.ask("cluster_status", Request::default()).await?.value;
    if Vec::<Value>::deserialize(&status["disk_nodes"])?.len() <= 1 {
        return Ok(None);
    }
    if state_of(WARREN_0_10) != Some("enabled") {
        return Ok(Some(NotReady::Flag));
    }
    if reports_divergence(&status) {
        return Ok(Some(NotReady::DivergedTables));
    }

    let environment = node.ask("environment", Request::default()).await?.value;
    if let Some(version) = too_old(&environment[LIMIT_KEY]) {
        return Ok(Some(NotReady::MachineVersion { what: "the running node".to_owned(), version }));
    }
    let replicas = node.ask("versions", Request::default()).await?.rows;
    Ok(replicas.iter().find_map(outdated_queue))
}

fn reports_divergence(status: &Value) -> bool {
    status["findings"].as_array().into_iter().flatten().any(|found| found["problem"] == Problem::TablesDiverged.name())
}

fn outdated_queue(replica: &Row) -> Option<NotReady> {
    // Only the leader counts: a follower that catches up is at an older version until it has applied the upgrade.
    let version = too_old(replica.get("effective")?).filter(|_| text(replica, "state") == "leader")?;
    let what = format!("queue '{}' in virtual host '{}'", text(replica, "name"), text(replica, "vhost"));
    Some(NotReady::MachineVersion { what, version })
}

fn too_old(version: &Value) -> Option<u64> {
    version.as_u64().filter(|version| *version < u64::from(OLDEST_SERVED.0))
}

fn text<'a>(row: &'a Row, column: &str) -> &'a str {
    row.get(column).and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_leader_below_the_oldest_version_holds_the_upgrade_up() {
        let outdated = |state: &str, effective: Value| {
            let row = json!({"vhost": "/", "name": "orders", "state": state, "effective": effective});
            outdated_queue(&serde_json::from_value(row).unwrap())
        };
        let error = outdated("leader", json!(8)).unwrap().to_string();
        assert!(error.contains("queue 'orders'") && error.contains(LIMIT_KEY), "{error}");
        assert_eq!(outdated("leader", json!(9)), None);
        assert_eq!(outdated("follower", json!(1)), None);
        assert_eq!(outdated("down", json!("")), None);
    }

    #[test]
    fn of_all_findings_only_diverged_tables_hold_the_upgrade_up() {
        assert!(reports_divergence(&json!({"findings": [{"problem": "node_down"}, {"problem": "tables_diverged"}]})));
        assert!(!reports_divergence(&json!({"findings": [{"problem": "node_down"}]})));
    }
}
