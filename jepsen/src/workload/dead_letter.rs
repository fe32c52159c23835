//! What leaves a queue without being consumed arrives in another one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::consumer::{Consumer, Ending, Habits, SETTLE_DELAY, Speed};
use super::drain::How;
use super::publisher::Publisher;
use super::queues::{set_number, set_text};
use super::{Broken, OperationError, Workload, drain, queues};
use crate::check::dead_letter::DELIVERY_LIMIT;
use crate::client::amqp::Nack;
use crate::context::Context;
use crate::options::Options;

/// Where messages are published to.
const SOURCE: usize = 0;
/// Where its dead letters go.
const TARGET: usize = 1;
/// Time to live in the source, in ms.
const TTL: i64 = 1000;
/// Messages that the source takes: few, so that it refuses some.
const LENGTH: i64 = 300;
/// Messages that the target of a source without a strategy takes: few, so that dead letters have to wait.
const TARGET_LENGTH: i64 = 20;

/// A queue whose consumers mostly do not want what they get, and the queue for its dead letters.
pub struct DeadLetter {
    name: &'static str,
    strategy: Option<&'static str>,
    replicas: usize,
    publisher: Publisher,
    unwilling: Consumer,
    willing: Consumer,
}

impl DeadLetter {
    /// The queue keeps what is dead until it has arrived.
    pub fn at_least_once(options: &Options) -> Self {
        Self::with("dead-letter", Some("at-least-once"), options)
    }

    /// The queue publishes what is dead once.
    pub fn at_most_once(options: &Options) -> Self {
        Self::with("dead-letter-once", Some("at-most-once"), options)
    }

    /// The queue has no strategy, and its target is often full.
    pub fn by_default(options: &Options) -> Self {
        Self::with("dead-letter-default", None, options)
    }

    fn with(name: &'static str, strategy: Option<&'static str>, options: &Options) -> Self {
        let pipeline = options.pipeline.max(1);
        let publisher = Publisher { workload: name, queues: vec![SOURCE], pipeline, nack: Nack::Refuses };
        let unwilling = Consumer {
            workload: name,
            queues: vec![SOURCE],
            prefetch: 10,
            habits: Habits { requeue: 0.1, returns: 0.4, reject: 0.2, keep: 0.1 },
            thinks: SETTLE_DELAY,
            lasts: 1_000..6_000,
            endings: vec![Ending::Cut, Ending::Ignore, Ending::Cancel, Ending::Close],
            priorities: None,
            speed: Speed::Full,
        };
        let willing = Consumer {
            workload: name,
            queues: vec![TARGET],
            prefetch: 50,
            habits: Habits { requeue: 0.02, keep: 0.1, ..Habits::default() },
            thinks: SETTLE_DELAY,
            lasts: 4_000..12_000,
            endings: vec![Ending::Cut, Ending::Close],
            priorities: None,
            speed: Speed::Full,
        };
        DeadLetter { name, strategy, replicas: options.replicas(), publisher, unwilling, willing }
    }

    fn source(&self, context: &Context) -> lapin::types::FieldTable {
        let mut arguments = queues::quorum(self.replicas);
        set_text(&mut arguments, "x-dead-letter-exchange", "");
        set_text(&mut arguments, "x-dead-letter-routing-key", &queues::name_in(context, self.name, TARGET));
        if let Some(strategy) = self.strategy {
            set_text(&mut arguments, "x-dead-letter-strategy", strategy);
        }
        set_text(&mut arguments, "x-overflow", "reject-publish");
        set_number(&mut arguments, "x-max-length", LENGTH);
        set_number(&mut arguments, "x-message-ttl", TTL);
        set_number(&mut arguments, "x-delivery-limit", DELIVERY_LIMIT as i64);
        arguments
    }

    fn target(&self) -> lapin::types::FieldTable {
        let mut arguments = queues::quorum(self.replicas);
        if self.strategy.is_none() {
            set_text(&mut arguments, "x-overflow", "reject-publish");
            set_number(&mut arguments, "x-max-length", TARGET_LENGTH);
        }
        arguments
    }
}

impl Workload for DeadLetter {
    fn name(&self) -> &'static str {
        self.name
    }

    fn group(&self) -> String {
        queues::first_group(self.name)
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move { queues::declare(context, self.name, &[self.source(context), self.target()]).await })
    }

    fn processes(&self, asked: usize) -> usize {
        asked.max(3)
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match slot {
                0 => self.willing.subscribe(&context, slot).await,
                _ if slot % 2 == 1 => self.publisher.run(&context, slot).await,
                _ => self.unwilling.subscribe(&context, slot).await,
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { self.publisher.probe(context, node).await })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            // Consumers may have kept up all along. The probes' messages have none, so these expire for certain.
            tokio::time::sleep(Duration::from_millis(2 * TTL as u64)).await;
            drain::drain(context, self.name, TARGET + 1, How::Get).await;
            Ok(())
        })
    }
}
