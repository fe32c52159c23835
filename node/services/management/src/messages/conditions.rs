//! The conditions by which jobs and exports select messages.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use warren_proto::amqp091::Property;
use warren_proto::message::Message;
use warren_proto::table::{FieldValue, ValueRef};

use super::Deaths;
use crate::{Code, Error};

/// A node keeps the conditions in memory, and logs those of a job.
const MAX_BYTES: usize = 4096;

/// Why conditions are refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum InvalidCondition {
    #[error("`{field}` must not be empty")]
    EmptyId { field: &'static str },
    #[error("a header must have the form NAME=VALUE")]
    HeaderForm,
    #[error("the header '{name}' is given more than once")]
    RepeatedHeader { name: String },
    #[error("the reason must be rejected, expired, maxlen or delivery_limit")]
    UnknownReason,
    #[error("the filter takes more than {MAX_BYTES} bytes")]
    TooLong,
}

impl From<InvalidCondition> for Error {
    fn from(error: InvalidCondition) -> Self {
        Error::new(Code::Invalid, error.to_string())
    }
}

/// Why a message was dead-lettered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "they are the reasons of `x-death`")]
pub enum Reason {
    Rejected,
    Expired,
    Maxlen,
    DeliveryLimit,
}

impl Reason {
    /// The word that `x-death` has for it.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Rejected => "rejected",
            Reason::Expired => "expired",
            Reason::Maxlen => "maxlen",
            Reason::DeliveryLimit => "delivery_limit",
        }
    }
}

impl FromStr for Reason {
    type Err = InvalidCondition;

    fn from_str(name: &str) -> Result<Self, InvalidCondition> {
        let all = [Reason::Rejected, Reason::Expired, Reason::Maxlen, Reason::DeliveryLimit];
        all.into_iter().find(|reason| reason.name() == name).ok_or(InvalidCondition::UnknownReason)
    }
}

/// Selects the messages that meet all conditions which are set. The default selects every message.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Conditions {
    /// Why a message last died.
    pub reason: Option<Reason>,
    /// The queue that it last died in.
    pub origin: Option<String>,
    /// Headers that it has, with their values as text.
    pub headers: Option<BTreeMap<String, String>>,
    /// Its whole `message_id`, as an export shows it.
    pub message_id: Option<String>,
    /// Its whole `correlation_id`, as an export shows it.
    pub correlation_id: Option<String>,
}

impl Conditions {
    /// Adds a header that is written as `NAME=VALUE`.
    pub fn add_header(&mut self, pair: &str) -> Result<(), InvalidCondition> {
        let (name, value) = pair.split_once('=').ok_or(InvalidCondition::HeaderForm)?;
        match self.headers.get_or_insert_default().insert(name.to_owned(), value.to_owned()) {
            Some(_) => Err(InvalidCondition::RepeatedHeader { name: name.to_owned() }),
            None => Ok(()),
        }
    }

    /// Whether no condition is set.
    pub fn is_empty(&self) -> bool {
        self.reason.is_none()
            && self.origin.is_none()
            && self.headers.as_ref().is_none_or(BTreeMap::is_empty)
            && !self.has_id()
    }

    /// Whether a condition is on one of the two ids.
    pub fn has_id(&self) -> bool {
        self.message_id.is_some() || self.correlation_id.is_some()
    }

    /// Refuses conditions that are too long, and an empty id, which usually comes from an unset variable in a script.
    pub fn check(&self) -> Result<(), InvalidCondition> {
        for (field, id) in [("message_id", &self.message_id), ("correlation_id", &self.correlation_id)] {
            if id.as_deref() == Some("") {
                return Err(InvalidCondition::EmptyId { field });
            }
        }

        let headers = self.headers.iter().flatten().flat_map(|(name, value)| [name, value]);
        let texts = headers.chain(&self.origin).chain(&self.message_id).chain(&self.correlation_id);
        if texts.map(String::len).sum::<usize>() > MAX_BYTES { Err(InvalidCondition::TooLong) } else { Ok(()) }
    }

    /// Whether a message meets all conditions.
    pub fn matches(&self, message: &Message) -> bool {
        // Operators copy ids and headers from an export or a peek, which show all messages in their AMQP 0-9-1 form.
        let shown = LazyCell::new(|| message.clone().into_amqp091());
        let deaths = LazyCell::new(|| Deaths::of(message));
        let meets_header =
            |(name, text): (&String, &String)| has_header(message, name, text) || has_header(&shown, name, text);

        self.message_id.as_deref().is_none_or(|id| has_id(&shown, Property::MessageId, "x-message-id", id))
            && (self.correlation_id.as_deref())
                .is_none_or(|id| has_id(&shown, Property::CorrelationId, "x-correlation-id", id))
            && self
                .reason
                .is_none_or(|reason| deaths.last("reason").and_then(FieldValue::as_str) == Some(reason.name()))
            && self.origin.as_deref().is_none_or(|origin| deaths.origin() == Some(origin))
            && self.headers.iter().flatten().all(meets_header)
    }
}

/// An id of AMQP 1.0 or MQTT that does not fit into the AMQP 0-9-1 `property` is shown in `header` instead.
fn has_id(shown: &Message, property: Property, header: &str, id: &str) -> bool {
    match shown.properties().lossy(property) {
        Some(own) => own == id,
        None => matches!(shown.header(header), Some(ValueRef::LongStr(bytes)) if bytes == id.as_bytes()),
    }
}

fn has_header(message: &Message, name: &str, text: &str) -> bool {
    message.header(name).is_some_and(|value| reads_as(value, text))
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
