//! Settles deliveries: acknowledges, requeues or discards them.

use warren_proto::ids::{GroupId, Reference};

use super::Consuming;
use super::consumers::Consumers;
use super::flow::window::SharedWindow;
use super::unacked::{Unacked, UnknownTag};
use crate::queue_rpc::protocol::Settlement;
use crate::session::driver::Driver;
use crate::session::driver::table::StreamTable;
use crate::session::report::Reporting;
use crate::session::transaction::Transaction;
use crate::stats::Metric;

impl Consuming {
    pub fn unacknowledged(&self) -> usize {
        self.unacked.len()
    }

    /// Settles one delivery, or with `multiple` all up to it. The next flush tells their queues.
    pub fn settle(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        delivery_tag: u64,
        multiple: bool,
        settlement: Settlement,
    ) -> Result<(), UnknownTag> {
        let settled = self.unacked.settle(delivery_tag, multiple, |_, delivery| {
            settle_one(&mut driver.streams, &mut self.consumers, &mut self.window, reporting, delivery, settlement);
        });
        self.serve_waiting(driver);
        settled
    }

    /// Requeues the unsettled deliveries that `selects` picks by their tag and queue, each as a failed delivery.
    pub(super) fn requeue_if(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        selects: impl Fn(u64, GroupId) -> bool,
    ) {
        let requeue = Settlement::Requeue { failed: true };
        self.unacked.retain(|tag, delivery| {
            let is_selected = selects(tag, delivery.group);
            if is_selected {
                settle_one(&mut driver.streams, &mut self.consumers, &mut self.window, reporting, *delivery, requeue);
            }
            !is_selected
        });
    }

    /// Like [`Self::settle`], but leaves the settlements with a transaction. The deliveries count as unsettled until
    /// the commit.
    pub fn defer_settlement(
        &mut self,
        tx: &mut Transaction,
        delivery_tag: u64,
        multiple: bool,
        settlement: Settlement,
    ) -> Result<(), UnknownTag> {
        self.unacked.settle(delivery_tag, multiple, |tag, delivery| tx.settle(tag, delivery, settlement))
    }

    /// Passes a transaction's settlements on, and returns their queues.
    pub fn commit(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        settlements: Vec<(u64, Unacked, Settlement)>,
    ) -> Vec<GroupId> {
        let mut queues = Vec::new();
        for (_, delivery, settlement) in settlements {
            settle_one(&mut driver.streams, &mut self.consumers, &mut self.window, reporting, delivery, settlement);
            queues.push(delivery.group);
        }

        queues.sort_unstable();
        queues.dedup();
        self.serve_waiting(driver);
        queues
    }

    /// The queue of an unsettled delivery.
    pub fn queue_of(&mut self, delivery_tag: u64) -> Option<GroupId> {
        self.unacked.queue_of(delivery_tag)
    }

    /// The key by which a delivery's queue knows its consumer.
    pub fn key_of(&self, delivery: Unacked) -> Option<Reference> {
        self.consumers.get(delivery.consumer as usize).map(|consumer| consumer.handle.key)
    }

    /// Takes the deliveries with these tags for an atomic commit. Takes none if one of them is not unsettled.
    pub fn take_all(&mut self, settlements: &[(u64, Settlement)]) -> Option<Vec<(u64, Unacked, Settlement)>> {
        let mut taken = Vec::with_capacity(settlements.len());
        for &(tag, settlement) in settlements {
            if self.unacked.settle(tag, false, |tag, delivery| taken.push((tag, delivery, settlement))).is_err() {
                self.restore(taken.into_iter().map(|(tag, delivery, _)| (tag, delivery)));
                return None;
            }
        }
        Some(taken)
    }

    /// Forgets the deliveries whose settlements an atomic commit takes to their queue.
    pub fn forget_committed(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        settlements: &[(u64, Unacked, Settlement)],
    ) {
        for &(_, delivery, settlement) in settlements {
            reporting.symptoms.settled(delivery, settlement);
            forget(&mut self.consumers, &mut self.window, delivery);
        }
        self.serve_waiting(driver);
    }

    /// Makes deliveries unacknowledged again after a rollback.
    pub fn restore(&mut self, deliveries: impl Iterator<Item = (u64, Unacked)>) {
        deliveries.for_each(|(tag, delivery)| self.unacked.restore(tag, delivery));
    }
}

/// Passes one settlement on to its queue. This is not a method of `Consuming`, because it is called while the field
/// `unacked` is borrowed.
fn settle_one(
    streams: &mut StreamTable,
    consumers: &mut Consumers,
    window: &mut SharedWindow,
    reporting: &mut Reporting,
    delivery: Unacked,
    settlement: Settlement,
) {
    reporting.symptoms.settled(delivery, settlement);
    let Some(consumer) = consumers.get_mut(delivery.consumer as usize) else { return };

    // A stream queue keeps its messages, so settling one only makes room for the next.
    let acknowledged = !consumer.presettled && settlement == Settlement::Ack;
    if let Some(feed) = &consumer.feed {
        feed.settled();
        if acknowledged && let Some(stream) = streams.get(&delivery.group) {
            reporting.count(stream.target(), Metric::Ack, 1);
        }
    } else if let Some(stream) = streams.get_mut(&delivery.group).filter(|stream| !stream.is_closed()) {
        stream.settle(consumer.handle.key, settlement, delivery.msg_id);
        if acknowledged {
            reporting.count(stream.target(), Metric::Ack, 1);
        }
    }

    forget(consumers, window, delivery);
}

/// Stops counting a delivery as unsettled. A cancelled consumer goes with its last delivery.
#[inline]
pub(super) fn forget(consumers: &mut Consumers, window: &mut SharedWindow, delivery: Unacked) {
    if let Some(timer) = consumers.stall_timer(delivery.consumer) {
        timer.settled();
    }

    let Some(consumer) = consumers.get_mut(delivery.consumer as usize) else { return };
    consumer.unsettled -= 1;
    if consumer.shares_window {
        window.settled();
    }
    if consumer.cancelled && consumer.unsettled == 0 {
        consumers.remove(delivery.consumer as usize);
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::session::fixtures::{GROUP, budget, consumer, spool_owner, stream};

    /// One consumer with the delivery tags 1 and 2.
    fn with_two_deliveries() -> (Consuming, StreamTable) {
        let mut streams = StreamTable::default();
        stream(&mut streams);
        let mut consuming = Consuming::new(&budget());
        let number = consuming.consumers.subscribe(consumer("a", 2));
        for msg_id in 0..2 {
            consuming.unacked.deliver(Some(Unacked { group: GROUP, consumer: number, msg_id }));
        }
        (consuming, streams)
    }

    #[test]
    fn a_cancelled_consumer_goes_with_its_last_delivery() {
        let (mut consuming, mut streams) = with_two_deliveries();
        consuming.consumers.cancel_of(GROUP, drop);

        for (tag, left) in [(2, 1), (1, 0)] {
            let Consuming { unacked, consumers, window, .. } = &mut consuming;
            let ack = |_, delivery| {
                settle_one(&mut streams, consumers, window, &mut Reporting::default(), delivery, Settlement::Ack);
            };
            unacked.settle(tag, false, ack).unwrap();
            assert_eq!(consumers.len(), left);
            consuming.check_invariants(&streams, 0);
        }
    }

    #[test]
    fn a_rollback_lets_deliveries_be_settled_again() {
        let (mut consuming, streams) = with_two_deliveries();
        let mut tx = Transaction::new(spool_owner(), 0, 0);
        assert_eq!(consuming.defer_settlement(&mut tx, 2, true, Settlement::Ack), Ok(()));
        assert_eq!(consuming.defer_settlement(&mut tx, 1, false, Settlement::Ack), Err(UnknownTag(1)));
        consuming.check_invariants(&streams, 2);

        consuming.restore(tx.rollback());
        assert_eq!(consuming.defer_settlement(&mut tx, 1, false, Settlement::Ack), Ok(()));
        consuming.check_invariants(&streams, 1);
    }
}
