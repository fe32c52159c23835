//! History entries for commands and requests that change no metadata, or whose change does not name the user.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde_json::{Map, Value};
use warren_broker::Broker;
use warren_broker::events::{History, Importance, Requester};
use warren_env::time::Instant;

/// An argument with one of these words in its name may hold a secret or a part of a message.
const SECRET_WORDS: [&str; 10] =
    ["password", "passphrase", "secret", "token", "url", "uri", "json", "pem", "header", "payload"];
/// Repeats of an operation form a series. A pause longer than this starts a new series.
const SERIES_GAP: Duration = Duration::from_secs(600);
/// Series that a node remembers, at about 40 bytes each.
const MAX_SERIES: usize = 4096;

/// An action of a user, for the history. A failed action is recorded too, since it may have done a part of its work.
#[derive(Debug)]
pub struct Operation {
    event: String,
    user: String,
    fields: Map<String, Value>,
}

/// How to record an operation that the same user has recently performed on the same object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeats {
    /// It is kept among the routine entries.
    Routine,
    /// The repeat is not recorded.
    Omitted,
}

/// When each series was last continued, by a hash of what its operations have in common.
#[derive(Default)]
struct Series(Mutex<BTreeMap<u64, Instant>>);

impl Operation {
    /// The event `operation.COMMAND`.
    pub fn new(command: &str, user: &str) -> Self {
        Operation::event(&format!("operation.{command}"), user)
    }

    /// An event of any name.
    pub fn event(event: &str, user: &str) -> Self {
        Operation { event: event.to_owned(), user: user.to_owned(), fields: Map::new() }
    }

    /// Adds an argument, unless it is null. Scalars and lists of strings are stored with their value. Any other value,
    /// or an argument whose name suggests a secret, is only named in the field `omitted`.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        let value = value.into();
        let is_plain = match &value {
            Value::Null => return self,
            Value::Object(members) if members.is_empty() => return self,
            Value::Object(_) => false,
            Value::Array(items) => items.iter().all(Value::is_string),
            Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
        };
        let is_secret = name.split(['-', '_']).any(|word| SECRET_WORDS.contains(&word.trim_end_matches('s')));
        if is_plain && !is_secret {
            self.fields.insert(if name == "queue" { "name" } else { name }.to_owned(), value);
        } else if value.as_array().is_none_or(|items| !items.is_empty())
            && let Value::Array(omitted) = self.fields.entry("omitted").or_insert(Value::Array(Vec::new()))
        {
            omitted.push(name.into());
        }
        self
    }

    /// Names the client that asked for the operation, if there is one.
    pub fn with_requester(mut self, requester: Option<&Requester>) -> Self {
        self.fields.extend(requester.into_iter().flat_map(Requester::fields));
        self
    }

    /// Adds it to this node's history.
    pub fn record(self, broker: &Broker) {
        self.add_to(&broker.metadata().events().history, Importance::Notable);
    }

    /// Records an operation that programs repeat often. Only the first of a series is stored as notable, so that the
    /// repeats do not evict other entries.
    ///
    /// The operations of a series share their event, user, virtual host, name and `ackmode`. The last keeps a get that
    /// removes messages from counting as a repeat of a get that requeued them.
    pub fn record_in_series(self, broker: &Broker, repeats: Repeats) {
        let mut hasher = DefaultHasher::new();
        let subject = ["vhost", "vhosts", "name", "ackmode"].map(|name| self.fields.get(name).map(Value::to_string));
        (&self.event, &self.user, subject).hash(&mut hasher);

        let history = &broker.metadata().events().history;
        match (broker.service::<Series>().continues(hasher.finish(), Instant::now()), repeats) {
            (false, _) => self.add_to(history, Importance::Notable),
            (true, Repeats::Routine) => self.add_to(history, Importance::Routine),
            (true, Repeats::Omitted) => {}
        }
    }

    pub(super) fn add_to(self, history: &History, importance: Importance) {
        history.record_as(importance, &self.event, Some(&self.user), self.fields.into());
    }
}

impl Series {
    fn continues(&self, series: u64, now: Instant) -> bool {
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Clearing the map is safe: the next operation of each series is only recorded as a first one again.
        if latest.len() >= MAX_SERIES {
            latest.clear();
        }

        let last = latest.insert(series, now);
        debug_assert!(latest.len() <= MAX_SERIES, "too many series are kept");
        last.is_some_and(|last| now < last + SERIES_GAP)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_and_documents_are_left_out() {
        let operation = Operation::new("any", "ada")
            .with("queue", "orders")
            .with("vhosts", json!(["a"]))
            .with("password_hash", "x")
            .with("own-url", "x")
            .with("more-urls", json!(["x"]))
            .with("users", json!([{"password": "x"}]))
            .with("value", json!({"uri": "x"}));
        let omitted = ["password_hash", "own-url", "more-urls", "users", "value"];
        assert_eq!(Value::from(operation.fields), json!({"name": "orders", "vhosts": ["a"], "omitted": omitted}));
    }

    #[test]
    fn a_series_lasts_until_a_pause() {
        let series = Series::default();
        let start = Instant::now();
        let continues = |key, gaps: f64| series.continues(key, start + SERIES_GAP.mul_f64(gaps));
        assert!(!continues(1, 0.0) && continues(1, 0.9) && continues(1, 1.8));
        assert!(!continues(2, 1.8) && !continues(1, 3.0));
    }
}
