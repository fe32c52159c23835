//! From the session to the client: deliveries, and consumers that the server ends.

use bytes::{Bytes, BytesMut};
use tracing::error;
use warren_broker::direct_reply::NO_QUEUE;
use warren_broker::queue_rpc::protocol::{Body, QueueEvent, ToSession};
use warren_broker::{Delivered, Output};
use warren_metastore::projections::QueueTarget;
use warren_proto::amqp091::{
    BasicCancel, BasicGet, BasicGetOk, Egress, FrameSink, OutgoingContent, ProtocolError, RawDeliver, ReplyCode,
    ShortStr, write_deliver, write_get_ok,
};
use warren_proto::message::{DeliveryCounts, Message};

use super::{Channel, Context};
use crate::TimeoutResponse;

impl Channel {
    /// Handles an event from a queue, and writes the frames that follow from it. `outputs` is scratch space.
    ///
    /// An error closes the channel.
    pub fn event(
        &mut self,
        to: ToSession,
        context: &Context,
        egress: &mut Egress,
        outputs: &mut Vec<Output>,
    ) -> Result<(), ProtocolError> {
        // Drop deliveries once the client has left: for a consumer without acknowledgements, the session would settle a
        // message that nobody receives. The queue requeues a dropped delivery when the session ends.
        if context.departure.has_happened() && matches!(to.event, QueueEvent::Deliver { .. }) {
            return Ok(());
        }

        if to.group == NO_QUEUE {
            self.replied(to, context, egress);
            return Ok(());
        }
        self.session.handle(to, outputs);
        self.write_outputs(context, egress, outputs)
    }

    /// Runs the session's retries and timeouts. `outputs` is scratch space. An error closes the channel.
    pub fn tick(
        &mut self,
        context: &Context,
        egress: &mut Egress,
        outputs: &mut Vec<Output>,
    ) -> Result<(), ProtocolError> {
        self.session.tick(outputs);
        self.write_outputs(context, egress, outputs)?;
        self.check_dropped()
    }

    fn write_outputs(
        &mut self,
        context: &Context,
        egress: &mut Egress,
        outputs: &mut Vec<Output>,
    ) -> Result<(), ProtocolError> {
        // An error does not end the loop: the session has already counted the deliveries behind it as sent.
        let mut outcome = Ok(());
        for output in outputs.drain(..) {
            match output {
                Output::Deliver(delivered) => self.deliver(delivered, context, egress),
                // No consumer of this protocol grants credit.
                Output::Credit { .. } => {}
                Output::Cancelled { tag } => {
                    if context.cancel_notify
                        && let Ok(consumer_tag) = ShortStr::from_raw(tag)
                    {
                        BasicCancel { consumer_tag, nowait: true }.write_frame(self.number, egress.buffer());
                    }
                }
                Output::Failed { reason, .. } => {
                    outcome = Err(ProtocolError::new(ReplyCode::PreconditionFailed, reason))
                }
                Output::TimedOut { tag, queue, count } => match tag.and_then(|tag| ShortStr::from_raw(tag).ok()) {
                    Some(consumer_tag) if cancels_on_timeout(context) => {
                        tracing::warn!(
                            queue = %queue.name,
                            vhost = %queue.vhost,
                            channel = self.number,
                            consumer = consumer_tag.as_str(),
                            count,
                            "consumer timed out; requeued its deliveries"
                        );
                        BasicCancel { consumer_tag, nowait: true }.write_frame(self.number, egress.buffer());
                    }
                    _ => outcome = Err(timed_out(self.number, &queue, count)),
                },
            }
        }
        outcome
    }

    /// Delivers direct replies, which need no acknowledgement.
    fn replied(&mut self, to: ToSession, context: &Context, egress: &mut Egress) {
        let Some((tag, messages)) = self.direct_replies(to.event) else { return };
        for message in messages {
            let Body::Here(container) = message.body else { continue };
            let delivery_tag = self.session.deliver_settled();
            let tag = tag.clone();
            let delivered =
                Delivered { tag, delivery_tag, redelivered: false, acquired_count: 0, delivery_count: 0, container };
            self.deliver(delivered, context, egress);
        }
    }

    fn deliver(&self, delivered: Delivered, context: &Context, egress: &mut Egress) {
        let counts = counts(&delivered);
        let Some(message) = readable(delivered.container, delivered.delivery_tag, context) else {
            return;
        };

        let deliver = RawDeliver {
            consumer_tag: &delivered.tag,
            delivery_tag: delivered.delivery_tag,
            redelivered: delivered.redelivered,
            exchange: message.exchange(),
            routing_key: message.routing_key(),
        };
        let content = OutgoingContent {
            channel: self.number,
            frame_max: context.frame_max,
            properties: |out: &mut BytesMut| message.write_delivered_properties(counts, out),
            body: message.body(),
        };
        write_deliver(egress, deliver, content);
    }

    /// Writes `basic.get-ok` with its message. `ready` is the number of messages that remain in the queue.
    ///
    /// Fails if the message cannot be parsed, since the client is waiting for a reply.
    pub fn write_got(
        &self,
        delivered: &Delivered,
        ready: u64,
        context: &Context,
        egress: &mut Egress,
    ) -> Result<(), ProtocolError> {
        let counts = counts(delivered);
        let Some(message) = readable(delivered.container.clone(), delivered.delivery_tag, context) else {
            let error = ProtocolError::new(ReplyCode::InternalError, "the stored message cannot be read");
            return Err(error.in_method(BasicGet::IDS));
        };

        let method = BasicGetOk {
            delivery_tag: delivered.delivery_tag,
            redelivered: delivered.redelivered,
            exchange: ShortStr::truncated(message.exchange()),
            routing_key: ShortStr::truncated_raw(message.routing_key()),
            message_count: u32::try_from(ready).unwrap_or(u32::MAX),
        };
        let content = OutgoingContent {
            channel: self.number,
            frame_max: context.frame_max,
            properties: |out: &mut BytesMut| message.write_delivered_properties(counts, out),
            body: message.body(),
        };
        write_get_ok(egress, &method, content);
        Ok(())
    }
}

/// Whether a consumer timeout is told with `basic.cancel`.
fn cancels_on_timeout(context: &Context) -> bool {
    context.cancel_notify && context.settings.timeout_response == TimeoutResponse::NotifyConsumer
}

/// The channel error for a consumer timeout that is not told with `basic.cancel`.
fn timed_out(channel: u16, queue: &QueueTarget, count: u64) -> ProtocolError {
    let text = format!(
        "delivery acknowledgement on channel {channel} timed out: {count} deliveries from queue '{}' in vhost '{}' were \
         held for too long. This timeout value can be configured, see consumer_timeout",
        queue.name, queue.vhost
    );
    ProtocolError::new(ReplyCode::PreconditionFailed, text)
}

/// Parses a stored message for delivery, and applies the outgoing interceptors. A message that cannot be parsed is
/// logged and skipped. If its delivery needs an acknowledgement, it stays unacknowledged.
#[inline]
fn readable(container: Bytes, delivery_tag: u64, context: &Context) -> Option<Message> {
    match Message::parse(container) {
        Ok(message) => Some(context.broker.config().interceptors.outgoing(message.into_amqp091())),
        Err(error) => {
            error!(%error, delivery_tag, "a stored message cannot be read and is not delivered");
            None
        }
    }
}

fn counts(delivered: &Delivered) -> DeliveryCounts {
    let failed = (delivered.delivery_count > 0).then(|| delivered.delivery_count.into());
    DeliveryCounts { acquired: delivered.acquired_count.into(), failed }
}
