//! Retires the queues that an exchange link or a shovel no longer uses: unbinds each, forwards its messages, and deletes
//! it.
//!
//! A link or shovel that has moved on does that itself. Its new queue is bound before the former one is unbound. So every
//! message reaches at least one of them, and a message that is published in between reaches both. One that was removed
//! leaves a [job](crate::job::Job::removed) behind for as long as it has queues. A queue that cannot be retired keeps its
//! [record](remembered), with the error for the health check.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use warren_client::Uri;
use warren_metastore::records::{Stored, UpstreamQueue};
use warren_proto::amqp091::{ExchangeDelete, FieldTable, Method};

use crate::end::topology::{check_queue, delete_queue, short, unbind};
use crate::end::{self, End, Protocol, Subscription};
use crate::error::Result;
use crate::federation::exchange::{self, internal_exchanges};
use crate::federation::queue::forward;
use crate::federation::{Upstream, remembered};
use crate::job::Kind;
use crate::pump::Pump;
use crate::rpc::{self, Call};
use crate::shovel::{self, Shovel, own_queue};
use crate::worker::Worker;

/// How long the link tries to connect to a former queue's upstream before it consumes from its new queue.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A queue that delivers nothing for this long is checked for being empty. Publishes that were routed to it before it
/// was unbound have arrived by then.
const IDLE: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A consumer that stays on a queue for this long is not a leftover of the worker's earlier connection.
pub const IN_USE_LIMIT: Duration = Duration::from_secs(60);
/// How long a removed link's queue stays bound for a new link of its exchange that has not connected yet.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(60);
/// A destination that takes no message for this long is reported.
const STALL_LIMIT: Duration = Duration::from_secs(10);

/// Whose queues are retired, with the present definition.
#[derive(Clone, Copy)]
pub enum Owner<'a> {
    Link(&'a Upstream),
    Shovel(&'a Shovel),
    /// A link or shovel of which only the records are left.
    Removed,
}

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

/// The definition by which one queue is retired. Its source has the URIs that lead to that queue.
enum Plan {
    Link(Upstream),
    Shovel(Box<Shovel>),
}

impl Plan {
    fn new(worker: &Worker, owner: Owner<'_>, record: &UpstreamQueue) -> Result<Plan> {
        Ok(match owner {
            Owner::Link(present) => Plan::Link(remembered::access_to(worker, record, present)?),
            // The messages go to the present destination. The source gets the present URIs too, in case the recorded
            // password has been changed.
            Owner::Shovel(present) => {
                let mut source = own_queue::shovel_of(worker, record)?.source;
                let protocol = present.source.protocol;
                let is_same = |uri: &&Uri| protocol == source.protocol && source.has_address(protocol, uri);
                let newer = Vec::from_iter(present.source.uris.iter().filter(is_same).cloned());
                source.uris.extend(newer);
                Plan::Shovel(Box::new(Shovel { source, ..present.clone() }))
            }
            Owner::Removed if record.shovel.is_some() => Plan::Shovel(Box::new(own_queue::shovel_of(worker, record)?)),
            Owner::Removed => Plan::Link(remembered::upstream_of(worker, record)?),
        })
    }

    fn source(&self) -> (Protocol, &[Uri]) {
        match self {
            Plan::Link(upstream) => (Protocol::Amqp091, &upstream.uris),
            Plan::Shovel(shovel) => (shovel.source.protocol, &shovel.source.uris),
        }
    }

    /// Whether the queue is deleted in the end.
    fn deletes(&self) -> bool {
        match self {
            Plan::Link(upstream) => upstream.clean_up,
            Plan::Shovel(_) => true,
        }
    }

    /// Whether the queue needs no visit.
    fn leaves_alone(&self, worker: &Worker, record: &UpstreamQueue) -> bool {
        let (protocol, uris) = self.source();
        let went_with_vhost = !uris.is_empty()
            && uris.iter().all(|uri| protocol.is_local(uri))
            && worker.broker.metadata().vhost(&record.source_vhost).is_none();
        // With `resource-cleanup-mode` set to `never`, the queue of a removed link stays as it is.
        let is_kept = !self.deletes() && !record.is_former;
        went_with_vhost
            || is_kept
            || remembered::is_used_by(worker, &remembered::other_links(worker), &record.queue, uris)
    }

    fn unbind(&self, record: &UpstreamQueue) -> Vec<Method> {
        match self {
            Plan::Link(_) => {
                let delete = |name: String| ExchangeDelete { exchange: short(&name), ..Default::default() }.into();
                internal_exchanges(&record.queue).map(delete).into()
            }
            Plan::Shovel(_) => vec![unbind(&record.source, &record.binding_key, &record.queue)],
        }
    }

    async fn open_pump(&self, worker: &Worker, record: &UpstreamQueue, end: Box<dyn End>, uri: &Uri) -> Result<Pump> {
        match self {
            Plan::Link(upstream) => exchange::open_pump(worker, upstream, end, uri, &record.source),
            Plan::Shovel(shovel) => shovel::open_pump(worker, shovel, end, uri).await,
        }
    }

    /// The consumer tag and the prefetch count.
    fn consumer(&self, worker: &Worker) -> (String, u16) {
        match self {
            Plan::Link(upstream) => (upstream.tag(&worker.key.upstream), upstream.prefetch),
            Plan::Shovel(shovel) => (shovel::consumer_tag(worker, shovel), shovel.prefetch),
        }
    }
}

fn former_queues(worker: &Worker) -> Vec<Stored<UpstreamQueue>> {
    let mut records = remembered::records(worker);
    records.retain(|record| record.link == worker.owner && (record.is_former || worker.is_removed));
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

/// Tries once to drain and delete each queue in `records`, which come from [`predecessors`].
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
        if let Ok(Outcome::Retired) = retire(worker, Owner::Link(present), record, Turn::First, slot).await {
            forget(worker, record).await;
        }
    }
}

/// Returns once the owner has no former queue left. A link or shovel has to consume from its new queue meanwhile.
#[warren_env::boxed]
pub async fn retire_all(worker: &Worker, owner: Owner<'_>, slot: &mut Option<Pump>) {
    await_other_links(worker).await;

    let mut in_use_since = BTreeMap::new();
    loop {
        let mut records = former_queues(worker);
        if worker.is_removed && may_be_configured(worker).await {
            records.clear();
        }
        for record in records {
            let outcome = retire(worker, owner, &record, Turn::Alongside, slot).await;
            let since = in_use_since.remove(&record.id).unwrap_or_else(Instant::now);
            match outcome {
                Ok(Outcome::Retired) => forget(worker, &record).await,
                Ok(Outcome::InUse) if since.elapsed() < IN_USE_LIMIT => {
                    in_use_since.insert(record.id, since);
                    set_error(worker, record.id, None).await;
                }
                // No successor can be that consumer. It may be a connection whose loss the broker has yet to notice.
                Ok(Outcome::InUse) if worker.is_removed && remembered::other_links(worker).is_empty() => {
                    in_use_since.insert(record.id, since);
                    set_error(worker, record.id, Some("it has another consumer".to_owned())).await;
                }
                Ok(Outcome::InUse) => {
                    tracing::info!(worker = %worker.key, queue = record.queue, "former upstream queue stays in use");
                    forget(worker, &record).await;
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

/// Gives the exchange's other links time to connect. A new one takes over the queues of a removed link after it has
/// bound its own, and any of them may use a former queue through another address.
async fn await_other_links(worker: &Worker) {
    if former_queues(worker).is_empty() || remembered::other_links(worker).is_empty() {
        return;
    }

    let has_successor = || {
        let records = remembered::records(worker);
        remembered::other_links(worker).iter().any(|link| records.iter().all(|record| record.link != link.key.id()))
    };
    let deadline = Instant::now() + SUCCESSOR_TIMEOUT;
    while worker.is_removed && has_successor() && Instant::now() < deadline {
        sleep(IDLE).await;
    }
    sleep(RETRY_DELAY).await;
}

/// Whether the worker is for a static shovel that this node lacks, and that another node may have.
async fn may_be_configured(worker: &Worker) -> bool {
    if worker.key.kind != Kind::Static {
        return false;
    }
    let nodes = worker.broker.metadata().nodes();
    let calls = nodes.iter().map(|node| rpc::call(&worker.broker, node.id, Call::HasStatic(worker.key.name.clone())));
    join_all(Vec::from_iter(calls)).await.iter().any(|reply| *reply != Some(false))
}

/// Whether the exchange or virtual host that the messages were for has been deleted.
fn is_unwanted(worker: &Worker) -> bool {
    let metadata = worker.broker.metadata();
    match worker.key.kind {
        Kind::Exchange => metadata.exchange(&worker.key.vhost, &worker.key.name).is_none(),
        Kind::Dynamic => metadata.vhost(&worker.key.vhost).is_none(),
        Kind::Static | Kind::Queue => false,
    }
}

async fn retire(
    worker: &Worker,
    owner: Owner<'_>,
    record: &UpstreamQueue,
    turn: Turn,
    slot: &mut Option<Pump>,
) -> Result<Outcome> {
    let plan = Plan::new(worker, owner, record)?;
    if plan.leaves_alone(worker, record) {
        return Ok(Outcome::Retired);
    }

    // Count the messages on a new connection, after the previous connection's unacknowledged messages are requeued.
    let (protocol, uris) = plan.source();
    let mut is_unbound = false;
    loop {
        let connect = end::connect(worker, protocol, uris);
        let (mut end, uri) = match turn {
            Turn::First => timeout(FIRST_CONNECT_TIMEOUT, connect).await.map_err(std::io::Error::from)??,
            Turn::Alongside => connect.await?,
        };
        let counts = match end.apply(vec![check_queue(&record.queue)]).await {
            Err(error) if error.is_missing_queue() => None,
            counts => Some(counts?),
        };
        let is_empty = counts.as_ref().is_some_and(|counts| counts.message_count == 0);
        let outcome = match counts {
            None => Some(Outcome::Retired),
            Some(counts) if counts.consumer_count > 0 => Some(Outcome::InUse),
            Some(_) if (is_empty && is_unbound) || is_unwanted(worker) => {
                end.apply(Vec::from_iter(plan.deletes().then(|| delete_queue(&record.queue)))).await?;
                tracing::info!(worker = %worker.key, queue = record.queue, "retired a former upstream queue");
                Some(Outcome::Retired)
            }
            Some(_) => None,
        };
        if let Some(outcome) = outcome {
            let _ = timeout(worker.close_timeout(), end.close()).await;
            return Ok(outcome);
        }

        // Unbind before opening the destination, so that the queue stops growing even if the destination is gone. An
        // empty queue does not need the destination at all.
        end.apply(plan.unbind(record)).await?;
        is_unbound = true;
        if is_empty {
            let _ = timeout(worker.close_timeout(), end.close()).await;
            sleep(IDLE).await;
        } else {
            let pump = slot.insert(plan.open_pump(worker, record, end, &uri).await?);
            let drained = drain(worker, &plan, record, turn, pump).await;
            // Drain the pump in its slot, where a stopping worker finds it.
            pump.drain().await;
            if let Some(pump) = slot.take() {
                match turn {
                    // The status has followed this pump.
                    Turn::First => worker.report.closed(pump.progress()),
                    Turn::Alongside => worker.report.add_forwarded(pump.progress().forwarded),
                }
                pump.close(worker.close_timeout()).await;
            }
            drained?;
        }
        if stored(worker, record.id).is_none() {
            return Ok(Outcome::Retired);
        }
    }
}

/// Forwards messages until the queue falls idle, or its record is given up or taken over.
async fn drain(worker: &Worker, plan: &Plan, record: &UpstreamQueue, turn: Turn, pump: &mut Pump) -> Result {
    let (tag, prefetch) = plan.consumer(worker);
    let arguments = FieldTable::new();
    let subscription = Subscription { queue: &record.queue, tag: &tag, prefetch, arguments: &arguments };
    pump.source.subscribe(&subscription).await?;

    let mut moved_at = Instant::now();
    loop {
        pump.free_window(&subscription).await?;
        let moved = forward(pump, IDLE, u64::MAX).await?;
        if turn == Turn::First {
            worker.follow(pump);
        }
        let is_idle = moved == 0 && pump.in_flight() == 0 && pump.problem().is_none();
        if is_idle || stored(worker, record.id).is_none() || is_unwanted(worker) {
            return Ok(());
        }

        if moved > 0 {
            moved_at = Instant::now();
        }
        let stall = (moved_at.elapsed() >= STALL_LIMIT).then_some("the destination is full or blocked");
        let problem = pump.problem().or(stall).map(str::to_owned);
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

/// Deletes a record, unless another link has taken it over.
async fn forget(worker: &Worker, record: &UpstreamQueue) {
    // If the write fails, the next attempt finds that nothing is left to do.
    let _ = remembered::write_all(worker, stored(worker, record.id).map(|record| record.delete())).await;
}
