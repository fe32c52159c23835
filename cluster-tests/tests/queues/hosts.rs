//! Ways to choose the host of a classic queue on nodes with the default settings.

use warren_cluster_tests::{Host, Node};

/// The definition of a policy that keeps classic queues in the local store.
pub const ONE_COPY: &str = r#"{"ha-mode": "exactly", "ha-params": 1}"#;

/// The fewest nodes that keep a durable classic queue on `host` by default.
pub fn fewest_nodes(host: Host) -> usize {
    match host {
        Host::Local => 1,
        Host::Group => 3,
    }
}

/// Keeps the matching classic queues in the local store of the node that declares them.
pub fn keep_one_copy(node: &Node, pattern: &str) {
    node.ctl_ok(&["set_policy", "one-copy", pattern, ONE_COPY]);
}

/// Keeps all classic queues on `host`. Unlike a setting, this works on a shared cluster.
pub fn choose_host(node: &Node, host: Host) {
    if host == Host::Local {
        keep_one_copy(node, ".*");
    }
}

/// The type of a queue that is named after its kind. A test keeps the classic queue `local` [on one node](keep_one_copy).
pub fn type_of(kind: &str) -> &str {
    if kind == "local" { "classic" } else { kind }
}
