//! Finds out whether a cluster of the previous release could work beside a node of this one.

use serde_json::Value;
use warren_broker::OLDEST_SERVED;
use warren_broker::feature_flags::catalogue::{WARREN_0_9, WARREN_0_10};
use warren_management::wire::{DOCUMENT, Request, Row};

use super::running_node::{QueryError, RunningNode};

const LIMIT_KEY: &str = "quorum_queue.machine_version_limit";

/// What an operator has to do before the upgrade.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    #[error(
        "the feature flag {WARREN_0_9} is not enabled: while all nodes run 0.9, run `warren ctl \
         enable_feature_flag {WARREN_0_9}`"
    )]
    Flag,
    #[error(
        "{what} is at machine version {version}, and this release needs {}: remove {LIMIT_KEY} from all nodes, and \
         restart them on 0.9",
        OLDEST_SERVED.0
    )]
    MachineVersion { what: String, version: u64 },
}

/// Returns what keeps the running node's cluster from being upgraded node by node.
pub async fn obstacle(node: &RunningNode) -> Result<Option<NotReady>, QueryError> {
    let flags = node.ask("list_feature_flags", Request::default()).await?.rows;
    let flag = |name: &str| flags.iter().find(|row| text(row, "name") == name);
    if flag(WARREN_0_10).is_some() {
        return Ok(None);
    }

    // A node without peers works beside no other release. It enables the flags and raises its queues as it boots.
    let status = node.ask("cluster_status", Request::default()).await?.value;
    if status[DOCUMENT]["disk_nodes"].as_array().is_some_and(|nodes| nodes.len() <= 1) {
        return Ok(None);
    }
    if flag(WARREN_0_9).is_none_or(|row| text(row, "state") != "enabled") {
        return Ok(Some(NotReady::Flag));
    }

    let settings = node.ask("environment", Request::default()).await?.value;
    if let Some(version) = too_old(&settings[LIMIT_KEY]) {
        return Ok(Some(NotReady::MachineVersion { what: "the running node".to_owned(), version }));
    }
    let replicas = node.ask("versions", Request::default()).await?.rows;
    Ok(replicas.iter().find_map(outdated_queue))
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
        let error = outdated("leader", json!(7)).unwrap().to_string();
        assert!(error.contains("queue 'orders'") && error.contains(LIMIT_KEY), "{error}");
        assert_eq!(outdated("leader", json!(8)), None);
        assert_eq!(outdated("follower", json!(1)), None);
        assert_eq!(outdated("down", json!("")), None);
    }
}
