//! Durable classic queues keep confirmed messages across a crash or a power loss. With their default replicas, they
//! also outlast the loss of a node and its disk.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use lapin::types::FieldTable;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::drain::{How, drain};
use super::hosts::{self, DEFAULT_REPLICAS};
use super::publisher::Publisher;
use super::queue::QueueWorkload;
use super::queues::{self, Scribe};
use super::{Broken, METADATA, OperationError, REPLICAS, Workload};
use crate::client::amqp::Nack;
use crate::cluster::Node;
use crate::context::Context;
use crate::options::Options;

/// Queue 0 is consumed throughout. Queue 1 is only drained at the end: a delivery before the crash would hide a loss.
const QUEUES: usize = 2;

const LIST_LIMIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Where the queues are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Host {
    /// In Raft groups with the default replicas.
    Group,
    /// In the classic store of the first node.
    Local,
    /// Wherever the run's program, size and settings put them.
    Configured,
}

/// Two classic queues that are declared through the first node, with clients on all nodes.
pub struct Classic {
    host: Host,
    consumers: QueueWorkload,
    publisher: Publisher,
}

impl Classic {
    /// The queues of a client that asks for nothing.
    pub fn by_default(options: &Options) -> Self {
        let host = if hosts::has_default_replicas(options) { Host::Group } else { Host::Configured };
        Self::new("classic", host, options)
    }

    /// Queues with one copy, which test the classic store.
    pub fn local(options: &Options) -> Self {
        Self::new("classic-local", Host::Local, options)
    }

    fn new(workload: &'static str, host: Host, options: &Options) -> Self {
        let pipeline = options.pipeline.max(1);
        let publisher = Publisher { workload, queues: (0..QUEUES).collect(), pipeline, nack: Nack::SaysNothing };
        Classic { host, consumers: QueueWorkload::with_queues(workload, 1, options), publisher }
    }

    /// The replicas of the queue that has the fewest.
    async fn list_replicas(&self, node: &Node) -> io::Result<usize> {
        let rows = node.rows("ctl", &["list_queues", "name", "members"], LIST_LIMIT).await?;
        let replicas = |queue| {
            let row = rows.iter().find(|row| row["name"] == queues::name(self.name(), queue));
            row.and_then(|row| row["members"].as_array()).map_or(1, |members| members.len().max(1))
        };
        Ok((0..QUEUES).map(replicas).min().unwrap_or(1))
    }

    /// The same once the queues are on their host. The count decides which guarantees are checked, so a queue that
    /// lacks its replicas must not get a run with the weaker ones.
    async fn await_replicas(&self, node: &Node) -> io::Result<usize> {
        let deadline = Instant::now() + LIST_LIMIT;
        loop {
            let found = self.list_replicas(node).await?;
            let wanted = match self.host {
                Host::Group => DEFAULT_REPLICAS,
                Host::Local => 1,
                Host::Configured => found,
            };
            if found == wanted {
                return Ok(found);
            }
            if Instant::now() > deadline {
                return Err(io::Error::other(format!("its queues have {found} replicas instead of {wanted}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Workload for Classic {
    fn name(&self) -> &'static str {
        self.consumers.name()
    }

    fn group(&self) -> String {
        if self.host == Host::Group { queues::first_group(self.name()) } else { METADATA.to_owned() }
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let workload = self.name();
            let broken = |error: io::Error| Broken::SetUp { workload, reason: error.to_string() };
            let node = context.cluster.node(0);
            if self.host == Host::Local {
                let pattern = format!(r"^jepsen\.{workload}\.");
                hosts::keep_on_one_node(node, "/", "jepsen.classic-local", &pattern).await.map_err(broken)?;
            }

            let mut arguments = FieldTable::default();
            queues::set_text(&mut arguments, "x-queue-type", "classic");
            queues::declare(context, workload, &vec![arguments; QUEUES]).await?;

            let count = self.await_replicas(node).await.map_err(broken)?;
            Scribe::new(context, workload, 0).ok(REPLICAS, json!({"count": count}));
            Ok(())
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
