//! Topic permissions and the variables in their expressions.

use std::sync::Arc;

use super::pattern_cache::compiled;
use super::permission::{Access, ResourcePattern};
use crate::records::{Stored, TopicPermission};

/// What RabbitMQ takes an empty expression for: the empty topic alone.
const EMPTY: &str = "^$";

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
        self.record.write.contains("{client_id}") || self.record.read.contains("{client_id}")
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

    /// One of the expressions, with its variables replaced. It is compiled now unless it is cached.
    pub fn pattern(&self, access: Access) -> Arc<ResourcePattern> {
        let expression = match access {
            Access::Write => &self.record.write,
            Access::Read => &self.record.read,
            Access::Configure => return Arc::new(ResourcePattern::Nothing),
        };
        match &self.client_id {
            Some(client_id) => pattern(&expression.replace("{client_id}", &regex::escape(client_id)), &self.record),
            None => pattern(expression, &self.record),
        }
    }
}

fn pattern(expression: &str, of: &TopicPermission) -> Arc<ResourcePattern> {
    match expression {
        "" => compiled(EMPTY),
        _ => compiled(&expanded(expression, of)),
    }
}

/// The expression with its variables replaced. What they stand for is taken literally.
fn expanded(expression: &str, of: &TopicPermission) -> String {
    let mut out = expression.to_owned();
    for (name, value) in [("{username}", &*of.user), ("{vhost}", &*of.vhost)] {
        if out.contains(name) {
            out = out.replace(name, &regex::escape(value));
        }
    }
    // Only MQTT clients have a client id. For other clients the placeholder matches literally.
    out.replace("{client_id}", "\\{client_id\\}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may(expression: &str, user: &str, topic: &str) -> bool {
        let record = TopicPermission {
            user: user.into(),
            vhost: "v".into(),
            write: expression.into(),
            ..TopicPermission::default()
        };
        pattern(&record.write, &record).matches(topic)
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
