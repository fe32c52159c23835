//! What the hash exchanges hash, and how. Every node and every version must route a key alike, so none of this may
//! change.

use bytes::BytesMut;
use twox_hash::XxHash64;
use warren_proto::amqp091::Property;
use warren_proto::table::{TableRef, ValueRef};

use super::headers::HeaderLookup;

/// The highest weight of a binding of a consistent hash exchange.
pub const MAX_WEIGHT: u16 = 10_000;

/// The weight that a binding key stands for: an integer from 1 to [`MAX_WEIGHT`].
pub fn binding_weight(key: &[u8]) -> Option<u16> {
    std::str::from_utf8(key).ok()?.parse().ok().filter(|weight| (1..=MAX_WEIGHT).contains(weight))
}

/// The part of a message that is hashed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum HashOn {
    /// The routing keys.
    #[default]
    RoutingKeys,
    /// The header that `hash-header` names.
    Header(Box<str>),
    /// The property that `hash-property` names.
    Property(Property),
}

/// Invalid arguments of a consistent hash exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashOnError {
    /// Both arguments are given.
    #[error("hash-header and hash-property are mutually exclusive")]
    Both,
    /// `hash-header` is invalid.
    #[error("hash-header must be a string")]
    Header,
    /// `hash-property` is invalid.
    #[error("hash-property must be 'correlation_id', 'message_id' or 'timestamp'")]
    Property,
}

impl HashOn {
    /// Reads the arguments of a consistent hash exchange.
    pub fn from_arguments(arguments: TableRef<'_>) -> Result<Self, HashOnError> {
        let text = |name| arguments.get(name).map(|value| std::str::from_utf8(value.as_long_str()?).ok());
        match (text("hash-header"), text("hash-property")) {
            (None, None) => Ok(HashOn::RoutingKeys),
            (Some(_), Some(_)) => Err(HashOnError::Both),
            (Some(name), None) => Ok(HashOn::Header(name.ok_or(HashOnError::Header)?.into())),
            (None, Some(Some("correlation_id"))) => Ok(HashOn::Property(Property::CorrelationId)),
            (None, Some(Some("message_id"))) => Ok(HashOn::Property(Property::MessageId)),
            (None, Some(Some("timestamp"))) => Ok(HashOn::Property(Property::Timestamp)),
            (None, Some(_)) => Err(HashOnError::Property),
        }
    }

    /// Messages that lack the header or property all get one hash.
    pub(super) fn hash(&self, keys: &[&[u8]], message: Option<&dyn HeaderLookup>) -> u64 {
        let value = match self {
            HashOn::RoutingKeys => return keys.iter().fold(0, |seed, key| XxHash64::oneshot(seed, key)),
            HashOn::Header(name) => message.and_then(|message| message.header(name)),
            HashOn::Property(property) => message.and_then(|message| message.property(*property)),
        };
        value.map_or(0, hash_value)
    }
}

fn hash_value(value: ValueRef<'_>) -> u64 {
    if let Some(text) = value.as_long_str() {
        return XxHash64::oneshot(0, text);
    }
    // Hash all integers at one width, because client libraries encode the same number in different widths.
    if let Some(number) = value.as_int() {
        return XxHash64::oneshot(0, &number.to_be_bytes());
    }
    let mut encoded = BytesMut::new();
    if let Ok(value) = value.to_value() {
        value.encode(&mut encoded);
    }
    XxHash64::oneshot(0, &encoded)
}

/// A destination's score in weighted rendezvous hashing; the highest wins. It depends on no other destination, so a key
/// moves only to one that is added or from one that is removed.
pub(super) fn score(hash: u64, destination: &str, weight: u16) -> f64 {
    let bits = XxHash64::oneshot(hash, destination.as_bytes()) >> 12;
    let uniform = (bits as f64 + 0.5) / (1u64 << 52) as f64;
    uniform.ln() / f64::from(weight)
}
