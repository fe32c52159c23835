//! The copy that a job publishes of a selected message.

use warren_broker::publisher::adopt_deaths;
use warren_management::messages::Deaths;
use warren_proto::message::{Format, Message, annotations};
use warren_proto::table::{FieldTable, FieldValue};

use crate::spec::Action;

/// A waiting message with its history.
pub struct Candidate {
    message: Message,
    deaths: Deaths,
}

impl Candidate {
    pub fn new(message: Message) -> Self {
        Candidate { deaths: Deaths::of(&message), message }
    }

    /// The queue that it last died in.
    pub fn origin(&self) -> Option<&str> {
        self.deaths.origin()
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
        noted.set(annotations::HANDLED_DEATHS, self.deaths.entries().len() as i64);
        Some(message.with_annotations(&noted))
    }

    /// Its exchange and routing key before it last died.
    fn last_address(&self) -> Option<(&str, &[u8])> {
        let FieldValue::LongStr(key) = self.deaths.last("routing-keys")?.as_array()?.first()? else { return None };
        Some((self.deaths.last("exchange")?.as_str()?, &key[..]))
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
