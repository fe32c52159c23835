//! Checks the definition of a policy against the rows of its keys.

use std::fmt::Write as _;

use serde_json::{Map, Value};
use warren_metastore::projections::ResourcePattern;
use warren_metastore::records::Definition;

use super::effective::locator;
use super::options::RATE_KEYS;
use super::settings::{Key, SETTINGS, Values};

/// Whether a definition is that of a policy or of an operator policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A policy.
    Policy,
    /// An operator policy.
    Operator,
}

/// The keys that a policy of this kind may have, each with its values.
fn keys(kind: Kind) -> impl Iterator<Item = (Key, Values)> {
    SETTINGS.iter().filter_map(move |setting| {
        let key = setting.key.filter(|key| kind == Kind::Policy || key.operator.is_some())?;
        Some((key, key.wider_values.unwrap_or(setting.values)))
    })
}

impl Values {
    fn hold(self, value: &Value) -> bool {
        match self {
            Values::AtLeast(least) => value.as_i64().is_some_and(|n| n >= least),
            Values::Between(least, most) => value.as_i64().is_some_and(|n| (least..=most).contains(&n)),
            Values::Any => true,
            Values::Boolean => value.is_boolean(),
            Values::Text => value.is_string(),
            Values::Name => value.as_str().is_some_and(|text| !text.is_empty()),
            Values::Pattern => value.as_str().is_some_and(|text| ResourcePattern::fault(text).is_none()),
            Values::OneOf(words) => value.as_str().is_some_and(|text| words.contains(&text)),
            Values::Locator => value.as_str().is_some_and(|text| locator(text).is_some()),
            Values::Age => value.as_str().is_some_and(is_age),
            // No policy key has such values.
            Values::Offset => false,
        }
    }
}

/// `7D`: a number above 0 and a unit.
fn is_age(text: &str) -> bool {
    let number = text.strip_suffix(['Y', 'M', 'D', 'h', 'm', 's']);
    number
        .is_some_and(|number| number.bytes().all(|b| b.is_ascii_digit()) && number.parse::<u64>().is_ok_and(|n| n > 0))
}

/// One message for each fault of a definition. It is valid if there is none.
pub fn problems(kind: Kind, definition: &Value) -> Vec<String> {
    let Value::Object(definition) = definition else {
        return vec![format!("definition must be a dictionary: {}", term(definition))];
    };
    if definition.is_empty() {
        return vec!["no policy provided".to_owned()];
    }

    let mut problems = Vec::new();
    let mut unknown = Map::new();
    for (name, value) in definition {
        match keys(kind).find(|(key, _)| key.name == name.as_str()) {
            Some((_, values)) if values.hold(value) => {}
            Some((key, _)) => problems.push(format!("{} is not a valid {}", term(value), key.noun)),
            None => drop(unknown.insert(name.clone(), value.clone())),
        }
    }
    if !unknown.is_empty() {
        let hints = unknown.keys().filter_map(|name| similar_key(kind, name));
        let hints: String = hints.map(|key| format!(" (did you mean '{key}'?)")).collect();
        problems.push(format!("{} are not recognised policy settings{hints}", pairs(&unknown)));
    }

    problems.extend(crossed(definition));
    if RATE_KEYS.map(|key| definition.contains_key(key)) == [false, true] {
        problems.push("delivery-rate-period needs delivery-rate".to_owned());
    }
    problems.extend(super::mirroring::problem(definition));
    if definition.keys().filter(|key| key.starts_with("federation-upstream")).count() > 1 {
        problems.push("only one of federation-upstream, -set and -pattern may be specified".to_owned());
    }
    problems
}

/// The key that `name` probably misspells. The name of a queue argument, with its `x-`, counts as a misspelling.
fn similar_key(kind: Kind, name: &str) -> Option<&'static str> {
    const MAX_EDITS: usize = 2;

    let name = name.to_ascii_lowercase().replace('_', "-");
    let name = name.strip_prefix("x-").unwrap_or(&name);
    let allowed = keys(kind).map(|(key, _)| key);
    // Comparing lengths first bounds the work for a very long name.
    let candidates = allowed.filter(|key| key.name.len().abs_diff(name.len()) <= MAX_EDITS);
    let (edits, key) = candidates.map(|key| (strsim::osa_distance(name, key.name), key.name)).min()?;
    (edits <= MAX_EDITS).then_some(key)
}

/// Checks the constraint between the two bounds of a delayed retry.
fn crossed(definition: &Definition) -> Option<String> {
    let number = |name: &str| definition.get(name).and_then(Value::as_i64);
    let min = number("delayed-retry-min")?;
    let max = number("delayed-retry-max")?;
    (max < min).then(|| format!("delayed-retry-max ({max}) must not be less than delayed-retry-min ({min})"))
}

/// A value as RabbitMQ's error texts have it.
pub fn term(value: &Value) -> String {
    match value {
        Value::String(text) => format!("<<{text:?}>>"),
        Value::Array(items) => format!("[{}]", items.iter().map(term).collect::<Vec<_>>().join(",")),
        Value::Object(object) => pairs(object),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

fn pairs(object: &Map<String, Value>) -> String {
    let mut out = String::from("[");
    for (name, value) in object {
        let comma = if out.len() > 1 { "," } else { "" };
        let _ = write!(out, "{comma}{{<<{name:?}>>,{}}}", term(value));
    }
    out + "]"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_key_has_values_that_are_right_and_wrong() {
        for (key, right, wrong) in [
            ("alternate-exchange", json!("x"), json!(1)),
            ("atomic-commit", json!(true), json!("true")),
            ("cache-size", json!(1), json!(0)),
            ("cache-ttl", json!(0), json!(-1)),
            ("consumer-timeout", json!(0), json!(-1)),
            ("consumer-disconnected-timeout", json!(5), json!("5")),
            ("dead-letter-exchange", json!(""), json!(null)),
            ("dead-letter-routing-key", json!("k"), json!(5)),
            ("dead-letter-strategy", json!("at-least-once"), json!("exactly-once")),
            ("delayed-retry-max", json!(1), json!(0)),
            ("delayed-retry-min", json!(1), json!(1.5)),
            ("delayed-retry-type", json!("disabled"), json!("some")),
            ("delivery-limit", json!(-1), json!("none")),
            ("delivery-rate", json!(1), json!(0)),
            ("expires", json!(1), json!(0)),
            ("federation-upstream", json!("east"), json!(1)),
            ("federation-upstream-pattern", json!("^e"), json!("(")),
            ("federation-upstream-set", json!("all"), json!([])),
            ("initial-cluster-size", json!(3), json!(-3)),
            ("max-age", json!("7D"), json!("0D")),
            ("max-in-memory-bytes", json!(0), json!(-1)),
            ("max-in-memory-length", json!(0), json!(-1)),
            ("max-length", json!(0), json!(-1)),
            ("max-length-bytes", json!(0), json!(true)),
            ("member-placement-tag", json!("az"), json!("")),
            ("message-deduplication", json!(true), json!("true")),
            ("message-ttl", json!(0), json!("1s")),
            ("overflow", json!("reject-publish-dlx"), json!("drop-tail")),
            ("protected-from-deletion", json!(true), json!("yes")),
            ("queue-leader-locator", json!("min-masters"), json!("here")),
            ("queue-master-locator", json!("random"), json!("there")),
            ("queue-mode", json!("lazy"), json!("busy")),
            ("queue-version", json!(2), json!(3)),
            ("stream-filter-size-bytes", json!(16), json!(15)),
            ("stream-max-segment-size-bytes", json!(5), json!(-5)),
            ("target-group-size", json!(1), json!(0)),
            ("x-cache-persistence", json!("disk"), json!("tape")),
            ("x-cache-size", json!(1), json!(0)),
            ("x-cache-ttl", json!(1), json!(0)),
            ("x-message-deduplication", json!(false), json!(0)),
        ] {
            assert_eq!(problems(Kind::Policy, &json!({key: right})), Vec::<String>::new(), "{key}");
            assert_eq!(problems(Kind::Policy, &json!({key: wrong})).len(), 1, "{key}");
        }
        // These are valid only together.
        for (key, right, wrong) in [
            ("delivery-rate-period", json!(60_000), json!(0)),
            ("ha-mode", json!("exactly"), json!("some")),
            ("ha-params", json!(3), json!("three")),
            ("ha-promote-on-failure", json!("always"), json!("never")),
            ("ha-promote-on-shutdown", json!("when-synced"), json!("never")),
            ("ha-sync-batch-size", json!(1), json!(0)),
            ("ha-sync-mode", json!("manual"), json!("eager")),
        ] {
            let mut definition = json!({"ha-mode": "exactly", "ha-params": 2, "delivery-rate": 5});
            definition[key] = right;
            assert_eq!(problems(Kind::Policy, &definition), Vec::<String>::new(), "{key}");
            definition[key] = wrong;
            assert!(!problems(Kind::Policy, &definition).is_empty(), "{key}");
        }
        assert_eq!(keys(Kind::Policy).count(), 47, "every key is in the lists above");
    }

    #[test]
    fn problems_are_told_in_rabbitmqs_words_each_on_its_own_line() {
        let told = |definition: Value| problems(Kind::Policy, &definition).join("\n");
        assert_eq!(
            told(json!({"foo": 1, "mode": "all"})),
            "[{<<\"foo\">>,1},{<<\"mode\">>,<<\"all\">>}] are not recognised policy settings"
        );
        assert_eq!(told(json!({"message-ttl": "x"})), "<<\"x\">> is not a valid message TTL");
        assert_eq!(told(json!({"max-length": -1, "expires": 0})).lines().count(), 2);
        assert_eq!(told(json!({"delivery-rate-period": 5})), "delivery-rate-period needs delivery-rate");
        assert_eq!(told(json!({})), "no policy provided");
        assert_eq!(told(json!([1, "a"])), "definition must be a dictionary: [1,<<\"a\">>]");
        assert!(told(json!({"delayed-retry-min": 10, "delayed-retry-max": 5})).contains("delayed-retry-max (5)"));
        assert_eq!(told(json!({"delayed-retry-min": 5, "delayed-retry-max": 5})), "");
    }

    #[test]
    fn a_misspelt_key_gets_a_suggestion_that_the_policy_may_use() {
        for name in ["max-lenght", "x-max-length", "MAX_LENGTH"] {
            let told = problems(Kind::Policy, &json!({name: 1})).concat();
            assert!(told.ends_with("policy settings (did you mean 'max-length'?)"), "{told}");
        }
        assert_eq!(similar_key(Kind::Operator, "dead-leter-exchange"), None);
    }

    #[test]
    fn operator_policies_have_fewer_keys() {
        assert_eq!(problems(Kind::Operator, &json!({"queue-master-locator": "min-masters"})), Vec::<String>::new());
        assert_eq!(problems(Kind::Operator, &json!({"max-length": 5, "overflow": "drop-head"})), Vec::<String>::new());
        assert_eq!(
            problems(Kind::Operator, &json!({"dead-letter-exchange": "d"})),
            ["[{<<\"dead-letter-exchange\">>,<<\"d\">>}] are not recognised policy settings"]
        );
    }
}
