//! Jobs pass two stages of workers, each of which publishes a result and acknowledges its job in one transaction.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use lapin::types::{AMQPValue, FieldTable};
use rand::{Rng, RngExt};
use serde_json::json;

use super::consumer::{Consumer, Ending, Habits, SETTLE_DELAY, Speed};
use super::drain::How;
use super::publisher::Publisher;
use super::queues::{Place, Receiver, Scribe};
use super::{Broken, OperationError, Workload, drain, queues};
use crate::check::commits::STAGES;
use crate::client::amqp::{self, Nack, Session, Settlement};
use crate::context::Context;
use crate::options::Options;

/// Two publishers, a consumer, and two workers for each stage.
const ROLES: usize = 3 + 2 * STAGES;
/// The jobs that a worker holds at once, and so the most in one commit.
const PREFETCH: u16 = 10;
/// A worker crashes amid one commit in so many, unless the reply comes first.
const CRASH_AFTER: u32 = 20;
/// The longest time from such a commit to the crash, in ms.
const CRASH_WITHIN_MS: u64 = 10;
/// Pause before a worker connects again.
const RETRY: Duration = Duration::from_millis(200);

/// Three quorum queues: for the jobs, for the first stage's results, and for the second's.
pub struct Commits {
    name: &'static str,
    /// The arguments of each queue.
    queues: Vec<FieldTable>,
    publisher: Publisher,
    consumer: Consumer,
}

impl Commits {
    /// The workers' queues have `x-atomic-commit`.
    pub fn atomic(options: &Options) -> Self {
        let mut workload = Self::named("atomic-commit", options);
        for arguments in &mut workload.queues[..STAGES] {
            arguments.insert("x-atomic-commit".into(), AMQPValue::Boolean(true));
        }
        workload
    }

    /// The negative control: a fault can cut an ordinary transaction in half, and its job then runs twice.
    pub fn plain(options: &Options) -> Self {
        Self::named("plain-commit", options)
    }

    fn named(name: &'static str, options: &Options) -> Self {
        let pipeline = options.pipeline.max(1);
        let publisher = Publisher { workload: name, queues: vec![0], pipeline, nack: Nack::SaysNothing };
        let consumer = Consumer {
            workload: name,
            queues: vec![STAGES],
            prefetch: 50,
            habits: Habits::default(),
            thinks: SETTLE_DELAY,
            lasts: 4_000..12_000,
            endings: vec![Ending::Close],
            priorities: None,
            speed: Speed::Full,
        };
        Commits { name, queues: vec![queues::quorum(options.replicas()); STAGES + 1], publisher, consumer }
    }

    /// One worker of a queue, until clients are to stop.
    async fn run_worker(&self, context: &Arc<Context>, slot: usize, queue: usize) {
        let mut random = context.streams.stream(&format!("{}/{slot}", self.name));
        let mut place = Place::new(slot);
        while context.rest(RETRY).await {
            let node = place.choose(context, &mut random);
            let Some(session) = queues::open(context, node).await else { continue };
            let scribe = Scribe::new(context, self.name, node);
            let receiver = Receiver { queue, consumer: scribe.process, gets: false };

            let worked = work(context, &scribe, &session, receiver, &mut random).await;
            receiver.ends(&scribe);
            match worked {
                Ok(()) => session.close().await,
                Err(_) => session.cut(),
            }
        }
    }
}

/// Commits the jobs of one connection, until clients are to stop or a commit's outcome is unknown.
async fn work(
    context: &Context,
    scribe: &Scribe,
    session: &Session,
    receiver: Receiver,
    random: &mut impl Rng,
) -> Result<(), OperationError> {
    session.prefetch(PREFETCH).await?;
    session.select_transactions().await?;
    let jobs = session.consume(&scribe.name_of(receiver.queue), "worker", FieldTable::default()).await?;
    let mut batches = jobs.ready_chunks(PREFETCH.into());
    let target = scribe.name_of(receiver.queue + 1);

    for number in 0u64.. {
        let Some(batch) = context.stop.run_until_cancelled(batches.next()).await else { break };
        let commit = format!("{}-{number}", scribe.process);
        let mut values = Vec::new();
        for job in batch.ok_or(OperationError::Cancelled)? {
            let job = job?;
            let value = receiver.got(scribe, &job);
            session.publish_in(&commit, &target, &value).await?;
            amqp::settle(&job, Settlement::Ack).await?;
            values.push(value);
        }

        let limit = if random.random_ratio(1, CRASH_AFTER) {
            Duration::from_millis(random.random_range(0..CRASH_WITHIN_MS))
        } else {
            context.options.confirm_timeout()
        };
        let committed = session.commit(limit).await;
        for value in values {
            let job = json!({"queue": receiver.queue, "value": value, "commit": commit});
            match &committed {
                Ok(()) => scribe.ok("commit", job),
                Err(error) => scribe.info("commit", job, error.to_string()),
            }
        }
        committed?;
    }
    Ok(())
}

impl Workload for Commits {
    fn name(&self) -> &'static str {
        self.name
    }

    fn group(&self) -> String {
        queues::first_group(self.name)
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move { queues::declare(context, self.name, &self.queues).await })
    }

    fn processes(&self, asked: usize) -> usize {
        asked.max(ROLES)
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match slot % ROLES {
                0 | 1 => self.publisher.run(&context, slot).await,
                2 => self.consumer.subscribe(&context, slot).await,
                role => self.run_worker(&context, slot, role % STAGES).await,
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { self.publisher.probe(context, node).await })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            drain::drain(context, self.name, self.queues.len(), How::AwaitMissing).await;
            Ok(())
        })
    }
}
