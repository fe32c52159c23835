//! A quorum queue with a backlog, which nobody consumes until the end.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::drain::{How, drain};
use super::publisher::Publisher;
use super::queues::{self, Scribe};
use super::{Broken, OperationError, Workload};
use crate::client::amqp::{self, Nack, PublishResult, Session};
use crate::context::Context;
use crate::options::Options;

const NAME: &str = "backlog";
const MESSAGES: usize = 20_000;
/// Enough to show a loss, in a cluster that has other work to do.
const REMOTE_MESSAGES: usize = BATCH;
const BODY_BYTES: usize = 1024;
/// Publishes whose confirms are awaited together.
const BATCH: usize = 500;
const CONNECT_ATTEMPTS: usize = 10;
const CONFIRM_LIMIT: Duration = Duration::from_secs(60);

/// Fills one queue before the faults, and keeps publishing to it.
pub struct BacklogWorkload {
    publisher: Publisher,
}

impl BacklogWorkload {
    /// With the options' pipeline.
    pub fn new(options: &Options) -> Self {
        let pipeline = options.pipeline.max(1);
        BacklogWorkload { publisher: Publisher { workload: NAME, queues: vec![0], pipeline, nack: Nack::SaysNothing } }
    }
}

async fn fill(context: &Arc<Context>) -> Result<(), OperationError> {
    // A load balancer may try its dead nodes first.
    let mut connected = context.connect(0).await;
    for _ in 1..CONNECT_ATTEMPTS {
        if connected.is_ok() {
            break;
        }
        connected = context.connect(0).await;
    }

    let session = connected?;
    session.confirm().await?;
    let scribe = Scribe::new(context, NAME, 0);
    let messages = if context.remote.is_some() { REMOTE_MESSAGES } else { MESSAGES };
    for first in (0..messages).step_by(BATCH) {
        publish(&session, &scribe, first..first + BATCH).await?;
    }
    session.close().await;
    Ok(())
}

async fn publish(session: &Session, scribe: &Scribe, counters: Range<usize>) -> Result<(), OperationError> {
    let queue = scribe.name_of(0);
    let mut unconfirmed = Vec::new();
    for counter in counters {
        let value = format!("{}-{counter}", scribe.process);
        let body = value.clone() + &" ".repeat(BODY_BYTES - value.len());
        scribe.enqueue(0, &value);
        unconfirmed.push((value, session.publish(&queue, &body, CONFIRM_LIMIT).await?));
    }

    for (value, confirm) in unconfirmed {
        let outcome = amqp::outcome(confirm, Nack::SaysNothing, CONFIRM_LIMIT).await;
        scribe.enqueued(0, &value, &outcome);
        if outcome != PublishResult::Confirmed {
            return Err(OperationError::Unconfirmed { queue, node: 0 });
        }
    }
    Ok(())
}

impl Workload for BacklogWorkload {
    fn name(&self) -> &'static str {
        NAME
    }

    fn group(&self) -> String {
        queues::first_group(NAME)
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            queues::declare(context, NAME, &[queues::quorum(context.options.replicas())]).await?;
            fill(context).await.map_err(|error| Broken::SetUp { workload: NAME, reason: error.to_string() })
        })
    }

    /// As many publishers as `queue` has.
    fn processes(&self, asked: usize) -> usize {
        asked.div_ceil(2)
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.publisher.run(&context, slot).await })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(self.publisher.probe(context, node))
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            drain(context, NAME, 1, How::Subscribe).await;
            Ok(())
        })
    }
}
