//! Matches a subscription's filter against messages, with [both kinds of keys](warren_proto::mqtt::topic).
//!
//! A dot is an ordinary character if the filter and the message both have their exact form. A message from another
//! protocol has only its routing key, and a subscription of an earlier release has only its binding key. Each of their
//! dots may stand for a slash, so such a pair matches wherever the routing key does.

use std::sync::Arc;

use warren_proto::message::Message;
use warren_proto::mqtt::topic::{self, Translation};

use crate::settings::Settings;

/// The keys of a message.
#[derive(Debug, Clone, Copy)]
pub struct Keys<'a> {
    pub routing: &'a [u8],
    exact: Option<&'a [u8]>,
}

impl<'a> Keys<'a> {
    pub fn of(message: &'a Message) -> Self {
        Keys { routing: message.routing_key(), exact: message.exact_mqtt_key() }
    }

    /// A key that comes from no topic.
    pub fn routing_only(routing: &'a [u8]) -> Self {
        Keys { routing, exact: None }
    }

    fn dotted(self) -> Option<&'a [u8]> {
        self.exact.filter(|exact| *exact != self.routing)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Filter {
    /// The pattern of routing keys.
    pub pattern: Arc<str>,
    /// The pattern of exact keys, if it is known.
    pub exact: Option<Arc<str>>,
}

impl Filter {
    pub fn new(filter: &str, translation: Translation, is_exact: bool) -> Self {
        let pattern: Arc<str> = translation.key(filter).into();
        let exact = || if filter.contains('.') { translation.exact_key(filter).into() } else { Arc::clone(&pattern) };
        Filter { exact: is_exact.then(exact), pattern }
    }

    /// The exact pattern if a level has a dot.
    pub fn dotted(&self) -> Option<&str> {
        self.exact.as_deref().filter(|exact| **exact != *self.pattern)
    }

    /// Whether its binding routes a message. True whenever [`matches`](Self::matches) is.
    pub fn routes(&self, keys: Keys<'_>) -> bool {
        topic::routes(&self.pattern, keys.routing)
            || keys.dotted().is_some_and(|key| topic::routes_exact(&self.pattern, key))
    }

    /// Whether its subscriber is to get a message.
    pub fn matches(&self, keys: Keys<'_>, settings: &Settings) -> bool {
        if let (Some(pattern), Some(key)) = (&self.exact, keys.exact)
            && !settings.is_binding_key(self)
        {
            return topic::matches(&settings.standard_pattern(pattern), key);
        }
        let pattern = settings.standard_pattern(&self.pattern);
        topic::matches(&pattern, keys.routing) || keys.dotted().is_some_and(|key| topic::may_match(&pattern, key))
    }

    /// Whether it would match a message if dots separated levels, as they do in RabbitMQ, but does not match it here.
    pub fn differs_by_dots(&self, keys: Keys<'_>, settings: &Settings) -> bool {
        !self.matches(keys, settings) && self.matches(Keys::routing_only(keys.routing), settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which of these filters match a message with the routing key `a.1.5`.
    fn matching(exact: Option<&'static str>, is_exact: bool) -> Vec<&'static str> {
        let keys = Keys { routing: b"a.1.5", exact: exact.map(str::as_bytes) };
        let mut filters = vec!["a/1.5", "a/1/5", "a/+", "a/+/+", "a/#"];
        filters.retain(|text| {
            let filter = Filter::new(text, Translation::Plain, is_exact);
            filter.routes(keys) && filter.matches(keys, &Settings::default())
        });
        filters
    }

    #[test]
    fn a_dot_is_ordinary_between_mqtt_clients() {
        assert_eq!(matching(Some("a.1/5"), true), ["a/1.5", "a/+", "a/#"]);
        assert_eq!(matching(Some("a.1.5"), true), ["a/1/5", "a/+/+", "a/#"]);
    }

    #[test]
    fn a_mismatch_that_only_dots_cause_is_told_from_others() {
        let keys = Keys { routing: b"a.1.5", exact: Some(b"a.1/5") };
        let mut filters = vec!["a/1.5", "a/1/5", "a/+", "a/+/+", "a/*/5", "b/#"];
        filters.retain(|text| Filter::new(text, Translation::Plain, true).differs_by_dots(keys, &Settings::default()));
        assert_eq!(filters, ["a/1/5", "a/+/+"]);
    }

    #[test]
    fn other_protocols_and_earlier_subscriptions_match_by_the_routing_key() {
        let by_routing_key = ["a/1.5", "a/1/5", "a/+/+", "a/#"];
        assert_eq!(matching(None, true), by_routing_key);
        assert_eq!(matching(Some("a.1.5"), false), by_routing_key);
        assert_eq!(matching(Some("a.1/5"), false), ["a/1.5", "a/1/5", "a/+", "a/+/+", "a/#"]);
    }
}
