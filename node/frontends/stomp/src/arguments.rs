//! What a frame's headers say about its destination, its queue and its consumer.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use md5::{Digest, Md5};
use warren_broker::access::SUBSCRIPTION_ARGUMENT;
use warren_broker::operations::QueueSpec;
use warren_broker::operations::TOPIC_SUBSCRIPTION_PREFIX;
use warren_proto::amqp091::ShortStr;
use warren_proto::stomp::{Destination, DestinationError, Headers, InvalidHeader};
use warren_proto::table::{FieldTable, FieldValue};

use crate::fault::Fault;

const SUBSCRIPTION_PREFIX: &str = "stomp-subscription";
/// The headers that RabbitMQ takes as queue arguments. With any other, a queue that it has declared would not be
/// equivalent here. The initial offset is safe to add, since a declare may leave it out.
const TEXT_ARGUMENTS: [&str; 4] = ["x-queue-type", "x-dead-letter-exchange", "x-dead-letter-routing-key", "x-max-age"];
const NUMBER_ARGUMENTS: [&str; 8] = [
    "x-expires",
    "x-message-ttl",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-stream-max-segment-size-bytes",
    "x-stream-filter-size-bytes",
    "x-stream-initial-offset",
];
pub const STREAM_ARGUMENTS: [&str; 3] = ["x-stream-offset", "x-stream-filter", "x-stream-match-unfiltered"];

pub fn required<'a>(headers: &'a Headers<'_>, name: &'static str) -> Result<&'a str, Fault> {
    headers.text(name)?.ok_or(Fault::MissingHeader { name })
}

/// A header that names something.
pub fn name<'a>(headers: &'a Headers<'_>, name: &'static str) -> Result<Option<&'a str>, InvalidHeader> {
    match headers.text(name)? {
        Some(text) if text.len() > ShortStr::MAX => Err(InvalidHeader { name, expected: "at most 255 bytes" }),
        text => Ok(text),
    }
}

pub fn destination<'a>(headers: &'a Headers<'_>) -> Result<Destination<'a>, Fault> {
    let text = required(headers, "destination")?;
    let destination = match Destination::parse(text) {
        // Strip line ends from the name as a declare does, so that messages go to the queue that the declare creates.
        Ok(Destination::Queue(name)) if name.contains(['\r', '\n']) => match name.replace(['\r', '\n'], "") {
            name if name.is_empty() => Err(DestinationError::Blank),
            name => Ok(Destination::Queue(name.into())),
        },
        parsed => parsed,
    };
    destination.map_err(|cause| Fault::Destination { destination: text.to_owned(), cause })
}

pub fn durable(headers: &Headers<'_>) -> Option<bool> {
    headers.flag("durable").or(headers.flag("persistent"))
}

/// The queue behind a `/temp-queue`.
pub fn temporary_queue() -> QueueSpec {
    QueueSpec {
        name: String::new(),
        passive: false,
        durable: false,
        exclusive: true,
        auto_delete: true,
        nowait: true,
        arguments: FieldTable::new(),
    }
}

/// How a queue gets the properties that its frame leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defaults {
    /// `persistent` says nothing about a `/queue`, and a durable subscription outlasts its consumer.
    Lasting,
    /// Those of RabbitMQ and of Warren 0.9. `persistent:false` makes a `/queue` transient, and a subscription's queue
    /// is auto-delete even if it is durable.
    Legacy,
}

/// The queue that a frame declares for its destination.
pub fn queue(destination: &Destination<'_>, headers: &Headers<'_>, defaults: Defaults) -> Result<QueueSpec, Fault> {
    let is_queue = matches!(destination, Destination::Queue(_));
    let asked = if is_queue && defaults == Defaults::Lasting { headers.flag("durable") } else { durable(headers) };
    let durable = asked.unwrap_or(is_queue);
    let is_lasting = durable && defaults == Defaults::Lasting && headers.flag("exclusive") != Some(true);
    let (queue_name, exclusive, auto_delete) = match destination {
        Destination::Queue(name) | Destination::ExistingQueue(name) => (name.to_string(), !durable, !durable),
        Destination::Topic(key) => {
            // Make a transient queue with a generated name exclusive, since no client could declare that name again.
            // The queue would otherwise outlast a crash of its node, and fail every publish to its topic.
            let is_private =
                !durable && name(headers, "x-queue-name")?.is_none() && headers.flag("auto-delete") != Some(false);
            let is_implied = is_private && headers.flag("exclusive").is_none();
            (if is_implied { topic_queue() } else { subscription_queue(key, headers)? }, is_private, !is_lasting)
        }
        Destination::Exchange { key, .. } => (subscription_queue(key, headers)?, !is_lasting, !is_lasting),
    };
    let mut arguments = FieldTable::new();
    for name in TEXT_ARGUMENTS {
        if let Some(text) = headers.text(name)? {
            arguments.push(name, text.trim());
        }
    }
    for name in NUMBER_ARGUMENTS {
        if let Some(number) = headers.number::<i64>(name)? {
            arguments.push(name, number);
        }
    }
    // The name that a client chooses does not tell that the queue belongs to a subscription.
    if matches!(destination, Destination::Topic(_) | Destination::Exchange { .. })
        && name(headers, "x-queue-name")?.is_some()
    {
        arguments.push(SUBSCRIPTION_ARGUMENT, true);
    }
    let exclusive = headers.flag("exclusive").unwrap_or(exclusive);
    let auto_delete = headers.flag("auto-delete").unwrap_or(auto_delete);
    Ok(QueueSpec { name: queue_name, passive: false, durable, exclusive, auto_delete, nowait: true, arguments })
}

/// A random name that leaves its queue open to the HTTP API. It is as long as the names of other subscriptions.
fn topic_queue() -> String {
    let mut name = random_name(SUBSCRIPTION_PREFIX);
    name.replace_range(..TOPIC_SUBSCRIPTION_PREFIX.len(), TOPIC_SUBSCRIPTION_PREFIX);
    name
}

/// The name of the queue of a subscription with this binding key.
fn subscription_queue(key: &str, headers: &Headers<'_>) -> Result<String, Fault> {
    let durable_id = match durable(headers) {
        Some(true) => Some(name(headers, "id")?.ok_or(Fault::UnnamedDurable)?),
        Some(false) | None => None,
    };
    Ok(match (name(headers, "x-queue-name")?, durable_id) {
        (Some(name), _) => name.to_owned(),
        (None, Some(id)) => durable_name(key, id),
        (None, None) => random_name(SUBSCRIPTION_PREFIX),
    })
}

/// The name of a durable subscription's queue if it is one user's, at one exchange. Returns `None` unless the frame leaves
/// the name of such a queue to the broker.
pub fn own_queue(user: &str, (exchange, key): (&str, &str), headers: &Headers<'_>) -> Result<Option<String>, Fault> {
    let is_named_by_id = durable(headers) == Some(true) && name(headers, "x-queue-name")?.is_none();
    let Some(id) = name(headers, "id")?.filter(|_| is_named_by_id) else { return Ok(None) };
    let mut digest = Md5::new();
    for part in [user, exchange, key, id] {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    Ok(Some(format!("{SUBSCRIPTION_PREFIX}-{}", URL_SAFE_NO_PAD.encode(digest.finalize()))))
}

/// RabbitMQ's name, so that a subscriber finds its queue after a migration: the MD5 of `{Key, Id}` in Erlang's external
/// term format.
fn durable_name(key: &str, id: &str) -> String {
    const PAIR: [u8; 3] = [131, 104, 2];
    const NIL: u8 = 106;
    const STRING: u8 = 107;
    let term = |text: &str| match text.len() as u16 {
        0 => vec![NIL],
        len => [&[STRING][..], &len.to_be_bytes(), text.as_bytes()].concat(),
    };
    let digest = Md5::new_with_prefix(PAIR).chain_update(term(key)).chain_update(term(id)).finalize();
    format!("{SUBSCRIPTION_PREFIX}-{}", URL_SAFE_NO_PAD.encode(digest))
}

pub fn random_name(prefix: &str) -> String {
    let random = [(); 2].map(|()| warren_env::random::id().to_le_bytes());
    format!("{prefix}-{}", URL_SAFE_NO_PAD.encode(random.as_flattened()))
}

/// The arguments of a SUBSCRIBE's consumer.
pub fn consumer(headers: &Headers<'_>) -> Result<FieldTable, InvalidHeader> {
    let [offset, filter, unfiltered] = STREAM_ARGUMENTS;
    let invalid = InvalidHeader { name: offset, expected: "first, last, next, offset=NUMBER or timestamp=SECONDS" };
    let values = [
        ("x-priority", headers.number("x-priority")?.map(FieldValue::I32)),
        (offset, headers.text(offset)?.map(|text| stream_offset(text).ok_or(invalid)).transpose()?),
        (filter, headers.text(filter)?.map(|list| FieldValue::Array(list.split(',').map(Into::into).collect()))),
        (unfiltered, headers.flag(unfiltered).map(FieldValue::from)),
    ];
    Ok(values.into_iter().filter_map(|(name, value)| Some((ShortStr::from_static(name), value?))).collect())
}

fn stream_offset(text: &str) -> Option<FieldValue> {
    match text.split_once('=') {
        Some(("offset", number)) => number.parse().ok().map(FieldValue::I64),
        Some(("timestamp", seconds)) => seconds.parse().ok().map(FieldValue::Timestamp),
        _ => matches!(text, "first" | "last" | "next").then(|| text.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_durable_subscription_has_the_name_that_rabbitmq_gives_it() {
        assert_eq!(durable_name("dur", "1"), "stomp-subscription-gEcUF2j2rfrNYilAmbA5tg");
    }
}
