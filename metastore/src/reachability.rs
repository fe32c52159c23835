//! Checks whether an exchange could route messages that do not exist yet, such as future dead letters. At most their
//! routing key is known. The caller looks the exchanges up, so they may belong to another broker.

use std::collections::BTreeSet;

/// An exchange on the way.
#[derive(Debug, Clone)]
pub struct Hop {
    /// The name of its type, such as `topic`.
    pub kind: String,
    /// The keys of its bindings.
    pub keys: Vec<String>,
    /// The exchange that gets what none of them takes.
    pub alternate: Option<String>,
}

/// Follows `exchange` and its alternates, each of which is looked up once. Returns `None` if there is no route, and
/// otherwise the keys of the bindings that the messages take, or no keys if more than `routing_key` decides that.
pub fn find_route<E>(
    exchange: &str,
    routing_key: Option<&str>,
    mut look_up: impl FnMut(&str) -> Result<Option<Hop>, E>,
) -> Result<Option<Vec<String>>, E> {
    let mut seen = BTreeSet::new();
    let mut next = Some(exchange.to_owned());
    // Alternate exchanges can form a cycle.
    while let Some(name) = next.filter(|name| seen.insert(name.clone())) {
        let Some(Hop { kind, mut keys, alternate }) = look_up(&name)? else { break };
        match (kind.as_str(), routing_key) {
            ("direct", Some(key)) => keys.retain(|bound| bound == key),
            ("topic", Some(key)) => keys.retain(|pattern| topic_matches(pattern, key)),
            _ if keys.is_empty() => {}
            _ => return Ok(Some(Vec::new())),
        }

        if !keys.is_empty() {
            return Ok(Some(keys));
        }
        next = alternate;
    }
    Ok(None)
}

/// As in the router, an empty key or pattern has no words.
fn split_words(text: &str) -> Vec<&str> {
    if text.is_empty() { Vec::new() } else { text.split('.').collect() }
}

fn topic_matches(pattern: &str, key: &str) -> bool {
    let words = split_words(key);
    // The numbers of words that the pattern so far can stand for, ascending.
    let mut matched = vec![0];
    for part in split_words(pattern) {
        let fits = |at: &usize| words.get(*at).is_some_and(|word| part == "*" || part == *word);
        matched = match (part, matched.first().copied()) {
            ("#", Some(fewest)) => (fewest..=words.len()).collect(),
            _ => matched.into_iter().filter(fits).map(|at| at + 1).collect(),
        };
    }
    matched.contains(&words.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_pattern_matches_by_words() {
        let matched = ["a.b", "a.*", "#", "a.#.b", "#.b.#", "a", "*", "a.b.*", "b.#"]
            .map(|pattern| topic_matches(pattern, "a.b"));
        assert_eq!(matched, [true, true, true, true, true, false, false, false, false]);
        assert_eq!(["", "#", "*"].map(|pattern| topic_matches(pattern, "")), [true, true, false]);
    }

    #[test]
    fn alternates_are_followed_until_one_has_a_binding_or_they_repeat() {
        let look_up = |name: &str| -> Result<Option<Hop>, ()> {
            let alternate = if name == "a" { "b" } else { "a" };
            Ok(Some(Hop { kind: "topic".into(), keys: vec![format!("#.{name}")], alternate: Some(alternate.into()) }))
        };
        assert_eq!(find_route("a", Some("x.b"), look_up), Ok(Some(vec!["#.b".to_owned()])));
        assert_eq!(find_route("a", Some("x.c"), look_up), Ok(None));
        assert_eq!(find_route("a", None, look_up), Ok(Some(Vec::new())));
    }
}
