//! Getting messages, with their content, to consumers.

use std::sync::Arc;
use std::time::Duration;

use warren_classic_store::{Reader, StoreError};
use warren_proto::ids::Reference;
use warren_queues::classic::{Assigned, Machine};
use warren_queues::{ConsumerId, ConsumerRef, Deliver};

use super::queue::{ClassicQueue, Phase};
use crate::queue_rpc::protocol::{BatchRoom, Body, BodySource, DELIVERY_BYTES, Delivery, QueueEvent};

/// Bytes that one operation takes from the cache. The rest is read as fast as its receivers take it.
const EAGER_BYTES: usize = 2 << 20;
/// Pause after a failed read. Without it the session, which asks again at once, would retry in a tight loop.
const READ_BACKOFF: Duration = Duration::from_millis(500);

/// Builds deliveries. A cached body is attached at once; any other delivery gets its position in the store, to be read
/// later.
pub(super) struct Bodies<'a> {
    queue: &'a Arc<ClassicQueue>,
    reader: Reader<'a>,
    budget: usize,
}

impl Bodies<'_> {
    pub fn delivery(&mut self, Assigned { msg_id, entry }: Assigned) -> Delivery {
        let size = entry.size() as usize;
        let cached = if size <= self.budget { self.reader.cached(entry.position) } else { None };
        // Stop looking in the cache after the first miss, because the following messages are usually not cached either.
        self.budget = if cached.is_some() { self.budget - size } else { 0 };
        let body = cached.map_or_else(|| Body::InStore(self.queue.clone(), entry.position), Body::Here);
        Delivery { msg_id, acquired_count: entry.redelivered.into(), delivery_count: entry.delivery_count, body }
    }
}

impl ClassicQueue {
    pub(super) fn bodies<'a>(self: &'a Arc<Self>) -> Bodies<'a> {
        Bodies { queue: self, reader: self.cx.store.reader(self.record.group), budget: EAGER_BYTES }
    }

    pub(super) fn deliver(self: &Arc<Self>, deliver: Deliver<Assigned>, bodies: &mut Bodies<'_>) {
        // If the receiver is behind, leave the bodies in the store until it is ready for them.
        if self.cx.queue_transport.is_crowded(deliver.session.node) || self.cx.sessions.is_crowded(deliver.session) {
            bodies.budget = 0;
        }

        let mut rest = &deliver.messages[..];
        while !rest.is_empty() {
            let mut room = BatchRoom::new(DELIVERY_BYTES);
            let (now, later) = rest.split_at(rest.iter().take_while(|message| room.take(message.entry.size())).count());
            let messages = now.iter().map(|message| bodies.delivery(*message)).collect();
            let tag = deliver.tag.clone();
            let key = Reference(deliver.key.0);
            self.send_delivery(deliver.session, QueueEvent::Deliver { tag, key, messages, again: false });
            rest = later;
        }
    }

    /// Resends a consumer's unsettled deliveries from `from_msg_id` on, as many as fit in one event.
    pub(super) fn redeliver(self: &Arc<Self>, machine: &Machine, id: ConsumerId, from_msg_id: u64) {
        let consumer = ConsumerRef::Id(id.clone());
        let key = Reference(machine.subscription(&consumer).map_or(0, |key| key.0));
        let mut room = BatchRoom::new(DELIVERY_BYTES);
        let mut bodies = self.bodies();
        let held = machine.held(&consumer, from_msg_id).take_while(|message| room.take(message.entry.size()));
        let messages = held.map(|message| bodies.delivery(message)).collect();
        self.send_delivery(id.session, QueueEvent::Deliver { tag: id.tag, key, messages, again: true });
    }
}

impl BodySource for ClassicQueue {
    fn load(self: Arc<Self>, bodies: &mut [&mut Body]) {
        let mut reader = self.cx.store.reader(self.record.group);
        let mut lost = Vec::new();
        let mut corruption = None;
        let mut failure = None;
        for body in bodies {
            let Body::InStore(_, position) = **body else { continue };
            **body = match reader.read(position) {
                // The message is missing because the queue was handed over, not because it was settled. The session has
                // to ask the queue's new host.
                Ok(None) if self.state.lock().phase == Phase::Closed => Body::Unreadable,
                Ok(content) => content.map_or(Body::Gone, Body::Here),
                Err(error @ StoreError::Corrupt { .. }) => {
                    lost.push(position);
                    corruption = Some(error);
                    Body::Gone
                }
                Err(error) => {
                    failure = Some(error);
                    Body::Unreadable
                }
            };
        }

        let queue = &*self.record.name;
        let vhost = &*self.record.vhost;
        if let Some(error) = corruption {
            tracing::error!(queue, vhost, messages = lost.len(), %error, "dropped corrupt messages");
            self.update(|state, _| state.machine.forget(&lost, &mut state.events));
        }
        if let Some(error) = failure {
            tracing::error!(queue, vhost, %error, "failed to read messages");
            warren_env::blocking::sleep(READ_BACKOFF);
        }
    }
}
