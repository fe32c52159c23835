//! Statistics of the whole cluster, gathered with one call per node.
//!
//! Each node reports a [`Row`] for the objects that it knows something about. Rows with the same key are merged: fields
//! come from the one node that owns the object, and readings add up.

pub mod ages;
mod clients;
mod coverage;
pub(crate) mod drops;
mod flows;
pub mod message_sizes;
mod node;
mod queues;
mod reading;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use warren_broker::Broker;
use warren_broker::stats::{Meter, Metric, RatesMode, Subject};

use crate::attention::{self, Thresholds};
use crate::peer_commands::LOCAL_STATS;
use crate::wire::Request;
use crate::{Code, Error, Process, Result, disk, message_groups, peers, unacknowledged};

pub use coverage::Coverage;
pub use node::{PROCESS_LIMIT, client_sockets, link_key};
pub use queues::{HEAD_TIMESTAMP, MESSAGE_AGE, UNACKNOWLEDGED_AGE, consumer_capacity};
pub use reading::{CHURN, DEPTHS, IO_TIMES, MESSAGES, RESOURCES, Range, Ranges, Reading, SERVED, TRAFFIC};

/// The objects to report on, and what their rows are keyed by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// By name.
    Nodes,
    /// By name.
    Vhosts,
    /// By group id in decimal.
    Queues,
    /// Like `Queues`, with further fields that may need a disk read.
    QueueDetails,
    /// By the queue's key, with one field: `consumer_details`.
    Consumers,
    /// By [`exchange_key`].
    Exchanges,
    /// By pid.
    Connections,
    /// By pid.
    Channels,
    /// By the connection's key, with one field: `sessions`.
    Sessions,
    /// The traffic between any two of a channel, an exchange and a queue. A row is selected by the key of either end.
    Flows,
    /// A row of findings for each queue, by the queue's key, and a row for each node, by name, with the queues that it
    /// serves.
    Attention,
    /// By the queue's key, with one field: `publishers`.
    Publishers,
    /// Who is behind a session of any protocol, by the session's pid. Only those that are asked for.
    Clients,
    /// By the queue's key, with one field: `holders`. Only those that are asked for.
    Unacknowledged,
    /// By the queue's key, with one field: `largest_groups`. Only those that are asked for.
    MessageGroups,
    /// By the node's name, with the fields of [`disk::Usage`].
    Disk,
}

/// What to gather.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Query {
    /// The objects.
    pub kind: Kind,
    /// Only those with these keys.
    pub keys: Option<HashSet<String>>,
    /// Only these fields. Readings are always included.
    pub fields: Option<Vec<String>>,
    /// The history to include.
    pub ranges: Ranges,
    /// For [`Kind::Attention`].
    #[serde(default)]
    pub thresholds: Thresholds,
    /// Whether nodes state their [`Coverage`] in an extra row. [`gather`] sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_coverage: bool,
    /// Whether [`Kind::Queues`] includes [`HEAD_TIMESTAMP`], which may need a disk read. Naming that field in `fields`
    /// has the same effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_head_timestamps: bool,
}

impl Query {
    /// Everything about all objects of a kind, without history.
    pub fn all(kind: Kind) -> Self {
        Query {
            kind,
            keys: None,
            fields: None,
            ranges: Ranges::default(),
            thresholds: Thresholds::default(),
            with_coverage: false,
            with_head_timestamps: false,
        }
    }

    /// Narrows it to some objects.
    pub fn only(self, keys: impl IntoIterator<Item = String>) -> Self {
        Query { keys: Some(keys.into_iter().collect()), ..self }
    }

    /// Narrows it to some fields.
    pub fn fields(self, fields: &[&str]) -> Self {
        Query { fields: Some(fields.iter().map(|field| (*field).to_owned()).collect()), ..self }
    }

    pub(crate) fn wants(&self, key: &str) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.contains(key))
    }

    /// Whether the query asks for a field by its name.
    fn names(&self, field: &str) -> bool {
        self.fields.iter().flatten().any(|named| named == field)
    }

    pub(crate) fn row(&self, key: String, view: Value) -> Row {
        let mut fields = if let Value::Object(fields) = view { fields } else { Map::new() };
        if let Some(wanted) = &self.fields {
            fields.retain(|name, _| wanted.contains(name));
        }
        Row { key, fields, ..Row::default() }
    }

    fn read(&self, broker: &Broker, meter: &Meter, metrics: &[Metric], row: &mut Row) {
        let with_messages = broker.stats().rates_mode() != RatesMode::None;
        for &metric in metrics.iter().filter(|metric| with_messages || !MESSAGES.contains(metric)) {
            let reading = Reading::of(meter, metric, broker.stats(), self.ranges.of(metric));
            if !reading.is_zero() {
                row.readings.insert(metric.name().to_owned(), reading);
            }
        }
    }
}

/// What is known of one object.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Row {
    /// See [`Kind`].
    pub key: String,
    /// Facts under RabbitMQ's names.
    pub fields: Map<String, Value>,
    /// By metric name. A missing one is zero.
    pub readings: BTreeMap<String, Reading>,
    /// The times for which the readings' samples are known.
    #[serde(skip_serializing_if = "Coverage::is_complete")]
    pub coverage: Coverage,
}

impl Row {
    /// Takes over another row's fields and adds its readings.
    pub fn merge(&mut self, mut other: Row) {
        self.fields.append(&mut other.fields);
        self.coverage.intersect(other.coverage);
        for (name, reading) in other.readings {
            self.readings.entry(name).or_default().add(&reading);
        }
    }

    /// A text field; empty if it is missing.
    pub fn text(&self, field: &str) -> &str {
        self.fields.get(field).and_then(Value::as_str).unwrap_or_default()
    }
}

/// The merged rows of all nodes that replied.
#[derive(Debug, Default)]
pub struct Report {
    /// By key.
    pub rows: BTreeMap<String, Row>,
    /// Names of the nodes that are down, too old, or did not reply within five seconds.
    pub missing: Vec<String>,
}

/// The key of an exchange's row.
pub fn exchange_key(vhost: &str, name: &str) -> String {
    format!("{}:{vhost}{name}", vhost.len())
}

/// Asks all nodes at once.
#[warren_env::boxed]
pub async fn gather(process: &dyn Process, query: Query) -> Result<Report> {
    let broker = process.broker()?;
    let mut nodes = peers::all(broker);
    let query = Query { with_coverage: coverage::is_needed(&query), ..query };
    let (mut replies, own) =
        tokio::join!(peers::ask(broker, &nodes, LOCAL_STATS, &query), local(process, query.clone()));
    replies.push((broker.me(), own?));
    nodes.retain(|node| replies.iter().all(|(replied, _)| replied != node));
    let mut report = Report { rows: BTreeMap::new(), missing: peers::names(broker, &nodes) };
    for mut row in replies.into_iter().flat_map(|(_, rows)| rows) {
        coverage::note_earliest(&mut row, &query);
        report.rows.entry(std::mem::take(&mut row.key)).or_default().merge(row);
    }

    if query.with_coverage {
        coverage::apply(&mut report, broker, &query, &nodes);
    }
    if drops::are_wanted(&query) {
        report.rows.values_mut().for_each(|row| drops::add_up(row, query.kind));
    }
    Ok(report)
}

/// Serves this node's part of a peer's [`gather`].
#[warren_env::boxed]
pub async fn for_peer(process: &dyn Process, request: &Request) -> Result<Vec<Row>> {
    let query = serde_json::from_value(request.args.get("query").cloned().unwrap_or_default());
    local(process, query.map_err(|error| Error::new(Code::Invalid, error.to_string()))?).await
}

async fn local(process: &dyn Process, query: Query) -> Result<Vec<Row>> {
    let broker = Arc::clone(process.broker()?);
    let led = match query.kind {
        Kind::Nodes => return Ok(vec![node::row(process, &broker, &query)]),
        Kind::Disk => {
            let row = |usage: disk::Usage| query.row(broker.name().to_owned(), serde_json::json!(usage));
            return Ok(disk::local(&broker).await.map(row).into_iter().collect());
        }
        Kind::Unacknowledged => {
            let groups = queues::groups(&query).unwrap_or_default();
            let led = broker.local_queue_stats(Some(&groups)).await;
            return Ok(unacknowledged::rows(&broker, &query, &led).await);
        }
        Kind::MessageGroups => {
            let groups = queues::groups(&query).unwrap_or_default();
            let led = broker.local_queue_stats(Some(&groups)).await;
            return Ok(message_groups::rows(&broker, &query, &led).await);
        }
        Kind::Vhosts => broker.local_queue_stats(None).await,
        Kind::Queues | Kind::QueueDetails | Kind::Consumers | Kind::Attention | Kind::Publishers => {
            broker.local_queue_stats(queues::groups(&query).as_deref()).await
        }
        Kind::Exchanges | Kind::Connections | Kind::Channels | Kind::Sessions | Kind::Flows | Kind::Clients => {
            Vec::new()
        }
    };
    let heads = match query.kind {
        Kind::Attention => return Ok(attention::rows(&broker, &query, &led).await),
        Kind::QueueDetails => queues::heads(&broker, &query, &led).await,
        Kind::Queues if query.with_head_timestamps || query.names(HEAD_TIMESTAMP) => {
            queues::head_timestamps(&broker, &query, &led).await
        }
        _ => Vec::new(),
    };
    let rows = move || {
        let mut rows = match query.kind {
            Kind::Vhosts => queues::totals(&broker, &query, &led),
            Kind::Queues | Kind::QueueDetails => queues::counts(&broker, &query, &led),
            Kind::Consumers => queues::consumers(&broker, &query, &led),
            Kind::Connections => clients::connections(&broker, &query),
            Kind::Channels => clients::channels(&broker, &query),
            Kind::Sessions => clients::sessions(&broker, &query),
            Kind::Flows => flows::rows(&broker, &query),
            Kind::Publishers => queues::publishers(&broker, &query, &led),
            Kind::Clients => clients::of_sessions(&broker, &query),
            Kind::Nodes
            | Kind::Exchanges
            | Kind::Attention
            | Kind::Unacknowledged
            | Kind::MessageGroups
            | Kind::Disk => Vec::new(),
        };
        rows.extend(heads);
        if matches!(query.kind, Kind::Queues | Kind::QueueDetails) {
            rows.extend(drops::rows(&broker, &query));
        }
        rows.extend(metered(&broker, &query));
        rows.extend(query.with_coverage.then(|| coverage::node_row(&broker)));
        rows
    };
    warren_env::blocking::spawn(rows).await.map_err(Error::internal)
}

/// The readings of objects that clients of any node may use.
fn metered(broker: &Broker, query: &Query) -> Vec<Row> {
    let mut rows = Vec::new();
    let metrics = [MESSAGES, DEPTHS, TRAFFIC, &[Metric::Declarations]].concat();
    for (subject, meter) in broker.stats().meters() {
        let key = match (query.kind, subject) {
            (Kind::Vhosts, Subject::Vhost(name)) => name.to_string(),
            (Kind::Queues | Kind::QueueDetails, Subject::Queue(group)) => group.0.to_string(),
            (Kind::Exchanges, Subject::Exchange(vhost, name)) => exchange_key(&vhost, &name),
            _ => continue,
        };
        if query.wants(&key) {
            let mut row = Row { key, ..Row::default() };
            query.read(broker, &meter, &metrics, &mut row);
            // Zero the current depths and keep only their samples. The queues report the current depths, which would
            // otherwise count twice.
            for depth in DEPTHS {
                row.readings.entry(depth.name().to_owned()).and_modify(|reading| reading.value = 0);
            }
            rows.push(row);
        }
    }
    rows
}
