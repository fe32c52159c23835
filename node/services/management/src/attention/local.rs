//! Collects the evidence on the queues that this node leads.

use std::collections::HashMap;

use serde_json::json;
use warren_broker::Broker;
use warren_broker::field_json::encoded;
use warren_broker::policy::merged;
use warren_broker::queue::Head;
use warren_broker::queue_rpc::protocol::QueueStats;
use warren_broker::stats::{Metric, Subject};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Hold, MqttSession, QueueKind};
use warren_proto::ids::GroupId;

use super::rules::{Evidence, GROWTH_STEPS};
use super::{
    CONSUMED, FINDINGS, Finding, LED, LOOPS, MAY_BE_RETRY, Problem, RETRY_LOOPS, UNROUTABLE, clients, retries,
};
use crate::queues::session_pid;
use crate::stats::{Query, Row, ages, drops};

/// A row for each queue with findings or drops, and one for the node.
#[warren_env::boxed]
pub async fn rows(broker: &Broker, query: &Query, led: &[(GroupId, QueueStats)]) -> Vec<Row> {
    let unread = led.iter().filter(|(_, stats)| stats.ready > 0 && stats.consumers.is_empty());
    let unread: Vec<GroupId> = unread.map(|(group, _)| *group).collect();
    let all = Vec::from_iter(led);
    let (heads, ages) = tokio::join!(broker.heads(unread), ages::oldest_messages(broker, &all));
    let heads: HashMap<GroupId, Head> = heads.into_iter().collect();
    let view = broker.metadata().projections().load();
    let row = |(group, stats): &(GroupId, QueueStats)| {
        let queue = view.queue_of_group(*group)?;
        let head = heads.get(group).copied().unwrap_or_default();
        let pause = queue.record().pause();
        let evidence = Evidence {
            stats,
            thresholds: query.thresholds,
            oldest: ages.get(group).copied(),
            has_dead_letters: head.is_dead_letter,
            paused_by: pause.is_paused().then_some(pause.user),
            is_meant_to_hold: is_meant_to_hold(queue, stats) || broker.metadata().is_standby_vhost(&queue.vhost),
            ready_history: ready_history(broker, *group, query.thresholds.growing_for.into()),
        };
        let finding = |(problem, reason)| {
            let consumer = evidence.stalled_consumer().filter(|_| problem == Problem::NotAcknowledging);
            let channel_pid = consumer.map(|(consumer, _)| session_pid(broker, consumer.session).to_string());
            Finding { messages: Some(stats.messages()), channel_pid, ..Finding::new(queue, problem, reason) }
        };
        let findings: Vec<Finding> = evidence.problems().into_iter().map(finding).collect();
        (!findings.is_empty()).then(|| {
            let may_be_retry = stats.consumers.is_empty() && expires_into_exchange(broker, queue, head);
            query.row(group.0.to_string(), json!({FINDINGS: findings, MAY_BE_RETRY: may_be_retry}))
        })
    };
    warren_env::blocking::in_place(|| {
        led.iter().filter_map(row).chain(drops::rows(broker, query)).chain([node_row(broker, query, led)]).collect()
    })
}

fn node_row(broker: &Broker, query: &Query, led: &[(GroupId, QueueStats)]) -> Row {
    let led: Vec<u64> = led.iter().map(|(group, _)| group.0).collect();
    let mut consumed = Vec::new();
    for (subject, meter) in broker.stats().meters() {
        if let Subject::Queue(group) = subject
            && meter.get(Metric::Deliver) + meter.get(Metric::DeliverNoAck) > 0
            && query.wants(&group.0.to_string())
        {
            consumed.push(group.0);
        }
    }

    let loops = clients::local_loops(broker, query);
    let unroutable = clients::local_unroutable(broker, query);
    let retries = retries::local_loops(broker, query);
    let fields = json!({LED: led, CONSUMED: consumed, LOOPS: loops, RETRY_LOOPS: retries, UNROUTABLE: unroutable});
    query.row(broker.name().to_owned(), fields)
}

/// Whether a backlog is normal for this queue: it is a stream, an MQTT QoS 0 queue, the holding queue of an exchange,
/// or the session queue of a disconnected client.
fn is_meant_to_hold(queue: &QueueTarget, stats: &QueueStats) -> bool {
    matches!(queue.kind, QueueKind::Stream | QueueKind::MqttQos0)
        || Hold::of_queue(&queue.name, queue.kind).is_some()
        || (stats.consumers.is_empty() && MqttSession::is_session_queue(&queue.name))
}

fn expires_into_exchange(broker: &Broker, queue: &QueueTarget, head: Head) -> bool {
    let policy = merged(&broker.metadata().queue_policies(&queue.vhost, &queue.name, queue.kind));
    let arguments = encoded(&queue.record().arguments);
    let has = |key: &str| policy.contains_key(key) || arguments.get(format!("x-{key}")).is_some();
    has("dead-letter-exchange") && (head.expires || has("message-ttl"))
}

fn ready_history(broker: &Broker, queue: GroupId, window_s: u64) -> [u64; GROWTH_STEPS + 1] {
    let meter = broker.stats().find(&Subject::Queue(queue));
    let end = broker.stats().sampled_at();
    std::array::from_fn(|step| {
        let back = window_s * (GROWTH_STEPS - step) as u64 / GROWTH_STEPS as u64;
        meter.as_ref().map_or(0, |meter| meter.at(Metric::Ready, end.saturating_sub(back)))
    })
}
