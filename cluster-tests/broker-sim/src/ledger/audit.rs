//! Checks repeats, marks, order and ownership. That waits for the end of the run, because a cause can come to light
//! after its effect: a consumer may learn of its closed connection when another one already has its messages.

use std::collections::BTreeMap;

use warren_queue_features::GROUPS;

use super::Message;
use super::causes::History;
use super::promises::Ownership;
use super::subscription::Delivery;
use crate::clients::receiver::Settlement;
use crate::health::NEVER;
use crate::node::HOSTS;
use crate::trace::violation;

/// The last new delivery, by publisher, consumer, and group or priority.
type Newest<'a> = BTreeMap<(u64, usize, u64), &'a Delivery>;
/// The deliveries that may still be held, by stage and group.
type Holdings<'a> = BTreeMap<(usize, u64), Vec<&'a Delivery>>;

impl History<'_> {
    pub fn audit(&self) {
        let mut newest = Newest::new();
        let mut holdings = Holdings::new();

        for (index, delivery) in self.entries.deliveries.iter().enumerate() {
            let message = &self.entries.messages[delivery.message as usize];
            let before = message.deliveries.iter().take_while(|other| **other < index);
            let earlier: Vec<&Delivery> = before.map(|other| &self.entries.deliveries[*other]).collect();
            let stage = self.consumer(delivery).stage;
            let by_this_queue = || earlier.iter().filter(|other| self.consumer(other).stage == stage);
            let is_first = by_this_queue().next().is_none();

            if !delivery.redelivered {
                self.check_unmarked(message, delivery, by_this_queue().filter(|other| !other.redelivered).count());
            } else if is_first {
                self.check_mark(message, delivery);
            }
            self.check_repeat(message, delivery, &earlier);
            if stage == 0 && self.ledger.promises.keeps_order && (is_first || !delivery.redelivered) {
                self.check_order(message, delivery, &mut newest);
            }
            self.check_owner(delivery, &mut holdings);
        }
    }

    fn describe(&self, delivery: &Delivery) -> String {
        let consumer = self.consumer(delivery);
        let name = &self.ledger.name;
        let queue = self.queue(consumer.stage);
        let host = HOSTS[consumer.node];
        format!("{name}#{} (from {queue} to c{} on {host} at {} ms)", delivery.message, consumer.id, delivery.at)
    }

    /// Each copy is delivered without the mark once.
    fn check_unmarked(&self, message: &Message, delivery: &Delivery, unmarked_before: usize) {
        let is_new_copy = || match self.consumer(delivery).stage {
            0 => self.may_be_rerouted(message, delivery.at),
            // A requeued message that dies and is redriven is new again. `check_repeat` still applies.
            stage => self.ledger.promises.can_go_back() || self.may_be_copied(message, stage, delivery.at),
        };
        if unmarked_before >= message.copies && !is_new_copy() {
            violation!("{} came for the first time again", self.describe(delivery));
        }
    }

    /// A message that no consumer has seen has the mark only for a cause.
    fn check_mark(&self, message: &Message, delivery: &Delivery) {
        let stage = self.consumer(delivery).stage;
        let has_cause = stage > 0 && self.consumer(delivery).sees_deaths_as_marks
            || self.may_be_returned_unseen(message, stage, delivery.at)
            || self.may_be_copied(message, stage, delivery.at)
            || self.home_was_gone(stage, NEVER, message.sent_at, delivery.at)
            || self.world.placements.mirror_failed_over(self.queue(stage), message.sent_at, delivery.at);
        if !has_cause {
            violation!("{} is marked as redelivered without a cause", self.describe(delivery));
        }
    }

    /// With or without the mark, no queue delivers a copy that a consumer holds or is done with.
    fn check_repeat(&self, message: &Message, delivery: &Delivery, earlier: &[&Delivery]) {
        let stage = self.consumer(delivery).stage;
        let mut furthest = stage;
        let mut remaining = Vec::new();
        for other in earlier {
            let is_rejected = matches!(other.settled, Some((Settlement::Reject, at)) if at <= delivery.at);
            let is_passed_on = is_rejected && self.consumer(other).stage < stage;
            furthest = furthest.max(self.consumer(other).stage);
            let may_be_back = self.may_be_returned(other, delivery.at)
                || delivery.redelivered && self.may_be_unsettled(other, delivery.at);
            if !is_passed_on && !may_be_back {
                remaining.push(*other);
            }
        }

        if let Some(other) = remaining.get(message.copies - 1)
            && !self.may_be_stale(delivery)
            && !self.may_be_copied(message, furthest, delivery.at)
        {
            let again = self.describe(delivery);
            let first = self.describe(other);
            violation!("{again} is repeated without a cause, after {first} with the settlement {:?}", other.settled);
        }
    }

    /// The mark of a restart or a failover is no reason to be late. Only a requeue, a full channel or a new route is.
    fn check_order<'a>(&self, message: &Message, delivery: &'a Delivery, newest: &mut Newest<'a>) {
        let id = delivery.message;
        let messages = &self.ledger.promises.messages;
        let lane = match messages.group(id) {
            Some(group) => group,
            None if messages.delay(id).is_some() => return,
            None => messages.priority(id).map_or(0, u64::from),
        };
        // One that a power loss took may have been sent again, behind later ones that it spared.
        let may_be_late = || self.may_be_returned_unseen(message, 0, delivery.at) || !message.exposures.is_empty();
        if delivery.redelivered && may_be_late() || self.may_be_rerouted(message, delivery.at) {
            return;
        }

        let previous = newest.insert((message.publisher, delivery.consumer, lane), delivery);
        if let Some(previous) = previous.filter(|previous| previous.message > id)
            && !self.may_be_withheld(message, delivery)
        {
            violation!("{} came after #{} of the same publisher", self.describe(delivery), previous.message);
        }
    }

    /// Consumers hold no more messages of a fair group than its concurrency.
    fn check_share<'a>(&self, delivery: &'a Delivery, concurrency: usize, holdings: &mut Holdings<'a>) {
        let held = holdings.entry((self.consumer(delivery).stage, delivery.message % GROUPS)).or_default();
        held.retain(|other| other.settled.is_none_or(|(_, at)| at > delivery.at));
        held.retain(|other| !self.may_be_returned(other, delivery.at));
        if held.len() >= concurrency && !self.may_be_stale(delivery) {
            violation!("{} came while consumers held {} of its group", self.describe(delivery), held.len());
        }
        held.push(delivery);
    }

    /// One consumer at a time holds the messages of a group, or of a queue with a single active consumer.
    fn check_owner<'a>(&self, delivery: &'a Delivery, holdings: &mut Holdings<'a>) {
        let stage = self.consumer(delivery).stage;
        let (group, what) = match self.ledger.promises.stages[stage].ownership {
            Ownership::Message => return,
            Ownership::Share(concurrency) => return self.check_share(delivery, concurrency, holdings),
            Ownership::Group => (delivery.message % GROUPS, "of its group"),
            Ownership::Queue => (0, "as the active consumer"),
        };

        let held = holdings.entry((stage, group)).or_default();
        held.retain(|other| other.settled.is_none_or(|(_, at)| at > delivery.at));
        held.retain(|other| other.consumer == delivery.consumer || !self.may_be_returned(other, delivery.at));
        if let Some(other) = held.iter().find(|other| other.consumer != delivery.consumer)
            && !self.may_be_stale(delivery)
        {
            violation!("{} came while another consumer held {} {what}", self.describe(delivery), self.describe(other));
        }
        held.push(delivery);
    }
}
