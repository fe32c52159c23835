//! The finding about queues that federation links and shovels have left at their sources, and that cannot be drained.

use warren_broker::Broker;
use warren_metastore::records::UpstreamQueue;

use super::rules::quoted;
use super::{Finding, Health, MAX_NAMED, Problem};

/// The former queues for which an error is recorded, by virtual host and exchange.
pub(super) fn stranded(broker: &Broker) -> Vec<UpstreamQueue> {
    let view = broker.metadata().projections().load();
    let records = UpstreamQueue::all(&view).into_iter();
    let mut found: Vec<_> = records.map(|stored| stored.record).filter(|record| record.error.is_some()).collect();
    found.sort_by(|a, b| (&a.vhost, &a.exchange, &a.queue).cmp(&(&b.vhost, &b.exchange, &b.queue)));
    found
}

impl Health {
    /// One finding for each of the first stranded queues in the virtual hosts that `is_visible` accepts.
    pub(super) fn stranded_queue_findings(&self, is_visible: &dyn Fn(&str) -> bool) -> Vec<Finding> {
        self.stranded_queues.iter().filter(|record| is_visible(&record.vhost)).take(MAX_NAMED).map(finding).collect()
    }
}

fn finding(record: &UpstreamQueue) -> Finding {
    let UpstreamQueue { vhost, exchange, queue, address, .. } = record;
    let error = record.error.as_deref().unwrap_or_default();
    let owner = match &record.shovel {
        Some(shovel) if vhost.is_empty() => format!("static shovel '{shovel}'"),
        Some(shovel) => format!("shovel '{shovel}' in vhost '{vhost}'"),
        None => format!("exchange '{exchange}' in vhost '{vhost}'"),
    };
    let scope = if vhost.is_empty() { String::new() } else { format!("-p {} ", quoted(vhost)) };
    let problem = Problem::StrandedUpstreamQueue;
    Finding {
        problem,
        severity: problem.severity(),
        nodes: Vec::new(),
        queues: Vec::new(),
        queue_count: 0,
        reason: format!(
            "Messages for {owner} may wait in the queue '{queue}' at {address}, which is no longer used and cannot be \
             drained: {error}"
        ),
        remedy: "Warren keeps trying. To discard the messages, delete that queue there. If that broker is gone, give \
                 the queue up:",
        command: format!("warren ctl forget_upstream_queue {scope}{}", quoted(queue)),
    }
}
