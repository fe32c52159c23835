//! Checks the JMS features that a terminus asks for. JMS clients only check that the reply to an attach has a terminus,
//! so an unsupported feature must be refused rather than left out of the reply.

use warren_proto::amqp10::{Map, Source, Symbol, Value};

use super::COPY;
use crate::fault::Fault;

/// The two descriptors of each filter, and what it is.
const FILTERS: [(u64, &str, &str); 2] = [
    (0x468C_0000_0003, "apache.org:no-local-filter:list", "the no-local filter"),
    (0x468C_0000_0004, "apache.org:selector-filter:string", "a JMS selector"),
];

fn has(capabilities: Value<'_>, name: &str) -> bool {
    capabilities.multiple().any(|capability| capability.as_str() == Some(name))
}

/// Whether a terminus with these capabilities stands for a topic.
pub fn is_topic(capabilities: Value<'_>) -> bool {
    has(capabilities, "topic")
}

/// Whether a terminus with these capabilities stands for a queue that is not temporary.
pub fn is_queue(capabilities: Value<'_>) -> bool {
    has(capabilities, "queue")
}

/// What a JMS program takes a name for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Queue,
    Topic,
}

/// What a message's annotations say of its `to` address. `None` for a temporary destination too, since that never has a
/// plain name.
pub fn destination_kind(annotations: Map<'_>) -> Option<Kind> {
    match annotations.get("x-opt-jms-dest")?.as_int()? {
        0 => Some(Kind::Queue),
        1 => Some(Kind::Topic),
        _ => None,
    }
}

/// Refuses a source that would get other messages than it asks for.
pub fn check_source(source: &Source<'_>) -> Result<(), Fault> {
    if has(source.capabilities, "shared") {
        return Err(Fault::unsupported("a shared subscription"));
    }
    source.filter.iter().find_map(|(_, filter)| jms_filter(filter)).map_or(Ok(()), |what| Err(Fault::unsupported(what)))
}

fn jms_filter(filter: Value<'_>) -> Option<&'static str> {
    let Value::Described(mut bytes) = filter else { return None };
    let descriptor = Value::read(&mut bytes).ok()?;
    let (.., what) = FILTERS
        .iter()
        .find(|(code, name, _)| descriptor.as_int() == Some((*code).into()) || descriptor.as_str() == Some(name))?;
    // An empty selector selects everything.
    (Value::read(&mut bytes).ok()?.as_str() != Some("")).then_some(*what)
}

/// Refuses a durable subscription to an exchange, whose queue would go with the link.
pub fn check_subscription(source: &Source<'_>) -> Result<(), Fault> {
    let is_subscription = is_topic(source.capabilities) || source.distribution_mode == Some(COPY);
    if is_subscription && source.durable.unwrap_or(0) > 0 && source.expiry_policy == Some(Symbol("never")) {
        return Err(Fault::unsupported("a durable subscription"));
    }
    Ok(())
}
