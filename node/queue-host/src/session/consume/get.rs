//! Fetches single messages (`basic.get`).

use std::sync::Arc;

use bytes::Bytes;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, Reference};

use super::consumer::{ConsumerHandle, SessionConsumer};
use super::deliver::{Delivered, counted};
use super::unacked::Unacked;
use crate::error::{BrokerError, Failure, Lock, no_queue, not_for_streams};
use crate::queue_rpc::protocol::{Body, Delivery, QueueReply, QueueRequest, Settlement};
use crate::session::barrier::MAX_REPEATED_ACKS;
use crate::session::report::events::is_traced;
use crate::session::report::symptoms::Redelivery;
use crate::session::{Session, unexpected};
use crate::stats::Metric;

impl Session {
    /// Takes one message (`basic.get`), and returns it with the number of messages that are still ready.
    #[warren_env::boxed]
    pub async fn get(
        &mut self,
        target: &Arc<QueueTarget>,
        no_ack: bool,
    ) -> Result<Option<(Delivered, u64)>, BrokerError> {
        if target.kind == QueueKind::Stream {
            return Err(not_for_streams("basic.get", &target.vhost, &target.name));
        }
        if !no_ack {
            let budget = self.driver.router.sessions().budget();
            budget.check_room_beyond_allowance("an unacknowledged message", self.consumers.len())?;
        }

        self.flush();
        let (tag, key, message, ready) = loop {
            self.last_tag += 1;
            // A tag of its own for each get, so that asking again after a leader change gives the same message.
            let tag = Bytes::from(format!("\0get-{}", self.last_tag));
            let default_timeout_ms = self.driver.router.settings.consumer_timeout_ms;
            let request = QueueRequest::Dequeue { tag: tag.clone(), default_timeout_ms };
            match self.dequeue(target, request).await? {
                // The message was corrupt, and the queue has dropped it.
                QueueReply::Got { message: Delivery { body: Body::Gone, .. }, .. } => continue,
                QueueReply::Got { key, message, ready } => break (tag, key, message, ready),
                QueueReply::NotFound => return Err(no_queue(&target.vhost, &target.name)),
                QueueReply::Empty => {
                    self.reporting.count(target, Metric::GetEmpty, 1);
                    self.flush_counts();
                    return Ok(None);
                }
                QueueReply::SingleActive => {
                    return Err(Lock::SingleActiveConsumer {
                        queue: target.name.to_string(),
                        vhost: target.vhost.to_string(),
                    }
                    .into());
                }
                other => return Err(unexpected(&other)),
            }
        };
        let Body::Here(container) = message.body else {
            return Err(Failure::UnreadableMessage.into());
        };

        let stream = self.driver.stream_to(target);
        if no_ack {
            // The queue must hold the message until its reply has arrived, or a lost reply would lose it.
            stream.settle(key, Settlement::Ack, message.msg_id);
        }

        // The message is held by a consumer that is already cancelled, so settling the message removes the consumer.
        let delivery = (!no_ack).then(|| {
            let consumer = self.consumers.insert(SessionConsumer {
                group: target.group,
                tag: Bytes::new(),
                handle: ConsumerHandle { tag, key },
                no_ack: false,
                presettled: false,
                reports_sent: false,
                unreported: 0,
                unsettled: 1,
                next_msg_id: message.msg_id + 1,
                resync: None,
                cancelling: false,
                cancelled: true,
                prefetch: 0,
                shares_window: false,
                is_withheld: false,
                withholding: None,
                attach: None,
                attaching: None,
                credit: None,
                feed: None,
            });
            Unacked { group: target.group, consumer: consumer as u32, msg_id: message.msg_id }
        });

        if let (Some(delivery), acquired_count @ 1..) = (delivery, message.acquired_count) {
            let again =
                Redelivery { delivery, acquired_count, container: &container, session: self.driver.id(), tag: &[] };
            self.reporting.symptoms.redelivered(&self.driver.router.stats, again, self.unacked.len());
        }

        let metric = if no_ack { Metric::GetNoAck } else { Metric::Get };
        self.reporting.count(target, metric, 1);
        self.reporting.count(target, Metric::Redeliver, (message.acquired_count > 0).into());
        self.flush_counts();
        if is_traced(self.driver.router.metadata(), target) {
            self.reporting.trace_delivery(
                self.driver.router.metadata(),
                target,
                &container,
                message.acquired_count > 0,
            );
        }

        let delivered = Delivered {
            tag: Bytes::new(),
            delivery_tag: self.unacked.deliver(delivery),
            redelivered: message.acquired_count > 0,
            acquired_count: counted(target.kind, message.acquired_count),
            delivery_count: counted(target.kind, message.delivery_count),
            container,
        };
        Ok(Some((delivered, ready)))
    }

    /// Asks a queue for a message. If this future is dropped, the queue may still hand one out. The session keeps a
    /// stream to it then, so that the queue hears of the session's end and takes the message back.
    async fn dequeue(&mut self, target: &Arc<QueueTarget>, request: QueueRequest) -> Result<QueueReply, BrokerError> {
        let is_new = self.driver.streams.get(&target.group).is_none();
        // The get does not wait for replies to recent acknowledgements. It repeats them, so that it cannot overtake one
        // that was lost.
        let acks = self.driver.stream_to(target).repeat_acks(MAX_REPEATED_ACKS);
        let outcome = self.driver.call(target, &acks, request).await;
        if is_new {
            self.driver.streams.remove(&target.group);
        }
        outcome.map(|(_, reply)| reply)
    }

    /// Requeues the message of a reply to `basic.get` that came late or twice, unless the client holds it.
    pub(in crate::session) fn requeue_late_get(&mut self, group: GroupId, key: Reference, message: &Delivery) {
        let has_it = self.consumers.of(group).any(|(_, c)| c.handle.key == key);
        let Some(stream) = self.driver.streams.get_mut(&group).filter(|_| !has_it) else { return };
        stream.settle(key, Settlement::Requeue { failed: false }, message.msg_id);
    }
}
