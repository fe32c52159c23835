//! Rows from the queues that this node leads.

use std::collections::HashMap;
use std::time::Duration;

use serde_json::{Value, json};
use warren_broker::Broker;
use warren_broker::field_json::encoded;
use warren_broker::policy::merged;
use warren_broker::queue_rpc::protocol::{ConsumerStats, QueueStats};
use warren_broker::stats::{INTERVAL_S, Metric, RatesMode, Subject};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;
use warren_queues::quorum::{DelayedRetry, RetryOn};

use super::{DEPTHS, Query, Reading, Row, SERVED, ages};
use crate::queues::{ConsumerInfo, QueueCounts, session_pid};

/// The past samples that consumer capacity is computed from. With the current value they cover one minute.
const CAPACITY_SAMPLES: u64 = 11;
/// How long a list waits for first messages. Their read budget cannot end a read that hangs, and the counts must still
/// reach the asking node in time.
const HEADS_TIMEOUT: Duration = Duration::from_secs(2);

/// The field with the `timestamp` property of a queue's first ready message.
pub const HEAD_TIMESTAMP: &str = "head_message_timestamp";
/// The field with the seconds for which a queue's oldest message has waited. Only queue details have it.
pub const MESSAGE_AGE: &str = "oldest_message_age";
/// The field with the most seconds for which a consumer has held a delivery. A queue has it only if a query names it.
pub const UNACKNOWLEDGED_AGE: &str = "oldest_unacknowledged_age";

type Led = [(GroupId, QueueStats)];

pub fn groups(query: &Query) -> Option<Vec<GroupId>> {
    Some(query.keys.as_ref()?.iter().filter_map(|key| key.parse().ok()).map(GroupId).collect())
}

pub fn counts(broker: &Broker, query: &Query, led: &Led) -> Vec<Row> {
    let view = broker.metadata().projections().load();
    let row = |(group, stats): &(GroupId, QueueStats)| {
        let queue = view.queue_of_group(*group)?;
        let mut counts = json!(QueueCounts::new(broker, queue.kind, stats));
        if let Some(capacity) = consumer_capacity(broker, queue, stats) {
            counts["consumer_capacity"] = capacity.into();
            counts["consumer_utilisation"] = capacity.into();
        }
        if let Some(replica) = broker.router().streams().local_status(*group) {
            counts["segments"] = replica.segments.into();
        }
        if queue.kind == QueueKind::Quorum {
            counts["delayed_retry"] = stats.delayed_retry.map_or_else(|| "disabled".into(), delayed_retry);
        }
        let exclusive = stats.consumers.iter().find(|consumer| consumer.exclusive);
        counts["exclusive_consumer_tag"] =
            exclusive.map(|consumer| ConsumerInfo::new(broker, "", consumer).consumer_tag).into();
        // Only `list_queues` has these columns, and it asks for them by name.
        if query.names("exclusive_consumer_pid") {
            counts["exclusive_consumer_pid"] = json!(exclusive.map(|consumer| session_pid(broker, consumer.session)));
        }
        if query.names(UNACKNOWLEDGED_AGE) {
            counts[UNACKNOWLEDGED_AGE] = ages::oldest_unacknowledged(stats).into();
        }
        let is_in_classic_store = queue.kind == QueueKind::Classic && !queue.location().is_group();
        if is_in_classic_store && (query.names("disk_reads") || query.names("disk_writes")) {
            let traffic = broker.classic().disk_traffic(Some(*group));
            counts["disk_reads"] = traffic.reads.into();
            counts["disk_writes"] = traffic.writes.into();
        }

        // This is a placeholder: the asking node replaces it with the sum of all nodes' drops.
        counts["messages_dropped"] = 0.into();
        counts["node"] = broker.name().into();
        // Report the state from here, because the asking node may have no member of the queue, and then does not know
        // who votes.
        counts["state"] = json!(crate::queues::state(broker, queue));

        let mut row = query.row(group.0.to_string(), counts);
        row.coverage.led_since = query.with_coverage.then(|| broker.stats().served_since(*group).unwrap_or(u64::MAX));
        // Omit this reading if message rates are turned off, since it would make a busy queue look idle.
        if let Some(since) =
            broker.stats().served_since(*group).filter(|_| broker.stats().rates_mode() != RatesMode::None)
        {
            row.readings.insert(SERVED.to_owned(), Reading { changed_at: since, ..Reading::default() });
        }
        Some(row)
    };
    led.iter().filter_map(row).collect()
}

fn delayed_retry(retry: DelayedRetry) -> Value {
    let kind = match retry.on {
        RetryOn::All => "all",
        RetryOn::Failed => "failed",
        RetryOn::Returned => "returned",
    };
    json!({"type": kind, "min": retry.min_ms, "max": retry.max_ms})
}

/// The share of recent samples in which no message waited for a consumer; 0 without consumers. Streams have none,
/// because they keep what was read.
pub fn consumer_capacity(broker: &Broker, queue: &QueueTarget, stats: &QueueStats) -> Option<f64> {
    if queue.kind == QueueKind::Stream {
        return None;
    }
    if stats.consumers.is_empty() {
        return Some(0.0);
    }
    let mut ready = vec![stats.ready];
    if let Some(meter) = broker.stats().find(&Subject::Queue(queue.group)) {
        let times = (0..CAPACITY_SAMPLES).map(|back| broker.stats().sampled_at().saturating_sub(back * INTERVAL_S));
        ready.extend(times.map(|time| meter.at(Metric::Ready, time)));
    }
    Some(ready.iter().filter(|waiting| **waiting == 0).count() as f64 / ready.len() as f64)
}

fn with_ready_messages(led: &Led) -> Vec<GroupId> {
    led.iter().filter(|(_, stats)| stats.ready > 0).map(|(group, _)| *group).collect()
}

/// A row for each queue whose first ready message has a `timestamp` property.
pub async fn head_timestamps(broker: &Broker, query: &Query, led: &Led) -> Vec<Row> {
    let found = tokio::time::timeout(HEADS_TIMEOUT, broker.head_timestamps(with_ready_messages(led))).await;
    let row = |(group, timestamp): (GroupId, u64)| query.row(group.0.to_string(), json!({HEAD_TIMESTAMP: timestamp}));
    found.unwrap_or_default().into_iter().map(row).collect()
}

/// The `timestamp` property of each queue's first ready message, and the age of its oldest one.
#[warren_env::boxed]
pub async fn heads(broker: &Broker, query: &Query, led: &Led) -> Vec<Row> {
    let timestamps: HashMap<_, _> = broker.head_timestamps(with_ready_messages(led)).await.into_iter().collect();
    let ages = ages::oldest_messages(broker, &Vec::from_iter(led)).await;
    let row = |group: &GroupId| {
        let view = json!({
            HEAD_TIMESTAMP: timestamps.get(group),
            MESSAGE_AGE: ages.get(group).map(|age| age.seconds),
            "oldest_message_age_is_lower_bound": ages.get(group).is_some_and(|age| age.is_lower_bound),
        });
        query.row(group.0.to_string(), view)
    };
    led.iter().map(|(group, _)| row(group)).collect()
}

/// Depths and consumers by virtual host. They are readings, so that the nodes' shares add up.
pub fn totals(broker: &Broker, query: &Query, led: &Led) -> Vec<Row> {
    let view = broker.metadata().projections().load();
    let mut totals: HashMap<&str, [u64; 4]> = HashMap::new();
    for (group, stats) in led {
        let Some(queue) = view.queue_of_group(*group).filter(|queue| query.wants(&queue.vhost)) else { continue };
        let counts = [stats.messages(), stats.ready, stats.unacknowledged, stats.consumers.len() as u64];
        totals.entry(&queue.vhost).or_default().iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    let row = |(vhost, sums): (&str, [u64; 4])| {
        let names = DEPTHS.iter().map(|depth| depth.name()).chain(["consumers"]).map(str::to_owned);
        let readings = names.zip(sums.map(|value| Reading { value, ..Reading::default() })).collect();
        Row { key: vhost.to_owned(), readings, ..Row::default() }
    };
    totals.into_iter().map(row).collect()
}

pub fn publishers(broker: &Broker, query: &Query, led: &Led) -> Vec<Row> {
    let row = |(group, stats): &(GroupId, QueueStats)| {
        let pids = stats.publisher_sessions.iter().map(|session| session_pid(broker, *session));
        let publishers: Value = pids.map(|pid| json!({"channel_pid": pid})).collect();
        query.row(group.0.to_string(), json!({"publishers": publishers}))
    };
    led.iter().map(row).collect()
}

pub fn consumers(broker: &Broker, query: &Query, led: &Led) -> Vec<Row> {
    let view = broker.metadata().projections().load();
    let row = |(group, stats): &(GroupId, QueueStats)| {
        let queue = view.queue_of_group(*group)?;
        let consumers: Vec<Value> = stats.consumers.iter().map(|stats| consumer(broker, queue, stats)).collect();
        Some(query.row(group.0.to_string(), json!({"consumer_details": consumers})))
    };
    led.iter().filter(|(_, stats)| !stats.consumers.is_empty()).filter_map(row).collect()
}

fn consumer(broker: &Broker, queue: &QueueTarget, stats: &ConsumerStats) -> Value {
    let mut view = json!(ConsumerInfo::new(broker, &queue.name, stats));
    if let arguments @ Value::Object(_) = encoded(&stats.arguments) {
        view["arguments"] = arguments;
    }
    let policy = merged(&broker.metadata().queue_policies(&queue.vhost, &queue.name, queue.kind));
    let declared = encoded(&queue.record().arguments);
    let of_queue = [declared.get("x-consumer-timeout"), policy.get("consumer-timeout")];
    let of_queue = of_queue.into_iter().flatten().filter_map(Value::as_u64).min();
    let own = view["arguments"].get("x-consumer-timeout").and_then(Value::as_u64);
    view["consumer_timeout"] =
        own.or(of_queue).or(broker.config().queues.consumer_timeout_ms()).unwrap_or_default().into();
    if let Some(held) = stats.unacknowledged {
        view["messages_unacknowledged"] = held.into();
    }
    if let Some(seconds) = ages::oldest_delivery(stats) {
        view[UNACKNOWLEDGED_AGE] = seconds.into();
    }
    view["exclusive"] = stats.exclusive.into();
    view["queue"] = json!({"name": &*queue.name, "vhost": &*queue.vhost});
    view
}
