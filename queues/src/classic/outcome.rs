//! How consumers settle deliveries. Unknown consumers and ids are ignored throughout.

use super::consumer::DeliveryWindow;
use super::event::Events;
use super::state::Machine;
use crate::consumer::{ConsumerKey, ConsumerRef};
use crate::msg_ids::MsgIds;
use crate::quorum::DeadReason;

#[derive(Clone, Copy)]
enum Settlement {
    Acknowledged,
    Requeued { failed: bool },
    Rejected { failed: bool },
}

impl Machine {
    /// Messages were acknowledged or, where the client does not acknowledge, written out.
    pub fn acknowledge(&mut self, consumer: &ConsumerRef, ids: &MsgIds, fx: &mut Events) {
        self.settle(consumer, ids, Settlement::Acknowledged, fx);
    }

    /// Messages return to their original positions; `failed` counts a failed delivery.
    pub fn requeue(&mut self, consumer: &ConsumerRef, ids: &MsgIds, failed: bool, fx: &mut Events) {
        self.settle(consumer, ids, Settlement::Requeued { failed }, fx);
    }

    /// Messages are dead-lettered; `failed` counts a failed delivery.
    pub fn reject(&mut self, consumer: &ConsumerRef, ids: &MsgIds, failed: bool, fx: &mut Events) {
        self.settle(consumer, ids, Settlement::Rejected { failed }, fx);
    }

    /// Takes back a consumer's deliveries from the id `from` on, which its client has not seen. They return to their
    /// positions unmarked, and the consumer gets nothing until it attaches again.
    ///
    /// Returns the id that its next delivery has, or `None` for an unknown consumer. A call whose `serial` is not above
    /// that of the last one is a repeat: it changes nothing, since the client may have seen later deliveries by now.
    pub fn withhold(&mut self, key: ConsumerKey, from: u64, serial: u64, fx: &mut Events) -> Option<u64> {
        let consumer = self.consumers.get_mut(key)?;
        let next_msg_id = consumer.held.next_id();
        if !consumer.withholding.begin(serial, next_msg_id) {
            return Some(consumer.withholding.next_msg_id());
        }

        consumer.held.take_run(from, u64::MAX, |held| self.messages.put_back(held.entry));
        self.consumers.reschedule(key);
        self.forget_if_finished(key, fx);
        Some(next_msg_id)
    }

    /// The session has written `count` messages out to a consumer without a prefetch limit. Ignored for others.
    pub fn sent(&mut self, consumer: &ConsumerRef, count: u32) {
        if let Some(consumer) = self.consumers.key_of(consumer).and_then(|key| self.consumers.get_mut(key))
            && let DeliveryWindow::Unsent(unsent) = &mut consumer.window
        {
            *unsent = unsent.saturating_sub(count);
            let key = consumer.common.key;
            self.consumers.reschedule(key);
        }
    }

    /// Removes messages whose content is lost from the consumers that hold them, since no client will settle them.
    pub fn forget(&mut self, positions: &[u64], fx: &mut Events) {
        let mut lost = Vec::new();
        for consumer in self.consumers.iter() {
            let held = consumer.held.iter().filter(|(_, held)| positions.contains(&held.entry.position));
            lost.extend(held.map(|(msg_id, _)| (consumer.common.key, msg_id)));
        }
        for (key, msg_id) in lost {
            self.acknowledge(&key.into(), &msg_id.into(), fx);
        }
    }

    fn settle(&mut self, consumer: &ConsumerRef, ids: &MsgIds, settlement: Settlement, fx: &mut Events) {
        let Some(consumer) = self.consumers.key_of(consumer).and_then(|key| self.consumers.get_mut(key)) else {
            return;
        };

        for run in ids.runs() {
            consumer.held.take_run(run.start, run.count, |mut held| match settlement {
                Settlement::Acknowledged => {
                    self.messages.release(&held.entry);
                    self.departures.remove(held.entry.position);
                }
                Settlement::Requeued { failed } => self.messages.requeue(held.entry, failed),
                Settlement::Rejected { failed } => {
                    self.messages.release(&held.entry);
                    held.entry.delivery_count = held.entry.delivery_count.saturating_add(u32::from(failed));
                    self.departures.dead_letter(&self.config, DeadReason::Rejected, held.entry, fx);
                }
            });
        }

        let key = consumer.common.key;
        self.consumers.reschedule(key);
        self.forget_if_finished(key, fx);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{consumer, plain};
    use super::super::{ConsumerTimeout, Entry, Response};
    use super::*;

    fn attach(machine: &mut Machine, tag: &str) -> ConsumerKey {
        let fx = &mut Events::new();
        let Response::Attached { key, .. } =
            machine.attach(0, &plain(&consumer(1, tag), 3), ConsumerTimeout::default(), fx)
        else {
            panic!("not attached")
        };
        machine.advance(0, fx);
        machine.check_invariants().unwrap();
        key
    }

    fn held(machine: &Machine, key: ConsumerKey) -> Vec<(u64, bool)> {
        machine.held(&key.into(), 0).map(|held| (held.entry.position, held.entry.redelivered)).collect()
    }

    #[test]
    fn withheld_messages_keep_their_place_unmarked_and_a_repeat_takes_no_more() {
        let machine = &mut Machine::new(0, 0);
        let fx = &mut Events::new();
        for position in 0..6 {
            machine.messages.enqueue(Entry { position, expires_at_ms: Entry::NEVER, ..Entry::default() });
        }

        let busy = attach(machine, "busy");
        assert_eq!(machine.withhold(busy, 1, 7, fx), Some(3));
        let idle = attach(machine, "idle");
        assert_eq!(held(machine, busy), [(0, false)]);
        assert_eq!(held(machine, idle), [(1, false), (2, false), (3, false)]);

        assert_eq!(attach(machine, "busy"), busy);
        assert_eq!(machine.withhold(busy, 1, 7, fx), Some(3));
        assert_eq!(held(machine, busy), [(0, false), (4, false), (5, false)]);
    }
}
