//! Where the nodes of a run keep durable classic queues: in a Raft group, or in the classic store of one node.

use std::io;
use std::time::Duration;

use crate::cluster::{Node, Program};
use crate::options::Options;

/// How many replicas a durable classic queue has by default.
pub(super) const DEFAULT_REPLICAS: usize = 3;

const COMMAND_LIMIT: Duration = Duration::from_secs(30);

/// Whether durable classic queues must have their default replicas. If not, they may have any number.
pub(super) fn has_default_replicas(options: &Options) -> bool {
    let has_users_files = options.config.is_some() || options.definitions.is_some();
    let is_warren = !Program::is_rabbitmq(&options.bin);
    // The legacy store has no replicated classic queues.
    let is_deciding = |line: &String| line.contains("default_replicas") || line.contains("forced_on_init");
    let has_other_settings =
        options.node_setting.iter().any(is_deciding) || options.workload.iter().any(|name| name == "migrate");

    options.nodes >= DEFAULT_REPLICAS && is_warren && !has_users_files && !has_other_settings
}

/// Sets the policy `name`, which keeps the classic queues that match `pattern` on one node.
pub(super) async fn keep_on_one_node(node: &Node, vhost: &str, name: &str, pattern: &str) -> io::Result<()> {
    // RabbitMQ keeps them there anyway, and refuses the policy since 4.0.
    if node.is_rabbitmq() {
        return Ok(());
    }

    let one_copy = r#"{"ha-mode": "exactly", "ha-params": 1}"#;
    // The priority is to outrank the policies of the user's definitions.
    let arguments = ["set_policy", "-p", vhost, "--priority", "1000000", name, pattern, one_copy];
    node.run("ctl", &arguments, COMMAND_LIMIT).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sets::parse;

    #[test]
    fn the_default_replicas_are_owed_unless_an_option_may_change_them() {
        for words in ["", "--nodes 5 --workload classic --node-setting net_ticktime=4", "--old-bin warren"] {
            assert!(has_default_replicas(&parse(words)), "{words}");
        }
        for words in [
            "--nodes 2",
            "--config my.conf",
            "--definitions my.json",
            "--workload migrate,classic",
            "--node-setting classic_queue.default_replicas=1",
            "--node-setting feature_flags.forced_on_init=-khepri_db",
        ] {
            assert!(!has_default_replicas(&parse(words)), "{words}");
        }
    }
}
