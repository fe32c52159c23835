//! The deliveries that a connection has received from its queues and has not sent to its client.

use std::collections::VecDeque;

use bytes::Bytes;
use warren_broker::Delivered;
use warren_proto::message::Message;
use warren_proto::mqtt::Qos;

/// The prefetch of the consumers bounds both lists. A delivery is in one of them at most.
#[derive(Default)]
pub struct Backlog {
    /// Deliveries that wait for the window, the socket or retained messages, in their order.
    waiting: VecDeque<Delivered>,
    /// Deliveries that wait for the next tick, which passes them on to another member.
    oversized: Vec<Oversized>,
}

/// An unsettled delivery of a shared subscription that exceeds the client's Maximum Packet Size.
pub struct Oversized {
    consumer_tag: Bytes,
    pub delivery_tag: u64,
    pub packet_size: usize,
    /// A QoS 0 message is enqueued anew, since no member sends one that is marked as redelivered.
    pub copy: Option<Message>,
}

impl Backlog {
    /// Whether a delivery waits to be sent. Oversized ones never are.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    #[inline]
    pub fn push_back(&mut self, delivery: Delivered) {
        self.waiting.push_back(delivery);
    }

    #[inline]
    pub fn pop_front(&mut self) -> Option<Delivered> {
        self.waiting.pop_front()
    }

    /// Puts a delivery back that could not be sent yet.
    pub fn push_front(&mut self, delivery: Delivered) {
        self.waiting.push_front(delivery);
    }

    pub fn has_oversized(&self) -> bool {
        !self.oversized.is_empty()
    }

    /// Keeps a delivery whose PUBLISH would have `packet_size` bytes, which the client does not accept.
    pub fn hold_oversized(&mut self, delivery: &Delivered, packet_size: usize) {
        let delivery_tag = delivery.delivery_tag;
        debug_assert!(self.oversized.iter().all(|held| held.delivery_tag != delivery_tag), "a delivery is held twice");

        let copy = Message::parse(delivery.container.clone())
            .ok()
            .filter(|message| !delivery.redelivered && message.mqtt_attributes().qos == Qos::Zero);
        self.oversized.push(Oversized { consumer_tag: delivery.tag.clone(), delivery_tag, packet_size, copy });
    }

    /// Removes the oversized deliveries of the consumer that is first in the list, and returns them with its tag.
    pub fn take_oversized(&mut self) -> Option<(Bytes, Vec<Oversized>)> {
        let tag = self.oversized.first()?.consumer_tag.clone();
        let batch = self.oversized.extract_if(.., |other| other.consumer_tag == tag).collect();
        if self.oversized.is_empty() {
            self.oversized = Vec::new();
        }
        Some((tag, batch))
    }

    /// Puts a consumer's oversized deliveries at the end of the list, so that the other consumers come first.
    pub fn postpone_oversized(&mut self, batch: Vec<Oversized>) {
        self.oversized.extend(batch);
    }

    /// Forgets all deliveries of a consumer that is being removed. Its queue takes them back.
    pub fn remove_consumer(&mut self, tag: &str) {
        self.waiting.retain(|delivery| delivery.tag != tag);
        self.oversized.retain(|message| message.consumer_tag != tag);
    }

    /// Removes the waiting deliveries of a consumer that has ended, and returns their delivery tags.
    pub fn take_waiting(&mut self, tag: &str) -> Vec<u64> {
        let of_consumer = self.waiting.iter().filter(|delivery| delivery.tag == tag);
        let taken = of_consumer.map(|delivery| delivery.delivery_tag).collect();
        self.waiting.retain(|delivery| delivery.tag != tag);
        taken
    }

    pub fn shrink(&mut self) {
        self.waiting.shrink_to_fit();
    }
}
