//! Warren's extension for moving messages: a publish that goes to one queue, and keeps the address that it had
//! elsewhere.
//!
//! A *put* is a `basic.publish` to [`PUT_EXCHANGE`] with the queue's name as its routing key. Its body is the
//! message's, and its properties are an envelope that holds the [`Original`] exchange, routing key and property block.
//! A put is recognised by its exchange and not by a header. A shovel would forward such a header, and so carry out the
//! put with its own permissions instead of the publisher's.

use bytes::{Bytes, BytesMut};

use super::{FieldTable, FieldValue, Properties, PropertiesRef, ShortStr};
use crate::table::ValueRef;

/// The exchange of puts. A passive declare of it tells whether the broker has them, and whether the user may use them.
pub const PUT_EXCHANGE: &str = "amq.warren.put";
/// A passive declare of this exchange tells whether the broker also honours [`PutTerms`], and refuses each put that it
/// would not keep.
pub const EXACT_PUTS: &str = "amq.warren.put.exact";

const EXCHANGE: &str = "exchange";
const ROUTING_KEY: &str = "routing-key";
const PROPERTIES: &str = "properties";
const HEAD: &str = "head";
const DELIVERY_COUNT: &str = "delivery-count";
const EXPIRES_AT: &str = "expires-at";
const DUE_AT: &str = "due-at";
const AFTER_PREVIOUS: &str = "after-previous";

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
        PutTerms::default().write(Some(self), out);
    }

    fn headers(&self) -> FieldTable {
        FieldTable::new()
            .with(EXCHANGE, self.exchange)
            .with(ROUTING_KEY, FieldValue::LongStr(Bytes::copy_from_slice(self.routing_key)))
            .with(PROPERTIES, FieldValue::LongStr(Bytes::copy_from_slice(self.properties)))
    }

    /// Reads an envelope. `None` unless it holds what an ordinary publish could have had.
    pub fn read(envelope: &PropertiesRef<'a>) -> Option<Self> {
        let headers = envelope.headers()?;
        let field = |name| headers.get(name)?.as_long_str();
        let short = |name| field(name).filter(|bytes| bytes.len() <= ShortStr::MAX);
        let properties = field(PROPERTIES)?;
        PropertiesRef::parse(properties).ok()?;
        // Refuse `PUT_EXCHANGE` as the original exchange. If the message were later forwarded to that exchange, it
        // would act as a put.
        let exchange = std::str::from_utf8(short(EXCHANGE)?).ok().filter(|name| *name != PUT_EXCHANGE)?;
        Some(Original { exchange, routing_key: short(ROUTING_KEY)?, properties })
    }
}

/// The optional headers of an envelope.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PutTerms {
    /// The head that the message had in another Warren, in place of an [`Original`].
    pub head: Option<Bytes>,
    /// Its failed deliveries.
    pub delivery_count: u32,
    /// When it expires, in ms since 1970.
    pub expires_at: Option<u64>,
    /// When it may be delivered, in ms since 1970.
    pub due_at: Option<u64>,
    /// It is to be refused if the channel's previous message for its queue was.
    pub after_previous: bool,
}

impl PutTerms {
    /// Writes the envelope, which is a property block.
    pub fn write(&self, original: Option<&Original<'_>>, out: &mut BytesMut) {
        let mut headers = original.map(Original::headers).unwrap_or_default();
        if let Some(head) = &self.head {
            headers.push(HEAD, FieldValue::LongStr(head.clone()));
        }
        if self.after_previous {
            headers.push(AFTER_PREVIOUS, FieldValue::Bool(true));
        }

        let count = Some(u64::from(self.delivery_count)).filter(|count| *count > 0);
        for (name, number) in [(DELIVERY_COUNT, count), (EXPIRES_AT, self.expires_at), (DUE_AT, self.due_at)] {
            if let Some(number) = number {
                headers.push(name, FieldValue::I64(number.try_into().unwrap_or(i64::MAX)));
            }
        }
        Properties { headers: Some(headers), ..Properties::default() }.encode(out);
    }

    /// Reads an envelope. `None` if one of these headers has another type or is out of range.
    pub fn read(envelope: &PropertiesRef<'_>) -> Option<Self> {
        let headers = envelope.headers()?;
        let number = |name| match headers.get(name) {
            Some(value) => u64::try_from(value.as_int()?).ok().map(Some),
            None => Some(None),
        };
        Some(PutTerms {
            head: match headers.get(HEAD) {
                Some(ValueRef::LongStr(head) | ValueRef::ByteArray(head)) => Some(Bytes::copy_from_slice(head)),
                Some(_) => return None,
                None => None,
            },
            delivery_count: number(DELIVERY_COUNT)?.unwrap_or(0).try_into().ok()?,
            expires_at: number(EXPIRES_AT)?,
            due_at: number(DUE_AT)?,
            after_previous: match headers.get(AFTER_PREVIOUS) {
                Some(ValueRef::Bool(flag)) => flag,
                Some(_) => return None,
                None => false,
            },
        })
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
