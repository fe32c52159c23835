//! Turns deliveries from queues into output for the client, in order and without duplicates.

use std::sync::Arc;

use bytes::Bytes;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, NodeId, Reference};
use warren_raft::defect::Defect;

use super::Consuming;
use super::consumer::{ConsumerHandle, Resync};
use super::flow::credit::CreditEvent;
use super::unacked::Unacked;
use crate::queue_rpc::protocol::{Body, Delivery, QueueRequest, Settlement};
use crate::session::driver::Driver;
use crate::session::report::Reporting;
use crate::session::report::events::is_traced;
use crate::session::report::symptoms::Redelivery;
use crate::stats::Metric;

/// Something that a session has for its client.
#[derive(Debug)]
pub enum Output {
    /// A message for a consumer.
    Deliver(Delivered),
    /// A flow-control event for a consumer that grants credit.
    Credit {
        /// The consumer's tag.
        tag: Bytes,
        /// What happened.
        event: CreditEvent,
    },
    /// A consumer ended because its queue is gone.
    Cancelled {
        /// The consumer's tag.
        tag: Bytes,
    },
    /// A consumer ended because its queue did not answer the attach, or its stream cannot be read.
    Failed {
        /// The consumer's tag.
        tag: Bytes,
        /// What to tell the client.
        reason: String,
    },
    /// The queue has requeued deliveries that stayed unsettled past the consumer timeout, and their consumer has ended.
    TimedOut {
        /// The consumer's tag; `None` if a `basic.get` held the message.
        tag: Option<Bytes>,
        /// The queue.
        queue: Arc<QueueTarget>,
        /// The number of requeued messages.
        count: u64,
    },
}

/// A message for the client.
#[derive(Debug, Clone)]
pub struct Delivered {
    /// The consumer's tag; empty for `basic.get`.
    pub tag: Bytes,
    /// The tag by which the client settles this delivery.
    pub delivery_tag: u64,
    /// Whether it was handed out before.
    pub redelivered: bool,
    /// How often the message was delivered before. Always 0 unless the queue is a quorum queue.
    pub acquired_count: u32,
    /// How many earlier deliveries of the message failed. For a classic queue it is 0 unless the consumer grants
    /// credit.
    pub delivery_count: u32,
    /// The stored container.
    pub container: Bytes,
}

/// The deliveries of one event, which are all for one consumer.
pub(in crate::session) struct DeliveryBatch {
    /// The node to ask for missing deliveries.
    pub leader: NodeId,
    pub messages: Vec<Delivery>,
    /// Whether this batch is the reply to the consumer's request for missed deliveries.
    pub again: bool,
}

impl Consuming {
    /// Uses up a delivery tag.
    pub fn deliver_settled(&mut self) -> u64 {
        self.unacked.deliver(None)
    }

    /// Handles a queue's deliveries to one consumer.
    pub fn deliver(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        group: GroupId,
        handle: ConsumerHandle,
        batch: DeliveryBatch,
        out: &mut Vec<Output>,
    ) {
        let DeliveryBatch { leader, ref messages, again } = batch;
        let Some(number) = self.consumers.subscription(group, &handle.tag) else {
            return self.requeue_unwanted(driver, group, leader, handle, messages, again);
        };

        // Ignore deliveries while an attach or a `Withhold` is unanswered: the reply determines which consumer key and
        // message ids are valid.
        let key = handle.key;
        let consumer = &self.consumers[number as usize];
        if consumer.attaching.is_some() || consumer.withholding.is_some() {
            return;
        }
        if consumer.credit.is_some() && !again && key != consumer.handle.key {
            // These deliveries predate a restart of the queue. They were paused in the inbox, and the reply to the new
            // attach overtook them.
            return;
        }
        if consumer.shares_window && key != consumer.handle.key && key != Reference::default() {
            // A prefetch update reached a queue that had forgotten the consumer, so the queue created a new consumer.
            // Continue under the new key, from message id 0.
            let number = self.replace_consumer(driver, number);
            let consumer = &mut self.consumers[number as usize];
            consumer.handle.key = key;
            consumer.next_msg_id = 0;
            consumer.request_missed(leader, &mut driver.requests);
            return;
        }

        // After a gap, ignore deliveries until the request for missed ones is answered, to keep their order.
        let consumer = &mut self.consumers[number as usize];
        if let Some(resync) = consumer.resync.as_mut().filter(|_| !again) {
            resync.passed_over = true;
            return;
        }

        // An empty answer ends the resync. Without a key, it says that the queue has forgotten the consumer.
        if messages.is_empty() {
            if again && key == Reference::default() {
                self.reattach(driver, number);
            } else if again && consumer.resync.take().is_some_and(|resync| resync.passed_over) {
                consumer.request_missed(leader, &mut driver.requests);
            } else if again && let Some(credit) = &mut consumer.credit {
                credit.nothing_missed(leader, &mut consumer.next_msg_id);
                self.advance_credit(number, out);
            }
            return;
        }

        consumer.handle.key = key;
        self.deliver_in_order(driver, reporting, number, batch, out);
    }

    /// Gives the client the messages that are next for a consumer, up to the first that has to be asked for again.
    fn deliver_in_order(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        number: u32,
        batch: DeliveryBatch,
        out: &mut Vec<Output>,
    ) {
        let DeliveryBatch { leader, messages, again } = batch;
        let consumer = &mut self.consumers[number as usize];
        let group = consumer.group;
        let session = driver.id();
        let Some(stream) = driver.streams.get_mut(&group) else { return };
        if consumer.feed.is_none() {
            stream.heard_from(leader);
        }

        let traced = is_traced(driver.router.metadata(), stream.target());
        let mut sent = 0;
        let mut delivered = 0;
        let mut redelivered = 0;
        let mut is_cut_short = false;
        out.reserve(messages.len());
        for message in messages {
            // Skip a duplicate. A follower and the leader may both have sent the delivery.
            if message.msg_id < consumer.next_msg_id {
                continue;
            }
            // A gap in the ids means that deliveries were lost, so ask for them. In the reply to such a request, a gap
            // only means that the consumer no longer holds those messages.
            if message.msg_id > consumer.next_msg_id && !again {
                consumer.request_missed(leader, &mut driver.requests);
                break;
            }
            if matches!(message.body, Body::Unreadable) {
                // This node cannot read the body, so the session asks the leader for the message. If this is the
                // leader's answer, it asks at each tick until the log is repaired.
                consumer.next_msg_id = message.msg_id;
                if again {
                    consumer.resync = Some(Resync::new(None));
                } else {
                    consumer.request_missed(leader, &mut driver.requests);
                }
                is_cut_short = true;
                break;
            }
            if consumer.shares_window && self.window.is_full() {
                // Stop here, and request this message again once the window has room. `share_window` may return the
                // message to its queue before then.
                consumer.resync = Some(Resync { awaits_room: true, ..Resync::new(Some(leader)) });
                self.window.wait(number);
                is_cut_short = true;
                break;
            }

            consumer.next_msg_id = message.msg_id + 1;
            sent += 1;
            let Body::Here(container) = message.body else {
                // The message was settled elsewhere meanwhile, so there is no body to deliver.
                continue;
            };
            delivered += 1;
            let is_redelivery = message.acquired_count > 0
                || super::moved::was_delivered_elsewhere(&container, message.delivery_count, &stream.target().name);
            redelivered += u64::from(is_redelivery);
            if traced {
                reporting.trace_delivery(driver.router.metadata(), stream.target(), &container, is_redelivery);
            }

            let delivery_tag = if consumer.no_ack {
                stream.settle(consumer.handle.key, Settlement::Ack, message.msg_id);
                self.unacked.deliver(None)
            } else {
                consumer.unsettled += 1;
                if consumer.shares_window {
                    self.window.taken();
                }
                let delivery = Unacked { group, consumer: number, msg_id: message.msg_id };
                if let acquired_count @ 1.. = message.acquired_count {
                    let tag = &consumer.tag[..];
                    let again = Redelivery { delivery, acquired_count, container: &container, session, tag };
                    reporting.symptoms.redelivered(&driver.router.stats, again, self.unacked.len());
                }
                self.unacked.deliver(Some(delivery))
            };

            if let Some(event) = consumer.credit.as_mut().and_then(|credit| credit.delivered()) {
                out.push(Output::Credit { tag: consumer.tag.clone(), event });
            }
            out.push(Output::Deliver(Delivered {
                tag: consumer.tag.clone(),
                delivery_tag,
                redelivered: is_redelivery && !Defect::UnmarkedRedelivery.is_injected(),
                acquired_count: counted(stream.target().kind, message.acquired_count),
                delivery_count: match consumer.credit {
                    Some(_) => message.delivery_count,
                    None => counted(stream.target().kind, message.delivery_count),
                },
                container,
            }));
        }

        let metric = if consumer.presettled { Metric::DeliverNoAck } else { Metric::Deliver };
        reporting.count(stream.target(), metric, delivered);
        reporting.count(stream.target(), Metric::Redeliver, redelivered);

        // Ask for more deliveries in the way that this consumer needs: through its feed, a `Sent` report or new credit.
        if let Some(feed) = &consumer.feed {
            feed.taken(consumer.next_msg_id);
        }
        if again && sent > 0 && !is_cut_short {
            // An answer is limited in size, so the session keeps asking until it gets an empty one.
            consumer.request_missed(leader, &mut driver.requests);
        }
        if consumer.reports_sent {
            consumer.unreported += sent;
            self.report_sent(driver, number);
        }
        self.advance_credit(number, out);
    }

    /// Requeues deliveries to a consumer that has ended, except those that its client has already seen.
    fn requeue_unwanted(
        &mut self,
        driver: &mut Driver,
        group: GroupId,
        leader: NodeId,
        handle: ConsumerHandle,
        messages: &[Delivery],
        again: bool,
    ) {
        let Some(stream) = driver.streams.get_mut(&group) else { return };
        let Some(last) = messages.last() else { return };

        let number = self.consumers.of(group).find_map(|(number, c)| (c.handle == handle).then_some(number));
        let next = number.map(|number| {
            let consumer = &mut self.consumers[number];
            let next = consumer.next_msg_id;
            consumer.next_msg_id = next.max(last.msg_id + 1);
            next
        });
        for message in messages.iter().filter(|m| next.is_none_or(|next| m.msg_id >= next)) {
            stream.settle(handle.key, Settlement::Requeue { failed: false }, message.msg_id);
        }

        if again {
            driver.requests.redeliver(leader, group, handle.tag, last.msg_id + 1);
        } else if !stream.is_cancelling(&handle.tag) {
            // A late copy of the attach may have subscribed the consumer again after its cancel.
            stream.command(QueueRequest::Cancel { tag: handle.tag });
        }
    }
}

/// Returns `count` for a quorum queue and otherwise 0, because only quorum queues show delivery counts to clients.
pub(in crate::session) fn counted(kind: QueueKind, count: u32) -> u32 {
    match kind {
        QueueKind::Quorum => count,
        QueueKind::Classic | QueueKind::MqttQos0 | QueueKind::Stream => 0,
    }
}
