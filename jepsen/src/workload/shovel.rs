//! What is published to one queue arrives in another, through a shovel.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::json;
use tokio::time::sleep;

use super::command::command;
use super::consumer::{Consumer, Ending, Habits, SETTLE_DELAY, Speed};
use super::drain::How;
use super::publisher::Publisher;
use super::{Broken, OperationError, Workload, drain, queues};
use crate::client::amqp::Nack;
use crate::context::Context;
use crate::options::Options;
use crate::run::stalls;

const NAME: &str = "shovel";
const SOURCE: usize = 0;
const DESTINATION: usize = 1;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the shovel may take to empty its source once the faults are healed.
const CATCH_UP: Duration = Duration::from_secs(30);

/// Publishers of one quorum queue, and consumers of the one that a shovel feeds from it.
pub struct Shovel {
    replicas: usize,
    publisher: Publisher,
    consumer: Consumer,
}

impl Shovel {
    pub fn new(options: &Options) -> Self {
        let publisher = Publisher {
            workload: NAME,
            queues: vec![SOURCE],
            pipeline: options.pipeline.max(1),
            nack: Nack::SaysNothing,
        };
        let consumer = Consumer {
            workload: NAME,
            queues: vec![DESTINATION],
            prefetch: 50,
            habits: Habits::default(),
            thinks: SETTLE_DELAY,
            lasts: 4_000..12_000,
            endings: vec![Ending::Close],
            priorities: None,
            speed: Speed::Full,
        };
        Shovel { replicas: options.replicas(), publisher, consumer }
    }
}

async fn await_empty_source(context: &Context) {
    let node = context.cluster.node(context.cluster.members()[0]);
    let name = queues::name(NAME, SOURCE);
    loop {
        let rows = node.rows("ctl", &["list_queues", "name", "messages"], COMMAND_TIMEOUT).await.unwrap_or_default();
        if rows.iter().any(|row| row["name"] == name && row["messages"] == 0) {
            return;
        }
        sleep(Duration::from_millis(300)).await;
    }
}

impl Workload for Shovel {
    fn name(&self) -> &'static str {
        NAME
    }

    fn group(&self) -> String {
        queues::first_group(NAME)
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            queues::declare(context, NAME, &vec![queues::quorum(self.replicas); 2]).await?;
            let definition = json!({
                "src-uri": "amqp://",
                "src-queue": queues::name(NAME, SOURCE),
                "dest-uri": "amqp://",
                "dest-queue": queues::name(NAME, DESTINATION),
                "reconnect-delay": 1,
            });
            let arguments = ["set_parameter", "shovel", NAME, &definition.to_string()];
            command(context.cluster.node(0), "ctl", &arguments, COMMAND_TIMEOUT)
                .await
                .map_err(|failure| Broken::Command { reason: failure.why })
        })
    }

    fn processes(&self, asked: usize) -> usize {
        asked.max(2)
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match slot % 2 {
                0 => self.publisher.run(&context, slot).await,
                _ => self.consumer.subscribe(&context, slot).await,
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { self.publisher.probe(context, node).await })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            // The checker reports what the shovel leaves behind.
            stalls::timeout(context, CATCH_UP, await_empty_source(context)).await?;
            drain::drain(context, NAME, DESTINATION + 1, How::Get).await;
            Ok(())
        })
    }
}
