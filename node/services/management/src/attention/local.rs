//! Collects the evidence on the queues that this node leads.

use std::collections::HashMap;

use serde_json::json;
use warren_broker::Broker;
use warren_broker::field_json::encoded;
use warren_broker::policy::merged;
use warren_broker::queue::Head;
use warren_broker::queue::protocol::QueueStats;
use warren_broker::stats::{Metric, Subject};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Hold, QueueKind};
use warren_proto::ids::GroupId;

use super::rules::{Evidence, GROWTH_STEPS};
use super::{FINDINGS, Finding, Problem};
use crate::queues::session_pid;
use crate::stats::{Query, Row, ages, drops};

/// How the queues of MQTT sessions are named.
const SESSION_QUEUE_PREFIX: &str = "mqtt-subscription-";

/// A row for each queue with findings.
pub async fn rows(broker: &Broker, query: &Query, led: &[(GroupId, QueueStats)]) -> Vec<Row> {
    let unread = led.iter().filter(|(_, stats)| stats.ready > 0 && stats.consumers.is_empty());
    let unread: Vec<GroupId> = unread.map(|(group, _)| *group).collect();
    let (heads, ages) = tokio::join!(broker.heads(unread), ages::oldest_messages(broker, led));
    let heads: HashMap<GroupId, Head> = heads.into_iter().collect();
    let view = broker.metadata().projections().load();
    let row = |(group, stats): &(GroupId, QueueStats)| {
        let queue = view.queue_of_group(*group)?;
        let head = heads.get(group).copied().unwrap_or_default();
        let drops = drops(broker, *group).into_iter();
        let pause = queue.record().pause();
        let evidence = Evidence {
            stats,
            thresholds: query.thresholds,
            oldest: ages.get(group).copied(),
            has_dead_letters: head.is_dead_letter,
            paused_by: pause.is_paused().then_some(pause.user),
            is_meant_to_hold: stats.messages() > 0 && is_meant_to_hold(broker, queue, stats, head),
            ready_history: ready_history(broker, *group, query.thresholds.growing_for.into()),
            drops: drops.map(|(why, count)| (why, count.messages, ages::seconds_since(count.last_at_ms))).collect(),
        };
        let finding = |(problem, reason)| {
            let consumer = evidence.stalled_consumer().filter(|_| problem == Problem::NotAcknowledging);
            let channel_pid = consumer.map(|(consumer, _)| session_pid(broker, consumer.session).to_string());
            Finding { messages: Some(stats.messages()), channel_pid, ..Finding::new(queue, problem, reason) }
        };
        let findings: Vec<Finding> = evidence.problems().into_iter().map(finding).collect();
        (!findings.is_empty()).then(|| query.row(group.0.to_string(), json!({FINDINGS: findings})))
    };
    warren_env::blocking::in_place(|| led.iter().filter_map(row).collect())
}

/// Whether messages wait here by design: in a stream, for their time, for an MQTT client that is away, or to expire into
/// a retry.
fn is_meant_to_hold(broker: &Broker, queue: &QueueTarget, stats: &QueueStats, head: Head) -> bool {
    let is_retry_queue = || {
        let policy = merged(&broker.metadata().queue_policies(&queue.vhost, &queue.name, queue.kind));
        let arguments = encoded(&queue.record().arguments);
        let has = |key: &str| policy.contains_key(key) || arguments.get(format!("x-{key}")).is_some();
        has("dead-letter-exchange") && (head.expires || has("message-ttl"))
    };
    matches!(queue.kind, QueueKind::Stream | QueueKind::MqttQos0)
        || Hold::of_queue(&queue.name, queue.kind).is_some()
        || (stats.consumers.is_empty() && (queue.name.starts_with(SESSION_QUEUE_PREFIX) || is_retry_queue()))
}

fn ready_history(broker: &Broker, queue: GroupId, window_s: u64) -> [u64; GROWTH_STEPS + 1] {
    let (meter, end) = (broker.stats().find(&Subject::Queue(queue)), broker.stats().sampled_at());
    std::array::from_fn(|step| {
        let back = window_s * (GROWTH_STEPS - step) as u64 / GROWTH_STEPS as u64;
        meter.as_ref().map_or(0, |meter| meter.at(Metric::Ready, end.saturating_sub(back)))
    })
}
