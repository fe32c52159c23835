//! Reports redelivery loops and unroutable publishes. These are detected on the node that a client is connected to, not
//! by a queue's leader, so the reports of all nodes are merged.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use warren_broker::Broker;
use warren_broker::symptoms::{Loops, Unroutable, UnroutablePublishes, quoted};
use warren_env::time::{Instant, wall_ms};
use warren_metastore::projections::QueueTarget;

use super::rules::{counted, duration};
use super::{Finding, LOOPS, Object, Problem, Thresholds, UNROUTABLE};
use crate::queues::session_pid;
use crate::stats::{Query, Report, exchange_key};

/// The redelivery loops of one queue. The fields describe the message that was returned most often.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueLoop {
    group: u64,
    returns: u64,
    consumer_tag: String,
    channel_pid: String,
    message: String,
    /// The number of other messages of the queue that are in a loop.
    others: usize,
}

/// The loops of this node's consumers, one for each queue.
pub fn local_loops(broker: &Broker, query: &Query) -> Vec<QueueLoop> {
    let mut queues: BTreeMap<u64, QueueLoop> = BTreeMap::new();
    for found in broker.stats().totals::<Loops>().list(Instant::now()) {
        let others = queues.get(&found.group.0).map_or(0, |known| known.others + 1);
        let known = queues.entry(found.group.0).or_default();
        if found.returns > known.returns {
            known.group = found.group.0;
            known.returns = found.returns;
            known.consumer_tag = String::from_utf8_lossy(&found.tag).into_owned();
            known.channel_pid = session_pid(broker, found.session).to_string();
            known.message = found.message;
        }
        known.others = others;
    }
    queues.into_values().filter(|one| query.wants(&one.group.to_string())).collect()
}

/// The unroutable publishes that this node has dropped recently, by exchange.
pub fn local_unroutable(broker: &Broker, query: &Query) -> Vec<Unroutable> {
    let mut all = broker.stats().totals::<UnroutablePublishes>().list();
    all.retain(|drops| query.wants(&exchange_key(&drops.vhost, &drops.exchange)) && is_recent(drops, query.thresholds));
    all
}

fn seconds_ago(drops: &Unroutable) -> u64 {
    wall_ms().saturating_sub(drops.last_at_ms) / 1000
}

fn is_recent(drops: &Unroutable, thresholds: Thresholds) -> bool {
    seconds_ago(drops) < u64::from(thresholds.dropped_within)
}

/// The items of one field of all nodes' rows.
pub fn reported<T: DeserializeOwned>(report: &Report, field: &str) -> Vec<T> {
    let items = report.rows.values().filter_map(|row| row.fields.get(field)?.as_array()).flatten();
    items.filter_map(|item| serde_json::from_value(item.clone()).ok()).collect()
}

/// The worst loop of each queue, by group.
pub fn loops(report: &Report) -> BTreeMap<u64, QueueLoop> {
    let mut all: Vec<QueueLoop> = reported(report, LOOPS);
    all.sort_by_key(|one| one.returns);
    all.into_iter().map(|one| (one.group, one)).collect()
}

impl QueueLoop {
    pub fn finding(&self, queue: &QueueTarget, may_read: bool) -> Finding {
        let who = match self.consumer_tag.as_str() {
            "" => "a client that uses basic.get".to_owned(),
            tag => format!("consumer {}", quoted(tag.as_bytes())),
        };
        let mut reason = format!("One message was delivered and requeued {} times, last by {who}.", self.returns);
        if may_read {
            reason += &format!(" It has {}.", self.message);
        }
        if self.others > 0 {
            reason += &format!(" The loop includes at least {}.", counted(self.others as u64, "other message"));
        }
        Finding { channel_pid: Some(self.channel_pid.clone()), ..Finding::new(queue, Problem::RedeliveryLoop, reason) }
    }
}

/// The unroutable publishes that all nodes have dropped, added up for each exchange.
pub fn unroutable(report: &Report) -> Vec<Unroutable> {
    let mut all: Vec<Unroutable> = reported(report, UNROUTABLE);
    all.sort_by(|a, b| (&a.vhost, &a.exchange, a.last_at_ms).cmp(&(&b.vhost, &b.exchange, b.last_at_ms)));
    all.dedup_by(|later, first| {
        let is_same = later.vhost == first.vhost && later.exchange == first.exchange;
        if is_same {
            first.add(later);
        }
        is_same
    });
    all
}

pub fn unroutable_finding(drops: Unroutable, may_read: bool) -> Finding {
    let what = if drops.exchange.is_empty() { "named no queue" } else { "matched no binding" };
    let mut reason = format!(
        "The exchange dropped {} that {what}, the last {} ago.",
        counted(drops.messages, "message"),
        duration(seconds_ago(&drops))
    );

    let routing_keys: Vec<String> = drops.keys.into_iter().rev().filter(|_| may_read).collect();
    if !routing_keys.is_empty() {
        let keys: Vec<String> = routing_keys.iter().map(|key| quoted(key.as_bytes())).collect();
        reason += &format!(" Last routing keys: {}.", keys.join(", "));
    }
    Finding {
        vhost: drops.vhost,
        name: drops.exchange,
        kind: Object::Exchange,
        problem: Problem::Unroutable,
        reason,
        messages: None,
        channel_pid: None,
        routing_keys,
    }
}
