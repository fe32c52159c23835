//! Every reader of a stream sees the same value at each offset, over AMQP 0-9-1 and over the stream protocol.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::future::try_join_all;
use lapin::types::FieldTable;
use rand::RngExt;
use serde_json::json;

use super::publisher::Publisher;
use super::queues::{self, Place, Scribe};
use super::{Broken, OperationError, Workload};
use crate::client::amqp::{self, Nack, PublishResult, Session, Settlement};
use crate::client::stream::{self, Producer, STREAM_PORT};
use crate::context::Context;
use crate::history::Kind;
use crate::options::Options;
use crate::run::stalls;

const NAME: &str = "log";
/// Small, so that faults meet new segments.
const SEGMENT_BYTES: i64 = 20_000;
/// Messages after which a reader moves on, and how far it then goes back at most.
const VISIT: usize = 100;
/// The silence that ends a read during faults, and one afterwards.
const QUIET: Duration = Duration::from_secs(2);
const FINAL_QUIET: Duration = Duration::from_secs(5);

/// Publishers and readers of one stream, half of each. Every second pair speaks the stream protocol.
pub struct Log(Publisher);

impl Log {
    /// The workload.
    pub fn new(options: &Options) -> Self {
        Log(Publisher { workload: NAME, queues: vec![0], pipeline: options.pipeline.max(1), nack: Nack::SaysNothing })
    }
}

/// Up to `limit` offsets with their values.
async fn read(
    context: &Context,
    node: usize,
    from: u64,
    limit: usize,
    quiet: Duration,
) -> Result<Vec<(u64, String)>, OperationError> {
    let session = Session::open(context.cluster.node(node).amqp()).await?;
    let mut arguments = FieldTable::default();
    queues::set_number(&mut arguments, "x-stream-offset", from as i64);
    session.prefetch(VISIT as u16).await?;
    let mut consumer = session.consume(&queues::name(NAME, 0), NAME, arguments).await?;
    let mut entries = Vec::new();
    while entries.len() < limit
        && let Ok(Some(Ok(delivery))) = tokio::time::timeout(quiet, consumer.next()).await
    {
        let offset = amqp::count(&delivery, "x-stream-offset").ok_or(OperationError::MissingOffset)?;
        entries.push((offset, String::from_utf8_lossy(&delivery.data).into_owned()));
        let _ = amqp::settle(&delivery, Settlement::Ack).await;
    }
    session.cut();
    Ok(entries)
}

/// Publishes over the stream protocol until a message is not confirmed, or `count` are. Returns whether all were.
async fn produce(context: &Arc<Context>, node: usize, count: u64) -> bool {
    let address = context.cluster.node(node).amqp().ip();
    let scribe = Scribe::new(context, NAME, node);
    let Ok(mut producer) = Producer::open(address, &scribe.name_of(0)).await else { return false };
    for id in 0..count {
        if id > 0 && !context.rest(context.options.pause()).await {
            return false;
        }
        let value = format!("{}-{id}", scribe.process);
        scribe.enqueue(0, &value);
        if let Err(error) = producer.publish(id, &value, context.options.confirm_timeout()).await {
            scribe.enqueued(0, &value, &PublishResult::Unknown(error.to_string()));
            return false;
        }
        scribe.enqueued(0, &value, &PublishResult::Confirmed);
    }
    true
}

/// Whether a replay has reached the message that was confirmed last. No stall explains what such a replay lacks.
fn is_complete<E>(context: &Context, replay: &Result<Vec<(u64, String)>, E>) -> bool {
    let Ok(entries) = replay else { return false };
    context.recorder.look(|history| {
        let mut publishes = history.iter().filter(|record| record.workload == NAME && record.f == "enqueue");
        let last = publishes.rfind(|record| record.kind == Kind::Ok);
        last.is_none_or(|last| entries.iter().any(|(_, value)| last.value["value"] == *value))
    })
}

/// Publishes and replays over the stream protocol, through the first node that serves both.
async fn replay_natively(context: &Arc<Context>) -> Result<(), Broken> {
    for node in context.cluster.members() {
        let address = context.cluster.node(node).amqp().ip();
        let name = queues::name(NAME, 0);
        let read_all = || stream::read(address, &name, 0, usize::MAX, FINAL_QUIET);
        if produce(context, node, 1).await
            && let Ok(entries) = stalls::reread(context, read_all, |found| is_complete(context, found)).await?
        {
            Scribe::new(context, NAME, node).ok("replay", json!({"entries": entries}));
            return Ok(());
        }
    }
    Scribe::new(context, NAME, 0).info("replay", json!({}), "no node serves the stream protocol".to_owned());
    Ok(())
}

/// Replays over AMQP 0-9-1.
async fn replay(context: &Arc<Context>, node: usize) -> Result<(), Broken> {
    let scribe = Scribe::new(context, NAME, node);
    let read_all = || read(context, node, 0, usize::MAX, FINAL_QUIET);
    match stalls::reread(context, read_all, |found| is_complete(context, found)).await? {
        Ok(entries) => scribe.ok("replay", json!({"entries": entries})),
        Err(error) => scribe.info("replay", json!({}), error.to_string()),
    }
    Ok(())
}

impl Workload for Log {
    fn name(&self) -> &'static str {
        NAME
    }

    fn group(&self) -> String {
        queues::first_group(NAME)
    }

    fn settings(&self) -> Vec<String> {
        vec![format!("stream.listeners.tcp.1 = {{address}}:{STREAM_PORT}")]
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let mut arguments = FieldTable::default();
            queues::set_text(&mut arguments, "x-queue-type", "stream");
            queues::set_number(&mut arguments, "x-initial-cluster-size", context.options.replicas() as i64);
            queues::set_number(&mut arguments, "x-stream-max-segment-size-bytes", SEGMENT_BYTES);
            queues::declare(context, NAME, &[arguments]).await
        })
    }

    fn processes(&self, asked: usize) -> usize {
        asked.max(4)
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if slot.is_multiple_of(4) {
                return self.0.run(&context, slot).await;
            }
            let mut random = context.streams.stream(&format!("{NAME}/{slot}"));
            let mut place = Place::new(slot);
            let mut from = 0;
            while context.pace(&mut random).await {
                let node = place.choose(&context, &mut random);
                let address = context.cluster.node(node).amqp().ip();
                let name = queues::name(NAME, 0);
                let entries = match slot % 4 {
                    1 => read(&context, node, from, VISIT, QUIET).await.unwrap_or_default(),
                    2 => {
                        produce(&context, node, VISIT as u64).await;
                        continue;
                    }
                    _ => stream::read(address, &name, from, VISIT, QUIET).await.unwrap_or_default(),
                };
                if let Some((last, _)) = entries.last() {
                    from = last.saturating_sub(random.random_range(0..VISIT as u64));
                    Scribe::new(&context, NAME, node).ok("poll", json!({"entries": entries}));
                }
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { self.0.probe(context, node).await })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            replay_natively(context).await?;
            try_join_all(context.cluster.members().into_iter().map(|node| replay(context, node))).await?;
            Ok(())
        })
    }
}
