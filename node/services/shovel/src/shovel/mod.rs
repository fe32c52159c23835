//! A shovel: sets up its two ends, and pumps until it is stopped or finished.

pub mod declarations;
mod definition;
pub mod stream;
mod transform;

use std::sync::Arc;

use tokio::time::{sleep, timeout};
use warren_client::Uri;
use warren_proto::amqp091::{FieldTable, QueueDeclare};

use crate::end::topology::{bind, check_exchange, check_queue, durable_queue, ensure_queue};
use crate::end::{self, End, Sink, Subscription};
use crate::error::Result;
use crate::pump::{self, Pump};
use crate::status::State;
use crate::worker::Worker;
use definition::{DeleteAfter, Terminus};
pub use definition::{Shovel, Side};
use stream::Tracker;
use transform::Transform;

/// Runs for as long as the source stays connected. Returns `Ok` once the shovel has finished.
#[warren_env::boxed]
pub async fn run(worker: &Worker, shovel: &Shovel, tracker: &Arc<Tracker>, slot: &mut Option<Pump>) -> Result {
    let remaining = worker.report.remaining();
    if remaining == Some(0) || shovel.delete_after == DeleteAfter::Count(0) {
        return Ok(());
    }
    if let Some((from, to)) = shovel.source.uris.first().zip(shovel.destination.uris.first()) {
        worker.report.describe(details(shovel, from, to));
    }
    // Open the destination first, so that nothing is taken from the source unless it has somewhere to go.
    let (destination, to) = open_destination(worker, shovel).await?;
    let (mut source, from, terminus) = open(worker, &shovel.source).await?;
    let queue = source_queue(&mut *source, terminus, &shovel.source.queue_arguments).await?;
    let stream = stream::Source::new(worker, shovel, tracker, &*source, &from, &queue);
    let remaining = stream.remaining().or(remaining);

    let pump =
        slot.insert(Pump::new(worker, source, destination, shovel.ack_mode, transform(worker, shovel, &from, &to)));
    pump.quota = match shovel.delete_after {
        _ if remaining.is_some() => remaining,
        DeleteAfter::Never => None,
        DeleteAfter::Count(count) => Some(count),
        DeleteAfter::QueueLength => Some(pump.source.apply(vec![check_queue(&queue)]).await?.message_count.into()),
    };
    if pump.is_finished() {
        return Ok(());
    }
    let tag = shovel.consumer_name.clone().unwrap_or_else(|| format!("shovel-{}", worker.key.name));
    let prefetch = pump.quota.map_or(shovel.prefetch, |quota| quota.min(shovel.prefetch.into()) as u16);
    let subscription = Subscription { queue: &queue, tag: &tag, prefetch, arguments: &shovel.consumer_arguments };
    stream.subscribe(pump, &subscription).await?;

    // With the offset `next`, report that the shovel runs only once its starting offset is saved. Until then, an
    // interruption could still move the starting point.
    let starts_at_end = stream.starts_at_end();
    worker.report.describe(details(shovel, &from, &to));
    if !starts_at_end {
        worker.started([]);
    }
    let watch = async {
        if starts_at_end {
            stream.fix_start().await;
            if worker.report.state() == State::Starting {
                worker.started([]);
            }
        }
        stream.await_miss().await
    };
    let forward = async {
        tokio::select! {
            biased;
            error = watch => Err(error),
            outcome = forward(worker, shovel, &from, pump) => outcome.inspect_err(|error| stream.note_failure(error)),
        }
    };
    match shovel.lifetime {
        Some(lifetime) => {
            let minimum = worker.settings.min_lifetime;
            if lifetime < minimum {
                tracing::warn!(worker = %worker.key, ?minimum, "raising src-delete-after-duration to its minimum");
            }
            timeout(lifetime.max(minimum), forward).await.unwrap_or(Ok(()))
        }
        None => forward.await,
    }
}

/// A destination that fails is replaced while the source stays connected. Each reconnect there would count towards a
/// delivery limit, and lose an exclusive queue.
async fn forward(worker: &Worker, shovel: &Shovel, from: &Uri, pump: &mut Pump) -> Result {
    while !pump.is_finished() {
        worker.follow(pump);
        let Err(error) = pump.turn().await else { continue };
        if !pump.destination_failed() || shovel.reconnect_delay.is_zero() {
            return Err(error);
        }
        worker.report.progress(pump.progress());
        worker.failed(State::Failed, &pump.problem().map_or_else(|| error.to_string(), str::to_owned));
        let (destination, to) = tokio::select! {
            failed = pump.hold() => return failed,
            opened = reopen_destination(worker, shovel) => opened,
        };
        pump.resume(destination, transform(worker, shovel, from, &to)).await;
        // The status keeps naming a refused message until the new destination has taken it.
        worker.report.describe(details(shovel, from, &to));
    }
    Ok(())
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
        Terminus::Exchange { .. } => Sink::Exchange,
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

/// What to subscribe to. An exchange gets an exclusive queue.
async fn source_queue(source: &mut dyn End, terminus: Terminus, arguments: &FieldTable) -> Result<String> {
    match terminus {
        Terminus::Queue(name) | Terminus::Address(name) => Ok(name),
        Terminus::Exchange { name, key } => {
            let declare = QueueDeclare { exclusive: true, arguments: arguments.clone(), ..Default::default() };
            let queue = source.apply(vec![declare.into()]).await?.queue.to_string();
            source.apply(vec![bind(&name.unwrap_or_default(), &key.unwrap_or_default(), &queue)]).await?;
            Ok(queue)
        }
    }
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
