//! Fetches single messages (`basic.get`).

use std::sync::Arc;

use bytes::Bytes;
use warren_error::{BrokerError, Failure, Lock, no_queue};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, Reference};

use super::Consuming;
use super::consumer::{ConsumerHandle, SessionConsumer};
use super::deliver::{Delivered, counted};
use super::unacked::Unacked;
use crate::queue_rpc::protocol::{Body, Delivery, QueueReply, QueueRequest, Settlement};
use crate::session::barrier::MAX_REPEATED_ACKS;
use crate::session::driver::Driver;
use crate::session::report::Reporting;
use crate::session::report::symptoms::Redelivery;
use crate::session::unexpected;

impl Consuming {
    /// Takes one message from a queue, and returns it with the number of messages that are still ready.
    pub async fn get(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        target: &Arc<QueueTarget>,
        no_ack: bool,
    ) -> Result<Option<(Delivered, u64)>, BrokerError> {
        let (tag, key, message, ready) = loop {
            self.last_tag += 1;
            // A tag of its own for each get, so that asking again after a leader change gives the same message.
            let tag = Bytes::from(format!("\0get-{}", self.last_tag));
            let default_timeout_ms = driver.router.settings.consumer_timeout_ms;
            let request = QueueRequest::Dequeue { tag: tag.clone(), default_timeout_ms };
            match dequeue(driver, target, request).await? {
                // The message was corrupt, and the queue has dropped it.
                QueueReply::Got { message: Delivery { body: Body::Gone, .. }, .. } => continue,
                QueueReply::Got { key, message, ready } => break (tag, key, message, ready),
                QueueReply::NotFound => return Err(no_queue(&target.vhost, &target.name)),
                QueueReply::Empty => return Ok(None),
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

        let stream = driver.stream_to(target);
        if no_ack {
            // Acknowledge the message only now. If the queue removed it on its own, a lost reply would lose the
            // message.
            stream.settle(key, Settlement::Ack, message.msg_id);
        }

        let delivery = (!no_ack).then(|| {
            let holder = SessionConsumer::holder(target.group, ConsumerHandle { tag, key }, message.msg_id);
            let consumer = self.consumers.insert(holder);
            Unacked { group: target.group, consumer: consumer as u32, msg_id: message.msg_id }
        });

        if let (Some(delivery), acquired_count @ 1..) = (delivery, message.acquired_count) {
            let again = Redelivery { delivery, acquired_count, container: &container, session: driver.id(), tag: &[] };
            reporting.symptoms.redelivered(&driver.router.stats, again, self.unacked.len());
        }

        let delivered = Delivered {
            tag: Bytes::new(),
            delivery_tag: self.unacked.deliver(delivery),
            redelivered: message.acquired_count > 0
                || super::moved::was_delivered_elsewhere(&container, message.delivery_count, &target.name),
            acquired_count: counted(target.kind, message.acquired_count),
            delivery_count: counted(target.kind, message.delivery_count),
            container,
        };
        Ok(Some((delivered, ready)))
    }

    /// Requeues the message of a reply to `basic.get` that came late or twice, unless the client holds it.
    pub fn requeue_late_get(&mut self, driver: &mut Driver, group: GroupId, key: Reference, message: &Delivery) {
        let has_it = self.consumers.of(group).any(|(_, c)| c.handle.key == key);
        let Some(stream) = driver.streams.get_mut(&group).filter(|_| !has_it) else { return };
        stream.settle(key, Settlement::Requeue { failed: false }, message.msg_id);
    }
}

/// Asks a queue for a message. If this future is dropped, the queue may still hand one out. In that case the ordered
/// stream to the queue stays open, so that the queue hears of the session's end and takes the message back.
async fn dequeue(
    driver: &mut Driver,
    target: &Arc<QueueTarget>,
    request: QueueRequest,
) -> Result<QueueReply, BrokerError> {
    let is_new = driver.streams.get(&target.group).is_none();
    // The get does not wait for replies to recent acknowledgements. It repeats them, so that it cannot overtake one
    // that was lost.
    let acks = driver.stream_to(target).repeat_acks(MAX_REPEATED_ACKS);
    let outcome = driver.call(target, &acks, request).await;
    if is_new {
        driver.streams.remove(&target.group);
    }
    outcome.map(|(_, reply)| reply)
}
