//! The ways in which `docs/reference/guarantees.md` lets a confirmed message go. Each is judged for one message, node
//! and moment, and any other loss fails a run.

use super::causes::History;
use super::subscription::Delivery;
use super::{Arrival, Exposure, Message, Rejection};
use crate::clients::receiver::Settlement;
use crate::health::{Incident, NEVER, RECONNECT_MS};
use crate::system::now;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// It was in an unreplicated queue, on the disk that was lost.
    Disk,
    /// It was in an unreplicated queue, and had not reached the disk when that lost power. The plan must have turned
    /// `classic_queue.fsync` off.
    Unsynced,
    /// It was dead-lettered with a written `at-most-once`, to an unreplicated queue whose node was gone, and a drop was
    /// counted just then.
    TargetGone,
    /// It has a TTL of its own, in a queue without a dead-letter exchange.
    Expired,
    /// Its queue was deleted or purged, in a call that had not ended when it was sent.
    Deletion,
    /// That call had not reached its publisher's node, which was cut off together with the queue.
    CutOff,
    /// It was back in its queue when that was deleted: the node of its consumer or of the unreplicated queue was gone
    /// before its rejection had taken effect.
    RejectionLost,
    /// The same, because its rejection had not reached the disk when the unreplicated queue's node lost power.
    RejectionUnsynced,
    /// Its source was deleted before `khepri_db` was enabled, from which on the guarantees apply.
    BeforeUpgrade,
}

impl History<'_> {
    /// What explains that message `id` has not been consumed.
    pub fn excuse(&self, id: u64, message: &Message) -> Option<Loss> {
        let promises = &self.ledger.promises;
        // What befalls a source explains nothing once a later queue has delivered the message.
        let rejection = message.rejection.filter(|_| message.deliveries.is_empty());
        let applies = |loss: &Loss| match loss {
            Loss::TargetGone | Loss::CutOff if self.world.plan.is_planned => false,
            Loss::Disk | Loss::Unsynced => {
                message.exposures.iter().any(|exposure| exposure.loss == *loss && self.was_only_copy(message, exposure))
            }
            Loss::TargetGone => self.met_gone_target(message),
            Loss::Expired => promises.messages.ttl(id).is_some_and(|ttl| now() >= message.sent_at + ttl as u64),
            Loss::Deletion => self.entries.deletions.iter().any(|(_, end)| *end >= message.sent_at),
            Loss::CutOff => self.missed_deletion(message),
            Loss::RejectionLost => rejection.is_some_and(|rejection| self.was_taken_back(message, rejection)),
            Loss::RejectionUnsynced => rejection.is_some_and(|rejection| self.was_unsynced(rejection)),
            Loss::BeforeUpgrade => rejection.is_some() && message.sent_at < self.world.baseline_at(),
        };
        promises.removals.iter().copied().chain([Loss::Disk, Loss::Unsynced, Loss::TargetGone]).find(applies)
    }

    fn was_taken_back(&self, message: &Message, Rejection { node, deleted_at, .. }: Rejection) -> bool {
        let plan = &self.world.plan;
        let timeout_ms = plan.consumer_timeout_ms(self.world.placements.was_replicated(self.queue(0)));
        let became_gone = |node, timeout_ms| self.health.became_gone(node, timeout_ms, message.sent_at, deleted_at);
        let homes = self.world.placements.homes(self.queue(0), message.sent_at, deleted_at);
        became_gone(node, timeout_ms) || homes.into_iter().any(|home| became_gone(home, plan.net_ticktime_ms))
    }

    fn was_unsynced(&self, Rejection { rejected_at, deleted_at, .. }: Rejection) -> bool {
        let plan = &self.world.plan;
        let synced_at = (deleted_at + 1).next_multiple_of(plan.writeback_ms);
        let lost_power = |home: usize| self.health.had(&[Incident::PowerLoss], Some(home), rejected_at, synced_at);
        plan.turns_fsync_off
            && self.world.placements.homes(self.queue(0), rejected_at, deleted_at).into_iter().any(lost_power)
    }

    /// Its last delivery by the furthest stage that it is known to have reached.
    fn furthest_delivery(&self, message: &Message) -> Option<&Delivery> {
        let deliveries = message.deliveries.iter().map(|index| &self.entries.deliveries[*index]);
        deliveries.max_by_key(|delivery| self.consumer(delivery).stage)
    }

    /// A file also holds messages that have moved on, and a power loss may spare what was not synced.
    fn was_only_copy(&self, message: &Message, exposure: &Exposure) -> bool {
        let stages = &self.ledger.promises.stages;
        let can_go_back = self.ledger.promises.can_go_back();
        let seen_by = self.furthest_delivery(message).map(|delivery| self.consumer(delivery)).filter(|_| !can_go_back);
        if seen_by.is_some_and(|consumer| consumer.opened_at > exposure.at) {
            return false;
        }

        let ahead = &stages[seen_by.map_or(0, |consumer| consumer.stage)..];
        ahead
            .iter()
            .any(|stage| self.world.placements.homes(&stage.queue, message.sent_at, now()).contains(&exposure.node))
    }

    /// Follows the message from where it was last seen, with the span of time in which it must have left each queue.
    fn met_gone_target(&self, message: &Message) -> bool {
        let stages = &self.ledger.promises.stages;
        let leaves_by = |stage: usize, arrived_by: u64| {
            stages[stage]
                .longest_stay_ms
                .map_or(NEVER, |stay| self.health.completed_by(arrived_by.saturating_add(stay)))
        };

        let seen = self.furthest_delivery(message);
        let source = seen.map_or(0, |delivery| self.consumer(delivery).stage);
        let from = seen.filter(|delivery| !self.may_be_stale(delivery)).map_or(message.sent_at, |delivery| delivery.at);
        let confirmed_at = message.outcome.map_or(NEVER, |(_, at)| at);
        let mut until = match seen.filter(|seen| !self.may_be_returned(seen, now())).and_then(|seen| seen.settled) {
            Some((Settlement::Reject, at)) => self.health.completed_by(at),
            _ if seen.is_none() && message.rejection.is_some() => self.health.completed_by(confirmed_at),
            _ => leaves_by(source, confirmed_at),
        };

        for (target, stage) in stages.iter().enumerate().skip(source + 1) {
            let is_droppable = stage.arrival == Arrival::AtMostOnce;
            if is_droppable && self.was_dropped_for(target, from, until) {
                return true;
            }
            until = leaves_by(target, until);
        }
        false
    }

    /// Whether a node counted a drop in the time `from..=until`, at a moment when the target's only node was gone.
    fn was_dropped_for(&self, target: usize, from: u64, until: u64) -> bool {
        let is_explained = |&(begin, end): &(u64, u64)| {
            begin <= until && end >= from && self.home_was_gone(target, self.world.plan.net_ticktime_ms, begin, end)
        };
        self.world.nodes.iter().any(|node| node.borrow().drops.iter().any(is_explained))
    }

    fn missed_deletion(&self, message: &Message) -> bool {
        // A node that knows no queue of the name must not confirm the message while it is cut off.
        let Some((node, group @ Some(_))) = message.route else { return false };
        if self.world.group_at(node, self.queue(0)) == group {
            return false;
        }

        let confirmed_at = message.outcome.map_or(message.sent_at, |(_, at)| at);
        let was_cut_off = |from: u64, to: u64| {
            self.health.had(&[Incident::BadLink], Some(node), from.saturating_sub(RECONNECT_MS), to)
        };

        was_cut_off(message.sent_at, confirmed_at)
            && self.entries.deletions.iter().any(|(begin, end)| {
                *begin <= confirmed_at && was_cut_off(*begin, *end) && self.health.completed_by(*end) >= message.sent_at
            })
    }
}
