//! `warren perf amqp10-idle`: the memory that idle connections take in a broker on this machine.

use std::io;
use std::time::Duration;

use clap::{Args, value_parser};

use super::Client;
use crate::Uri;
use crate::{Error, Report, UsageError, process};

/// Time for the broker to free the buffers of the handshakes.
const SETTLE: Duration = Duration::from_secs(3);

/// Opens idle AMQP 1.0 connections and reports the growth of the broker's resident memory.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// The broker
    #[arg(long, short = 'H', default_value = "amqp://guest:guest@127.0.0.1:5672/%2f")]
    uri: String,
    /// Connections to open
    #[arg(long, default_value_t = 5000, value_parser = value_parser!(u32).range(1..))]
    connections: u32,
    /// Sessions per connection
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u16).range(1..))]
    sessions: u16,
    /// The broker's processes
    #[arg(long, value_delimiter = ',', required = true)]
    pids: Vec<u32>,
}

/// Blocks until the measurement is done.
pub fn run(options: Options) -> Result<Report, Error> {
    let uri = Uri::parse(&options.uri).map_err(UsageError::InvalidUri)?;
    if let Some(pid) = options.pids.iter().find(|pid| process::usage(**pid).resident == 0) {
        return Err(UsageError::NoSuchProcess { pid: *pid }.into());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let each = runtime.block_on(growth(&uri, &options))? as f64 / f64::from(options.connections) / 1000.0;
    let output = format!("{} connections with {} sessions: {each:.1} KB each\n", options.connections, options.sessions);
    Ok(Report { output, failed: false })
}

async fn growth(uri: &Uri, options: &Options) -> io::Result<u64> {
    let resident = || options.pids.iter().map(|pid| process::usage(*pid).resident).sum::<u64>();
    let before = resident();
    let mut clients = Vec::new();
    for _ in 0..options.connections {
        clients.push(Client::open(uri, options.sessions).await?);
    }
    tokio::time::sleep(SETTLE).await;
    let after = resident();
    // Check that all connections are still open, since the result is wrong if the broker has dropped any.
    for client in &mut clients {
        client.exchange(Duration::ZERO, |_| {}).await?;
    }
    Ok(after.saturating_sub(before))
}
