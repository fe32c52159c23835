//! What the API shows of a queue.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use warren_broker::stats::{Metric, RatesMode};
use warren_management::queues;
use warren_management::stats::{DEPTHS, HEAD_TIMESTAMP, Kind, Query, Row};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;

use super::consumers;
use crate::rates::{self, Rates};
use crate::{Call, Result};

/// The newer of RabbitMQ's two formats of classic queues. Tools warn about the other.
const STORAGE_VERSION: u8 = 2;

/// What a view has beside the metadata.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// The depths.
    Totals,
    /// All counts and rates, the owner and the head message's timestamp.
    Listed,
    /// Also the consumers and the age of the oldest message.
    Full,
}

/// A field's value for each of some queues, by key.
type Column = BTreeMap<String, Value>;

pub fn key(queue: &QueueTarget) -> String {
    queue.group.0.to_string()
}

/// The rows of these queues, by key.
pub async fn gather(
    call: &Call,
    rates: &Rates,
    page: &[&QueueTarget],
    detail: Detail,
) -> Result<BTreeMap<String, Row>> {
    let kind = if detail == Detail::Full { Kind::QueueDetails } else { Kind::Queues };
    let query = rates.query(kind, page.iter().map(|queue| key(queue)).collect())?;
    if detail == Detail::Totals {
        return call
            .gather(query.fields(&["node", "state", "messages", "messages_ready", "messages_unacknowledged"]))
            .await;
    }

    let with_head_timestamps =
        call.query("columns").is_none_or(|columns| columns.is_empty() || columns.contains(HEAD_TIMESTAMP));
    let query = Query { with_head_timestamps, ..query };
    let with_consumers = if detail == Detail::Full { page } else { &[] };
    let (mut rows, owners, consumers) =
        tokio::try_join!(call.gather(query), owners(call, page), consumer_details(call, with_consumers))?;
    for (field, column) in [("owner_pid_details", owners), ("consumer_details", consumers)] {
        for (key, value) in column {
            rows.entry(key).or_default().fields.insert(field.to_owned(), value);
        }
    }
    Ok(rows)
}

async fn owners(call: &Call, page: &[&QueueTarget]) -> Result<Column> {
    let mut pids = BTreeMap::new();
    for queue in page.iter().filter(|queue| queue.record().exclusive_owner.is_some()) {
        pids.extend(queues::info(&call.broker, queue, None).owner_pid.map(|pid| (key(queue), pid.to_string())));
    }
    if pids.is_empty() {
        return Ok(Column::new());
    }
    let query = Query::all(Kind::Connections).only(pids.values().cloned()).fields(&["name", "peer_host", "peer_port"]);
    let connections = call.gather(query).await?;
    Ok(pids.into_iter().filter_map(|(key, pid)| Some((key, connections.get(&pid)?.fields.clone().into()))).collect())
}

async fn consumer_details(call: &Call, page: &[&QueueTarget]) -> Result<Column> {
    if page.is_empty() {
        return Ok(Column::new());
    }
    let query = Query::all(Kind::Consumers).only(page.iter().map(|queue| key(queue)));
    let all = consumers::with_channels(call, consumers::gather(call, query).await?).await?;
    let mut by_queue: BTreeMap<[&str; 2], Vec<&Value>> = BTreeMap::new();
    for consumer in &all {
        by_queue.entry(consumers::queue_of(consumer)).or_default().push(consumer);
    }
    let mut column = Column::new();
    for queue in page {
        column.insert(key(queue), json!(by_queue.remove(&[&*queue.vhost, &*queue.name]).unwrap_or_default()));
    }
    Ok(column)
}

/// Without a reply from its leader a queue has no counts, rather than zeros.
pub fn view(call: &Call, rates: &Rates, queue: &QueueTarget, row: Option<Row>, detail: Detail) -> Value {
    let info = queues::info(&call.broker, queue, None);
    let mut row = row.unwrap_or_default();
    let mut view = json!(info);
    view["vhost"] = (*queue.vhost).into();
    view["node"] = json!(info.leader.as_ref().or(info.members.first()));
    if let Some(leader) = row.fields.get("node") {
        view["leader"] = leader.clone();
    }
    if detail != Detail::Totals {
        if row.fields.contains_key("node") {
            rates.add(&mut view, &row, DEPTHS);
        }
        rates.add_message_stats(&mut view, &row);
        rates::add_idle_since(&mut view, &row);
        add_constants(&mut view, queue.kind, &info.online, detail);
    }
    if detail == Detail::Full && counts_clients(call) {
        let name = Metric::Declarations.name();
        view[name] = row.readings.get(name).map_or(0, |reading| reading.value).into();
    }
    if let Value::Object(fields) = &mut view {
        fields.append(&mut row.fields);
        if !queue.location().is_group() {
            fields.retain(|name, _| !matches!(name.as_str(), "leader" | "members" | "online"));
        }
    }
    view
}

/// Whether counts of zero show that no client has declared a queue or fetched from it. Each node counts only its own
/// clients, so all must have replied.
fn counts_clients(call: &Call) -> bool {
    let stats = call.broker.stats();
    let is_counting = stats.is_enabled() && stats.rates_mode() != RatesMode::None;
    is_counting && call.missing_nodes.lock().is_empty()
}

/// Fields that RabbitMQ's clients read and that never vary here: no queue is internal, has files of its own, or is an
/// Erlang process.
fn add_constants(view: &mut Value, kind: QueueKind, online: &[String], detail: Detail) {
    view["internal"] = false.into();
    view["internal_owner"] = false.into();
    match kind {
        QueueKind::Classic => view["storage_version"] = STORAGE_VERSION.into(),
        QueueKind::Quorum => view["open_files"] = online.iter().map(|node| (node.clone(), 0)).collect(),
        QueueKind::Stream | QueueKind::MqttQos0 => {}
    }
    if detail == Detail::Full {
        view["reductions"] = 0.into();
        // Leave out `garbage_collection`: clients accept its absence, but not an object of zeroes.
        if kind == QueueKind::Classic {
            view["backing_queue_status"] = json!({"mode": "default", "version": STORAGE_VERSION});
        }
    }
}
