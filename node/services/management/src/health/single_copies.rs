//! Reports the durable classic queues that have one copy, although nobody chose that.

use warren_broker::Broker;
use warren_metastore::records::Queue;

use super::rules::quoted;
use super::{Finding, GroupName, Health, MAX_NAMED, Problem};
use crate::standby::{Lag, State};

/// The queues with one copy, by the cause. A single node without a standby promises no second copy.
#[derive(Debug, Default)]
pub(super) struct SingleCopies {
    /// The queues that wait for their default replicas.
    waiting: Vec<GroupName>,
    /// Set if no queue can be converted before this flag is enabled.
    missing_flag: Option<&'static str>,
    /// The queues that get no second replica, because they would then stop with either of the cluster's two nodes.
    on_two_nodes: Vec<GroupName>,
    /// The queues of which this standby has only the definition.
    not_copied: Vec<GroupName>,
}

impl SingleCopies {
    pub fn find(broker: &Broker) -> Self {
        let placer = broker.placer();
        let metadata = broker.metadata();
        let mut found = SingleCopies {
            waiting: queues(broker, |queue| placer.lacks_default_replicas(queue)),
            missing_flag: placer.flag_missing_for_replicas(),
            ..SingleCopies::default()
        };

        if metadata.nodes().len() == 2 {
            found.on_two_nodes = queues(broker, |queue| {
                queue.members.len() <= 1
                    && placer.is_meant_to_have_replicas(queue)
                    && placer.follows_default(queue)
                    && !metadata.is_standby_vhost(&queue.vhost)
            });
        }
        // During the first copy, the primary is still converting its queues.
        if Lag::read(broker).is_some_and(|lag| lag.state == State::Following) {
            found.not_copied = queues(broker, |queue| {
                !queue.location().is_group()
                    && metadata.is_standby_vhost(&queue.vhost)
                    && placer.is_meant_to_have_replicas(queue)
            });
        }
        found
    }
}

/// The affected queues, sorted by virtual host and name.
fn queues(broker: &Broker, is_affected: impl Fn(&Queue) -> bool) -> Vec<GroupName> {
    let view = broker.metadata().projections().load();
    let affected = view.queues().filter(|queue| is_affected(&queue.record()));
    let mut queues: Vec<GroupName> = affected.map(|queue| GroupName::of(queue)).collect();
    queues.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
    queues
}

/// The words of a finding.
struct Explanation {
    reason: &'static str,
    remedy: &'static str,
    command: String,
}

impl Health {
    pub(super) fn single_copy_findings(&self, is_visible: &dyn Fn(&str) -> bool) -> Vec<Finding> {
        let copies = &self.single_copies;
        let findings = [
            finding(Problem::WeakPlacement, &copies.waiting, is_visible, |vhost| waiting(vhost, copies.missing_flag)),
            finding(Problem::SingleCopy, &copies.on_two_nodes, is_visible, on_two_nodes),
            finding(Problem::NotCopied, &copies.not_copied, is_visible, not_copied),
        ];
        findings.into_iter().flatten().collect()
    }
}

/// `explain` gets the virtual host of the first visible queue, quoted for a shell.
fn finding(
    problem: Problem,
    queues: &[GroupName],
    is_visible: &dyn Fn(&str) -> bool,
    explain: impl FnOnce(&str) -> Explanation,
) -> Option<Finding> {
    let queues: Vec<&GroupName> = queues.iter().filter(|queue| queue.vhost.as_deref().is_none_or(is_visible)).collect();
    let Explanation { reason, remedy, command } =
        explain(&quoted(queues.first()?.vhost.as_deref().unwrap_or_default()));
    Some(Finding {
        problem,
        severity: problem.severity(),
        nodes: Vec::new(),
        queues: queues.iter().copied().take(MAX_NAMED).cloned().collect(),
        queue_count: queues.len(),
        reason: reason.to_owned(),
        remedy,
        command,
    })
}

fn waiting(vhost: &str, missing_flag: Option<&str>) -> Explanation {
    let reason =
        "These durable classic queues still have one copy, so they stop with its node and are lost with its disk.";
    match missing_flag {
        Some(flag) => Explanation {
            reason,
            remedy: "They get their replicas after this flag is enabled:",
            command: format!("warren ctl enable_feature_flag {flag}"),
        },
        None => Explanation {
            reason,
            remedy: "They get their replicas a few at a time, once three nodes in service have the memory and twice a \
                     queue's size in disk space to spare. A queue also waits while its dead letters wait for a full \
                     target. This shows what each queue lacks:",
            command: format!("warren ctl list_queues -p {vhost} name members conversion_waits_for"),
        },
    }
}

fn on_two_nodes(vhost: &str) -> Explanation {
    Explanation {
        reason: "These durable classic queues have one copy, because the cluster has only two nodes. Each stops with \
                 its node and is lost with that node's disk.",
        remedy: "Add a third node, and they get three replicas. With the policy {\"ha-mode\":\"all\"} they get two, and \
                 stop with either node. If one copy is enough, say so in their policy:",
        command: format!(r#"warren ctl set_policy -p {vhost} single PATTERN '{{"ha-mode":"exactly","ha-params":1}}'"#),
    }
}

fn not_copied(vhost: &str) -> Explanation {
    Explanation {
        reason: "This standby does not get the messages of these durable classic queues, because the primary has not \
                 converted them. They would be empty after a failover.",
        remedy: "The primary needs the feature flag warren_0.11.0, and the memory and twice a queue's size in disk space \
                 to spare. Watch the queues there with:",
        command: format!("warren ctl list_queues -p {vhost} name mirrored conversion_waits_for"),
    }
}
