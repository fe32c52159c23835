//! Consumers that grant credit.

use std::sync::Arc;

use bytes::Bytes;
use warren_env::time::Instant;
use warren_error::Unavailable;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, NodeId};
use warren_queues::MsgIds;

use super::credit::{Credit, CreditEvent, CreditGrant};
use super::stall::{StallTimer, UNREACHED_TIMEOUT_MS};
use crate::queue_rpc::protocol::{Modification, QueueReply, QueueRequest, Settlement};
use crate::queue_rpc::router::QUEUE_TIMEOUT;
use crate::session::consume::consumer::{ConsumerSpec, SessionConsumer};
use crate::session::consume::deliver::Output;
use crate::session::consume::settle::forget;
use crate::session::consume::{Consuming, has_single_active_consumer};
use crate::session::driver::Driver;
use crate::session::ordered::OrderedStream;
use crate::session::report::Reporting;

impl Consuming {
    /// Adds a consumer whose queue holds at most `batch` credit at a time. The next flush attaches it.
    pub fn subscribe_with_credit(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        target: &Arc<QueueTarget>,
        mut spec: ConsumerSpec,
        batch: u32,
    ) {
        let mut credit = Credit::new(batch, has_single_active_consumer(target));
        if target.kind == QueueKind::Classic && spec.timeout_ms.is_none() && !spec.no_ack {
            spec.timeout_ms = Some(UNREACHED_TIMEOUT_MS);
            credit.stall_timer = Some(StallTimer::default());
        }
        self.subscribe_in_background(driver, reporting, target, spec, Some(Box::new(credit)));
    }

    pub fn grant(&mut self, tag: &[u8], grant: CreditGrant) {
        if let Some(number) = self.consumers.number_of(tag) {
            if let Some(feed) = &self.consumers[number as usize].feed {
                return feed.grant(grant);
            }
            self.update_credit(number, |credit| credit.grant(grant));
        }
    }

    /// Forgets a consumer together with its deliveries, and has its queue do the same.
    pub fn remove_consumer(&mut self, driver: &mut Driver, reporting: &mut Reporting, tag: &[u8]) {
        if let Some(number) = self.consumers.unsubscribe(tag) {
            let consumer = &self.consumers[number as usize];
            driver.command(consumer.group, QueueRequest::Remove { tag: consumer.handle.tag.clone() });
        }

        self.unacked.retain(|_, delivery| {
            let Some(consumer) = self.consumers.get(delivery.consumer as usize) else { return false };
            if consumer.tag == tag && consumer.shares_window {
                self.window.settled();
            }
            consumer.tag != tag
        });
        self.consumers.remove_if(|consumer| consumer.tag == tag);
        self.forget_all_gone(driver, reporting);
    }

    /// Settles deliveries with annotations.
    pub fn modify(&mut self, driver: &mut Driver, delivery_tags: &[u64], modification: &Modification) {
        let mut taken = Vec::new();
        for tag in delivery_tags {
            let _ = self.unacked.settle(*tag, false, |_, delivery| taken.push(delivery));
        }

        // One command for each consumer. The sort is stable, so the client's order stays within each.
        taken.sort_by_key(|delivery| delivery.consumer);
        for run in taken.chunk_by(|a, b| a.consumer == b.consumer) {
            let Some(consumer) = self.consumers.get(run[0].consumer as usize) else { continue };
            let key = consumer.handle.key;
            let ids = run.iter().map(|delivery| delivery.msg_id).collect();
            let modification = Box::new(modification.clone());
            driver.command(run[0].group, QueueRequest::Modify { key, ids, modification });
            run.iter().for_each(|delivery| forget(&mut self.consumers, &mut self.window, *delivery));
        }
    }

    /// Ends the consumers whose queues have not answered their attach within `QUEUE_TIMEOUT`.
    pub fn expire_attaches(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let mut overdue = Vec::new();
        for (_, consumer) in self.consumers.iter_mut().filter(|(_, consumer)| !consumer.cancelled) {
            let Some(since) = consumer.credit.as_mut().and_then(|credit| credit.attaching_since.as_mut()) else {
                continue;
            };
            let Some(target) = driver.streams.get(&consumer.group).map(OrderedStream::target) else { continue };
            if driver.router.is_paused(target) {
                *since = now;
            } else if now >= *since + QUEUE_TIMEOUT && !driver.router.waits_for_home(target, *since) {
                let error = Unavailable::NoLeader { queue: target.name.to_string(), vhost: target.vhost.to_string() };
                overdue.push((consumer.tag.clone(), error.to_string()));
            }
        }

        for (tag, reason) in overdue {
            // Remove the consumer at the queue too, because the queue may still apply the attach.
            self.remove_consumer(driver, reporting, &tag);
            out.push(Output::Failed { tag, reason });
        }
    }

    /// Changes a consumer's credit, and lists the consumer for the next flush.
    fn update_credit<T>(&mut self, number: u32, change: impl FnOnce(&mut Credit) -> T) -> Option<T> {
        let result = change(self.consumers.get_mut(number as usize)?.credit.as_mut()?);
        if self.credit_due.last() != Some(&number) {
            self.credit_due.push(number);
        }
        Some(result)
    }

    /// Sends the credit requests that are due.
    pub fn request_credit(&mut self, driver: &mut Driver) {
        for at in 0..self.credit_due.len() {
            let number = self.credit_due[at] as usize;
            if let Some(consumer) = self.consumers.get_mut(number).filter(|c| c.attaching.is_none() && !c.cancelled)
                && let (Some(credit), group) = (&mut consumer.credit, consumer.group)
                && !(credit.only_tops_up(consumer.next_msg_id)
                    && self.overdraft.holds_back(number as u32, consumer.unsettled))
                && let Some(request) = credit.next_request(consumer.handle.key, consumer.next_msg_id)
                && let Some(correlation) = driver.command(group, request)
                && let Some(credit) = &mut self.consumers[number].credit
            {
                credit.sent(correlation);
            }
        }
        self.credit_due.clear();
    }

    /// Discards the credit requests that are due, so that a closing session asks for no more deliveries.
    pub fn drop_credit_requests(&mut self) {
        self.credit_due.clear();
    }

    /// After deliveries or a reply: reports what has completed, and has the next flush top up the queue's credit.
    pub(in crate::session::consume) fn advance_credit(&mut self, number: u32, out: &mut Vec<Output>) {
        let next_msg_id = self.consumers[number as usize].next_msg_id;
        if let Some(event) = self.update_credit(number, |credit| credit.complete(next_msg_id)).flatten() {
            out.push(Output::Credit { tag: self.consumers[number as usize].tag.clone(), event });
        }
    }

    /// Completes the credit request that this reply answers, if there is one.
    pub(in crate::session::consume) fn credit_replied(
        &mut self,
        driver: &mut Driver,
        group: GroupId,
        correlation: u64,
        leader: NodeId,
        reply: &QueueReply,
        out: &mut Vec<Output>,
    ) {
        let awaits =
            |c: &SessionConsumer| !c.cancelled && c.credit.as_ref().is_some_and(|credit| credit.awaits(correlation));
        let Some(number) = self.consumers.of(group).find_map(|(n, c)| awaits(c).then_some(n as u32)) else { return };
        let QueueReply::Credited(state) = reply else { return self.reattach(driver, number) };
        self.update_credit(number, |credit| credit.replied(*state, leader));
        self.advance_credit(number, out);
    }

    pub fn activity_changed(&mut self, group: GroupId, tag: &Bytes) {
        if let Some(number) = self.consumers.subscription(group, tag) {
            self.update_credit(number, Credit::refresh);
        }
    }

    /// Asks for deliveries that used credit and never arrived. No later one would reveal the gap.
    pub fn ask_for_credited(&mut self, driver: &mut Driver, now: Instant) {
        for (_, consumer) in self.consumers.iter_mut().filter(|(_, c)| !c.cancelled && c.resync.is_none()) {
            if consumer.credit.as_ref().is_some_and(|credit| credit.misses_deliveries(now))
                && let Some(leader) = driver.streams.get(&consumer.group).and_then(|stream| stream.leader())
            {
                consumer.request_missed(leader, &mut driver.requests);
            }
        }
    }

    /// A quorum queue took back overdue deliveries, and pauses the consumer until each is settled.
    pub(in crate::session::consume) fn credited_timed_out(
        &mut self,
        driver: &mut Driver,
        number: u32,
        ids: &MsgIds,
        out: &mut Vec<Output>,
    ) {
        let mut unseen: std::collections::BTreeSet<u64> =
            ids.runs().iter().flat_map(|run| run.start..run.start + run.count).collect();
        let mut delivery_tags = Vec::new();
        self.unacked.retain(|tag, delivery| {
            delivery_tags.extend((delivery.consumer == number && unseen.remove(&delivery.msg_id)).then_some(tag));
            true
        });

        let consumer = &self.consumers[number as usize];
        out.push(Output::Credit { tag: consumer.tag.clone(), event: CreditEvent::Released { delivery_tags } });

        // The client cannot settle what never reached it, so the session does.
        if !unseen.is_empty() {
            let key = consumer.handle.key;
            let settlement = Settlement::Requeue { failed: false };
            driver.command(consumer.group, QueueRequest::Settle { key, settlement, ids: unseen.into_iter().collect() });
        }
    }
}
