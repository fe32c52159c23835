//! Whether one of the causes that `docs/reference/guarantees.md` lists can have struck a message, at a given node and
//! time.

use super::subscription::{Consumer, Delivery};
use super::{Arrival, Entries, Ledger, Message};
use crate::clients::receiver::Settlement;
use crate::health::{Health, Incident, NEVER};
use crate::interruptions::{job_was_interrupted, shovel_nodes, shovel_reconnected};
use crate::world::World;

/// A consumer notices within this time that the broker has closed its connection.
const NOTICE_MS: u64 = 300;

/// What clients saw, beside what happened to the cluster.
pub(super) struct History<'a> {
    pub world: &'a World,
    pub health: &'a Health,
    pub ledger: &'a Ledger,
    pub entries: &'a Entries,
}

impl History<'_> {
    pub fn consumer(&self, delivery: &Delivery) -> &Consumer {
        &self.entries.consumers[delivery.consumer]
    }

    pub fn queue(&self, stage: usize) -> &str {
        &self.ledger.promises.stages[stage].queue
    }

    /// Whether the stage's queue was unreplicated, and its node was down or had been silent for `timeout_ms`.
    pub fn home_was_gone(&self, stage: usize, timeout_ms: u64, from: u64, to: u64) -> bool {
        let homes = self.world.placements.homes(self.queue(stage), from, to);
        homes.into_iter().any(|home| self.health.was_gone(home, timeout_ms, from, to))
    }

    /// Whether its queue may have taken a consumer's messages back, without the consumer's doing.
    pub fn was_given_up(&self, consumer: &Consumer, from: u64, to: u64) -> bool {
        let plan = &self.world.plan;
        let timeout_ms = plan.consumer_timeout_ms(self.world.placements.was_replicated(self.queue(consumer.stage)));
        // A node in planned maintenance closes its consumers itself.
        (!plan.is_planned && self.health.was_gone(consumer.node, timeout_ms, from, to))
            || self.home_was_gone(consumer.stage, plan.net_ticktime_ms, from, to)
    }

    /// A node that was given up still hands out what it had, until it learns of that.
    pub fn may_be_stale(&self, delivery: &Delivery) -> bool {
        self.was_given_up(self.consumer(delivery), delivery.at, delivery.at)
    }

    /// Whether its queue may have had a delivery back at the time `by`.
    pub fn may_be_returned(&self, delivery: &Delivery, by: u64) -> bool {
        let consumer = self.consumer(delivery);
        // A close undoes a settlement only until the node has read that. The loss of the node does until the queue has
        // it.
        let (read_at, applied_at) = match delivery.settled.filter(|(_, at)| *at <= by) {
            None => (NEVER, NEVER),
            Some((Settlement::Requeue, _)) => return true,
            Some((_, at)) if consumer.lingers => (self.health.completed_by(at), self.health.completed_by(at)),
            Some((_, at)) => (self.health.read_by(consumer.node, at), self.health.completed_by(at)),
        };
        consumer.left_at.is_some_and(|left_at| left_at <= read_at.min(by + NOTICE_MS))
            || self.was_given_up(consumer, delivery.at, applied_at.min(by))
    }

    /// Whether a power loss may have undone a delivery's settlement by the time `by`. An unreplicated queue leaves its
    /// removals to the kernel's next writeback, also with `classic_queue.fsync`.
    pub fn may_be_unsettled(&self, delivery: &Delivery, by: u64) -> bool {
        let Some((_, settled_at)) = delivery.settled.filter(|(_, at)| *at <= by) else { return false };
        let applied_at = self.health.completed_by(settled_at);
        let synced_at = applied_at.checked_next_multiple_of(self.world.plan.writeback_ms).unwrap_or(NEVER);
        let until = synced_at.min(by);

        let homes = self.world.placements.homes(self.queue(self.consumer(delivery).stage), settled_at, until);
        homes.into_iter().any(|home| self.health.had(&[Incident::PowerLoss], Some(home), settled_at, until))
    }

    /// Whether a message may have been sent to a consumer that never saw it, and have come back by the time `by`.
    pub fn may_be_returned_unseen(&self, message: &Message, stage: usize, by: u64) -> bool {
        let mut consumers = self.entries.consumers.iter().filter(|other| other.stage == stage && other.opened_at <= by);
        consumers.any(|consumer| match consumer.left_at.filter(|left_at| *left_at <= by + NOTICE_MS) {
            // Until the takeover, its socket may get messages, and so may those of attempts that saw no CONNACK.
            Some(_) if consumer.lingers => {
                consumer.taken_over_at.is_none_or(|at| self.health.completed_by(at) >= message.sent_at)
            }
            Some(left_at) => self.health.completed_by(left_at) >= message.sent_at,
            None => self.was_given_up(consumer, message.sent_at.max(consumer.opened_at), by),
        })
    }

    /// Whether another consumer's full channel may have given the message back before this delivery.
    pub fn may_be_withheld(&self, message: &Message, delivery: &Delivery) -> bool {
        let stage = self.consumer(delivery).stage;
        self.entries.consumers.iter().enumerate().any(|(index, other)| {
            let was_there = other.opened_at <= delivery.at
                && other.left_at.is_none_or(|left_at| self.health.completed_by(left_at) >= message.sent_at);
            index != delivery.consumer && other.shares_window && other.stage == stage && was_there
        })
    }

    /// Whether the broker may have made a second copy on a message's way into a stage, by the time `by`.
    pub fn may_be_copied(&self, message: &Message, stage: usize, by: u64) -> bool {
        let stages = &self.ledger.promises.stages;
        let by_step = |step: usize| match stages[step].arrival {
            Arrival::Published => self.may_be_rerouted(message, by),
            // The guarantees do not apply before the upgrade. Even then, a sound cluster makes no copies.
            Arrival::AtMostOnce | Arrival::Retried => {
                message.sent_at < self.world.baseline_at() && self.health.was_disturbed(message.sent_at, by)
            }
            Arrival::Shovelled(node) => self.may_be_shovelled_again(step, node, message.sent_at, by),
            Arrival::Moved => stages.iter().any(|stage| job_was_interrupted(&stage.queue, message.sent_at, by)),
        };
        let furthest = if self.ledger.promises.can_go_back() { stages.len() - 1 } else { stage };
        // A restart copies only what passes between queues, and never a client's publish. The guarantees allow that
        // copy after a planned restart too.
        let is_passed_on = stages[furthest].arrival != Arrival::Published;
        let by_restart = |step: usize| is_passed_on && self.home_was_gone(step, NEVER, message.sent_at, by);
        (0..=furthest).any(|step| by_step(step) || by_restart(step))
    }

    /// A shovel is also a consumer, to which its source may deliver again, and a publisher, which resends what a gone
    /// target has not confirmed.
    fn may_be_shovelled_again(&self, target: usize, source_node: Option<usize>, from: u64, to: u64) -> bool {
        let plan = &self.world.plan;
        let source = target - 1;
        let timeout_ms = plan.consumer_timeout_ms(self.world.placements.was_replicated(self.queue(source)));
        let nodes = source_node.map_or_else(|| shovel_nodes(&self.ledger.name, to), |node| vec![node]);

        shovel_reconnected(&self.ledger.name, from, to)
            || nodes.into_iter().any(|node| self.health.was_gone(node, timeout_ms, from, to))
            || (source..=target).any(|stage| self.home_was_gone(stage, plan.net_ticktime_ms, from, to))
    }

    /// A publish that a deleted queue had not confirmed is routed again, though that queue may have delivered it.
    pub fn may_be_rerouted(&self, message: &Message, by: u64) -> bool {
        let resolved_at = message.outcome.map_or(by, |(_, at)| at);
        let mut deletions = self.entries.deletions.iter();
        deletions.any(|(begin, end)| *begin <= resolved_at && self.health.completed_by(*end) >= message.sent_at)
    }
}
