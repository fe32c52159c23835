//! Compares how much a stream and its copy keep. A copy confirms every message, and only then trims its beginning.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_proto::stream::parse_age;

/// A stream's limits. The default has none.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Retention {
    max_bytes: Option<u64>,
    max_age_ms: Option<u64>,
}

impl Retention {
    /// Reads a listed stream. Unlike a queue's, its policy outranks its arguments.
    pub fn of(stream: &Value) -> Self {
        let setting = |key: &str| {
            stream["effective_policy_definition"].get(key).unwrap_or(&stream["arguments"][format!("x-{key}")])
        };
        Retention {
            max_bytes: setting("max-length-bytes").as_u64(),
            max_age_ms: setting("max-age").as_str().and_then(parse_age),
        }
    }

    /// Describes a limit by which it keeps less than `other`.
    pub fn shorter_than(self, other: Retention) -> Option<String> {
        let lower = |own: Option<u64>, other: Option<u64>| own.filter(|own| other.is_none_or(|other| *own < other));
        let by_size = lower(self.max_bytes, other.max_bytes).map(|bytes| format!("max-length-bytes is {bytes}"));
        by_size.or_else(|| lower(self.max_age_ms, other.max_age_ms).map(|ms| format!("max-age is {} s", ms / 1000)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ages_compare_across_units_and_a_policy_outranks_an_argument() {
        let day = Retention::of(&json!({"arguments": {"x-max-age": "1D"}}));
        let by_policy = |age: &str| {
            Retention::of(&json!({"arguments": {"x-max-age": "1s"}, "effective_policy_definition": {"max-age": age}}))
        };
        assert_eq!(by_policy("24h").shorter_than(day), None);
        assert_eq!(by_policy("2h").shorter_than(day).as_deref(), Some("max-age is 7200 s"));
        assert_eq!(Retention::default().shorter_than(day), None);
        assert!(day.shorter_than(Retention::default()).is_some());
    }
}
