//! The headers of a message that interceptors are about to stamp.

use warren_proto::amqp091::{Property, ValueRef};
use warren_proto::message::{ROUTED_BY, Stamps};

use super::headers::HeaderLookup;

/// Shows exchanges the stamps that a message gets once it is routed.
pub struct StampedHeaders<'a> {
    /// What the node adds.
    pub stamps: &'a Stamps,
    /// The time of arrival.
    pub now_ms: u64,
    /// What the publisher sent.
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
        // The timestamp is only hashed, and milliseconds spread better than seconds.
        if is_stamped { Some(ValueRef::Timestamp(self.now_ms)) } else { own }
    }

    fn dotted_mqtt_key(&self) -> Option<&[u8]> {
        self.published?.dotted_mqtt_key()
    }
}
