//! `warren perf mqtt-connections`: how fast a broker accepts connections, and the memory that idle ones take.

use std::io;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use tokio::task::JoinSet;
use warren_client::mqtt::Client;
use warren_proto::mqtt::Qos;

use super::target::{Target, parse_qos, subscribe_to, topic};
use crate::{Error, Report, UsageError, process};

/// Time for the broker to free the buffers of the handshakes.
const SETTLE: Duration = Duration::from_secs(3);

/// Opens MQTT connections and leaves them idle.
#[derive(Args, Clone, Debug)]
pub struct Options {
    #[command(flatten)]
    target: Target,
    /// Connections to open
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    connections: u32,
    /// Handshakes in progress at a time
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..))]
    concurrency: u32,
    /// Subscribes each connection to a topic of its own, with this QoS
    #[arg(long, value_name = "QOS", value_parser = parse_qos)]
    subscribe: Option<Qos>,
}

/// Blocks until the measurement is done.
pub fn run(options: Options) -> Result<Report, Error> {
    if let Some(pid) = options.target.pids.iter().find(|pid| process::usage(**pid).resident == 0) {
        return Err(UsageError::NoSuchProcess { pid: *pid }.into());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (took, growth) = runtime.block_on(measure(&options))?;
    let count = options.connections;
    let rate = f64::from(count) / took.as_secs_f64();
    let each = growth.map(|bytes| bytes / u64::from(count));
    let output = if options.target.json {
        format!("{}\n", serde_json::json!({"connections": count, "per_second": rate, "bytes_each": each}))
    } else {
        let memory = each.map(|bytes| format!(", {:.1} KB each", bytes as f64 / 1000.0)).unwrap_or_default();
        format!("{count} connections at {rate:.0}/s{memory}\n")
    };
    Ok(Report { output, failed: false })
}

async fn measure(options: &Options) -> io::Result<(Duration, Option<u64>)> {
    let resident = || options.target.pids.iter().map(|pid| process::usage(*pid).resident).sum::<u64>();
    let before = resident();
    let start = Instant::now();
    let workers: JoinSet<_> = (0..options.concurrency).map(|first| open_share(options.clone(), first)).collect();
    let mut clients = workers.join_all().await.into_iter().collect::<io::Result<Vec<_>>>()?;
    let took = start.elapsed();
    let mut growth = None;
    if before > 0 {
        tokio::time::sleep(SETTLE).await;
        growth = Some(resident().saturating_sub(before));
    }
    // Check that all connections are still open, since the result is wrong if the broker has dropped any.
    for client in clients.iter_mut().flatten() {
        client.ping().await?;
    }
    Ok((took, growth))
}

async fn open_share(options: Options, first: u32) -> io::Result<Vec<Client>> {
    let mut clients = Vec::new();
    for number in (first..options.connections).step_by(options.concurrency as usize) {
        let mut client = options.target.connect(number, true).await?;
        if let Some(qos) = options.subscribe {
            subscribe_to(&mut client, &topic(number), qos).await?;
        }
        clients.push(client);
    }
    Ok(clients)
}
