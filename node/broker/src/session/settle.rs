//! Settles deliveries, and applies the prefetch limit that consumers share.

use rustc_hash::FxHashMap;
use slab::Slab;
use warren_proto::ids::GroupId;

use super::Session;
use super::consumer::SessionConsumer;
use super::queue_client::QueueClient;
use super::unacked::{Unacked, UnknownTag};
use super::window::SharedWindow;
use crate::feature_flags::Feature;
use crate::queue::protocol::Settlement;

impl Session {
    /// Deliveries that the client has not answered.
    pub fn unacknowledged(&self) -> usize {
        self.unacked.len()
    }

    /// Answers deliveries; see [`UnackedDeliveries::settle`]. Sent by the next flush, or by a transaction's commit.
    pub fn settle(&mut self, delivery_tag: u64, multiple: bool, settlement: Settlement) -> Result<(), UnknownTag> {
        match &mut self.transaction {
            Some(tx) => self
                .unacked
                .settle(delivery_tag, multiple, |tag, delivery| tx.settlements.push((tag, delivery, settlement))),
            None => self.settle_now(delivery_tag, multiple, settlement),
        }
    }

    fn settle_now(&mut self, delivery_tag: u64, multiple: bool, settlement: Settlement) -> Result<(), UnknownTag> {
        let (clients, dirty, consumers) = (&mut self.clients, &mut self.dirty, &mut self.consumers);
        let window = &mut self.window;
        let settled = self.unacked.settle(delivery_tag, multiple, |_, delivery| {
            settle_one(clients, dirty, consumers, window, delivery, settlement);
        });
        self.serve_waiting();
        settled
    }

    /// Limits the unanswered deliveries of all its consumers of classic queues together; 0 = no limit. Whether the
    /// deprecated feature that this is was permitted: if not, nothing changes.
    pub fn limit_all(&mut self, limit: u16) -> bool {
        if self.broker.feature_flags().permits(Feature::GlobalQos).is_err() {
            return false;
        }
        self.window.set_limit(limit);
        self.serve_waiting();
        self.send();
        true
    }

    /// Asks for what consumers were not given while the session held as much as it may.
    fn serve_waiting(&mut self) {
        let mut room = self.window.room();
        while room > 0 {
            let Some(number) = self.window.next_waiting() else { return };
            let waits = |c: &&mut SessionConsumer| !c.cancelled && c.resync.is_some();
            let Some(consumer) = self.consumers.get_mut(number as usize).filter(waits) else { continue };
            if let Some(leader) = self.clients.get(&consumer.group).and_then(QueueClient::leader) {
                consumer.ask(self.me, leader, &mut self.outbox);
                room -= 1;
            }
        }
    }

    /// Gives every unanswered delivery back to its queue (`basic.recover`), at once even in a transaction.
    pub fn recover(&mut self) {
        let _ = self.settle_now(0, true, Settlement::Requeue { failed: false });
    }
}

pub(super) fn settle_one(
    clients: &mut FxHashMap<GroupId, QueueClient>,
    dirty: &mut Vec<GroupId>,
    consumers: &mut Slab<SessionConsumer>,
    window: &mut SharedWindow,
    delivery: Unacked,
    settlement: Settlement,
) {
    let Some(consumer) = consumers.get_mut(delivery.consumer as usize) else { return };
    consumer.unanswered -= 1;
    if consumer.shares_window {
        window.answered();
    }
    if let Some(client) = clients.get_mut(&delivery.group).filter(|c| !c.gone) {
        client.settle(&consumer.handle, settlement, delivery.msg_id);
        if dirty.last() != Some(&delivery.group) && !dirty.contains(&delivery.group) {
            dirty.push(delivery.group);
        }
    }
    if consumer.cancelled && consumer.unanswered == 0 {
        consumers.remove(delivery.consumer as usize);
    }
}
