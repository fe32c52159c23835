//! Warren's extension for moving messages: a publish that goes to one queue, and keeps the address that it had elsewhere.
//!
//! A *put* is a `basic.publish` to [`PUT_EXCHANGE`] with the queue's name as its routing key. Its body is the message's,
//! and its properties are an envelope that holds the [`Original`] exchange, routing key and property block. The exchange
//! marks it, rather than a header, because a header would survive a shovel that runs with more rights than its author.

use bytes::{Bytes, BytesMut};

use super::{FieldTable, FieldValue, Properties, PropertiesRef, ShortStr};

/// The exchange of puts. A passive declare of it tells whether the broker has them, and whether the user may use them.
pub const PUT_EXCHANGE: &str = "amq.warren.put";

const EXCHANGE: &str = "exchange";
const ROUTING_KEY: &str = "routing-key";
const PROPERTIES: &str = "properties";

/// A message as another broker delivered it, without its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Original<'a> {
    /// The exchange that it was published to. It need not exist.
    pub exchange: &'a str,
    /// Its routing key.
    pub routing_key: &'a [u8],
    /// Its property block.
    pub properties: &'a [u8],
}

impl<'a> Original<'a> {
    /// Writes the envelope, which is a property block.
    pub fn write(&self, out: &mut BytesMut) {
        let headers = FieldTable::new()
            .with(EXCHANGE, self.exchange)
            .with(ROUTING_KEY, FieldValue::LongStr(Bytes::copy_from_slice(self.routing_key)))
            .with(PROPERTIES, FieldValue::LongStr(Bytes::copy_from_slice(self.properties)));
        Properties { headers: Some(headers), ..Properties::default() }.encode(out);
    }

    /// Reads an envelope. `None` unless it holds what an ordinary publish could have had.
    pub fn read(envelope: &PropertiesRef<'a>) -> Option<Self> {
        let headers = envelope.headers()?;
        let field = |name| headers.get(name)?.as_long_str();
        let short = |name| field(name).filter(|bytes| bytes.len() <= ShortStr::MAX);
        let properties = field(PROPERTIES)?;
        PropertiesRef::parse(properties).ok()?;
        // Forwarded under its own exchange, such a message would be a put.
        let exchange = std::str::from_utf8(short(EXCHANGE)?).ok().filter(|name| *name != PUT_EXCHANGE)?;
        Some(Original { exchange, routing_key: short(ROUTING_KEY)?, properties })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survives(original: Original<'_>) -> bool {
        let mut block = BytesMut::new();
        original.write(&mut block);
        Original::read(&PropertiesRef::parse(&block).unwrap()) == Some(original)
    }

    #[test]
    fn an_envelope_holds_only_what_a_publish_can_have() {
        let properties = Properties::persistent().to_bytes();
        let valid = Original { exchange: "orders", routing_key: b"order.\xff", properties: &properties };
        assert!(survives(valid));
        assert!(!survives(Original { exchange: PUT_EXCHANGE, ..valid }));
        assert!(!survives(Original { routing_key: &[b'k'; 256], ..valid }));
        assert!(!survives(Original { properties: &properties[..2], ..valid }));
        assert_eq!(Original::read(&PropertiesRef::EMPTY), None);
    }
}
