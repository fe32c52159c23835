//! Topic permissions and the variables in their expressions.

use std::sync::Arc;

use super::pattern_cache::compiled;
use super::permission::{Access, ResourcePattern, matches_all_from};
use super::topic::has_wildcard;
use crate::records::{Stored, TopicPermission};

/// What RabbitMQ takes an empty expression for: the empty topic alone.
const EMPTY: &str = "^$";
const CLIENT_ID: &str = "{client_id}";

/// Which topics of an exchange a user may publish to and bind from.
#[derive(Clone, Debug)]
pub struct TopicPermissionView {
    record: Arc<Stored<TopicPermission>>,
    client_id: Option<Box<str>>,
}

impl TopicPermissionView {
    pub(super) fn new(record: Stored<TopicPermission>) -> Self {
        TopicPermissionView { record: Arc::new(record), client_id: None }
    }

    /// Whether an expression uses `{client_id}`.
    pub fn names_client_id(&self) -> bool {
        self.record.write.contains(CLIENT_ID) || self.record.read.contains(CLIENT_ID)
    }

    /// The permission as it applies to one MQTT client.
    pub fn with_client_id(&self, client_id: &str) -> Self {
        TopicPermissionView { record: Arc::clone(&self.record), client_id: Some(client_id.into()) }
    }

    /// The expressions as they were set.
    pub fn record(&self) -> &Arc<Stored<TopicPermission>> {
        &self.record
    }

    /// Whether the user may do this with a topic: write with a routing key, read with a binding key. What is not UTF-8
    /// is matched as U+FFFD. There is nothing to configure.
    pub fn allows(&self, access: Access, topic: &[u8]) -> bool {
        self.pattern(access).matches(&String::from_utf8_lossy(topic))
    }

    /// Whether the user may publish with any routing key. In doubt, it may not.
    pub fn allows_all_routing_keys(&self) -> bool {
        matches_all_from("", &self.record.write, &self.pattern(Access::Write))
    }

    /// One of the expressions, with its variables replaced. It is compiled now unless it is cached. The expression for
    /// reading matches nothing if the value of one of its variables [has a wildcard](has_wildcard).
    pub fn pattern(&self, access: Access) -> Arc<ResourcePattern> {
        let expression = match access {
            Access::Write => &self.record.write,
            Access::Read => &self.record.read,
            Access::Configure => return Arc::new(ResourcePattern::Nothing),
        };
        if expression.is_empty() {
            return compiled(EMPTY);
        }

        // Only MQTT clients have a client id. For other clients the placeholder matches literally.
        let client_id = self.client_id.as_deref().unwrap_or(CLIENT_ID);
        let variables = [("{username}", &*self.record.user), ("{vhost}", &*self.record.vhost), (CLIENT_ID, client_id)];
        let mut expanded = expression.clone();
        for (name, value) in variables.into_iter().filter(|(name, _)| expression.contains(name)) {
            if access == Access::Read && has_wildcard(value) {
                return Arc::new(ResourcePattern::Nothing);
            }
            // Escaping makes the value literal, and keeps braces in the value from forming another variable.
            expanded = expanded.replace(name, &regex::escape(value));
        }
        compiled(&expanded)
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::ids::Reference;

    use super::*;

    fn view(expression: &str, user: &str, vhost: &str) -> TopicPermissionView {
        let record = TopicPermission {
            user: user.into(),
            vhost: vhost.into(),
            write: expression.into(),
            read: expression.into(),
            ..TopicPermission::default()
        };
        TopicPermissionView::new(Stored { record, create_revision: Reference(1), mod_revision: Reference(1) })
    }

    fn may(expression: &str, user: &str, topic: &str) -> bool {
        view(expression, user, "v").allows(Access::Write, topic.as_bytes())
    }

    #[test]
    fn a_value_with_a_wildcard_grants_no_binding_key() {
        for (value, may_bind) in [("*", false), ("#", false), ("a.#", false), ("a*", true), ("a.b", true)] {
            let key = format!("devices.{value}.state");
            for permission in [
                view(r"^devices\.{username}\.", value, "v"),
                view(r"^devices\.{vhost}\.", "u", value),
                view(r"^devices\.{client_id}\.", "u", "v").with_client_id(value),
            ] {
                assert_eq!(permission.allows(Access::Read, key.as_bytes()), may_bind, "{permission:?}");
                assert!(permission.allows(Access::Write, key.as_bytes()), "a routing key has no wildcards");
            }
        }
        assert!(view("^public", "*", "#").with_client_id("*").allows(Access::Read, b"public"));
    }

    #[test]
    fn a_limit_on_routing_keys_is_told_from_none() {
        for (expression, expected) in [(".*", true), ("^", true), ("", false), ("^(#|a)$", false), ("^(?!b)", false)] {
            assert_eq!(view(expression, "u", "v").allows_all_routing_keys(), expected, "{expression}");
        }
    }

    #[test]
    fn variables_stand_for_the_user_and_the_vhost_literally() {
        assert!(may(r"^{username}\.", "a.b", "a.b.x"));
        assert!(!may(r"^{username}\.", "a.b", "aXb.x"));
        assert!(may("^{vhost}-{username}$", "u-1", "v-u-1"));
        assert!(!may("^{client_id}$", "u", "u"));
        assert!(may("^{client_id}$", "u", "{client_id}"));
    }

    #[test]
    fn the_empty_expression_is_for_the_empty_topic() {
        assert!(may("", "u", ""));
        assert!(!may("", "u", "a"));
        assert!(!may("(", "u", "("));
    }
}
