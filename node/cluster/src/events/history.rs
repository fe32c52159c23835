//! What the history keeps, and the entries that wait to be stored. The management service stores and reads them.

use parking_lot::Mutex;
use serde_json::{Map, Value};
use tokio::sync::Notify;
use warren_metastore::field_json;
use warren_metastore::records::Queue;

use super::{ACTOR, BoundedQueue, Event, UNKNOWN_USER};

/// Bytes that may wait in each category: some 20,000 entries.
const MAX_WAITING_BYTES: usize = 4 << 20;
/// The most bytes of an entry's fields as JSON. Names and arguments come from clients, and could otherwise make an
/// entry very large.
const MAX_FIELDS_BYTES: usize = 4 << 10;
/// If the wall clock goes back by more than this, it is assumed to have been set, and entries take the new time. After
/// a smaller step, their times keep increasing.
const CLOCK_STEP_US: u64 = 1_000_000;

/// A part of the history with room of its own, so that frequent entries cannot displace rare ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Category {
    /// Nodes, links, alarms and feature flags.
    Cluster,
    /// Users, permissions, virtual hosts, policies, parameters, and operators' commands.
    Admin,
    /// Deleted queues and exchanges, and purges.
    Deletion,
    /// Other changes of queues, exchanges and bindings.
    Topology,
    /// Refused logins, which anybody can cause.
    Login,
    /// What programs do all day: expiry, clients' work on their own temporary queues, and repeated requests.
    Routine,
    /// Messages that queues dropped.
    Drop,
}

impl Category {
    /// In the order of their discriminants.
    pub const ALL: [Category; 7] =
        [Self::Cluster, Self::Admin, Self::Deletion, Self::Topology, Self::Login, Self::Routine, Self::Drop];

    /// Its name in entries, filters and file names.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Admin => "admin",
            Self::Deletion => "deletion",
            Self::Topology => "topology",
            Self::Login => "login",
            Self::Routine => "routine",
            Self::Drop => "drop",
        }
    }

    fn of(event: &str) -> Self {
        match event.split_once('.').unwrap_or((event, "")) {
            ("user", "authentication.failure" | "access.refused") => Self::Login,
            ("queue" | "exchange", "deleted" | "purged" | "taken" | "messages.deleted") => Self::Deletion,
            ("queue", "messages.dropped") => Self::Drop,
            ("queue" | "exchange" | "binding", _) | ("operation", "bind") => Self::Topology,
            ("user" | "permission" | "topic" | "vhost" | "policy" | "parameter" | "operation", _) => Self::Admin,
            _ => Self::Cluster,
        }
    }
}

/// How much an entry matters, which decides where it is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Importance {
    /// It goes into the category of its event.
    Notable,
    /// It goes into [`Category::Routine`].
    Routine,
}

impl Importance {
    /// The importance of a change that `user` makes to a queue. It is routine if the queue is temporary and the user's
    /// own.
    pub fn of_queue_change(queue: &Queue, user: &str) -> Self {
        if is_temporary(queue) && (*queue.user == *user || user == UNKNOWN_USER) {
            Self::Routine
        } else {
            Self::Notable
        }
    }
}

/// Whether a queue belongs to one client: it is exclusive, auto-delete or server-named, or holds an MQTT session.
pub fn is_temporary(queue: &Queue) -> bool {
    let is_generated = ["amq.gen-", "mqtt-subscription-"].iter().any(|prefix| queue.name.starts_with(prefix));
    queue.exclusive_owner.is_some() || queue.auto_delete || is_generated
}

/// An entry that is not stored yet.
#[derive(Debug)]
pub struct PendingEntry {
    /// When it happened, in µs since the Unix epoch. The time is unique among a node's entries, so readers can page by
    /// it.
    pub at_us: u64,
    /// What happened, such as `queue.purged`.
    pub event: String,
    /// Who did it.
    pub user: Option<String>,
    /// A JSON object, as text so that its size is known.
    pub fields: String,
}

/// Takes entries from anywhere in the node, without waiting.
#[derive(Debug, Default)]
pub struct History {
    backlogs: [BoundedQueue<PendingEntry, MAX_WAITING_BYTES>; Category::ALL.len()],
    latest_us: Mutex<u64>,
    added: Notify,
}

impl History {
    /// Adds an entry. `fields` makes an object without secrets or bodies, whose `vhost` and `name` say what was
    /// affected.
    pub fn record(&self, event: &str, user: Option<&str>, fields: impl FnOnce() -> Value) {
        self.record_as(Importance::Notable, event, user, fields());
    }

    /// Like [`record`](Self::record), for an event that may be routine.
    pub fn record_as(&self, importance: Importance, event: &str, user: Option<&str>, fields: Value) {
        let category = match importance {
            Importance::Notable => Category::of(event),
            Importance::Routine => Category::Routine,
        };
        self.push(category, event, user, bounded(fields));
    }

    pub(super) fn record_event(&self, importance: Importance, event: &Event, details: &Map<String, Value>) {
        let mut fields = field_json::encoded(&event.fields);
        let user = fields.as_object_mut().and_then(|fields| fields.remove(ACTOR));
        if let Some(fields) = fields.as_object_mut() {
            fields.extend(details.clone());
        }
        self.record_as(importance, event.kind.routing_key(), user.as_ref().and_then(Value::as_str), fields);
    }

    fn push(&self, category: Category, event: &str, user: Option<&str>, fields: String) {
        // Hold the lock until the entry is queued, so that a category's entries are in the order of their times.
        let mut latest_us = self.latest_us.lock();
        let now_us = warren_env::time::since_epoch().as_micros() as u64;
        let at_us = if (now_us..now_us + CLOCK_STEP_US).contains(&*latest_us) { *latest_us + 1 } else { now_us };
        *latest_us = at_us;

        let bytes = event.len() + user.map_or(0, str::len) + fields.capacity();
        let entry = PendingEntry { at_us, event: event.to_owned(), user: user.map(str::to_owned), fields };
        self.backlogs[category as usize].push(|| (bytes, entry));
        self.added.notify_one();
    }

    /// Waits until an entry was added since the last call. For one reader.
    pub async fn added(&self) {
        self.added.notified().await;
    }

    /// Takes the entries of a category, oldest first.
    pub fn take(&self, category: Category) -> Vec<PendingEntry> {
        self.backlogs[category as usize].take_all()
    }

    /// Counts an entry that was taken and could not be stored.
    pub fn count_dropped(&self, category: Category) {
        self.backlogs[category as usize].count_dropped();
    }

    /// Entries that were dropped since the node started.
    pub fn dropped(&self) -> u64 {
        self.backlogs.iter().map(|backlog| backlog.dropped()).sum()
    }
}

/// The fields as text, without the largest ones if they are too long together.
fn bounded(mut fields: Value) -> String {
    let mut text = fields.to_string();
    while text.len() > MAX_FIELDS_BYTES
        && let Some(object) = fields.as_object_mut()
    {
        object.remove("truncated");
        let largest = object.iter().max_by_key(|(name, value)| name.len() + value.to_string().len());
        let Some(largest) = largest.map(|(name, _)| name.clone()) else { break };
        object.remove(&largest);
        object.insert("truncated".to_owned(), true.into());
        text = fields.to_string();
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_flood_of_refused_logins_is_bounded_and_displaces_nothing_else() {
        let history = History::default();
        for _ in 0..2000 {
            history.record("user.authentication.failure", None, || json!({"name": "x".repeat(3000)}));
        }
        history.record("user.deleted", Some("ada"), || json!({"name": "bob"}));

        let logins = history.take(Category::Login);
        assert!(logins.len() * 3000 <= MAX_WAITING_BYTES);
        assert!(logins.is_sorted_by(|a, b| a.at_us < b.at_us));
        assert_eq!(logins.len() as u64 + history.dropped(), 2000);
        assert_eq!(history.take(Category::Admin).len(), 1);
    }

    #[test]
    fn an_oversized_entry_loses_its_largest_field() {
        let fields = json!({"name": "q", "arguments": {"x": "y".repeat(MAX_FIELDS_BYTES)}});
        assert_eq!(bounded(fields), r#"{"name":"q","truncated":true}"#);
    }
}
