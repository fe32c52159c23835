//! Load over STOMP. It cannot delete queues, so they are prepared over AMQP 0-9-1.

pub mod consumer;
pub mod producer;

use std::io;
use std::time::Duration;

use tokio::time::timeout;
use warren_client::stomp::Client;

use crate::options::Plan;
use crate::{Error, Protocol, Report, UsageError};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of `warren perf stomp`.
#[derive(clap::Args)]
#[group(skip)]
pub struct Options {
    /// The STOMP port of all nodes, or one for each --uri
    #[arg(long, value_delimiter = ',', default_value = "61613")]
    port: Vec<u16>,
    #[command(flatten)]
    load: crate::Options,
}

pub fn run(options: Options) -> Result<Report, Error> {
    crate::run_plan(Protocol::Stomp, &plan(&options)?)
}

fn plan(Options { port: ports, load }: &Options) -> Result<Plan, UsageError> {
    if load.get {
        return Err(UsageError::GetNeedsAmqp091);
    }
    if ports.len() != 1 && ports.len() != load.uri.len() {
        return Err(UsageError::PortsDiffer);
    }
    let mut plan = load.plan()?;
    let of_producers = plan.producers.iter_mut().flat_map(|producer| &mut producer.uris);
    for uri in of_producers.chain(plan.consumers.iter_mut().flat_map(|consumer| &mut consumer.uris)) {
        let node = plan.uris.iter().position(|node| node.host == uri.host && node.port == uri.port);
        uri.port = ports[node.unwrap_or(0) % ports.len()];
    }
    Ok(plan)
}

fn destination(queue: &str) -> String {
    format!("/amq/queue/{}", queue.replace('/', "%2F"))
}

/// Writes and reads once. Returns false if the socket was not ready within `wait`.
async fn exchange(client: &mut Client, wait: Duration) -> io::Result<bool> {
    // Yield explicitly: all workers share a thread, and a socket that is always ready does not yield.
    tokio::task::yield_now().await;
    Ok(timeout(wait, client.exchange()).await.ok().transpose()?.is_some())
}

async fn close(client: Client) {
    let _ = timeout(CLOSE_TIMEOUT, client.close()).await;
}
