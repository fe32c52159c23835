//! What needs an operator's attention, and why.
//!
//! Each node checks the queues that it leads. The node that gathers the results adds findings for dropped messages,
//! queues without a leader, redelivery loops and unroutable publishes.

mod clients;
mod local;
mod retries;
mod rules;
mod verdict;

use std::cmp::Reverse;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_broker::Broker;
use warren_broker::access::{Permission, Principal, Resource};
use warren_broker::quota::Usage;
use warren_metastore::projections::QueueTarget;

use crate::stats::{self, Kind, Query};
use crate::{Listing, Process, Result};

pub(crate) use local::rows;

/// The field of a queue's row that holds its findings.
const FINDINGS: &str = "findings";
/// The field of a queue's row that says whether the queue's messages expire into a dead-letter exchange while it has no
/// consumer.
const MAY_BE_RETRY: &str = "may_be_retry";
/// The fields of a node's row: the queues that it leads, and those that have delivered to its consumers.
const LED: &str = "led";
const CONSUMED: &str = "consumed";
/// The fields of a node's row that list its consumers' redelivery loops and its publishers' unroutable messages.
const LOOPS: &str = "loops";
const UNROUTABLE: &str = "unroutable";
/// The field of a node's row that lists the retry loops of its queues.
const RETRY_LOOPS: &str = "retry_loops";

/// What is wrong, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Problem {
    /// The queue has no leader.
    Unavailable,
    /// The virtual host is at its quota, so its publishers are blocked.
    QuotaReached,
    /// Messages were dropped on their way to the queue, or left it unconsumed and reached no other queue.
    Dropping,
    /// Consumers keep returning one message.
    RedeliveryLoop,
    /// Consumers keep rejecting one message, and dead-lettering keeps bringing it back.
    RetryLoop,
    /// A consumer has held a delivery for long.
    NotAcknowledging,
    /// The queue's backlog keeps rising.
    Growing,
    /// An operator has stopped the queue's deliveries.
    Paused,
    /// Dead letters wait in the queue, and nobody consumes them.
    DeadLetters,
    /// Messages other than dead letters wait in the queue, and nobody consumes them.
    NoConsumers,
    /// The queue's oldest message has waited for long.
    OldMessages,
    /// An exchange dropped publishes that matched no binding.
    Unroutable,
}

impl Problem {
    /// Every problem, the most urgent first.
    pub const ALL: [Problem; 12] = [
        Self::Unavailable,
        Self::QuotaReached,
        Self::Dropping,
        Self::RedeliveryLoop,
        Self::RetryLoop,
        Self::NotAcknowledging,
        Self::Growing,
        Self::Paused,
        Self::DeadLetters,
        Self::NoConsumers,
        Self::OldMessages,
        Self::Unroutable,
    ];
}

/// What a finding is about.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Object {
    /// A queue or a stream.
    #[default]
    Queue,
    /// An exchange.
    Exchange,
    /// A virtual host.
    Vhost,
}

/// One problem of one queue, exchange or virtual host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Finding {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// Whether the finding is about a queue, an exchange or a virtual host.
    #[serde(default)]
    pub kind: Object,
    /// What is wrong.
    pub problem: Problem,
    /// The evidence, in a sentence or two.
    pub reason: String,
    /// The queue's depth, except for `Unavailable`, `Dropping` and the loops.
    pub messages: Option<u64>,
    /// The session of the consumer at fault.
    pub channel_pid: Option<String>,
    /// For `Unroutable`, the last few routing keys, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routing_keys: Vec<String>,
}

impl Finding {
    fn new(queue: &QueueTarget, problem: Problem, reason: String) -> Self {
        let vhost = queue.vhost.to_string();
        let name = queue.name.to_string();
        let kind = Object::Queue;
        Finding { vhost, name, kind, problem, reason, messages: None, channel_pid: None, routing_keys: Vec::new() }
    }

    fn quota_reached(vhost: &str, Usage { limit, used }: Usage) -> Self {
        Finding {
            vhost: vhost.to_owned(),
            name: vhost.to_owned(),
            kind: Object::Vhost,
            problem: Problem::QuotaReached,
            reason: format!(
                "The virtual host holds {used} bytes, and its max-bytes is {limit}. Its publishers are blocked."
            ),
            messages: None,
            channel_pid: None,
            routing_keys: Vec::new(),
        }
    }
}

/// When something counts as a problem, in seconds.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(default)]
pub struct Thresholds {
    /// The age from which a message counts as old.
    pub older_than: u32,
    /// How long a consumer may hold a delivery.
    pub unacked_for: u32,
    /// How long a backlog must have risen.
    pub growing_for: u32,
    /// How long a drop is reported.
    pub dropped_within: u32,
}

impl Default for Thresholds {
    fn default() -> Self {
        Thresholds { older_than: 3600, unacked_for: 300, growing_for: 120, dropped_within: 900 }
    }
}

impl Thresholds {
    /// The defaults, except where `given` has a value for a field's name.
    pub fn parse<E>(given: impl Fn(&str) -> std::result::Result<Option<u32>, E>) -> std::result::Result<Self, E> {
        let default = Thresholds::default();
        Ok(Thresholds {
            older_than: given("older_than")?.unwrap_or(default.older_than),
            unacked_for: given("unacked_for")?.unwrap_or(default.unacked_for),
            growing_for: given("growing_for")?.unwrap_or(default.growing_for),
            dropped_within: given("dropped_within")?.unwrap_or(default.dropped_within),
        })
    }
}

/// The objects to check.
#[derive(Clone, Copy)]
pub enum Scope<'a> {
    /// The objects of the virtual hosts whose names the predicate accepts.
    Vhosts(&'a (dyn Fn(&str) -> bool + Sync)),
    /// A single queue.
    Queue(&'a Arc<QueueTarget>),
    /// A single exchange, given by its virtual host and name.
    Exchange(&'a str, &'a str),
}

/// Who may see the parts of messages that findings quote.
#[derive(Clone, Copy)]
pub enum Reader<'a> {
    /// Nothing is quoted.
    Nobody,
    /// Everything is quoted.
    Operator,
    /// Only the queues and exchanges that this user may read from are quoted.
    User(&'a Principal),
}

impl Reader<'_> {
    async fn may_read(self, broker: &Broker, vhost: &str, resource: Resource<'_>) -> bool {
        match self {
            Reader::Nobody => false,
            Reader::Operator => true,
            Reader::User(user) => broker.access().check(user, vhost, Permission::Read, resource).await.is_ok(),
        }
    }

    async fn may_read_queue(self, broker: &Broker, queue: &QueueTarget) -> bool {
        match self {
            Reader::Nobody => false,
            Reader::Operator => true,
            Reader::User(user) => broker.topology().check_read(user, &queue.record()).await.is_ok(),
        }
    }
}

/// Lists the findings, sorted by urgency and then by queue depth. A finding quotes parts of messages only if `reader`
/// may read them.
#[warren_env::boxed]
pub async fn list(
    process: &dyn Process,
    scope: Scope<'_>,
    thresholds: Thresholds,
    reader: Reader<'_>,
) -> Result<Listing<Finding>> {
    let broker = process.broker()?;
    let query = Query { thresholds, ..Query::all(Kind::Attention) };
    let (query, targets) = match scope {
        Scope::Queue(queue) => (query.only([queue.group.0.to_string()]), vec![Arc::clone(queue)]),
        Scope::Exchange(vhost, name) => (query.only([stats::exchange_key(vhost, name)]), Vec::new()),
        Scope::Vhosts(passes) => {
            let view = broker.metadata().projections().load();
            let vhosts = view.vhosts().filter(|vhost| passes(&vhost.name)).filter_map(|vhost| view.vhost(&vhost.name));
            (query, vhosts.flat_map(|vhost| vhost.queues().cloned()).collect())
        }
    };
    let report = stats::gather(process, query).await?;
    let mut verdict = verdict::Verdict::new(&report, thresholds);
    verdict.find_outages(process, &targets).await?;
    let mut items: Vec<Finding> =
        warren_env::blocking::in_place(|| targets.iter().flat_map(|queue| verdict.on(queue)).collect());

    let loops = clients::loops(&report);
    let retry_loops = retries::loops(&report);
    for queue in &targets {
        if let Some(found) = retry_loops.get(&queue.group.0) {
            items.push(retries::finding(found, queue, reader.may_read_queue(broker, queue).await));
        }
        if let Some(found) = loops.get(&queue.group.0) {
            items.push(found.finding(queue, reader.may_read_queue(broker, queue).await));
        }
    }

    let view = broker.metadata().projections().load();
    for drops in clients::unroutable(&report) {
        let name = drops.exchange.as_str();
        let exists = view.vhost(&drops.vhost).is_some_and(|vhost| name.is_empty() || vhost.exchange(name).is_some());
        // In the other scopes, the nodes report only what was asked for.
        let is_hidden = matches!(scope, Scope::Vhosts(passes) if !passes(&drops.vhost));
        if exists && !is_hidden {
            let may_read = reader.may_read(broker, &drops.vhost, Resource::Exchange(name)).await;
            items.push(clients::unroutable_finding(drops, may_read));
        }
    }

    if let Scope::Vhosts(passes) = scope {
        let reached = broker.quotas().all().into_iter().filter(|(vhost, usage)| usage.is_reached() && passes(vhost));
        items.extend(reached.map(|(vhost, usage)| Finding::quota_reached(&vhost, usage)));
    }

    items.sort_by(|a, b| rank(a).cmp(&rank(b)));
    Ok(Listing { items, unresponsive: report.missing })
}

fn rank(finding: &Finding) -> impl Ord {
    (finding.problem, Reverse(finding.messages), &finding.vhost, &finding.name)
}
