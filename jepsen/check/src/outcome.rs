//! What a checker of recorded histories returns: a verdict, counts, and examples of what is wrong.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::verdict::Verdict;

/// Examples that results show; the others go into files of their own.
pub const MOST_SHOWN: usize = 32;
/// Examples that are kept at all.
const MOST_KEPT: usize = 10_000;

/// A verdict: the worst part is that of the whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Validity {
    /// Everything that was looked at is as it must be.
    #[default]
    Valid,
    /// Too little was seen.
    Unknown,
    /// Something is wrong.
    Invalid,
}

impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Validity::Valid => "valid",
            Validity::Unknown => "unknown",
            Validity::Invalid => "invalid",
        })
    }
}

impl Serialize for Validity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Validity::Valid => serializer.serialize_bool(true),
            Validity::Unknown => serializer.serialize_str("unknown"),
            Validity::Invalid => serializer.serialize_bool(false),
        }
    }
}

impl<'de> Deserialize<'de> for Validity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::Bool(true) => Ok(Validity::Valid),
            Value::Bool(false) => Ok(Validity::Invalid),
            Value::String(text) if text == "unknown" => Ok(Validity::Unknown),
            other => Err(serde::de::Error::custom(format!("`{other}` is no verdict"))),
        }
    }
}

/// An example of what is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Example {
    /// What.
    pub what: String,
    /// The record that shows it, by its index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
}

/// A checker's result.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct CheckResult {
    /// The verdict.
    pub valid: Validity,
    /// Why too little was seen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown: Vec<String>,
    /// How many things are wrong.
    #[serde(default)]
    pub wrong: u64,
    /// What was counted and measured.
    #[serde(flatten)]
    pub counts: BTreeMap<String, Value>,
    /// Examples of what is wrong.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub examples: Vec<Example>,
}

impl CheckResult {
    /// Nothing is wrong so far.
    pub fn new() -> Self {
        Self::default()
    }

    /// Tells a count or a measure.
    pub fn tell(&mut self, name: &str, value: impl Into<Value>) -> &mut Self {
        self.counts.insert(name.to_owned(), value.into());
        self
    }

    /// Adds to a count.
    pub fn add(&mut self, name: &str, number: u64) {
        let so_far = self.count(name);
        self.tell(name, so_far + number);
    }

    /// A count, 0 where there is none.
    pub fn count(&self, name: &str) -> u64 {
        self.counts.get(name).and_then(Value::as_u64).unwrap_or(0)
    }

    /// Something is wrong, as the record of this index shows.
    pub fn wrong(&mut self, what: impl Into<String>, at: impl Into<Option<u64>>) {
        self.valid = Validity::Invalid;
        self.wrong += 1;
        if self.examples.len() < MOST_KEPT {
            self.examples.push(Example { what: what.into(), at: at.into() });
        }
    }

    /// Too little was seen.
    pub fn unsure(&mut self, why: impl Into<String>) {
        self.valid = self.valid.max(Validity::Unknown);
        let why = why.into();
        if !self.unknown.contains(&why) && self.unknown.len() < MOST_SHOWN {
            self.unknown.push(why);
        }
    }

    /// Takes over what a checker that gives one example found.
    pub fn take<V: fmt::Display>(&mut self, verdict: Verdict<V>, at: Option<u64>) {
        match verdict {
            Verdict::Valid => {}
            Verdict::Unknown(why) => self.unsure(why),
            Verdict::Invalid(violation) => self.wrong(violation.to_string(), at),
        }
    }

    /// The same with no more examples than results show.
    pub fn shown(&self) -> Self {
        let mut shown = self.clone();
        shown.examples.truncate(MOST_SHOWN);
        shown
    }
}

/// Quantiles of durations, in ms: the median, 0.95, 0.99 and the longest. Empty where there are none.
pub fn quantiles_ms(mut durations_ns: Vec<u64>) -> Value {
    durations_ns.sort_unstable();
    let Some(last) = durations_ns.len().checked_sub(1) else { return Value::Object(serde_json::Map::new()) };
    let at = |quantile: f64| (durations_ns[(last as f64 * quantile).round() as usize] as f64 / 1e4).round() / 100.0;
    serde_json::json!({"0.5": at(0.5), "0.95": at(0.95), "0.99": at(0.99), "1": at(1.0)})
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_outcome_is_read_as_it_was_written() {
        let mut outcome = CheckResult::new();
        outcome.add("lost", 2);
        outcome.add("lost", 1);
        outcome.unsure("little was seen");
        assert_eq!(outcome.valid, Validity::Unknown);
        outcome.wrong("message 1-2 is lost", 7);
        outcome.unsure("little was seen");
        let written = serde_json::to_value(&outcome).unwrap();
        assert_eq!((&written["valid"], &written["lost"]), (&json!(false), &json!(3)));
        assert_eq!(serde_json::from_value::<CheckResult>(written).unwrap(), outcome);
    }

    #[test]
    fn quantiles_are_of_what_was_measured() {
        let found = quantiles_ms((1..=101).map(|ms| ms * 1_000_000).collect());
        assert_eq!(found, json!({"0.5": 51.0, "0.95": 96.0, "0.99": 100.0, "1": 101.0}));
        assert_eq!(quantiles_ms(Vec::new()), json!({}));
    }
}
