//! RabbitMQ's syntax of the `destination` header.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use crate::amqp091::ShortStr;

/// What a delivery's destination escapes, besides all that is not ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'/').add(b'%');

/// Where a message is sent, or what is subscribed to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination<'a> {
    /// `/queue/NAME` or a bare name: a queue that is declared when it is first used.
    Queue(Cow<'a, str>),
    /// `/amq/queue/NAME` or `/reply-queue/NAME`: a queue that is not declared.
    ExistingQueue(Cow<'a, str>),
    /// `/topic/KEY`.
    Topic(Cow<'a, str>),
    /// `/exchange/NAME` or `/exchange/NAME/KEY`.
    Exchange {
        /// The exchange.
        name: Cow<'a, str>,
        /// The routing or binding key.
        key: Cow<'a, str>,
    },
}

/// Why a text is no destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DestinationError {
    /// Its prefix is unknown.
    #[error("it must begin with /queue/, /amq/queue/, /topic/, /exchange/ or /reply-queue/")]
    Unknown,
    /// It is a temporary queue.
    #[error("/temp-queue/ is only for the header reply-to")]
    Temporary,
    /// A name is empty.
    #[error("a name is missing")]
    Blank,
    /// It has too many parts.
    #[error("a slash in a name must be written as %2F")]
    Slash,
    /// A name or key is too long.
    #[error("a name is longer than 255 bytes")]
    TooLong,
}

impl<'a> Destination<'a> {
    /// Parses a header's value.
    pub fn parse(text: &'a str) -> Result<Self, DestinationError> {
        let Some(path) = text.strip_prefix('/') else { return name(text).map(Destination::Queue) };
        match path.split_once('/').unwrap_or((path, "")) {
            ("queue", queue) => name(queue).map(Destination::Queue),
            ("topic", key) => name(key).map(Destination::Topic),
            ("exchange", rest) => {
                let (exchange, key) = rest.split_once('/').unwrap_or((rest, ""));
                let key = if key.is_empty() { Cow::Borrowed("") } else { name(key)? };
                Ok(Destination::Exchange { name: name(exchange)?, key })
            }
            ("amq", rest) => {
                name(rest.strip_prefix("queue/").ok_or(DestinationError::Unknown)?).map(Destination::ExistingQueue)
            }
            // Do not unescape this name. It repeats a `reply-to` exactly as another protocol's client wrote it.
            ("reply-queue", queue) => bounded(queue.into()).map(Destination::ExistingQueue),
            ("temp-queue", _) => Err(DestinationError::Temporary),
            _ => Err(DestinationError::Unknown),
        }
    }

    /// The exchange and the routing key, where `/topic` stands for `topic_exchange`.
    pub fn address<'b>(&'b self, topic_exchange: &'b str) -> (&'b str, &'b str) {
        match self {
            Destination::Queue(queue) | Destination::ExistingQueue(queue) => ("", queue),
            Destination::Topic(key) => (topic_exchange, key),
            Destination::Exchange { name, key } => (name, key),
        }
    }

    /// Appends the destination of a message that was published with this exchange and key.
    pub fn format(exchange: &str, key: &[u8], topic_exchange: &str, out: &mut String) {
        if exchange.is_empty() {
            out.push_str("/queue/");
        } else if exchange == topic_exchange {
            out.push_str("/topic/");
        } else {
            out.push_str("/exchange/");
            out.extend(percent_encode(exchange.as_bytes(), ESCAPED));
            out.extend((!key.is_empty()).then_some('/'));
        }
        out.extend(percent_encode(key, ESCAPED));
    }
}

/// RabbitMQ decodes `%2F` and no other escape.
fn name(segment: &str) -> Result<Cow<'_, str>, DestinationError> {
    if segment.contains('/') {
        return Err(DestinationError::Slash);
    }
    bounded(if segment.contains('%') { segment.replace("%2F", "/").into() } else { segment.into() })
}

fn bounded(name: Cow<'_, str>) -> Result<Cow<'_, str>, DestinationError> {
    match name.len() {
        0 => Err(DestinationError::Blank),
        1..=ShortStr::MAX => Ok(name),
        _ => Err(DestinationError::TooLong),
    }
}
