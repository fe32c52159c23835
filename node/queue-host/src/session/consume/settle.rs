//! Settles deliveries: acknowledges, requeues or discards them.

use warren_proto::ids::GroupId;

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

    /// Like [`Self::settle`], but leaves the settlements with a transaction. Their consumers go on counting them.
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

    /// Makes deliveries unacknowledged again after a rollback.
    pub fn restore(&mut self, deliveries: impl Iterator<Item = (u64, Unacked)>) {
        deliveries.for_each(|(tag, delivery)| self.unacked.restore(tag, delivery));
    }
}

/// Passes one settlement on to its queue. It takes the fields singly, since callers borrow another.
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
    consumer.unsettled -= 1;
    if consumer.shares_window {
        window.settled();
    }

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

    if consumer.cancelled && consumer.unsettled == 0 {
        consumers.remove(delivery.consumer as usize);
    }
}
