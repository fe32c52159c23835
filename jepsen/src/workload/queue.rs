//! What goes into a queue comes out of it.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::consumer::{Consumer, Ending, Habits, SETTLE_DELAY, Speed};
use super::drain::How;
use super::publisher::Publisher;
use super::{Broken, OperationError, Workload, drain, queues};
use crate::client::amqp::Nack;
use crate::context::Context;
use crate::options::{ConsumerKind, Options};

/// Publishers and consumers of the same queues, half of each.
pub struct QueueWorkload {
    name: &'static str,
    queues: usize,
    replicas: usize,
    kind: ConsumerKind,
    publisher: Publisher,
    consumer: Consumer,
}

impl QueueWorkload {
    /// One queue.
    pub fn new(options: &Options) -> Self {
        Self::with_queues("queue", 1, options)
    }

    /// One queue with three replicas, so that some clients of a larger cluster use a node without one.
    ///
    /// It has its own clients, because a fault can take its majority while the other queues must go on confirming.
    pub fn three_replicas(options: &Options) -> Self {
        QueueWorkload { replicas: options.few_replicas(), ..Self::with_queues(super::QUEUE_THREE, 1, options) }
    }

    /// Three queues while nodes restart one at a time.
    pub fn rolling(options: &Options) -> Self {
        Self::with_queues("rolling", 3, options)
    }

    /// One queue while disks fail.
    pub fn disk(options: &Options) -> Self {
        Self::with_queues("disk", 1, options)
    }

    /// So many queues, under that name on the command line.
    pub(super) fn with_queues(name: &'static str, queues: usize, options: &Options) -> Self {
        let all: Vec<usize> = (0..queues).collect();
        let pipeline = options.pipeline.max(1);
        let publisher = Publisher { workload: name, queues: all.clone(), pipeline, nack: Nack::SaysNothing };
        // A subscription with room for more leaves nothing for those that ask.
        let (prefetch, speed) = match options.consumer {
            ConsumerKind::Mixed => (2, Speed::Paced),
            ConsumerKind::Async | ConsumerKind::Polling => (20, Speed::Full),
        };
        let consumer = Consumer {
            workload: name,
            queues: all,
            prefetch,
            habits: Habits { requeue: 0.05, keep: 0.2, ..Habits::default() },
            thinks: SETTLE_DELAY,
            lasts: 3_000..12_000,
            endings: vec![Ending::Cut, Ending::Cut, Ending::Cancel, Ending::Close],
            priorities: None,
            speed,
        };
        QueueWorkload { name, queues, replicas: options.replicas(), kind: options.consumer, publisher, consumer }
    }

    fn polls(&self, consumer: usize) -> bool {
        match self.kind {
            ConsumerKind::Async => false,
            ConsumerKind::Polling => true,
            ConsumerKind::Mixed => consumer % 2 == 1,
        }
    }
}

impl Workload for QueueWorkload {
    fn name(&self) -> &'static str {
        self.name
    }

    fn group(&self) -> String {
        queues::first_group(self.name)
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(
            async move { queues::declare(context, self.name, &vec![queues::quorum(self.replicas); self.queues]).await },
        )
    }

    fn processes(&self, asked: usize) -> usize {
        asked.max(2)
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match slot % 2 {
                0 => self.publisher.run(&context, slot).await,
                _ if self.polls(slot / 2) => self.consumer.poll(&context, slot).await,
                _ => self.consumer.subscribe(&context, slot).await,
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { self.publisher.probe(context, node).await })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            drain::drain(context, self.name, self.queues, How::Get).await;
            Ok(())
        })
    }
}
