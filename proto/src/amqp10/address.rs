//! RabbitMQ's address format, version 2.

use std::borrow::Cow;

pub use crate::path::{MAX_NAME, decode_segment, encode_segment};

/// A queue, or an exchange with a routing key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address<'a> {
    /// `/queues/NAME`
    Queue(Cow<'a, str>),
    /// `/exchanges/NAME` or `/exchanges/NAME/KEY`
    Exchange(Cow<'a, str>, Cow<'a, str>),
}

impl<'a> Address<'a> {
    /// Whether the address has a prefix of version 2. Such an address is never read as version 1.
    pub fn is_v2(address: &str) -> bool {
        address.starts_with("/queues/") || address.starts_with("/exchanges/")
    }

    /// Reads an address. The default exchange can be reached only through `/queues/`.
    pub fn parse(address: &'a str) -> Option<Self> {
        let short = |segment| decode_segment(segment).filter(|text| text.len() <= MAX_NAME);
        if let Some(queue) = address.strip_prefix("/queues/") {
            return short(queue).filter(|name| !name.is_empty()).map(Address::Queue);
        }
        let rest = address.strip_prefix("/exchanges/")?;
        let (exchange, key) = rest.split_once('/').unwrap_or((rest, ""));
        let exchange = short(exchange).filter(|name| !name.is_empty() && name != "amq.default")?;
        Some(Address::Exchange(exchange, short(key)?))
    }

    /// The exchange and routing key to publish with.
    pub fn route(&self) -> (&str, &str) {
        match self {
            Address::Queue(name) => ("", name),
            Address::Exchange(name, key) => (name, key),
        }
    }
}

/// The address of a queue.
pub fn of_queue(name: &str) -> String {
    format!("/queues/{}", encode_segment(name.as_bytes()))
}
