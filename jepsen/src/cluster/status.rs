//! The state of Raft groups as an operator's commands show it, for nodes without the test service.

use std::io;
use std::time::Duration;

use serde_json::Value;
use warren_proto::test_service::Group;

use super::Node;
use crate::workload::METADATA;

const COMMAND_LIMIT: Duration = Duration::from_secs(10);

/// A running member of a group.
pub(super) struct Member {
    /// The name of its node.
    pub(super) node: String,
    /// Its role and log positions. Commands show no identifiers and no digest.
    pub(super) state: Group,
}

/// The members of a group, `metadata` or `//QUEUE`, that a node reaches.
pub(super) async fn members(node: &Node, group: &str) -> io::Result<Vec<Member>> {
    let rows = match group.strip_prefix("//") {
        Some(queue) => node.rows("queues", &["quorum_status", queue], COMMAND_LIMIT).await?,
        None => node.rows("diagnostics", &["metadata_store_status"], COMMAND_LIMIT).await?,
    };
    Ok(parse(group, &rows))
}

/// The members of the metadata group and of the workloads' replicated queues. Imported queues are left out: each
/// costs a command, and there may be thousands.
pub(super) async fn all_members(node: &Node) -> io::Result<Vec<Member>> {
    let mut all = members(node, METADATA).await?;
    for queue in node.rows("ctl", &["list_queues", "name", "type", "members"], COMMAND_LIMIT).await? {
        let name = text(&queue, "name");
        let is_ours = name.starts_with("jepsen.") || name.starts_with("mqtt-");
        // The classic queues of the metadata's workloads are left out too, since they are many and stay empty.
        let has_replicas = queue["members"].as_array().is_some_and(|members| members.len() > 1);
        let is_loaded_classic = name.starts_with("jepsen.classic.") && has_replicas;
        if is_loaded_classic || is_ours && matches!(text(&queue, "type").as_str(), "quorum" | "stream") {
            all.extend(members(node, &format!("//{name}")).await?);
        }
    }
    Ok(all)
}

fn parse(group: &str, rows: &[Value]) -> Vec<Member> {
    let names: Vec<String> = rows.iter().map(|row| text(row, "Node Name")).collect();
    let member = |row: &Value| {
        let index = |column: &str| row[column].as_u64().unwrap_or(0);
        let is_learner = matches!(row["Membership"].as_str(), Some("promotable" | "non_voter"));
        let state = Group {
            name: group.to_owned(),
            role: if is_learner { "learner".to_owned() } else { text(row, "Raft State") },
            // A member that did not reply has a row without numbers.
            term: row["Term"].as_u64()?,
            last_index: index("Last Log Index"),
            commit_index: index("Commit Index"),
            applied_index: index("Last Applied"),
            snapshot_index: index("Snapshot Index"),
            members: names.clone(),
            ..Group::default()
        };
        Some(Member { node: text(row, "Node Name"), state })
    };
    rows.iter().filter_map(member).collect()
}

fn text(row: &Value, column: &str) -> String {
    row[column].as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_member_that_is_down_is_expected_but_not_reported() {
        let rows = [
            json!({"Node Name": "a", "Raft State": "leader", "Membership": "voter", "Term": 2, "Last Applied": 7}),
            json!({"Node Name": "b", "Raft State": "follower", "Membership": "promotable", "Term": 2}),
            json!({"Node Name": "c", "Raft State": "nodedown", "Term": ""}),
        ];
        let members = parse("//q", &rows);
        let roles: Vec<_> = members.iter().map(|member| member.state.role.as_str()).collect();
        assert_eq!(roles, ["leader", "learner"]);
        assert_eq!(members[0].state.members, ["a", "b", "c"]);
        assert_eq!(members[0].state.applied_index, 7);
    }
}
