//! Rows from the queues that this node leads.

use std::collections::HashMap;

use serde_json::{Value, json};
use warren_broker::Broker;
use warren_broker::field_json::encoded;
use warren_broker::policy::merged;
use warren_broker::queue::protocol::{ConsumerStats, QueueStats};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;

use super::{DEPTHS, Query, Reading, Row};
use crate::queues::{ConsumerInfo, QueueCounts};

type Led = [(GroupId, QueueStats)];

pub fn groups(query: &Query) -> Option<Vec<GroupId>> {
    Some(query.keys.as_ref()?.iter().filter_map(|key| key.parse().ok()).map(GroupId).collect())
}

pub fn counts(broker: &Broker, query: &Query, led: &Led) -> Vec<Row> {
    let view = broker.metadata().projections().load();
    let row = |(group, stats): &(GroupId, QueueStats)| {
        let mut counts = json!(QueueCounts::new(broker, view.queue_of_group(*group)?.kind, stats));
        let exclusive = stats.consumers.iter().find(|consumer| consumer.exclusive);
        counts["exclusive_consumer_tag"] =
            exclusive.map(|consumer| ConsumerInfo::new(broker, "", consumer).consumer_tag).into();
        counts["node"] = broker.name().into();
        Some(query.row(group.0.to_string(), counts))
    };
    led.iter().filter_map(row).collect()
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
    view["consumer_timeout"] = own.or(of_queue).or(broker.config().consumer_timeout_ms).unwrap_or_default().into();
    view["exclusive"] = stats.exclusive.into();
    view["queue"] = json!({"name": &*queue.name, "vhost": &*queue.vhost});
    view
}
