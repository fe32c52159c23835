//! Retires the queues that an exchange link no longer uses: unbinds each, forwards its messages, and deletes it.
//!
//! The link's new queue is bound before the former one is unbound. So every message reaches at least one of them, and a
//! message that is published in between reaches both. A queue that cannot be retired keeps its
//! [record](super::remembered), with the error for the health check.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use warren_metastore::records::{Stored, UpstreamQueue};
use warren_proto::amqp091::{ExchangeDelete, FieldTable};

use super::exchange::{hop, internal_exchanges, open_pump};
use super::queue::forward;
use super::{Upstream, remembered};
use crate::end::topology::{check_queue, delete_queue, short};
use crate::end::{self, Protocol, Subscription};
use crate::error::Result;
use crate::pump::Pump;
use crate::worker::Worker;

/// How long the link tries to connect to a former queue's upstream before it consumes from its new queue.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A queue that delivers nothing for this long is checked for being empty. Publishes that were routed to it before it
/// was unbound have arrived by then.
const IDLE: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A consumer that stays on a former queue for this long is not a leftover of this link's earlier connection.
const IN_USE_LIMIT: Duration = Duration::from_secs(60);

/// When a former queue is drained.
#[derive(Clone, Copy, PartialEq)]
enum Turn {
    /// Before the link consumes from its new queue.
    First,
    Alongside,
}

enum Outcome {
    /// Nothing is left to do for the queue.
    Retired,
    /// The queue has a consumer, and was left as it is.
    InUse,
}

fn former_queues(worker: &Worker) -> Vec<Stored<UpstreamQueue>> {
    let mut records = remembered::records(worker);
    records.retain(|record| record.is_former && record.link == worker.key.id());
    records
}

/// The former queues to drain before the link consumes from `queue`, so that messages keep their order.
///
/// A former queue that is also named `queue` is left out. It may be the same queue, reached through another address of
/// the same broker. The link can tell only once its own consumer shows in that queue's consumer count.
pub fn predecessors(worker: &Worker, queue: &str) -> Vec<Stored<UpstreamQueue>> {
    let mut records = former_queues(worker);
    records.retain(|record| record.queue != queue && record.error.is_none());
    records
}

/// Tries once to retire each of these [`predecessors`].
#[warren_env::boxed]
pub async fn retire_first(
    worker: &Worker,
    present: &Upstream,
    records: &[Stored<UpstreamQueue>],
    slot: &mut Option<Pump>,
) {
    for record in records {
        // Ignore a failure here. The next attempt gives a slow upstream more time, and reports the error if it fails
        // too.
        if let Ok(Outcome::Retired) = retire(worker, present, record, Turn::First, slot).await {
            forget(worker, record).await;
        }
    }
}

/// Returns once the link has no former queue left. The link has to consume from its new queue meanwhile.
#[warren_env::boxed]
pub async fn retire_all(worker: &Worker, present: &Upstream, slot: &mut Option<Pump>) {
    // Another new link may use a former queue through another address. Give that link time to subscribe.
    if !former_queues(worker).is_empty() && !remembered::other_links(worker).is_empty() {
        sleep(RETRY_DELAY).await;
    }

    let mut in_use_since = BTreeMap::new();
    loop {
        for record in former_queues(worker) {
            let outcome = retire(worker, present, &record, Turn::Alongside, slot).await;
            let since = in_use_since.remove(&record.id).unwrap_or_else(Instant::now);
            match outcome {
                Ok(Outcome::Retired) => forget(worker, &record).await,
                Ok(Outcome::InUse) if since.elapsed() >= IN_USE_LIMIT => {
                    tracing::info!(worker = %worker.key, queue = record.queue, "former upstream queue stays in use");
                    forget(worker, &record).await;
                }
                Ok(Outcome::InUse) => {
                    in_use_since.insert(record.id, since);
                    set_error(worker, record.id, None).await;
                }
                Err(error) => set_error(worker, record.id, Some(error.to_string())).await,
            }
        }
        if former_queues(worker).is_empty() {
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn retire(
    worker: &Worker,
    present: &Upstream,
    record: &UpstreamQueue,
    turn: Turn,
    slot: &mut Option<Pump>,
) -> Result<Outcome> {
    let upstream = remembered::access_to(worker, record, present)?;
    if remembered::is_used_by(worker, &remembered::other_links(worker), &record.queue, &upstream.uris) {
        return Ok(Outcome::Retired);
    }

    // Count the messages on a new connection, after the previous connection's unacknowledged messages are requeued.
    let mut is_unbound = false;
    loop {
        let connect = end::connect(worker, Protocol::Amqp091, &upstream.uris);
        let (mut end, uri) = match turn {
            Turn::First => timeout(FIRST_CONNECT_TIMEOUT, connect).await.map_err(std::io::Error::from)??,
            Turn::Alongside => connect.await?,
        };
        let outcome = match end.apply(vec![check_queue(&record.queue)]).await {
            Err(error) if error.is_missing_queue() => Some(Outcome::Retired),
            Err(error) => return Err(error),
            Ok(counts) if counts.consumer_count > 0 => Some(Outcome::InUse),
            Ok(counts) if counts.message_count == 0 && is_unbound => {
                end.apply(Vec::from_iter(upstream.clean_up.then(|| delete_queue(&record.queue)))).await?;
                tracing::info!(worker = %worker.key, queue = record.queue, "drained a former upstream queue");
                Some(Outcome::Retired)
            }
            Ok(_) => None,
        };
        if let Some(outcome) = outcome {
            let _ = timeout(worker.close_timeout(), end.close()).await;
            return Ok(outcome);
        }

        let delete = |name: String| ExchangeDelete { exchange: short(&name), ..Default::default() }.into();
        end.apply(internal_exchanges(&record.queue).map(delete).into()).await?;
        is_unbound = true;

        let hop = hop(worker, &upstream, &*end, &uri);
        let pump = slot.insert(open_pump(worker, &upstream, end, &uri, &record.source, hop)?);
        let drained = drain(worker, &upstream, record, turn, pump).await;
        // Drain the pump in its slot, where a stopping worker finds it.
        pump.drain().await;
        if let Some(pump) = slot.take() {
            worker.report.closed(pump.progress());
            pump.close(worker.close_timeout()).await;
        }
        drained?;
        if stored(worker, record.id).is_none() {
            return Ok(Outcome::Retired);
        }
    }
}

/// Forwards messages until the queue falls idle, or an operator gives it up.
async fn drain(worker: &Worker, upstream: &Upstream, record: &UpstreamQueue, turn: Turn, pump: &mut Pump) -> Result {
    let tag = upstream.tag(&worker.key.upstream);
    let arguments = FieldTable::new();
    let subscription =
        Subscription { queue: &record.queue, tag: &tag, prefetch: upstream.prefetch, arguments: &arguments };
    pump.source.subscribe(&subscription).await?;

    loop {
        let moved = forward(pump, IDLE, u64::MAX).await?;
        if turn == Turn::First {
            worker.follow(pump);
        }
        let problem = pump.problem().map(str::to_owned);
        let is_idle = moved == 0 && pump.in_flight() == 0 && problem.is_none();
        if is_idle || stored(worker, record.id).is_none() {
            return Ok(());
        }
        set_error(worker, record.id, problem).await;
    }
}

fn stored(worker: &Worker, id: u64) -> Option<Stored<UpstreamQueue>> {
    former_queues(worker).into_iter().find(|record| record.id == id)
}

async fn set_error(worker: &Worker, id: u64, error: Option<String>) {
    let Some(mut stored) = stored(worker, id).filter(|stored| stored.error != error) else { return };
    if let Some(error) = &error {
        tracing::warn!(worker = %worker.key, queue = stored.queue, error, "failed to drain a former upstream queue");
    }
    stored.record.error = error;
    // The next attempt repeats a write that fails.
    let _ = remembered::write_all(worker, [stored.replace_unchanged(stored.mod_revision)]).await;
}

async fn forget(worker: &Worker, record: &UpstreamQueue) {
    // If the write fails, the next attempt finds that nothing is left to do.
    let _ = remembered::write_all(worker, [record.delete()]).await;
}
