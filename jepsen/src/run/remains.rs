//! What the nodes hold when nobody uses them any more.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use warren_proto::test_service::Group;

use super::stalls::Limit;
use crate::check::outcome::Validity;
use crate::check::remains;
use crate::cluster::{Node, Program};
use crate::context::Context;
use crate::history::{Actor, Kind, Record};

/// How long it may take until sessions have ended and the groups of deleted queues are gone.
const LIMIT: Duration = Duration::from_secs(30);
/// Pause between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Longest time that a node's metrics may take.
const METRICS_LIMIT: Duration = Duration::from_secs(10);

/// Records memory, disk, sessions and groups of each node that runs, once they are as they ought to be, or the time is
/// over.
pub(super) async fn record(context: &Context) {
    let program = context.cluster.program;
    if program == Program::RabbitMq {
        return;
    }

    let mut limit = Limit::start(context, LIMIT);
    loop {
        let mut found = Vec::new();
        for index in context.cluster.working() {
            found.push(of_node(context.cluster.node(index), program).await);
        }
        let records: Vec<Record> =
            found.iter().map(|of| Record::new(Actor::Nemesis, Kind::Info, remains::WORD, of.clone())).collect();
        let is_well = remains::leaks(&records).valid == Validity::Valid
            && (program != Program::Tested || remains::groups(&records).valid == Validity::Valid);
        let is_over = !is_well && limit.has_passed().await;
        if is_over && limit.is_stalled() {
            return context.note("stuck", json!({"why": "the host stalled while the nodes were to clean up"}));
        }
        if is_well || is_over {
            return found.into_iter().for_each(|of| context.note(remains::WORD, of));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn of_node(node: &Node, program: Program) -> Value {
    let groups = if program == Program::Tested { node.groups(false).await.unwrap_or_default() } else { Vec::new() };
    json!({
        "node": node.index(), "name": node.name(), "is_member": node.is_member(),
        "resident_bytes": node.pid().and_then(resident_bytes), "disk_bytes": node.disk.used().ok(),
        "connections": connections(node).await, "groups": groups.iter().map(row).collect::<Vec<_>>(),
    })
}

/// A member of a group, as it is written down.
pub(super) fn row(group: &Group) -> Value {
    json!({
        "group": group.group, "uid": group.uid, "name": group.name, "role": group.role, "term": group.term,
        "last_index": group.last_index, "commit_index": group.commit_index, "applied_index": group.applied_index,
        "snapshot_index": group.snapshot_index, "machine_version": group.machine_version, "members": group.members,
        "leader": group.leader, "digest": group.digest, "dead_letter_workers": group.dead_letter_workers,
    })
}

/// Clients that the node believes to be connected.
async fn connections(node: &Node) -> Option<u64> {
    let told = node.tool("diagnostics", &["metrics"], METRICS_LIMIT).await.ok()?;
    let text = String::from_utf8_lossy(&told.stdout);
    text.lines().find_map(|line| line.strip_prefix("rabbitmq_connections "))?.trim().parse().ok()
}

fn resident_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kb| kb * 1024)
}
