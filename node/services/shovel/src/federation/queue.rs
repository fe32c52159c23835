//! A queue link. It consumes from the upstream only on *demand*: while its own queue is empty and has a consumer.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use warren_broker::ConsumerStatus;
use warren_broker::error::no_queue;
use warren_broker::queue_rpc::protocol::QueueStats;
use warren_client::Uri;
use warren_proto::amqp091::{FieldTable, FieldValue};

use super::{RECEIVED_FROM, Upstream};
use crate::end::topology::{durable_queue, ensure_queue};
use crate::end::{self, Protocol, Sink, Subscription};
use crate::error::{Error, Result};
use crate::pump::{Pump, Transform};
use crate::refusals::OnRefusal;
use crate::rewrite;
use crate::worker::Worker;

/// Interval between checks of the demand while messages move. It doubles while none do.
pub(super) const MIN_POLL: Duration = Duration::from_millis(10);
pub(super) const MAX_POLL: Duration = Duration::from_millis(500);
pub(super) const STATS_TIMEOUT: Duration = Duration::from_secs(5);
/// Below that of the upstream's own consumers. It also tells a link's consumer from a client's.
pub(super) const PRIORITY: i64 = -1;

#[warren_env::boxed]
pub async fn run(worker: &Worker, upstream: &Upstream, slot: &mut Option<Pump>) -> Result {
    let key = &worker.key;
    let queue =
        worker.broker.metadata().queue_target(&key.vhost, &key.name).ok_or_else(|| no_queue(&key.vhost, &key.name))?;
    let (mut source, uri) = end::connect(worker, Protocol::Amqp091, &upstream.uris).await?;
    require_priorities(&source.server_properties())?;
    let arguments = FieldTable::decode_bare(&queue.record().arguments).unwrap_or_default();
    let mut declare = durable_queue(&key.source, arguments);
    declare.auto_delete = queue.record().auto_delete;
    ensure_queue(&mut *source, declare).await?;
    let mut destination = end::downstream(worker)?;
    destination.start_publishing(Sink::Queue).await?;
    let pump =
        slot.insert(Pump::new(worker, source, destination, upstream.ack_mode, transform(worker, upstream, &uri)));
    // The link shares work with the upstream's consumers, so one refused message must not block all its prefetched
    // ones.
    pump.on_refusal = OnRefusal::Pass;
    let tag = upstream.tag(&key.upstream);
    let arguments = FieldTable::new().with("x-priority", PRIORITY);
    let subscription =
        Subscription { queue: &key.source, tag: &tag, prefetch: upstream.prefetch, arguments: &arguments };
    worker.started([("uri".into(), uri.to_string()), ("consumer_tag".into(), tag.clone())]);
    let mut subscribed = false;
    let mut poll = MIN_POLL;
    loop {
        let demand = has_demand(&worker.broker.queue_stats(&queue, STATS_TIMEOUT).await?);
        match (subscribed, demand) {
            (false, true) => pump.source.subscribe(&subscription).await?,
            (true, false) => pump.source.unsubscribe().await?,
            _ => {}
        }
        subscribed = demand;
        let moved = forward(pump, poll, upstream.prefetch.into()).await?;
        poll = if moved > 0 { MIN_POLL } else { MAX_POLL.min(poll * 2) };
        worker.follow(pump);
    }
}

/// Pumps for `time`, or until `limit` messages have moved. Returns how many have.
pub async fn forward(pump: &mut Pump, time: Duration, limit: u64) -> Result<u64> {
    let deadline = Instant::now() + time;
    let before = pump.progress().forwarded;
    while pump.progress().forwarded - before < limit
        && let Ok(turned) = timeout_at(deadline, pump.turn()).await
    {
        turned?;
    }
    Ok(pump.progress().forwarded - before)
}

fn require_priorities(server: &FieldTable) -> Result {
    let offered = server.get("capabilities").and_then(|all| all.as_table()?.get("consumer_priorities")?.as_bool());
    if offered == Some(true) { Ok(()) } else { Err(Error::Unsupported("consumer priorities")) }
}

fn has_demand(stats: &QueueStats) -> bool {
    stats.ready == 0 && has_consumer(stats)
}

/// Whether the queue has an active consumer that is not a link's or a transfer's.
pub(super) fn has_consumer(stats: &QueueStats) -> bool {
    let active = |status| matches!(status, ConsumerStatus::Up | ConsumerStatus::SingleActive);
    stats.consumers.iter().any(|consumer| consumer.priority >= 0 && active(consumer.status))
}

fn transform(worker: &Worker, upstream: &Upstream, uri: &Uri) -> Transform {
    let origin = FieldTable::new()
        .with("uri", uri.to_string())
        .with("virtual_host", &*uri.vhost)
        .with("queue", &*worker.key.source);
    let queue = worker.key.name.clone();
    let trust_user_id = upstream.trust_user_id;
    Box::new(move |delivery| {
        let original = rewrite::disarm_cc(delivery.message)?;
        rewrite::properties(original.readdressed("", queue.as_bytes()), |properties| {
            properties.user_id.take_if(|_| !trust_user_id);
            let headers = properties.headers.get_or_insert_default();
            if headers.get(RECEIVED_FROM).is_none() {
                headers.set("x-original-exchange", original.exchange());
                headers.set("x-original-routing-key", FieldValue::LongStr(original.routing_key().to_vec().into()));
            }
            record_visit(headers, &origin, delivery.redelivered);
        })
        .map(Some)
    })
}

/// Puts the entry of `origin` first, in place of any earlier ones.
fn record_visit(headers: &mut FieldTable, origin: &FieldTable, redelivered: bool) {
    let same = |entry: &FieldValue| {
        entry.as_table().is_some_and(|entry| origin.iter().all(|(name, value)| entry.get(name) == Some(value)))
    };
    let (earlier, mut path): (Vec<_>, Vec<_>) =
        rewrite::entries(headers, RECEIVED_FROM).iter().cloned().partition(same);
    let visits = earlier.iter().filter_map(|entry| entry.as_table()?.get("visit-count")?.as_int()).max().unwrap_or(0);
    path.insert(
        0,
        origin.clone().with("redelivered", redelivered).with("visit-count", visits.saturating_add(1)).into(),
    );
    headers.set(RECEIVED_FROM, FieldValue::Array(path));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_visits_share_one_entry() {
        let origin = FieldTable::new().with("queue", "q");
        let visit = |count: i64| FieldValue::from(origin.clone().with("redelivered", false).with("visit-count", count));
        let mut headers =
            FieldTable::new().with(RECEIVED_FROM, FieldValue::Array(vec![FieldValue::Void, visit(2), visit(1)]));
        record_visit(&mut headers, &origin, false);
        assert_eq!(rewrite::entries(&headers, RECEIVED_FROM), [visit(3), FieldValue::Void]);
    }

    #[test]
    fn an_upstream_without_consumer_priorities_is_refused() {
        assert!(require_priorities(&FieldTable::new().with("capabilities", FieldTable::new())).is_err());
    }
}
