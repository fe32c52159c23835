//! The messages that queues dropped. Each node reports the drops that happened while it led a queue, and the publishes
//! of its clients that did not reach a queue. They are [`Reading`]s, so merging the nodes' rows adds them up.

use serde::Serialize;
use serde_json::json;
use warren_broker::Broker;
use warren_broker::clock::to_wall;
use warren_broker::dead_letter::DropCount;
use warren_proto::ids::GroupId;

use super::{Kind, Query, Reading, Row};

/// The prefix of a reading's name. The reason for the drop follows it.
const PREFIX: &str = "dropped:";
/// The field that has a queue's drops for all reasons.
pub const TOTAL: &str = "messages_dropped";

/// One queue's drops for one reason.
#[derive(Debug, Serialize)]
pub struct Dropped {
    pub reason: String,
    pub messages: u64,
    /// Milliseconds since the Unix epoch.
    pub last_at: u64,
}

pub fn rows(broker: &Broker, query: &Query) -> Vec<Row> {
    let row = |(group, reason, count): (GroupId, &str, DropCount)| {
        let key = Some(group.0.to_string()).filter(|key| query.wants(key))?;
        let changed_at = to_wall(count.last_at_ms) / 1000;
        let reading = Reading { value: count.messages, changed_at, ..Reading::default() };
        Some(Row { key, readings: [(format!("{PREFIX}{reason}"), reading)].into(), ..Row::default() })
    };
    broker.sessions().queue_drops().list().into_iter().filter_map(row).collect()
}

/// The drops in a queue's merged row.
pub fn of(row: &Row) -> Vec<Dropped> {
    let dropped = |(name, reading): (&String, &Reading)| {
        let reason = name.strip_prefix(PREFIX)?.to_owned();
        Some(Dropped { reason, messages: reading.value, last_at: reading.changed_at.saturating_mul(1000) })
    };
    row.readings.iter().filter_map(dropped).collect()
}

/// Whether a query asks for `messages_dropped`.
pub fn are_wanted(query: &Query) -> bool {
    matches!(query.kind, Kind::Queues | Kind::QueueDetails)
        && query.fields.as_ref().is_none_or(|fields| fields.iter().any(|field| field == TOTAL))
}

/// Fills in a merged row's `messages_dropped`, also while the queue has no leader.
pub fn add_up(row: &mut Row, kind: Kind) {
    let drops = of(row);
    // Only the leader's reply can show that a queue has dropped nothing.
    if drops.is_empty() && !row.fields.contains_key(TOTAL) {
        return;
    }

    row.fields.insert(TOTAL.to_owned(), drops.iter().map(|dropped| dropped.messages).sum::<u64>().into());
    if kind == Kind::QueueDetails {
        row.fields.insert("drops".to_owned(), json!(drops));
    }
}
