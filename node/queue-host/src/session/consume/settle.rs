//! Settles deliveries: acknowledges, requeues or discards them.

use super::consumers::Consumers;
use super::flow::window::SharedWindow;
use super::unacked::{Unacked, UnknownTag};
use crate::queue_rpc::protocol::Settlement;
use crate::session::Session;
use crate::session::driver::table::StreamTable;
use crate::session::report::Reporting;
use crate::stats::Metric;

impl Session {
    /// Deliveries that the client has not settled.
    pub fn unacknowledged(&self) -> usize {
        self.unacked.len()
    }

    /// Settles deliveries; see [`UnackedDeliveries::settle`]. Sent by the next flush, or by a transaction's commit.
    pub fn settle(&mut self, delivery_tag: u64, multiple: bool, settlement: Settlement) -> Result<(), UnknownTag> {
        match &mut self.transaction {
            Some(tx) => {
                self.unacked.settle(delivery_tag, multiple, |tag, delivery| tx.settle(tag, delivery, settlement))
            }
            None => self.settle_now(delivery_tag, multiple, settlement),
        }
    }

    fn settle_now(&mut self, delivery_tag: u64, multiple: bool, settlement: Settlement) -> Result<(), UnknownTag> {
        let settled = self.unacked.settle(delivery_tag, multiple, |_, delivery| {
            settle_one(
                &mut self.driver.streams,
                &mut self.consumers,
                &mut self.window,
                &mut self.reporting,
                delivery,
                settlement,
            );
        });
        self.serve_waiting();
        settled
    }

    /// Requeues every unsettled delivery (`basic.recover`), at once even in a transaction.
    pub fn recover(&mut self, failed: bool) {
        let _ = self.settle_now(0, true, Settlement::Requeue { failed });
    }
}

/// Passes one settlement on to its queue. It takes the session's fields singly, since callers borrow another.
pub(in crate::session) fn settle_one(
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
