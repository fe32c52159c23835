//! Starts, cancels and reattaches consumers.

use std::sync::Arc;

use bytes::Bytes;
use warren_error::{BrokerError, Refusal, Unsupported, no_queue};
use warren_memory::budget::Budget;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, NodeId, Reference};
use warren_queues::{MsgIds, Run};

use super::consumer::{ConsumerHandle, ConsumerSpec, SessionConsumer};
use super::deliver::Output;
use super::flow::credit::{Credit, CreditEvent};
use super::{Consuming, has_single_active_consumer};
use crate::capabilities::Capabilities;
use crate::queue_rpc::protocol::{QueueReply, QueueRequest, Settlement};
use crate::session::driver::Driver;
use crate::session::report::Reporting;
use crate::session::unexpected;

impl Consuming {
    /// Fails if the queue's type, the shared window or the memory budget does not allow this consumer.
    pub fn check_consumer(
        &self,
        budget: &Budget,
        target: &QueueTarget,
        spec: &ConsumerSpec,
    ) -> Result<(), BrokerError> {
        if spec.exclusive && target.kind == QueueKind::Stream {
            return Err(warren_error::not_for_streams("exclusive consumers", &target.vhost, &target.name));
        }

        let shares_window = Capabilities::of(target.kind).global_qos;
        if self.window.limit() > 0 && !shares_window {
            return Err(
                Unsupported::GlobalQos { queue: target.name.to_string(), vhost: target.vhost.to_string() }.into()
            );
        }

        budget.check_room_beyond_allowance("a consumer", self.consumers.len())?;
        if usize::from(self.window.cap(spec.prefetch)) > super::flow::overdraft::RESERVE && !spec.no_ack {
            // Check the budget now: the queue assigns the whole prefetch at once, and the session cannot hold those
            // deliveries back later.
            budget.check_room("a consumer with so large a prefetch")?;
        }
        Ok(())
    }

    /// Adds a consumer and waits until its queue has it. One that the queue refuses is removed again.
    pub async fn subscribe(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        target: &Arc<QueueTarget>,
        spec: ConsumerSpec,
    ) -> Result<(), BrokerError> {
        let tag = spec.tag.clone();
        let (number, request) = self.add_consumer(driver, reporting, target, spec, None);
        let mut reply = driver.call(target, &[], request.clone()).await;
        if matches!(reply, Ok((_, QueueReply::ExclusiveUse))) {
            // The other consumer may belong to this client's former connection.
            driver.router.await_closes().await;
            reply = driver.call(target, &[], request).await;
        }

        let failure = match reply {
            Ok((leader, QueueReply::Attached { key, .. })) => {
                // The session must know which node to ask if it misses the first delivery.
                if let Some(stream) = driver.streams.get_mut(&target.group) {
                    stream.heard_from(leader);
                }
                // Take only the key, and leave `next_msg_id` at 0. The reply may answer a repeated attach, and
                // deliveries made since the first attach are still waiting in the connection's event channel.
                self.consumers[number as usize].handle.key = key;
                return Ok(());
            }
            Ok((_, QueueReply::ExclusiveUse)) => BrokerError::from(Refusal::ExclusiveUse {
                queue: target.name.to_string(),
                vhost: target.vhost.to_string(),
            }),
            Ok((_, QueueReply::NotFound)) => no_queue(&target.vhost, &target.name),
            Ok((_, other)) => unexpected(&other),
            Err(error) => error,
        };

        self.consumers.unsubscribe(&tag);
        self.consumers.remove(number as usize);
        Err(failure)
    }

    /// Adds a consumer whose attach travels in the queue's ordered stream, which resends it until the queue replies.
    pub fn subscribe_in_background(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        target: &Arc<QueueTarget>,
        spec: ConsumerSpec,
        credit: Option<Box<Credit>>,
    ) {
        let (number, request) = self.add_consumer(driver, reporting, target, spec, credit);
        self.consumers[number as usize].attaching = driver.command(target.group, request);
    }

    /// Registers a consumer. Returns its number and the request that attaches it.
    ///
    /// The caller must flush first, so that the attach follows all earlier operations and a reused tag is reported as a
    /// new consumer.
    pub(super) fn add_consumer(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        target: &Arc<QueueTarget>,
        spec: ConsumerSpec,
        credit: Option<Box<Credit>>,
    ) -> (u32, QueueRequest) {
        let credited = credit.is_some();
        let prefetch = self.window.cap(spec.prefetch);
        let reports_sent = match target.kind {
            QueueKind::Classic | QueueKind::MqttQos0 => prefetch == 0 && !spec.no_ack && !credited,
            QueueKind::Quorum | QueueKind::Stream => false,
        };

        reporting.note_consumer(driver.router.metadata(), target, &spec);

        let tag = self.unique_tag(&spec.tag);
        let request = QueueRequest::Attach {
            tag: tag.clone(),
            no_ack: spec.no_ack,
            exclusive: spec.exclusive,
            credited,
            prefetch: u32::from(prefetch),
            priority: spec.priority,
            arguments: spec.arguments,
            user: spec.user,
            // With `no_ack` a delivery counts as acknowledged once it is sent, so it must never time out.
            timeout_ms: if spec.no_ack { Some(u64::MAX) } else { spec.timeout_ms },
            default_timeout_ms: driver.router.settings.consumer_timeout_ms,
        };

        let number = self.consumers.subscribe(SessionConsumer {
            group: target.group,
            tag: spec.tag.clone(),
            handle: ConsumerHandle { tag, key: Reference::default() },
            no_ack: spec.no_ack && !credited,
            presettled: spec.no_ack,
            reports_sent,
            unreported: 0,
            unsettled: 0,
            advance: Default::default(),
            next_msg_id: 0,
            resync: None,
            cancelling: false,
            cancelled: false,
            prefetch: spec.prefetch,
            shares_window: Capabilities::of(target.kind).global_qos && !credited,
            is_withheld: false,
            withholding: None,
            attach: Some(Box::new(request.clone())),
            attaching: None,
            credit,
            feed: None,
        });
        driver.stream_to(target);
        (number, request)
    }

    /// A new tag by which a queue is to know the client's consumer.
    pub(super) fn unique_tag(&mut self, client_tag: &[u8]) -> Bytes {
        self.last_tag += 1;
        Bytes::from([client_tag, &b"\0"[..], self.last_tag.to_string().as_bytes()].concat())
    }

    /// Adds a consumer's cancel to the next flush, and returns its queue. `None` for an unknown tag.
    pub fn cancel(&mut self, driver: &mut Driver, tag: &[u8]) -> Option<GroupId> {
        let number = self.consumers.number_of(tag)?;
        let consumer = &mut self.consumers[number as usize];
        consumer.cancelling = true;
        let group = consumer.group;
        let tag = consumer.handle.tag.clone();
        driver.command(group, QueueRequest::Cancel { tag });
        Some(group)
    }

    /// Has the queue remove a single active consumer whose client holds nothing. Unlike a cancel, that requeues the
    /// deliveries on their way before the next consumer gets later messages.
    pub fn remove_if_settled(&self, driver: &mut Driver, tag: &[u8]) {
        let Some(consumer) = self.consumers.number_of(tag).map(|number| &self.consumers[number as usize]) else {
            return;
        };
        let queue = driver.streams.get(&consumer.group).map(|stream| stream.target());
        if consumer.unsettled == 0 && queue.is_some_and(|queue| has_single_active_consumer(queue)) {
            driver.command(consumer.group, QueueRequest::Remove { tag: consumer.handle.tag.clone() });
        }
    }

    /// Ends a subscription, and requeues what has not reached the client.
    pub fn cancelled(&mut self, driver: &mut Driver, tag: &[u8]) {
        let Some(number) = self.consumers.unsubscribe(tag) else { return };
        if self.window.limit() > 0 {
            // Return the deliveries that the shared window held back first, or the requeue below would mark them as
            // redelivered.
            self.withhold(driver, number);
        }
        let consumer = &self.consumers[number as usize];

        // Deliveries may still be on their way, so the run covers every id from the next expected one on.
        let mut ids = MsgIds::new();
        ids.push_run(Run { start: consumer.next_msg_id, count: u64::MAX - consumer.next_msg_id });
        let settlement = Settlement::Requeue { failed: false };
        driver.command(consumer.group, QueueRequest::Settle { key: consumer.handle.key, settlement, ids });

        self.consumers.retire(number);
        self.serve_waiting(driver);
    }

    /// Reattaches a consumer that its queue has forgotten: the queue restarted, or considered the session lost.
    pub(super) fn reattach(&mut self, driver: &mut Driver, number: u32) {
        let consumer = &self.consumers[number as usize];
        let Some(mut attach) = consumer.attach.clone().filter(|_| !consumer.cancelling) else { return };

        // A stalled consumer must not become the single active one ahead of any other.
        if consumer.credit.as_ref().is_some_and(|credit| credit.is_paused() && credit.is_single_active())
            && let QueueRequest::Attach { priority, .. } = &mut *attach
        {
            *priority = i32::MIN;
        }

        let Some(correlation) = driver.command(consumer.group, *attach) else { return };
        let number = self.replace_consumer(driver, number);
        self.consumers[number as usize].attaching = Some(correlation);
    }

    /// [Replaces](super::consumers::Consumers::replace) a consumer, and reports any deliveries to its queue that were
    /// sent to the client but not yet reported.
    pub(super) fn replace_consumer(&mut self, driver: &mut Driver, number: u32) -> u32 {
        let number = self.consumers.replace(number);
        self.report_sent(driver, number);
        number
    }

    /// Completes the attach that this reply answers, if there is one. A consumer that the queue refuses ends.
    pub(super) fn on_attach_reply(
        &mut self,
        driver: &mut Driver,
        group: GroupId,
        correlation: u64,
        leader: NodeId,
        reply: &QueueReply,
        out: &mut Vec<Output>,
    ) {
        let waits = |c: &SessionConsumer| c.attaching == Some(correlation) && !c.cancelled;
        let Some((mut number, _)) = self.consumers.of(group).find(|(_, c)| waits(c)) else { return };

        // A withheld consumer resumes under its old number. If its queue has forgotten it meanwhile, the deliveries
        // that the client still holds have to stay with the old key.
        let consumer = &self.consumers[number];
        let is_known = matches!(reply, QueueReply::Attached { key, .. } if *key == consumer.handle.key);
        if !is_known && consumer.unsettled > 0 {
            number = self.replace_consumer(driver, number as u32) as usize;
        }
        let consumer = &mut self.consumers[number];
        consumer.attaching = None;

        let QueueReply::Attached { key, .. } = reply else {
            let consumer = self.consumers.remove(number);
            self.consumers.unsubscribe(&consumer.tag);
            out.push(match (reply, consumer.credit) {
                (QueueReply::ExclusiveUse, Some(_)) => Output::Credit { tag: consumer.tag, event: CreditEvent::Locked },
                _ => Output::Cancelled { tag: consumer.tag },
            });
            return;
        };

        // A new key is a new consumer to the queue, which numbers its deliveries from 0.
        if consumer.handle.key != *key {
            consumer.handle.key = *key;
            consumer.next_msg_id = 0;
            consumer.withholding = None;
        }
        if let Some(credit) = &mut consumer.credit {
            credit.attached();
            consumer.resync = None;
            out.push(Output::Credit { tag: consumer.tag.clone(), event: CreditEvent::Attached });
            return self.advance_credit(number as u32, out);
        }

        // Ask again for the deliveries that arrived before this reply, which were ignored.
        consumer.request_missed(leader, &mut driver.requests);
    }

    /// Handles deliveries that the queue has requeued after the consumer timeout. Returns the tag of the consumer if
    /// the session has to cancel it. Only a consumer that grants credit to a quorum queue survives this. Late
    /// settlements have no effect on the messages.
    pub fn on_consumer_timeout(
        &mut self,
        driver: &mut Driver,
        group: GroupId,
        handle: ConsumerHandle,
        ids: &MsgIds,
        dequeue: bool,
        out: &mut Vec<Output>,
    ) -> Option<Bytes> {
        let stream = driver.streams.get_mut(&group)?;
        let count = ids.runs().iter().map(|run| run.count).sum();
        let queue = Arc::clone(stream.target());
        if dequeue {
            out.push(Output::TimedOut { tag: None, queue, count });
            return None;
        }

        // Ignore the event if the consumer has already ended, as it has when a new leader repeats the event.
        let number = self.consumers.subscription(group, &handle.tag)?;
        match queue.kind {
            QueueKind::Quorum if self.consumers[number as usize].credit.is_some() => {
                self.credited_timed_out(driver, number, ids, out);
                return None;
            }
            QueueKind::Quorum | QueueKind::Classic | QueueKind::MqttQos0 | QueueKind::Stream => {}
        }

        let tag = self.consumers[number as usize].tag.clone();
        out.push(Output::TimedOut { tag: Some(tag.clone()), queue, count });
        Some(tag)
    }
}
