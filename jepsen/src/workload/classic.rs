//! Durable classic queues keep confirmed messages across a crash or a power loss of their node.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use lapin::types::FieldTable;

use super::drain::{How, drain};
use super::publisher::Publisher;
use super::queue::QueueWorkload;
use super::{Broken, OperationError, Workload, queues};
use crate::client::amqp::Nack;
use crate::context::Context;
use crate::options::Options;

/// Queue 0 is consumed throughout. Queue 1 is only drained at the end: a delivery before the crash would hide a loss.
const QUEUES: usize = 2;

/// Two classic queues on the first node, with clients on all nodes.
pub struct Classic {
    consumers: QueueWorkload,
    publisher: Publisher,
}

impl Classic {
    pub fn new(options: &Options) -> Self {
        let workload = "classic";
        let pipeline = options.pipeline.max(1);
        let publisher = Publisher { workload, queues: (0..QUEUES).collect(), pipeline, nack: Nack::SaysNothing };
        Classic { consumers: QueueWorkload::with_queues(workload, 1, options), publisher }
    }
}

impl Workload for Classic {
    fn name(&self) -> &'static str {
        self.consumers.name()
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let mut arguments = FieldTable::default();
            queues::set_text(&mut arguments, "x-queue-type", "classic");
            queues::declare(context, self.name(), &vec![arguments; QUEUES]).await
        })
    }

    fn processes(&self, asked: usize) -> usize {
        asked.max(2)
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match slot % 2 {
                0 => self.publisher.run(&context, slot).await,
                _ => self.consumers.process(context, slot).await,
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { self.publisher.probe(context, node).await })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            drain(context, self.name(), QUEUES, How::Get).await;
            Ok(())
        })
    }
}
