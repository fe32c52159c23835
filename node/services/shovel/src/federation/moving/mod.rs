//! The queue link of a cutover, which an upstream with `move` gets. It differs from an ordinary one in that it leaves
//! messages and upstream as they are:
//!
//! - A message keeps its exchange, routing key, `user_id` and deaths, and gets no header.
//! - The links of a node share one connection to the upstream, and a link declares nothing there.
//! - It never stops consuming from an auto-delete or expiring queue, which would be deleted with its messages.
//! - Its own queue does not expire while it waits for its consumers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use warren_broker::error::no_queue;
use warren_broker::publisher::adopt_deaths;
use warren_client::Uri;
use warren_client::amqp091::Connection;
use warren_metastore::projections::QueueTarget;
use warren_proto::amqp091::{FieldTable, TableRef};

use super::Upstream;
use super::queue::{MAX_POLL, MIN_POLL, PRIORITY, STATS_TIMEOUT, forward, has_demand};
use crate::end::amqp091::Remote;
use crate::end::topology::{check_queue, exists};
use crate::end::{self, HEARTBEAT, Sink, Subscription};
use crate::error::{Error, Result};
use crate::pump::{Pump, Transform};
use crate::worker::Worker;

/// Interval between looks for a queue that the upstream lacks. RabbitMQ logs each as an error.
const MISSING_POLL: Duration = Duration::from_secs(10);
/// Channels of a connection that are left to links that replace theirs.
const SPARE_CHANNELS: usize = 16;

/// The connections to one virtual host of an upstream. It is locked while one is opened.
type Connections = tokio::sync::Mutex<Vec<Weak<Connection>>>;

/// By address and credentials. An entry lives as long as a link that uses it.
static POOLS: Mutex<Vec<(String, Weak<Connections>)>> = Mutex::new(Vec::new());

#[warren_env::boxed]
pub async fn run(worker: &Worker, upstream: &Upstream, slot: &mut Option<Pump>) -> Result {
    let key = &worker.key;
    let queue =
        worker.broker.metadata().queue_target(&key.vhost, &key.name).ok_or_else(|| no_queue(&key.vhost, &key.name))?;
    let uri = warren_env::random::rng().choice(&upstream.uris).filter(|uri| uri.given.address);
    let uri = uri.ok_or(Error::MoveWithoutHost)?;
    let mut uri = worker.settings.amqp091_tls.apply(uri);
    uri.heartbeat.get_or_insert(HEARTBEAT);
    let tag = upstream.tag(&key.upstream);
    let pool = pool_of(&uri);
    let connection = connect(&pool, &uri, &tag).await.map_err(|cause| Error::connect(&uri, cause))?;
    uri.ambiguous = false;
    worker.started([("uri".into(), uri.to_string()), ("consumer_tag".into(), tag.clone())]);

    let source = await_demand(worker, &queue, &connection).await?;
    let mut destination = end::downstream(worker)?;
    destination.start_publishing(Sink::Put(&key.name)).await?;
    let name = key.name.clone();
    let transform: Transform = Box::new(move |delivery| {
        let message = adopt_deaths(delivery.message)?;
        Ok(Some(if delivery.redelivered { message.redelivered_in(&name) } else { message }))
    });
    let pump = slot.insert(Pump::new(worker, Box::new(source), destination, upstream.ack_mode, transform));
    let arguments = FieldTable::new().with("x-priority", PRIORITY);
    let subscription =
        Subscription { queue: &key.source, tag: &tag, prefetch: upstream.prefetch, arguments: &arguments };
    let mut subscribed = false;
    let mut poll = MIN_POLL;
    let mut renewed = Instant::now();
    loop {
        // Always consume for an auto-delete or expiring queue. Without a consumer, the upstream would delete it with
        // its backlog.
        let needs_consumer = queue.record().auto_delete || expires(worker, &queue);
        let demand = needs_consumer || has_demand(&worker.broker.queue_stats(&queue, STATS_TIMEOUT).await?);
        match (subscribed, demand) {
            (false, true) => pump.source.subscribe(&subscription).await?,
            (true, false) => pump.source.unsubscribe().await?,
            _ => {}
        }
        subscribed = demand;
        let moved = forward(pump, poll, upstream.prefetch.into()).await?;
        poll = if moved > 0 { MIN_POLL } else { MAX_POLL.min(poll * 2) };
        worker.report.progress(pump.progress());
        if renewed.elapsed() >= MAX_POLL {
            renew(worker, &queue).await?;
            renewed = Instant::now();
        }
    }
}

/// Takes no channel until the queue has a consumer to feed, and the upstream has the queue.
async fn await_demand(worker: &Worker, queue: &Arc<QueueTarget>, connection: &Arc<Connection>) -> Result<Remote> {
    let mut look_at = Instant::now();
    loop {
        connection.check()?;
        renew(worker, queue).await?;
        if Instant::now() >= look_at && has_demand(&worker.broker.queue_stats(queue, STATS_TIMEOUT).await?) {
            let mut source = Remote::new(connection.channel().await?).leaving_above(worker.settings.max_message_size);
            if exists(&mut source, check_queue(&worker.key.source)).await? {
                return Ok(source);
            }
            look_at = Instant::now() + MISSING_POLL;
        }
        sleep(MAX_POLL).await;
    }
}

/// Whether the queue is deleted when it is unused for a while.
fn expires(worker: &Worker, queue: &QueueTarget) -> bool {
    let by_policy = worker.broker.metadata().projections().peek().vhost(&worker.key.vhost).is_some_and(|vhost| {
        let applied = vhost.policies().of_queue(&queue.name, queue.kind);
        [applied.policy, applied.operator_policy]
            .iter()
            .flatten()
            .any(|policy| policy.definition.contains_key("expires"))
    });
    by_policy || TableRef::new(&queue.record().arguments).get("x-expires").is_some()
}

/// Restarts the queue's expiry, if it has one.
async fn renew(worker: &Worker, queue: &QueueTarget) -> Result {
    if expires(worker, queue) {
        worker.broker.router().renew(queue, STATS_TIMEOUT).await?;
    }
    Ok(())
}

fn pool_of(uri: &Uri) -> Arc<Connections> {
    // Build the key from the URI's fields, because its displayed form hides the address of an ambiguous URI.
    let key =
        format!("{:?}", (uri.secure, &uri.host, uri.port, &uri.vhost, &uri.user, &uri.password, &uri.tls_options));
    let mut pools = POOLS.lock();
    pools.retain(|(_, pool)| pool.strong_count() > 0);
    pools.iter().filter(|(other, _)| *other == key).find_map(|(_, pool)| pool.upgrade()).unwrap_or_else(|| {
        let pool = Arc::default();
        pools.push((key, Arc::downgrade(&pool)));
        pool
    })
}

/// A connection with room for another link.
async fn connect(pool: &Connections, uri: &Uri, name: &str) -> Result<Arc<Connection>> {
    let mut connections = pool.lock().await;
    connections.retain(|connection| connection.upgrade().is_some_and(|open| open.check().is_ok()));
    // Each link holds its connection at least once, so the count is an upper bound on the channels.
    let has_room = |open: &Arc<Connection>| Arc::strong_count(open) + SPARE_CHANNELS <= usize::from(open.channel_max());
    if let Some(open) = connections.iter().filter_map(Weak::upgrade).find(has_room) {
        return Ok(open);
    }
    let open = Connection::open(uri, name).await?;
    connections.push(Arc::downgrade(&open));
    Ok(open)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstreams_on_different_hosts_share_no_connection() {
        let pool = |host: &str| pool_of(&Uri::parse_lazy(&format!("amqp://u:p@{host}/v@1")).unwrap());
        assert!(Arc::ptr_eq(&pool("a"), &pool("a")) && !Arc::ptr_eq(&pool("a"), &pool("b")));
    }
}
