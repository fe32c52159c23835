//! Encodes stored messages and sends them on their links.

use bytes::{Buf, Bytes, BytesMut};
use warren_broker::Delivered;
use warren_broker::Interceptors;
use warren_broker::queue_rpc::protocol::{Body, QueueEvent};
use warren_proto::amqp10::condition;
use warren_proto::message::{Content, DeliveryCounts, Message, MessageError};

use super::outgoing::handle_of;
use super::{Io, Link, Session};
use crate::fault::Fault;
use crate::terminus::Origin;

/// The sections before the body of a link's latest message.
#[derive(Default)]
pub struct Prefix {
    encoded: BytesMut,
    /// The stored head whose first delivery they encode; empty if they cannot be reused.
    head: Vec<u8>,
}

impl Prefix {
    /// Encodes the prefix of a stored message, and returns its body.
    #[inline]
    fn update(
        &mut self,
        mut stored: Bytes,
        redelivered: bool,
        counts: DeliveryCounts,
        interceptors: Interceptors,
    ) -> Result<Bytes, MessageError> {
        let first = !redelivered && counts == DeliveryCounts::default();
        if first && !self.head.is_empty() && stored.starts_with(&self.head) {
            stored.advance(self.head.len());
            return Ok(stored);
        }
        let message = interceptors.outgoing(Message::parse(stored)?);
        self.encoded.clear();
        self.head.clear();
        message.write_amqp10_prefix(redelivered, counts, &mut self.encoded);
        // Cache the prefix only for native AMQP 1.0 messages. The cache is keyed by the head, and the prefix of a
        // converted message also depends on its body.
        if first && !interceptors.sent_time && matches!(message.content(), Content::Amqp10(_)) {
            self.head.extend_from_slice(message.head());
        }
        Ok(message.body().clone())
    }
}

impl Session {
    #[inline]
    pub(super) fn deliver(&mut self, delivered: Delivered, io: &mut Io) -> Result<(), Fault> {
        let Delivered { tag, delivery_tag, redelivered, acquired_count, delivery_count, container } = delivered;
        let counts = DeliveryCounts {
            acquired: acquired_count.into(),
            failed: (delivery_count > 0).then_some(delivery_count.into()),
        };
        let handle = handle_of(&tag);
        self.send_stored(handle, Some(delivery_tag), container, redelivered, counts, io)
            .or_else(|fault| self.fail(handle, fault, io))
    }

    /// Delivers direct replies. Their address sends only as many as the link has had credit for.
    pub(super) fn deliver_replies(&mut self, handle: u32, event: QueueEvent, io: &mut Io) -> Result<(), Fault> {
        let QueueEvent::Deliver { messages, .. } = event else { return Ok(()) };
        for message in messages {
            if let (Some(Link::Outgoing(link)), Body::Here(stored)) = (self.links.get_mut(&handle), message.body)
                && let Origin::Replies(endpoint) = &mut link.origin
            {
                endpoint.delivered += 1;
                if let Err(fault) = self.send_stored(handle, None, stored, false, DeliveryCounts::default(), io) {
                    return self.fail(handle, fault, io);
                }
            }
        }
        self.finish_draining_replies(handle, io);
        Ok(())
    }

    #[inline]
    pub(super) fn send_stored(
        &mut self,
        handle: u32,
        tag: Option<u64>,
        stored: Bytes,
        redelivered: bool,
        counts: DeliveryCounts,
        io: &mut Io,
    ) -> Result<(), Fault> {
        let Some(Link::Outgoing(link)) = self.links.get_mut(&handle) else { return Ok(()) };
        let body = link.prefix.update(stored, redelivered, counts, self.cx.broker.config().interceptors);
        let body = body.map_err(|e| Fault::new(condition::INTERNAL_ERROR, e))?;
        let envelope = link.admit(link.prefix.encoded.len() + body.len(), tag)?;
        self.windows.send(envelope, &link.prefix.encoded, body, &mut self.queues, io);
        Ok(())
    }
}
