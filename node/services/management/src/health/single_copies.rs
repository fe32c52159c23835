//! Reports the durable classic queues that still have one copy, although nobody chose that.

use warren_broker::Broker;

use super::{Finding, GroupName, Health, MAX_NAMED, Problem};

/// The queues that wait for their default replicas.
#[derive(Debug, Default)]
pub(super) struct SingleCopies {
    queues: Vec<GroupName>,
    /// Set if no queue can be converted before this flag is enabled.
    missing_flag: Option<&'static str>,
}

impl SingleCopies {
    pub fn find(broker: &Broker) -> Self {
        let placer = broker.placer();
        let view = broker.metadata().projections().load();
        let waiting = view.queues().filter(|queue| placer.lacks_default_replicas(&queue.record()));
        let mut queues: Vec<GroupName> = waiting.map(|queue| GroupName::of(queue)).collect();
        queues.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
        SingleCopies { queues, missing_flag: placer.flag_missing_for_replicas() }
    }
}

impl Health {
    pub(super) fn single_copy_finding(&self, is_visible: &dyn Fn(&str) -> bool) -> Option<Finding> {
        let all = self.single_copies.queues.iter();
        let queues: Vec<&GroupName> = all.filter(|queue| queue.vhost.as_deref().is_none_or(is_visible)).collect();
        let vhost = queues.first()?.vhost.as_deref().unwrap_or_default();

        let (remedy, command) = match self.single_copies.missing_flag {
            Some(flag) => (
                "They get their replicas after this flag is enabled:",
                format!("warren ctl enable_feature_flag {flag}"),
            ),
            None => (
                "They get their replicas a few at a time, while three nodes are in service and all nodes have the \
                 memory and twice a queue's size in disk space to spare. A queue also waits while its dead letters wait \
                 for a full target. Watch them with:",
                format!("warren ctl list_queues -p {} name conversion members", super::rules::quoted(vhost)),
            ),
        };
        Some(Finding {
            problem: Problem::WeakPlacement,
            severity: Problem::WeakPlacement.severity(),
            nodes: Vec::new(),
            queues: queues.iter().copied().take(MAX_NAMED).cloned().collect(),
            queue_count: queues.len(),
            reason: "These durable classic queues still have one copy, so they stop with its node and are lost with its disk."
                .to_owned(),
            remedy,
            command,
        })
    }
}
