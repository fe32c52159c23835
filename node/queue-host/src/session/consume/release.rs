//! Gives back the deliveries of a client that has left, while its session lives on for publishes that are held.
//!
//! A queue activates the next single active consumer as soon as the active one is cancelled. Messages that are requeued
//! after the cancel would reach that successor behind later ones, so the queue has to do both in one command.

use bytes::Bytes;
use rustc_hash::{FxHashMap, FxHashSet};
use warren_proto::ids::GroupId;

use super::{Consuming, has_single_active_consumer};
use crate::queue_rpc::protocol::QueueRequest;
use crate::session::driver::Driver;
use crate::session::report::Reporting;

impl Consuming {
    /// See [`release_consumers`](crate::session::Session::release_consumers).
    pub fn release(&mut self, driver: &mut Driver, reporting: &mut Reporting, last_kept: u64) {
        let mut staying = FxHashSet::default();
        for (group, kept) in self.kept_by_queue(last_kept) {
            let Some(stream) = driver.streams.get(&group) else { continue };
            if kept == 0 && !stream.pending().has_messages() {
                leave_queue(driver, group);
            } else if has_single_active_consumer(stream.target()) {
                staying.insert(group);
            }
        }

        // A consumer without acknowledgements never stays, because its further deliveries would be lost.
        let stays = |number: u32| {
            let consumer = &self.consumers[number as usize];
            staying.contains(&consumer.group) && !consumer.presettled
        };
        let tags: Vec<Bytes> =
            self.consumers.tags().filter(|(_, number)| !stays(*number)).map(|(tag, _)| tag.clone()).collect();

        // Cancel first, or a queue would give the requeued messages to the same consumers. Then requeue what the client
        // has seen before what was still on its way. The queues that the session has left ignore these commands.
        for tag in &tags {
            self.cancel(driver, tag);
        }
        self.requeue_if(driver, reporting, |tag, group| tag > last_kept && !staying.contains(&group));
        for tag in &tags {
            self.cancelled(driver, tag);
        }
    }

    /// For each queue that requeues, how many deliveries have a tag up to `last_kept` or wait for a commit.
    fn kept_by_queue(&mut self, last_kept: u64) -> FxHashMap<GroupId, usize> {
        let mut kept = FxHashMap::<GroupId, usize>::default();
        for (_, consumer) in self.consumers.iter().filter(|(_, consumer)| consumer.feed.is_none()) {
            *kept.entry(consumer.group).or_default() += consumer.unsettled;
        }
        self.unacked.retain(|tag, delivery| {
            if tag > last_kept {
                kept.entry(delivery.group).and_modify(|count| *count = count.saturating_sub(1));
            }
            true
        });
        kept
    }
}

/// Ends the session at a queue that has answered all its publishes, just as a close would.
fn leave_queue(driver: &mut Driver, group: GroupId) {
    // The queue forgets the session's sequence numbers too, so the held publishes need another identity.
    let session = driver.id();
    if driver.streams.get(&group).is_some_and(|stream| stream.enqueuer() == session) {
        driver.renew_enqueuer(group);
    }
    driver.command(group, QueueRequest::SessionGone { session });
}
