//! An entry of the history, as it is stored, listed and written to the audit file.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use warren_broker::events::{Category, PendingEntry};

/// One thing that happened.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Entry {
    /// The time of the event by the node's clock, in UTC with microseconds. Its width is fixed, so times compare as
    /// text.
    pub time: String,
    /// The node that recorded it.
    pub node: String,
    /// The name of its [`Category`].
    pub category: String,
    /// Such as `queue.purged`.
    pub event: String,
    /// The user who caused the event, or `None` if no user did.
    pub user: Option<String>,
    /// The virtual host of what was affected.
    pub vhost: Option<String>,
    /// The queue, user, policy, node or other object that was affected.
    pub name: Option<String>,
    /// What else there is to know, which depends on the event.
    pub details: Map<String, Value>,
}

impl Entry {
    pub(super) fn new(pending: PendingEntry, category: Category, node: &str) -> Self {
        let mut details: Map<String, Value> = serde_json::from_str(&pending.fields).unwrap_or_default();
        let mut take = |field: &str| Some(details.remove(field)?.as_str()?.to_owned());
        let name = ["name", "user", "node", "source"].into_iter().find_map(&mut take);
        let vhost = take("vhost").or_else(|| name.clone().filter(|_| pending.event.starts_with("vhost.")));

        Entry {
            time: format_time(pending.at_us as i64),
            node: node.to_owned(),
            category: category.name().to_owned(),
            event: pending.event,
            user: pending.user,
            vhost,
            name,
            details,
        }
    }
}

/// Formats µs since the Unix epoch as [`Entry::time`].
pub(super) fn format_time(at_us: i64) -> String {
    let time = Timestamp::from_microsecond(at_us.max(0)).unwrap_or(Timestamp::MAX);
    time.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}
