//! Sends deliveries to sessions, with the bodies that are in memory.

use bytes::Bytes;
use warren_proto::batch::Batch;
use warren_proto::ids::{Reference, SessionRef};
use warren_queues::quorum::Delivered;
use warren_queues::{ConsumerId, ConsumerRef, Deliver};
use warren_raft::machine::GroupCx;

use super::replica::Replica;
use crate::queue_rpc::protocol::{BatchRoom, Body, DELIVERY_BYTES, Delivery, QueueEvent, ToSession};

impl Replica {
    /// Sends deliveries on, in events of a bounded size.
    pub(super) fn deliver(&self, deliver: &Deliver<Delivered>, bodies: &mut Bodies<'_>, cx: &GroupCx<'_>) {
        // The session asks the node named here for missed deliveries. If no leader is known, name this node; the next
        // leader will announce itself.
        let leader = cx.leader.unwrap_or(self.context.me);
        let mut rest = deliver.messages.as_slice();
        while !rest.is_empty() {
            bodies.leaves_in_log = self.context.queue_transport.is_crowded(deliver.session.node)
                || self.context.sessions.is_crowded(deliver.session);

            let mut room = BatchRoom::new(DELIVERY_BYTES);
            let fits = rest.iter().take_while(|m| room.take(m.size)).count();
            let (now, later) = rest.split_at(fits);
            let mut messages: Vec<_> = now.iter().map(|m| bodies.delivery(m)).collect();
            self.guard(&mut messages, cx.group);

            let tag = deliver.tag.clone();
            let key = Reference(deliver.key.0);
            let event = QueueEvent::Deliver { tag, key, messages, again: false };
            let session = deliver.session;
            let group = cx.group;
            let term = cx.term;
            self.context.queue_transport.to_session(ToSession { session, group, leader, term, event });
            rest = later;
        }
    }

    /// Resends a consumer's unsettled deliveries from `from_msg_id` on, as many as fit in one event. Key 0 tells the
    /// session that the consumer is unknown.
    pub(super) fn redeliver(&self, session: SessionRef, tag: Bytes, from_msg_id: u64, cx: &GroupCx<'_>) {
        let consumer = ConsumerRef::Id(ConsumerId { session, tag: tag.clone() });
        let key = self.queue.key_of(&consumer);
        let mut bodies = Bodies::new(cx, None);
        let mut room = BatchRoom::new(DELIVERY_BYTES);
        let messages =
            self.queue.held(&consumer, from_msg_id).take_while(|m| room.take(m.size)).map(|m| bodies.delivery(&m));
        let mut messages: Vec<_> = messages.collect();
        self.guard(&mut messages, cx.group);
        let key = Reference(key.map_or(0, |k| k.0));
        self.send_event(session, cx, QueueEvent::Deliver { tag, key, messages, again: true });
    }
}

/// Finds the bodies of deliveries: in the entry that is being applied, in recent entries, or left to be read.
pub(super) struct Bodies<'a> {
    cx: &'a GroupCx<'a>,
    recent: Option<(u64, Batch)>,
    /// Set while the receiver is behind, so that bodies are read only when it is ready for them.
    pub leaves_in_log: bool,
}

impl<'a> Bodies<'a> {
    pub(super) fn new(cx: &'a GroupCx<'a>, batch: Option<(u64, &Batch)>) -> Self {
        Bodies { cx, recent: batch.map(|(index, batch)| (index, batch.clone())), leaves_in_log: false }
    }

    pub(super) fn delivery(&mut self, message: &Delivered) -> Delivery {
        Delivery {
            msg_id: message.msg_id,
            acquired_count: message.acquired_count,
            delivery_count: message.delivery_count,
            body: self.body(message),
        }
    }

    pub(super) fn body(&mut self, message: &Delivered) -> Body {
        let reference = message.reference;
        let mut body = Body::InLog(reference, message.annotations.clone());
        if self.leaves_in_log || body.has_annotations_in_log() {
            return body;
        }

        if self.recent.as_ref().is_none_or(|(index, _)| *index != reference.index()) {
            let Some(batch) = self.cx.entries.cached(self.cx.group, reference.index()) else { return body };
            self.recent = Some((reference.index(), batch));
        }
        body.load_from(|_| self.recent.as_ref().and_then(|(_, batch)| batch.get(usize::from(reference.position()))));
        body
    }
}
