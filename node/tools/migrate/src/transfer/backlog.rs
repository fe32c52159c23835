//! Accounts for the messages that a tool has found in a source queue, and that are neither moved nor still there.
//!
//! The source's own clients, operators and rules may remove any of them, which is not the tool's responsibility. They
//! are a loss only if the queue was on one node, and that node has stopped or restarted meanwhile.

use serde::{Deserialize, Serialize};
use warren_client::{Departure, Ledger, Loss, Receipt};
use warren_metastore::records::QueueMark;

use super::nodes::{Nodes, Process};
use super::queue_marks;
use super::report::show;
use super::snapshot::Queue;
use crate::amqp::Amqp;
use crate::api::Name;
use crate::error::Result;

/// A source queue at one moment.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceBacklog {
    /// The messages that no consumer has.
    pub found: u64,
    /// The delayed messages of a RabbitMQ queue that `found` lacks. They are only for reports, because the number comes
    /// from statistics that lag behind.
    pub delayed: u64,
    /// The queue is an exchange's holding queue. The messages that it releases are counted again in other queues.
    is_holding: bool,
    /// The queue's identity, latest purge and counters, to compare with a later reading. For RabbitMQ, only the depth
    /// is set.
    mark: QueueMark,
    /// The number of messages that a restart would lose.
    transient: u64,
    /// The process of the node that hosts the queue, if the queue is not replicated. Warren 0.4 did not store it.
    home: Option<Process>,
}

/// Messages that a source queue has lost with its node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SourceLoss {
    pub queue: Name,
    pub cause: Loss,
    pub missing: u64,
    pub line: String,
}

/// What the operator is told of a backlog.
#[derive(Debug)]
pub enum Finding {
    Notice(String),
    Loss(SourceLoss),
}

impl SourceBacklog {
    /// From the statistics alone, for a queue that cannot be asked.
    pub fn estimate(queue: &Queue, nodes: &Nodes) -> Self {
        let depth = queue.messages.unwrap_or(0);
        SourceBacklog {
            found: depth.saturating_sub(queue.unacknowledged),
            delayed: 0,
            is_holding: queue.is_holding,
            mark: QueueMark { depth, ..QueueMark::default() },
            transient: queue.transient.saturating_sub(queue.unacknowledged),
            home: nodes.process(&queue.node).filter(|_| !queue.is_replicated).cloned(),
        }
    }

    /// Reads a source queue's backlog, or returns `None` if the queue is gone. `held` is the number of its deliveries
    /// that the tool has not settled.
    pub fn read(source: &mut Amqp, name: &Name, queue: &Queue, nodes: &Nodes, held: u64) -> Result<Option<Self>> {
        let Some(counts) = source.with(&name.0, |channel| channel.count(&name.1))? else { return Ok(None) };
        let mut backlog =
            SourceBacklog { found: u64::from(counts.message_count) + held, ..SourceBacklog::estimate(queue, nodes) };
        backlog.mark.depth = backlog.found;
        backlog.delayed = queue.delayed.map_or(0, |delayed| delayed.count);

        if let Some(mark) = source.with(&name.0, |channel| queue_marks::ask(channel, &name.1))? {
            // Prefer the mark's depth, which includes delayed messages, but only without consumers, since it also
            // includes unacknowledged ones.
            if !mark.has_consumers {
                backlog.found = mark.depth;
            }
            backlog.mark = mark;
            backlog.home.take_if(|_| mark.is_replicated);
        }
        Ok(Some(backlog))
    }

    /// The queue's depth. In Warren it includes unacknowledged messages.
    pub fn depth(&self) -> u64 {
        self.mark.depth
    }

    /// Compares with a `later` reading, or with none if the queue is gone, after the tool has moved `taken` messages.
    /// Enters in the ledger what the source has removed, but not a loss.
    pub fn settle(
        &self,
        name: &Name,
        later: Option<&Self>,
        taken: u64,
        nodes: &Nodes,
        ledger: &mut Ledger,
    ) -> Option<Finding> {
        let untaken = self.found.saturating_sub(taken);
        let marks = later.map(|later| later.mark).filter(|mark| mark.queue.is_some() && self.mark.queue.is_some());
        let is_deleted = later.is_none() || marks.is_some_and(|mark| mark.queue != self.mark.queue);
        let is_purged = marks.is_some_and(|mark| mark.purge.is_some() && mark.purge != self.mark.purge);

        // After a deletion or a purge, none of the queue's current messages belongs to the earlier backlog.
        let kept = later.filter(|_| !is_deleted && !is_purged).map_or(0, SourceBacklog::depth);
        let gone = untaken.saturating_sub(kept);

        let has_restarted = match marks.filter(|_| !is_deleted) {
            Some(mark) => Receipt { before: self.mark, ..Receipt::default() }.spans_restart(&mark),
            None => self.home.as_ref().is_some_and(|home| nodes.has_ended(home)),
        };
        if has_restarted {
            // Count transient messages as lost whatever the depth is, since new publishes can hide their loss.
            let missing = gone.max(self.transient.saturating_sub(taken).min(untaken));
            let line = format!(
                "queue {} lacks {missing} of its {} messages since its node stopped or restarted: unless its consumers \
                 got them, they must be published again",
                show(name),
                self.found
            );
            let cause = if is_deleted { Loss::Deleted } else { Loss::Restarted };
            return (missing > 0).then(|| Finding::Loss(SourceLoss { queue: name.clone(), cause, missing, line }));
        }

        if is_deleted || is_purged {
            ledger.depart(gone, Departure::Other);
            let event = if is_deleted { "was deleted" } else { "was purged" };
            let line = format!("queue {} {event}; it had {gone} unmoved messages when it was last seen", show(name));
            return (gone > 0).then_some(Finding::Notice(line));
        }
        if !self.is_holding {
            self.enter_departures(marks, gone, ledger);
        }
        None
    }

    /// Records why `gone` messages left the source. Warren counts those that expired or were evicted, so the rest were
    /// consumed. For RabbitMQ the cause is unknown.
    fn enter_departures(&self, later: Option<QueueMark>, gone: u64, ledger: &mut Ledger) {
        let Some((old, new)) = self.mark.drops.zip(later.and_then(|mark| mark.drops)) else {
            return ledger.depart(gone, Departure::Other);
        };
        let expired = new.expired.saturating_sub(old.expired).min(gone);
        let evicted = new.evicted.saturating_sub(old.evicted).min(gone - expired);
        ledger.depart(expired, Departure::Expired);
        ledger.depart(evicted, Departure::Evicted);
        ledger.depart(gone - expired - evicted, Departure::Consumed);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use warren_metastore::records::DropCounts;

    use super::*;

    fn nodes(pid: &str) -> Nodes {
        Nodes::of(&[json!({"name": "a", "os_pid": pid, "uptime": 1000})])
    }

    fn backlog(mark: QueueMark) -> SourceBacklog {
        SourceBacklog { found: mark.depth, mark, home: nodes("1").process("a").cloned(), ..SourceBacklog::default() }
    }

    /// The missing messages and the balance's last words, after the tool has taken two.
    fn outcome(before: &SourceBacklog, later: Option<QueueMark>, nodes: &Nodes) -> (u64, String) {
        let mut ledger = Ledger::default();
        let missing = match before.settle(&Name::default(), later.map(backlog).as_ref(), 2, nodes, &mut ledger) {
            Some(Finding::Loss(loss)) => loss.missing,
            Some(Finding::Notice(_)) | None => 0,
        };
        (missing, ledger.to_string().split_once("left behind 0").unwrap().1.replace(" in the source", ""))
    }

    #[test]
    fn what_the_source_removes_is_no_loss() {
        let warren = QueueMark { queue: Some(1), depth: 10, drops: Some(DropCounts::default()), ..Default::default() };
        let later = QueueMark { depth: 1, drops: Some(DropCounts { expired: 3, ..Default::default() }), ..warren };
        let check = |before, later| outcome(&backlog(before), later, &nodes("1"));

        assert_eq!(check(warren, Some(later)), (0, ", removed 4 by consumers, removed 3 by their time to live".into()));
        let purged = QueueMark { purge: Some(1), depth: 50, ..later };
        for later in [Some(purged), Some(QueueMark { queue: Some(2), depth: 50, ..later }), None] {
            assert_eq!(check(warren, later), (0, ", removed 8 by its clients or rules".into()));
        }

        let rabbitmq = |depth| QueueMark { depth, ..QueueMark::default() };
        assert_eq!(check(rabbitmq(10), Some(rabbitmq(1))), (0, ", removed 7 by its clients or rules".into()));
    }

    #[test]
    fn what_goes_with_its_node_is_a_loss() {
        for queue in [Some(1), None] {
            let before = backlog(QueueMark { queue, depth: 10, ..QueueMark::default() });
            let later = |depth| Some(QueueMark { process: 2, depth, ..before.mark });
            let missing = |before, later| outcome(before, later, &nodes("2")).0;

            assert_eq!([later(8), later(1), None].map(|later| missing(&before, later)), [0, 7, 8]);
            assert_eq!(outcome(&before, None, &Nodes::of(&[json!({"name": "a", "running": false})])).0, 8);

            let transient = SourceBacklog { transient: 6, ..before.clone() };
            assert_eq!(missing(&transient, later(50)), 4);
        }
    }
}
