//! The delayed messages of a source queue that the tools can only wait for.

use std::fmt;

use jiff::Timestamp;
use serde_json::Value;

use crate::api::is_of_warren;

/// Messages that a quorum queue of RabbitMQ counts, but gives to no AMQP 0-9-1 client before they are due.
#[derive(Clone, Copy)]
pub struct Delayed {
    pub count: u64,
    last_due: Option<Timestamp>,
}

impl Delayed {
    /// Reads a listed queue. `None` if it has no such messages. A queue of Warren hands its delayed messages over.
    pub fn of(queue: &Value) -> Option<Self> {
        let count = queue["messages_delayed"].as_u64().filter(|count| *count > 0 && !is_of_warren(queue))?;
        let last_due = queue["last_delayed_at"].as_i64().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        Some(Delayed { count, last_due })
    }
}

impl fmt::Display for Delayed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} delayed messages", self.count)?;
        self.last_due.map_or(Ok(()), |due| write!(f, ", the last due at {due:.0}"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_delayed_messages_that_cannot_be_read_are_named() {
        let named = |queue: Value| Delayed::of(&queue).map(|delayed| delayed.to_string());
        assert_eq!(
            named(json!({"messages_delayed": 3, "last_delayed_at": 86_400_000})).as_deref(),
            Some("3 delayed messages, the last due at 1970-01-02T00:00:00Z")
        );
        assert_eq!(named(json!({"messages_delayed": 3})).as_deref(), Some("3 delayed messages"));
        assert_eq!(named(json!({"messages_delayed": 0})), None);
        assert_eq!(named(json!({"messages_delayed": 3, "paused": false})), None);
    }
}
