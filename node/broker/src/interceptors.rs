//! Message interceptors: stamp messages with times, and with the node that routed them.

use std::sync::Arc;

use warren_env::time::wall_ms;
use warren_metastore::projections::HeaderLookup;
use warren_proto::amqp091::{Property, ValueRef};
use warren_proto::message::{Message, ROUTED_BY, Stamping, Stamps};

/// `message_interceptors.*`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Interceptors {
    /// Incoming messages get the time.
    pub timestamp: Stamping,
    /// Incoming messages get the node's name.
    pub routing_node: Stamping,
    /// Deliveries get the time.
    pub sent_time: bool,
}

impl Interceptors {
    /// What a node of this name adds to incoming messages, if anything.
    pub(crate) fn incoming(self, node: &str) -> Option<Arc<Stamps>> {
        let Interceptors { timestamp, routing_node, .. } = self;
        let is_on = timestamp != Stamping::Never || routing_node != Stamping::Never;
        is_on.then(|| Arc::new(Stamps { timestamp, routing_node, node: node.to_owned() }))
    }

    /// The message as a frontend is to send it now.
    #[inline]
    pub fn outgoing(self, message: Message) -> Message {
        if self.sent_time { message.with_sent_time(wall_ms()) } else { message }
    }
}

/// Shows exchanges the stamps that a message gets once it is routed.
pub(crate) struct StampedHeaders<'a> {
    pub stamps: &'a Stamps,
    pub published: Option<&'a dyn HeaderLookup>,
}

impl HeaderLookup for StampedHeaders<'_> {
    fn header(&self, name: &str) -> Option<ValueRef<'_>> {
        self.raw_header(name.as_bytes())
    }

    fn raw_header(&self, name: &[u8]) -> Option<ValueRef<'_>> {
        let own = self.published.and_then(|headers| headers.raw_header(name));
        let is_stamped = name == ROUTED_BY.as_bytes() && self.stamps.routing_node.applies(|| own.is_some());
        if is_stamped { Some(ValueRef::LongStr(self.stamps.node.as_bytes())) } else { own }
    }

    fn has_header(&self, name: &str) -> bool {
        self.header(name).is_some() || self.published.is_some_and(|headers| headers.has_header(name))
    }

    fn property(&self, property: Property) -> Option<ValueRef<'_>> {
        let own = self.published.and_then(|headers| headers.property(property));
        let is_stamped = matches!(property, Property::Timestamp) && self.stamps.timestamp.applies(|| own.is_some());
        // It is only hashed, and milliseconds spread better than seconds.
        if is_stamped { Some(ValueRef::Timestamp(wall_ms())) } else { own }
    }
}
