//! Reads a definition's keys and collects every problem. Values are never quoted: they may hold passwords.

use std::time::Duration;

use serde_json::{Map, Value};
use warren_broker::uri_cipher::is_encrypted;
use warren_client::Uri;
use warren_proto::amqp091::{FieldTable, ShortStr};

use crate::problem::{Adjustment, InvalidDefinition, InvalidUri, Problem};
use crate::pump::AckMode;

const DEFAULT_PREFETCH: u16 = 1000;
const DEFAULT_RECONNECT_DELAY: Duration = Duration::from_secs(5);
/// Keeps a worker that fails at once from spinning.
const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// A definition, or all that is wrong with it.
pub type Parsed<T> = Result<T, InvalidDefinition>;

pub struct Fields {
    unread: Map<String, Value>,
    problems: Vec<Problem>,
    adjustments: Vec<Adjustment>,
}

impl Fields {
    pub fn new(value: &Value) -> Parsed<Self> {
        let unread = value.as_object().cloned().ok_or(Problem::NotAnObject)?;
        Ok(Fields { unread, problems: Vec::new(), adjustments: Vec::new() })
    }

    pub fn problem(&mut self, problem: Problem) {
        self.problems.push(problem);
    }

    /// The adjustments to the keys that have been read so far.
    pub fn take_adjustments(&mut self) -> Vec<Adjustment> {
        std::mem::take(&mut self.adjustments)
    }

    pub fn peek(&self, key: &str) -> Option<&Value> {
        self.unread.get(key)
    }

    /// Reads `old` as `key`, unless that is set too.
    pub fn alias(&mut self, old: &str, key: &str) {
        if let Some(value) = self.unread.remove(old) {
            self.unread.entry(key).or_insert(value);
        }
    }

    /// Reads a zero as if the key were absent.
    pub fn ignore_zero(&mut self, key: &str) {
        if self.peek(key).and_then(Value::as_i64) == Some(0) {
            self.unread.remove(key);
        }
    }

    pub fn require(&mut self, key: &str) {
        if self.peek(key).is_none() {
            self.problem(Problem::MissingKey { key: key.to_owned() });
        }
    }

    pub fn take<T>(&mut self, key: &str, expected: &str, read: impl FnOnce(&Value) -> Option<T>) -> Option<T> {
        let value = read(&self.unread.remove(key)?);
        if value.is_none() {
            self.problem(Problem::InvalidValue { key: key.to_owned(), expected: expected.to_owned() });
        }
        value
    }

    pub fn name(&mut self, key: &str) -> Option<String> {
        self.take(key, "a string of at most 255 bytes", |value| {
            value.as_str().filter(|text| text.len() <= ShortStr::MAX).map(str::to_owned)
        })
    }

    pub fn flag(&mut self, key: &str) -> Option<bool> {
        self.take(key, "true or false", Value::as_bool)
    }

    pub fn number(&mut self, key: &str, min: i64, max: i64) -> Option<i64> {
        self.take(key, &format!("an integer from {min} to {max}"), |value| {
            value.as_i64().filter(|n| (min..=max).contains(n))
        })
    }

    pub fn seconds(&mut self, key: &str, min: i64) -> Option<Duration> {
        self.number(key, min, u32::MAX.into()).map(|seconds| Duration::from_secs(seconds as u64))
    }

    pub fn word(&mut self, key: &str, words: &[&'static str]) -> Option<&'static str> {
        self.take(key, &format!("one of {}", words.join(", ")), |value| {
            words.iter().copied().find(|word| value == word)
        })
    }

    pub fn table(&mut self, key: &str) -> FieldTable {
        let read = |value: &Value| match value {
            // RabbitMQ exports an empty object as an empty array.
            Value::Array(items) if items.is_empty() => Some(FieldTable::new()),
            _ => warren_broker::field_json::table(value).ok(),
        };
        self.take(key, "an object", read).unwrap_or_default()
    }

    pub fn uris(&mut self, key: &str) -> Vec<Uri> {
        self.require(key);
        let read = |value: &Value| -> Option<Vec<_>> {
            let list =
                value.as_array().filter(|list| !list.is_empty()).map_or(std::slice::from_ref(value), Vec::as_slice);
            list.iter().map(|item| item.as_str().map(parse_uri)).collect()
        };
        let parsed = self.take(key, "a URI or a list of URIs", read).unwrap_or_default();
        let invalid = |error| Problem::InvalidUri { key: key.to_owned(), error };
        parsed.into_iter().filter_map(|uri| uri.map_err(|error| self.problem(invalid(error))).ok()).collect()
    }

    /// 0, which means no limit to a broker, is read as the largest count.
    pub fn prefetch(&mut self, key: &str) -> u16 {
        match self.take(key, "an integer of 0 or more", Value::as_u64).map(u16::try_from) {
            None => DEFAULT_PREFETCH,
            Some(Ok(0)) => u16::MAX,
            Some(Ok(count)) => count,
            Some(Err(_)) => {
                self.adjustments.push(Adjustment::LoweredPrefetch { key: key.to_owned() });
                u16::MAX
            }
        }
    }

    /// Zero means never. RabbitMQ takes any number, and negative ones as zero.
    pub fn reconnect_delay(&mut self) -> Duration {
        let delay = |seconds: f64| match seconds > 0.0 {
            true => Duration::from_secs_f64(seconds.min(u32::MAX.into())).max(MIN_RECONNECT_DELAY),
            false => Duration::ZERO,
        };
        self.take("reconnect-delay", "a number of seconds", Value::as_f64).map_or(DEFAULT_RECONNECT_DELAY, delay)
    }

    /// `no-ack` works as `on-publish`: without acknowledgements, no prefetch limit would hold the source back.
    pub fn ack_mode(&mut self) -> AckMode {
        match self.word("ack-mode", &["on-confirm", "on-publish", "no-ack"]) {
            None | Some("on-confirm") => AckMode::OnConfirm,
            Some(_) => AckMode::OnPublish,
        }
    }

    pub fn finish<T>(mut self, definition: T) -> Parsed<T> {
        self.problems.extend(self.unread.into_iter().map(|(key, _)| Problem::UnknownKey { key }));
        if self.problems.is_empty() { Ok(definition) } else { Err(InvalidDefinition { problems: self.problems }) }
    }
}

fn parse_uri(text: &str) -> Result<Uri, InvalidUri> {
    if is_encrypted(text) {
        return Err(InvalidUri::Undecryptable);
    }
    let uri = Uri::parse_lazy(text)?;
    // Reject an `@` outside the credentials, which suggests an unescaped delimiter. The user name would be taken for
    // the host, and the password shown as the port and virtual host.
    if uri.given.address && !uri.given.user && text.contains('@') {
        return Err(InvalidUri::UnescapedDelimiter);
    }
    Ok(uri)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reconnect_delay_is_any_number_of_seconds() {
        for (seconds, ms) in [(2.5, 2500), (1e-9, 100), (0.0, 0), (-1.0, 0), (1e300, u128::from(u32::MAX) * 1000)] {
            let mut fields = Fields::new(&serde_json::json!({"reconnect-delay": seconds})).unwrap();
            assert_eq!(fields.reconnect_delay().as_millis(), ms);
            fields.finish(()).unwrap();
        }
    }
}
