//! How consumers settle deliveries. Unknown consumers and ids are ignored throughout.

use super::consumer::Window;
use super::event::Events;
use super::state::Machine;
use crate::consumer::ConsumerRef;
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

    /// The session has written `count` messages out to a consumer without a prefetch limit. Ignored for others.
    pub fn sent(&mut self, consumer: &ConsumerRef, count: u32) {
        if let Some(consumer) = self.consumers.key_of(consumer).and_then(|key| self.consumers.get_mut(key))
            && let Window::Unsent(unsent) = &mut consumer.window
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
