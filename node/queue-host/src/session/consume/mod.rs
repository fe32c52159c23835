//! Consumers: how they start and end, their deliveries, and the client's settlements.

pub(super) mod consumer;
mod consumers;
pub(super) mod deliver;
pub(super) mod feed;
pub(super) mod flow;
mod get;
mod moved;
mod release;
mod resync;
mod settle;
mod streams;
mod subscribe;
pub mod unacked;

use std::time::Duration;

use warren_memory::budget::Budget;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::table::{TableRef, ValueRef};

use self::consumers::Consumers;
use self::flow::overdraft::Overdraft;
use self::flow::window::SharedWindow;
use self::unacked::UnackedDeliveries;
use super::Output;
use super::driver::Driver;
use super::driver::table::StreamTable;
use super::ordered::OrderedStream;
use super::report::Reporting;
use crate::queue_rpc::protocol::QueueReply;

/// The part of a session that follows each delivery to its settlement.
///
/// Invariant: the consumers count exactly the deliveries that are unacknowledged or wait for a commit, and each
/// consumer's queue has a stream that can carry their settlements.
pub(super) struct Consuming {
    unacked: UnackedDeliveries,
    overdraft: Overdraft,
    consumers: Consumers,
    window: SharedWindow,
    /// Consumers whose queues may be due for credit.
    credit_due: Vec<u32>,
    /// Makes the tags of subscriptions and gets unique at their queues, and numbers the requests to withhold.
    last_tag: u64,
    /// The part of the connection's held time by which the consumers' timeouts have been postponed.
    input_held: Duration,
}

impl Consuming {
    pub fn new(budget: &Budget) -> Self {
        Consuming {
            unacked: UnackedDeliveries::default(),
            overdraft: Overdraft::new(budget),
            consumers: Consumers::default(),
            window: SharedWindow::default(),
            credit_due: Vec::new(),
            last_tag: 1,
            input_held: Duration::ZERO,
        }
    }

    pub fn consumers(&self) -> &Consumers {
        &self.consumers
    }

    /// Completes the withholding, attach or credit request that a reply answers.
    pub fn handle_reply(
        &mut self,
        driver: &mut Driver,
        group: GroupId,
        correlation: u64,
        leader: NodeId,
        reply: &QueueReply,
        out: &mut Vec<Output>,
    ) {
        self.on_withhold_reply(driver, group, correlation, leader, reply);
        self.on_attach_reply(driver, group, correlation, leader, reply, out);
        self.credit_replied(driver, group, correlation, leader, reply, out);
        self.claim_replied(group, correlation, reply, out);
    }

    /// Ends the consumers of a deleted queue.
    pub fn queue_gone(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        group: GroupId,
        out: &mut Vec<Output>,
    ) {
        self.consumers.cancel_of(group, |tag| out.push(Output::Cancelled { tag }));
        self.forget_gone(driver, reporting, group);
    }

    fn forget_all_gone(&mut self, driver: &mut Driver, reporting: &mut Reporting) {
        for group in driver.streams.select(OrderedStream::is_closed) {
            self.forget_gone(driver, reporting, group);
        }
    }

    /// Forgets a queue that is gone, unless the client still has deliveries of it: a channel may outlive any number of
    /// queues.
    fn forget_gone(&mut self, driver: &mut Driver, reporting: &mut Reporting, group: GroupId) {
        if self.consumers.of(group).any(|(_, consumer)| consumer.unsettled > 0) {
            return;
        }
        self.consumers.remove_of(group);
        reporting.forget(group);
        driver.remove_stream(group);
    }

    /// Forgets all consumers and deliveries. The queues requeue the deliveries when they learn that the session has
    /// ended.
    pub fn close(&mut self) {
        self.consumers = Consumers::default();
        self.unacked = UnackedDeliveries::default();
    }

    /// `uncommitted` counts the settlements that a transaction holds.
    pub fn check_invariants(&self, streams: &StreamTable, uncommitted: usize) {
        self.consumers.check_invariants();
        self.unacked.check_invariants();

        let mut unsettled = 0;
        let mut in_window = 0;
        for (_, consumer) in self.consumers.iter() {
            assert!(streams.get(&consumer.group).is_some(), "a consumer's queue has no stream");
            unsettled += consumer.unsettled;
            in_window += if consumer.shares_window { consumer.unsettled } else { 0 };
        }
        assert_eq!(unsettled, self.unacked.len() + uncommitted, "the consumers miscount their deliveries");
        self.window.check_invariants(in_window);
    }
}

fn has_single_active_consumer(queue: &QueueTarget) -> bool {
    TableRef::new(&queue.record().arguments).get("x-single-active-consumer") == Some(ValueRef::Bool(true))
}
