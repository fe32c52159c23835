//! A shovel: sets up its two ends, and pumps until it is stopped or finished.

pub mod declarations;
mod definition;
pub mod own_queue;
pub mod stream;
mod transform;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};
use warren_client::Uri;

use crate::end::topology::{bind, check_exchange, check_queue, delete_queue, durable_queue, ensure_queue};
use crate::end::{self, End, Sink, Subscription};
use crate::error::{Error, Result};
use crate::former::{self, Owner};
use crate::pump::{self, Pump};
use crate::rebinding;
use crate::sharing;
use crate::status::State;
use crate::worker::{Ended, Pumps, Worker};
use definition::DeleteAfter;
pub use definition::{Shovel, Side, Terminus};
use own_queue::Feed;
use stream::Tracker;
use transform::Transform;

/// After a longer wait for its queue, a shovel connects again. Its destination has had no heartbeats meanwhile.
const MAX_SILENCE: Duration = Duration::from_secs(2);

/// Runs for as long as the source stays connected.
#[warren_env::boxed]
pub async fn run(worker: &Worker, shovel: &Shovel, tracker: &Arc<Tracker>, pumps: &mut Pumps) -> Result<Ended> {
    let remaining = worker.report.remaining();
    if remaining == Some(0) || shovel.delete_after == DeleteAfter::Count(0) {
        return Ok(Ended::Finished);
    }
    if let Some((from, to)) = shovel.source.uris.first().zip(shovel.destination.uris.first()) {
        worker.report.describe(details(shovel, from, to));
    }
    // Open the destination first, so that nothing is taken from the source unless it has somewhere to go.
    let (destination, to) = open_destination(worker, shovel).await?;
    let (mut source, from, terminus) = open(worker, &shovel.source).await?;
    let (queue, origin) = match terminus {
        Terminus::Queue(name) | Terminus::Address(name) => {
            own_queue::give_up(worker).await?;
            (name, Origin::Named)
        }
        Terminus::Exchange { name, key } => {
            let feed = Feed { exchange: name.unwrap_or_default(), key: key.unwrap_or_default() };
            if own_queue::await_unused(worker, shovel, &mut *source, &from, &feed).await? > MAX_SILENCE {
                let close = futures_util::future::join(source.close(), destination.close());
                let _ = timeout(worker.close_timeout(), close).await;
                return Ok(Ended::QueueChanged);
            }
            (own_queue::declare(worker, shovel, &mut *source, &from, &feed).await?, Origin::Durable(feed))
        }
    };
    let stream = stream::Source::new(worker, shovel, tracker, &*source, &from, &queue);
    let remaining = stream.remaining().or(remaining);

    let pump = pumps.forward.insert(new_pump(worker, shovel, source, &from, destination, &to));
    pump.quota = match shovel.delete_after {
        _ if remaining.is_some() => remaining,
        DeleteAfter::Never => None,
        DeleteAfter::Count(count) => Some(count),
        DeleteAfter::QueueLength => Some(pump.source.apply(vec![check_queue(&queue)]).await?.message_count.into()),
    };
    if pump.is_finished() {
        return finish(pump, &queue, &origin).await;
    }
    let tag = consumer_tag(worker, shovel);
    let prefetch = pump.quota.map_or(shovel.prefetch, |quota| quota.min(shovel.prefetch.into()) as u16);
    let subscription = Subscription { queue: &queue, tag: &tag, prefetch, arguments: &shovel.consumer_arguments };
    stream.subscribe(pump, &subscription).await?;
    if matches!(origin, Origin::Durable(_)) {
        check_alone(shovel, &from, pump, &queue).await?;
    }

    // With the offset `next`, report that the shovel runs only once its starting offset is saved. Until then, an
    // interruption could still move the starting point.
    let starts_at_end = stream.starts_at_end();
    worker.report.describe(details(shovel, &from, &to));
    worker.log_start();
    if !starts_at_end {
        worker.report_running();
    }
    let watch = async {
        if starts_at_end {
            stream.fix_start().await;
            if worker.report.state() == State::Starting {
                worker.report_running();
            }
        }
        stream.await_miss().await
    };
    // Start only after the subscription: a former queue may be the present one under another address, which its consumer
    // then shows.
    let retire = async {
        former::retire_all(worker, Owner::Shovel(shovel), &mut pumps.second).await;
        std::future::pending::<Error>().await
    };
    let work = async {
        if let Err(error) = forward(worker, shovel, &from, pump, &subscription, &origin, Until::Finished).await {
            // The shovel's own queue has no delivery limit to speak of.
            if matches!(origin, Origin::Named) && pump.holds_message_at_risk() && !shovel.reconnect_delay.is_zero() {
                forward_from_memory(worker, shovel, &from, pump, &subscription).await?;
            }
            return Err(error);
        }
        finish(pump, &queue, &origin).await
    };
    let forward = async {
        tokio::select! {
            biased;
            error = watch => Err(error),
            outcome = work => outcome.inspect_err(|error| stream.note_failure(error)),
            error = retire => Err(error),
        }
    };
    match shovel.lifetime {
        Some(lifetime) => {
            let minimum = worker.settings.min_lifetime;
            if lifetime < minimum {
                tracing::warn!(worker = %worker.key, ?minimum, "raising src-delete-after-duration to its minimum");
            }
            timeout(lifetime.max(minimum), forward).await.unwrap_or(Ok(Ended::Finished))
        }
        None => forward.await,
    }
}

/// Fails if a stranger consumes from the shovel's own queue too.
async fn check_alone(shovel: &Shovel, from: &Uri, pump: &mut Pump, queue: &str) -> Result {
    if own_queue::must_be_alone(shovel, from) && !pump.has_resubscribed() {
        sharing::check_alone(&mut *pump.source, queue).await?;
    }
    Ok(())
}

/// Ends a shovel that has moved its count. The rest of its own queue is not wanted, and a removal would forward it.
async fn finish(pump: &mut Pump, queue: &str, origin: &Origin) -> Result<Ended> {
    if matches!(origin, Origin::Durable(_)) {
        pump.source.apply(vec![delete_queue(queue)]).await?;
    }
    Ok(Ended::Finished)
}

/// Forwards what the pump holds after its source has failed. The source delivers these messages again at the next
/// subscription, but can no longer lose them by dropping them.
#[warren_env::boxed]
async fn forward_from_memory(
    worker: &Worker,
    shovel: &Shovel,
    from: &Uri,
    pump: &mut Pump,
    subscription: &Subscription<'_>,
) -> Result {
    pump.detach_source().await;
    if pump.destination_failed() {
        worker.follow(pump);
        replace_destination(worker, shovel, from, pump).await?;
    }
    forward(worker, shovel, from, pump, subscription, &Origin::Named, Until::Empty).await.map(drop)
}

#[derive(Clone, Copy, PartialEq)]
enum Until {
    Finished,
    /// Or until the pump holds no message.
    Empty,
}

/// A destination that fails is replaced while the source stays connected. Each reconnect there would count towards a
/// delivery limit.
async fn forward(
    worker: &Worker,
    shovel: &Shovel,
    from: &Uri,
    pump: &mut Pump,
    subscription: &Subscription<'_>,
    origin: &Origin,
    until: Until,
) -> Result<Ended> {
    let mut rebind_at = rebinding::next(1);
    while !pump.is_finished() && (until != Until::Empty || pump.holds_messages()) {
        worker.follow(pump);
        pump.free_window(subscription).await?;

        let turned = match origin {
            Origin::Named => pump.turn().await,
            // The deadline comes first, since a busy pump's turn is always ready.
            Origin::Durable(feed) if rebind_at <= Instant::now() => {
                check_alone(shovel, from, pump, subscription.queue).await?;
                pump.source.apply(vec![bind(&feed.exchange, &feed.key, subscription.queue)]).await?;
                rebind_at = rebinding::next(1);
                continue;
            }
            Origin::Durable(_) => timeout_at(rebind_at, pump.turn()).await.unwrap_or(Ok(())),
        };
        let Err(error) = turned else { continue };
        if !pump.destination_failed() || shovel.reconnect_delay.is_zero() {
            return Err(error);
        }
        worker.report.progress(pump.progress());
        worker.failed(State::Failed, &pump.refusal().map_or_else(|| error.to_string(), str::to_owned));
        replace_destination(worker, shovel, from, pump).await?;
    }
    Ok(Ended::Finished)
}

/// Connects to the destination until that works. Fails only if the source does.
async fn replace_destination(worker: &Worker, shovel: &Shovel, from: &Uri, pump: &mut Pump) -> Result {
    let (destination, to) = tokio::select! {
        failed = pump.hold() => return failed,
        opened = reopen_destination(worker, shovel) => opened,
    };
    pump.resume(destination, transform(worker, shovel, from, &to)).await;
    // The status keeps naming a refused message until the new destination has taken it.
    worker.report.describe(details(shovel, from, &to));
    Ok(())
}

pub fn consumer_tag(worker: &Worker, shovel: &Shovel) -> String {
    shovel.consumer_name.clone().unwrap_or_else(|| format!("shovel-{}", worker.key.name))
}

/// A pump from `source`, which is connected to `from`, to the shovel's destination.
#[warren_env::boxed]
pub async fn open_pump(worker: &Worker, shovel: &Shovel, source: Box<dyn End>, from: &Uri) -> Result<Pump> {
    let (destination, to) = open_destination(worker, shovel).await?;
    Ok(new_pump(worker, shovel, source, from, destination, &to))
}

fn new_pump(
    worker: &Worker,
    shovel: &Shovel,
    source: Box<dyn End>,
    from: &Uri,
    destination: Box<dyn End>,
    to: &Uri,
) -> Pump {
    let mut pump = Pump::new(worker, source, destination, shovel.ack_mode, transform(worker, shovel, from, to));
    pump.on_unroutable = shovel.on_unroutable;
    pump
}

fn transform(worker: &Worker, shovel: &Shovel, from: &Uri, to: &Uri) -> pump::Transform {
    let mut transform = Transform::new(worker, shovel, from, to);
    Box::new(move |delivery| transform.apply(delivery.message).map(Some))
}

fn details(shovel: &Shovel, from: &Uri, to: &Uri) -> Vec<(String, String)> {
    let mut details = describe(shovel, from, to);
    details.push(("src-protocol".into(), shovel.source.protocol.name().into()));
    details.push(("dest-protocol".into(), shovel.destination.protocol.name().into()));
    details.into_iter().map(|(name, value)| (name.replace('-', "_"), value)).collect()
}

async fn reopen_destination(worker: &Worker, shovel: &Shovel) -> (Box<dyn End>, Uri) {
    loop {
        sleep(shovel.reconnect_delay).await;
        match open_destination(worker, shovel).await {
            Ok(opened) => return opened,
            Err(error) => worker.failed(State::Failed, &error),
        }
    }
}

async fn open_destination(worker: &Worker, shovel: &Shovel) -> Result<(Box<dyn End>, Uri)> {
    let (mut destination, uri, terminus) = open(worker, &shovel.destination).await?;
    let sink = match &terminus {
        Terminus::Queue(_) => Sink::Queue,
        Terminus::Exchange { .. } => Sink::Exchange(shovel.on_unroutable),
        Terminus::Address(address) => Sink::Address(address),
    };
    destination.start_publishing(sink).await?;
    Ok((destination, uri))
}

/// Connects, and declares or checks the terminus. Returns it in the form that the end understands.
async fn open(worker: &Worker, side: &Side) -> Result<(Box<dyn End>, Uri, Terminus)> {
    let (mut end, uri) = end::connect(worker, side.protocol, &side.uris).await?;
    let terminus = if side.protocol.is_local(&uri) { side.terminus.resolved() } else { side.terminus.clone() };
    let predeclared = side.predeclared.unwrap_or(worker.settings.predeclared);
    let declare = |name: &str| durable_queue(name, side.queue_arguments.clone());
    let terminus = declarations::apply(&mut *end, &side.declarations, terminus).await?;
    let method = match &terminus {
        Terminus::Queue(name) if predeclared => Some(check_queue(name)),
        Terminus::Queue(name) if side.queue_arguments.is_empty() => {
            ensure_queue(&mut *end, declare(name)).await.map(|()| None)?
        }
        Terminus::Queue(name) => Some(declare(name).into()),
        Terminus::Exchange { name, .. } => name.as_deref().filter(|name| !name.is_empty()).map(check_exchange),
        Terminus::Address(_) => match terminus.resolved() {
            Terminus::Queue(name) if !predeclared => Some(declare(&name).into()),
            _ => None,
        },
    };
    end.apply(method.into_iter().collect()).await?;
    Ok((end, uri, terminus))
}

/// Whose queue a shovel reads.
enum Origin {
    /// The one that its definition names.
    Named,
    /// Its [own](own_queue), with what feeds it.
    Durable(Feed),
}

/// Both ends by the keys of a definition, without credentials.
fn describe(shovel: &Shovel, from: &Uri, to: &Uri) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for (prefix, side, uri) in [("src", &shovel.source, from), ("dest", &shovel.destination, to)] {
        all.push((format!("{prefix}-uri"), uri.to_string()));
        all.extend(side.terminus.fields().into_iter().map(|(key, value)| (format!("{prefix}-{key}"), value.clone())));
    }
    all
}
