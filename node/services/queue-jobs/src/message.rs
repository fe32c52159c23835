//! Whether a job selects a message, and the copy that it publishes.

use warren_broker::publisher::adopt_deaths;
use warren_proto::message::{Format, Message, annotations};
use warren_proto::table::{FieldTable, FieldValue, ValueRef};

use crate::spec::{Action, Spec};

/// A waiting message with its history.
pub struct Candidate {
    message: Message,
    /// The value of `x-death`, if the broker wrote it. A publisher's own header would let it choose any queue for a
    /// redrive.
    deaths: Option<FieldValue>,
}

impl Candidate {
    pub fn new(message: Message) -> Self {
        let deaths = message.is_dead_lettered().then(|| message.header("x-death")?.to_value().ok()).flatten();
        Candidate { message, deaths }
    }

    /// The newest first.
    fn deaths(&self) -> &[FieldValue] {
        self.deaths.as_ref().and_then(FieldValue::as_array).unwrap_or_default()
    }

    fn last_death(&self, field: &str) -> Option<&FieldValue> {
        self.deaths().first()?.as_table()?.get(field)
    }

    /// The queue that it last died in.
    pub fn origin(&self) -> Option<&str> {
        self.last_death("queue")?.as_str()
    }

    pub fn matches(&self, spec: &Spec) -> bool {
        spec.reason.is_none_or(|reason| self.last_death("reason").and_then(FieldValue::as_str) == Some(reason.name()))
            && spec.origin.as_deref().is_none_or(|origin| self.origin() == Some(origin))
            && spec.headers.iter().flatten().all(|(name, text)| self.has_header(name, text))
    }

    fn has_header(&self, name: &str, text: &str) -> bool {
        let has = |message: &Message| message.header(name).is_some_and(|value| reads_as(value, text));
        // Also match the AMQP 0-9-1 form. Operators copy headers from a peek, which shows all messages in that form.
        has(&self.message) || has(&self.message.clone().into_amqp091())
    }

    /// `None` if it is malformed. The copy has no failed deliveries, and its time to live starts anew.
    pub fn copy(&self, action: Action) -> Option<Message> {
        let mut message = match (action, self.last_address()) {
            (Action::Redrive, Some((exchange, key))) => with_hidden_keys(self.message.readdressed(exchange, key)),
            _ => self.message.clone(),
        };
        if message.format() == Format::Legacy && message.is_dead_lettered() {
            // Move the dead-letter history from the headers to the annotations. The copy gets annotations, and its
            // history is then read only from there.
            message = adopt_deaths(message.with_annotations(&FieldTable::new())).ok()?;
        }
        let mut noted = message.annotations().to_table().ok()?;
        noted.set(annotations::MOVE_ID, warren_env::random::id() as i64);
        noted.set(annotations::HANDLED_DEATHS, self.deaths().len() as i64);
        Some(message.with_annotations(&noted))
    }

    /// Its exchange and routing key before it last died.
    fn last_address(&self) -> Option<(&str, &[u8])> {
        let FieldValue::LongStr(key) = self.last_death("routing-keys")?.as_array()?.first()? else { return None };
        Some((self.last_death("exchange")?.as_str()?, &key[..]))
    }
}

/// Gives a message the `BCC` header back that its death took. Its next death may have no route without it.
fn with_hidden_keys(message: Message) -> Message {
    let keys = message.annotations().get(annotations::HIDDEN_KEYS).and_then(|keys| keys.to_value().ok());
    match keys {
        Some(keys) => message.with_hidden_keys(keys),
        None => message,
    }
}

fn reads_as(value: ValueRef<'_>, text: &str) -> bool {
    match value {
        ValueRef::LongStr(bytes) | ValueRef::ByteArray(bytes) => bytes == text.as_bytes(),
        ValueRef::Bool(flag) => text.parse() == Ok(flag),
        ValueRef::Timestamp(seconds) => text.parse() == Ok(seconds),
        ValueRef::F32(number) => text.parse() == Ok(number),
        ValueRef::F64(number) => text.parse() == Ok(number),
        other => other.as_int().is_some_and(|number| text.parse() == Ok(number)),
    }
}
