//! Finds out whether a cluster of the previous release could work beside a node of this one.

use serde::Deserialize as _;
use serde_json::Value;
use warren_broker::OLDEST_SERVED;
use warren_broker::alarms::{DiskLimit, disk};
use warren_broker::feature_flags::catalogue::{WARREN_0_9, WARREN_0_10};
use warren_management::health::Problem;
use warren_management::wire::{Request, Row};

use super::running_node::{QueryError, RunningNode};
use crate::config::Configuration;
use crate::data_dir;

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
    #[error(
        "the node has {} MB of free disk space, and would block all publishers below the default limit of {} MB: free \
         some space, or set `disk_free_limit.absolute = 50MB`",
        free / 1_000_000,
        limit / 1_000_000
    )]
    DiskSpace { free: u64, limit: u64 },
    #[error(
        "the nodes have different legacy tables, and the minority would not start on this release: while all nodes run \
         0.9, resolve the finding tables_diverged of `warren diagnostics check_health`"
    )]
    DivergedTables,
    #[error(transparent)]
    LossyPolicy(#[from] warren_broker::start::LossyPolicy),
}

/// What a running node of the previous release says about itself.
pub struct PreviousRelease {
    flags: Vec<Row>,
    has_diverged_tables: bool,
    /// The size of its cluster.
    pub nodes: usize,
    /// Its effective configuration, by key.
    pub environment: Value,
}

impl PreviousRelease {
    /// `None` if the node runs this release or a later one.
    pub async fn of(node: &RunningNode) -> Result<Option<Self>, QueryError> {
        let flags = node.ask("list_feature_flags", Request::default()).await?.rows;
        if flags.iter().any(|row| text(row, "name") == WARREN_0_10) {
            return Ok(None);
        }

        let status = node.ask("cluster_status", Request::default()).await?.value;
        let nodes = Vec::<Value>::deserialize(&status["disk_nodes"])?.len();
        let environment = node.ask("environment", Request::default()).await?.value;
        Ok(Some(PreviousRelease { flags, has_diverged_tables: reports_divergence(&status), nodes, environment }))
    }

    /// Whether its cluster has enabled the feature flag.
    pub fn has_flag(&self, name: &str) -> bool {
        self.flags.iter().any(|row| text(row, "name") == name && text(row, "state") == "enabled")
    }

    /// Returns what keeps the node's cluster from being upgraded node by node.
    pub async fn obstacle(&self, node: &RunningNode) -> Result<Option<NotReady>, QueryError> {
        // A node without peers works beside no other release. It enables the flags and raises its queues as it boots.
        if self.nodes <= 1 {
            return Ok(None);
        }
        if !self.has_flag(WARREN_0_9) {
            return Ok(Some(NotReady::Flag));
        }
        if self.has_diverged_tables {
            return Ok(Some(NotReady::DivergedTables));
        }

        if let Some(version) = too_old(&self.environment[LIMIT_KEY]) {
            return Ok(Some(NotReady::MachineVersion { what: "the running node".to_owned(), version }));
        }
        let replicas = node.ask("versions", Request::default()).await?.rows;
        Ok(replicas.iter().find_map(outdated_queue))
    }
}

/// Fails if the default disk limit, which the previous release had much lower, would raise an alarm at the next boot.
pub fn check_disk(Configuration { data_dir: dir, node, settings, .. }: &Configuration) -> Result<(), NotReady> {
    let own = data_dir::node_dir(dir, node);
    let mut directories = vec![settings.queues_dir(node, &own), settings.streams_dir(node, &own), own];
    directories.retain(|directory| directory.exists());

    // A node that cannot measure its disks raises no alarm either.
    let (Ok(free), Ok(size)) = (disk::free(&directories), disk::size(&directories)) else { return Ok(()) };
    check_free_space(settings.alarms.disk, free, size)
}

fn check_free_space(setting: DiskLimit, free: u64, size: u64) -> Result<(), NotReady> {
    let limit = DiskLimit::OfVolume.bytes(|| 0, size);
    if setting == DiskLimit::OfVolume && free < limit { Err(NotReady::DiskSpace { free, limit }) } else { Ok(()) }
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
        let error = outdated("leader", json!(7)).unwrap().to_string();
        assert!(error.contains("queue 'orders'") && error.contains(LIMIT_KEY), "{error}");
        assert_eq!(outdated("leader", json!(8)), None);
        assert_eq!(outdated("follower", json!(1)), None);
        assert_eq!(outdated("down", json!("")), None);
    }

    #[test]
    fn of_all_findings_only_diverged_tables_hold_the_upgrade_up() {
        assert!(reports_divergence(&json!({"findings": [{"problem": "node_down"}, {"problem": "tables_diverged"}]})));
        assert!(!reports_divergence(&json!({"findings": [{"problem": "node_down"}]})));
    }

    #[test]
    fn only_the_default_disk_limit_holds_the_upgrade_up() {
        const GB: u64 = 1_000_000_000;
        let error = check_free_space(DiskLimit::OfVolume, GB / 2, 20 * GB).unwrap_err().to_string();
        assert!(error.contains("500 MB") && error.contains("disk_free_limit.absolute"), "{error}");
        assert_eq!(check_free_space(DiskLimit::OfVolume, GB / 2, 2 * GB), Ok(()));
        assert_eq!(check_free_space(DiskLimit::Absolute(GB), GB / 2, 20 * GB), Ok(()));
    }
}
