//! Bounds the unacknowledged deliveries of consumers that set no limit of their own.
//!
//! Such a consumer gets more when the session tells its queue what was sent, or renews its credit. While the node's
//! budget for unacknowledged deliveries is spent, the session sends neither reports nor credit for consumers that hold
//! many deliveries, until they settle some.

use warren_memory::budget::Budget;
use warren_raft::meter::Charge;

use crate::queue_rpc::protocol::QueueRequest;
use crate::session::consume::Consuming;
use crate::session::driver::Driver;

/// What an unacknowledged delivery costs in its session and its queue, with the spare room of their buffers.
const UNACKNOWLEDGED_BYTES: usize = 128;
/// The number of unsettled deliveries that a consumer may hold even when the budget is spent. A quorum queue gives this
/// many to a consumer without a prefetch limit.
pub(in crate::session) const RESERVE: usize = 2000;

pub(in crate::session) struct Overdraft {
    charge: Charge,
    /// The consumers whose credit or report of sent deliveries is being withheld from their queues.
    waiting: Vec<u32>,
    is_logged: bool,
}

impl Overdraft {
    pub fn new(budget: &Budget) -> Self {
        Overdraft { charge: budget.unacknowledged.charge(0), waiting: Vec::new(), is_logged: false }
    }

    /// Whether consumer `number`, which has `unsettled` deliveries, must wait before it gets more. A waiting consumer
    /// is checked again at every flush.
    pub fn holds_back(&mut self, number: u32, unsettled: usize) -> bool {
        if unsettled < RESERVE || !self.charge.is_spent() {
            return false;
        }

        if !self.waiting.contains(&number) {
            self.waiting.push(number);
        }
        if !std::mem::replace(&mut self.is_logged, true) {
            tracing::warn!(
                unsettled,
                "no memory for more unacknowledged deliveries: a consumer waits until it settles some"
            );
        }
        true
    }
}

impl Consuming {
    /// Charges the unacknowledged deliveries to the budget, and resumes the consumers that no longer have to wait.
    /// `uncommitted` is the number of deliveries whose settlements wait in a transaction.
    pub fn review_overdraft(&mut self, driver: &mut Driver, uncommitted: usize) {
        let bytes = (self.unacked.len() + uncommitted) * UNACKNOWLEDGED_BYTES;
        if bytes != self.overdraft.charge.bytes() {
            self.overdraft.charge.set(bytes);
        }

        for number in std::mem::take(&mut self.overdraft.waiting) {
            match self.consumers.get(number as usize).map(|consumer| consumer.credit.is_some()) {
                Some(true) => self.credit_due.push(number),
                Some(false) => self.report_sent(driver, number),
                None => {}
            }
        }
    }

    /// Tells the queue of a consumer without a prefetch limit how many deliveries were sent, unless it has to wait.
    pub(in crate::session::consume) fn report_sent(&mut self, driver: &mut Driver, number: u32) {
        let consumer = &mut self.consumers[number as usize];
        if consumer.unreported > 0 && !self.overdraft.holds_back(number, consumer.unsettled) {
            let key = consumer.handle.key;
            let count = std::mem::take(&mut consumer.unreported);
            let group = consumer.group;
            driver.command(group, QueueRequest::Sent { key, count });
        }
    }
}
