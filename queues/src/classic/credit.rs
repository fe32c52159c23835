//! Consumers that grant credit instead of having a prefetch limit.

use super::consumer::DeliveryWindow;
use super::state::Machine;
use crate::consumer::ConsumerKey;
use crate::credit::CreditState;

impl Machine {
    /// Lets a consumer have `credit` messages, counted from the delivery count `seen`. Safe to repeat. The first call,
    /// which belongs between the attach and the next [`advance`](Self::advance), replaces its prefetch limit.
    pub fn grant(&mut self, key: ConsumerKey, credit: u32, seen: u32) {
        let Some(consumer) = self.consumers.get_mut(key) else { return };
        let delivery_count =
            if let DeliveryWindow::Credit { delivery_count, .. } = consumer.window { delivery_count } else { 0 };

        // Deliveries that the consumer had not seen yet use up part of the grant.
        let credit = credit.saturating_add_signed(seen.wrapping_sub(delivery_count) as i32);
        consumer.window = DeliveryWindow::Credit { credit, delivery_count };
        self.consumers.reschedule(key);
    }

    /// Reports on a consumer after the deliveries of a grant. With `drain` it first gives up its unused credit.
    pub fn finish_grant(&mut self, key: ConsumerKey, drain: bool) -> Option<CreditState> {
        let deliverable = self.deliverable();
        let consumer = self.consumers.get_mut(key).filter(|consumer| consumer.attached())?;
        let DeliveryWindow::Credit { credit, delivery_count } = &mut consumer.window else { return None };
        if drain {
            *delivery_count = delivery_count.wrapping_add(std::mem::take(credit));
        }

        let state = CreditState {
            next_msg_id: consumer.held.next_id(),
            delivery_count: *delivery_count,
            credit: *credit,
            available: if consumer.waiting { 0 } else { deliverable },
            active: !consumer.waiting,
        };
        self.consumers.reschedule(key);
        Some(state)
    }
}
