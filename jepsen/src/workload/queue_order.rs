//! Each publisher's messages come in its order.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::consumer::{Consumer, Ending, Habits, SETTLE_DELAY, Speed};
use super::drain::How;
use super::publisher::Publisher;
use super::{Broken, OperationError, Workload, drain, queues};
use crate::client::amqp::Nack;
use crate::context::Context;
use crate::options::Options;

const NAME: &str = "queue-order";
/// Messages that the consumer of each queue may hold.
const PREFETCH: [u16; 2] = [1, 100];
/// Publishes without a reply at once, unless more are asked for.
const PIPELINE: usize = 16;

/// Two queues with one consumer each; all others publish.
pub struct QueueOrder {
    replicas: usize,
    publisher: Publisher,
    consumer: Consumer,
}

impl QueueOrder {
    /// As the options have it.
    pub fn new(options: &Options) -> Self {
        let queues = (0..PREFETCH.len()).collect();
        let pipeline = options.pipeline.max(PIPELINE);
        let publisher = Publisher { workload: NAME, queues, pipeline, nack: Nack::SaysNothing };
        let consumer = Consumer {
            workload: NAME,
            queues: Vec::new(),
            prefetch: 1,
            habits: Habits::default(),
            thinks: SETTLE_DELAY,
            lasts: 5_000..20_000,
            endings: vec![Ending::Cut, Ending::Close],
            priorities: None,
            speed: Speed::Full,
        };
        QueueOrder { replicas: options.replicas(), publisher, consumer }
    }
}

impl Workload for QueueOrder {
    fn name(&self) -> &'static str {
        NAME
    }

    fn group(&self) -> String {
        queues::first_group(NAME)
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(
            async move { queues::declare(context, NAME, &vec![queues::quorum(self.replicas); PREFETCH.len()]).await },
        )
    }

    fn processes(&self, asked: usize) -> usize {
        asked.max(PREFETCH.len() + 1)
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match PREFETCH.get(slot) {
                Some(prefetch) => {
                    let consumer = Consumer { queues: vec![slot], prefetch: *prefetch, ..self.consumer.clone() };
                    consumer.subscribe(&context, slot).await;
                }
                None => self.publisher.run(&context, slot).await,
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { self.publisher.probe(context, node).await })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            drain::drain(context, NAME, PREFETCH.len(), How::Get).await;
            Ok(())
        })
    }
}
