//! `warren perf`: a load generator for AMQP 0-9-1 and 1.0. It shares the machine with what it measures, so it does as
//! little as it can per message: frames are laid out once, writes and acknowledgements are batched, and all
//! connections share one thread unless told otherwise.
//!
//! In the open loop (`--rate`) a latency counts from the time at which a message was due, not from when it could be
//! sent, so that a stalled broker does not hide its own stalls.
//!
//! Start at [`Command`]. Most of its variants call [`run`], which drives the producers and consumers that the
//! [`Options`] describe and returns a [`Report`].

pub mod amqp10;
mod clock;
mod command;
mod connection;
mod consumer;
pub mod declarations;
mod features;
mod inbox;
mod limit;
mod measure;
pub mod mqtt;
mod options;
mod process;
mod producer;
mod progress;
mod publication;
mod report;
mod stomp;
mod stream;

use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

pub use command::Command;
use connection::Connection;
use measure::{Run, Snapshot};
pub use options::Options;
use options::Plan;
use publication::Bodies;
pub use stream::connect as connect_stream;
pub use warren_client::Uri;
pub use warren_client::stream::Client as StreamClient;

/// How often the end of the run is looked for.
const POLL: Duration = Duration::from_millis(20);
/// How long consumers may lag behind the producers' end.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Consumers that get nothing for this long after the producers' end are done.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// What producers and consumers speak.
#[derive(Debug, Clone, Copy)]
pub enum Protocol {
    /// AMQP 0-9-1.
    Amqp091,
    /// AMQP 1.0.
    Amqp10,
    /// The stream protocol.
    Stream,
    /// STOMP.
    Stomp,
}

/// Why a run produced no report.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The options are invalid or contradict each other.
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// The broker is unreachable or refused a request, or the run was interrupted.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Why the options describe no run.
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    /// A count is above its limit.
    #[error("--{option} is at most {max}")]
    TooLarge {
        /// The option, without dashes.
        option: &'static str,
        /// Its largest value.
        max: usize,
    },
    /// A count is 0 or above its limit.
    #[error("--{option} is from 1 to {max}")]
    OutOfRange {
        /// The option, without dashes.
        option: &'static str,
        /// Its largest value.
        max: usize,
    },
    /// There is no queue, thread or worker.
    #[error("there is nothing to do: queues, threads and workers must not be 0")]
    NothingToDo,
    /// The rate is not a positive, finite number.
    #[error("--rate must be above 0")]
    InvalidRate,
    /// A number of seconds is negative, too large or not a number.
    #[error(transparent)]
    InvalidDuration(#[from] std::time::TryFromFloatSecsError),
    /// A URI cannot be used.
    #[error(transparent)]
    InvalidUri(#[from] warren_client::UriError),
    /// The protocol cannot poll.
    #[error("--get needs AMQP 0-9-1")]
    GetNeedsAmqp091,
    /// Only one protocol's producer sends headers.
    #[error("--delay, --deduplicate, --groups, --headers and --fanout need AMQP 0-9-1")]
    FeaturesNeedAmqp091,
    /// The stream protocol cannot carry this load.
    #[error("the stream protocol needs a --window, has no --priorities, and takes up to 256 --queues")]
    UnsupportedByStreams,
    /// The ports cannot be matched with the nodes.
    #[error("--port takes one port, or one for each --uri")]
    PortsDiffer,
    /// A process to watch does not exist.
    #[error("--pids: there is no process {pid}")]
    NoSuchProcess {
        /// Its id.
        pid: u32,
    },
}

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// Text or JSON for standard output.
    pub output: String,
    /// Whether a connection failed and reconnecting was not allowed.
    pub failed: bool,
}

/// Publishes and consumes as the options say. Blocks until the run ends.
pub fn run(protocol: Protocol, options: Options) -> Result<Report, Error> {
    if options.features != Default::default() && !matches!(protocol, Protocol::Amqp091) {
        return Err(UsageError::FeaturesNeedAmqp091.into());
    }
    if options.get && !matches!(protocol, Protocol::Amqp091) {
        return Err(UsageError::GetNeedsAmqp091.into());
    }
    let plan = if matches!(protocol, Protocol::Stream) { stream::plan(options) } else { options.plan() }?;
    run_plan(protocol, &plan)
}

fn run_plan(protocol: Protocol, plan: &Plan) -> Result<Report, Error> {
    let runtime = match plan.threads {
        1 => tokio::runtime::Builder::new_current_thread().enable_all().build(),
        threads => tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build(),
    };
    let result = runtime.and_then(|runtime| {
        runtime.block_on(async {
            tokio::select! {
                result = load(protocol, plan) => result,
                _ = tokio::signal::ctrl_c() => Err(io::Error::new(io::ErrorKind::Interrupted, "interrupted")),
            }
        })
    });
    let outcome = result?;
    let output = if plan.json { format!("{}\n", report::json(plan, &outcome)) } else { report::text(plan, &outcome) };
    Ok(Report { output, failed: outcome.end.errors > 0 && !plan.reconnect })
}

/// What a run gave.
struct Measurements {
    run: Arc<Run>,
    /// At the end of the warm-up.
    start: Snapshot,
    /// When the measured time was over.
    end: Snapshot,
    /// When everything was settled.
    last: Snapshot,
    /// Processor time of this process, in seconds.
    own_cpu: f64,
    /// The watched processes: id, processor time in the measured time, resident bytes at its end.
    watched: Vec<process::Usage>,
}

async fn load(protocol: Protocol, plan: &Plan) -> io::Result<Measurements> {
    if matches!(protocol, Protocol::Stream) {
        stream::prepare(plan).await?
    } else {
        prepare(plan).await?
    }
    let run = Arc::new(Run::new());
    let bodies = Arc::new(Bodies::new(plan.size));
    let mut consumers = JoinSet::new();
    for consumer in &plan.consumers {
        consumers.spawn(consumer::consume(protocol, consumer.clone(), Arc::clone(&run)));
    }
    let mut producers = JoinSet::new();
    for producer in &plan.producers {
        producers.spawn(producer::produce(protocol, producer.clone(), Arc::clone(&bodies), Arc::clone(&run)));
    }
    let display = (io::stderr().is_terminal() && !plan.quiet).then(|| {
        let length = plan.duration.map(|duration| plan.warmup + duration);
        tokio::spawn(progress::show(Arc::clone(&run), length, plan.messages))
    });
    sleep(plan.warmup).await;
    run.measure_from.store(run.clock.now(), Relaxed);
    let start = run.totals.snapshot(&run.clock);
    let before: Vec<process::Usage> = plan.pids.iter().map(|pid| process::usage(*pid)).collect();
    let own_before = process::usage(std::process::id());

    let measuring = measured(plan, &run, &mut producers, &consumers);
    let end = if matches!(protocol, Protocol::Stream) && plan.producers.is_empty() {
        stream::end_of_replay(&run, measuring).await
    } else {
        measuring.await;
        run.totals.snapshot(&run.clock)
    };
    let watched = plan.pids.iter().zip(&before).map(|(pid, before)| process::usage(*pid).since(before)).collect();
    let own_cpu = process::usage(std::process::id()).since(&own_before).cpu_seconds;
    // Stop measuring latencies, since the final drain is not part of the load.
    run.measure_from.store(u64::MAX, Relaxed);

    run.stop_publishing.store(true, Relaxed);
    while producers.join_next().await.is_some() {}
    drain(plan, &run, &consumers).await;
    run.stop_consuming.store(true, Relaxed);
    let _ = timeout(DRAIN_TIMEOUT, async { while consumers.join_next().await.is_some() {} }).await;
    if let Some(display) = display {
        display.abort();
        progress::clear();
    }
    let last = run.totals.snapshot(&run.clock);
    if plan.delete_after {
        if matches!(protocol, Protocol::Stream) { drop(stream::delete(plan).await) } else { clean_up(plan).await }
    }
    Ok(Measurements { run, start, end, last, own_cpu, watched })
}

/// Waits until the measured time is over: the duration, all messages, or the end of all workers.
async fn measured(plan: &Plan, run: &Run, producers: &mut JoinSet<()>, consumers: &JoinSet<()>) {
    let end = plan.duration.map(|duration| Instant::now() + duration);
    let publishing = !plan.producers.is_empty();
    loop {
        while producers.try_join_next().is_some() {}
        if end.is_some_and(|end| Instant::now() >= end) {
            return;
        }
        let consumed = run.totals.consumed.load(Relaxed);
        let produced = !publishing || producers.is_empty();
        match plan.messages {
            Some(messages) if produced => {
                // Do not wait for messages that were never confirmed, since they may not arrive.
                let confirmed = messages.saturating_sub(run.totals.unknown.load(Relaxed));
                let expected = if publishing { confirmed * plan.copies() } else { messages };
                if plan.consumers.is_empty() || consumed >= expected {
                    return;
                }
            }
            _ => {}
        }
        let dead = (publishing && producers.is_empty() && plan.messages.is_none())
            || (!plan.consumers.is_empty() && consumers.is_empty() && produced);
        if dead {
            return;
        }
        sleep(POLL).await;
    }
}

/// Lets consumers take what was published.
async fn drain(plan: &Plan, run: &Run, consumers: &JoinSet<()>) {
    if plan.consumers.is_empty() || plan.producers.is_empty() {
        return;
    }
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    let mut last = (run.totals.consumed.load(Relaxed), Instant::now());
    while Instant::now() < deadline && !consumers.is_empty() {
        let totals = &run.totals;
        let consumed = totals.consumed.load(Relaxed);
        if consumed != last.0 {
            last = (consumed, Instant::now());
        }
        let caught_up = consumed >= totals.published.load(Relaxed) * plan.copies();
        if caught_up || last.1.elapsed() > IDLE_TIMEOUT {
            return;
        }
        sleep(POLL).await;
    }
}

/// Makes the queues, empty unless they are to be kept.
async fn prepare(plan: &Plan) -> io::Result<()> {
    let mut connection = Connection::open(&plan.uris[0]).await?;
    for queue in &plan.queues {
        if plan.delete_before {
            connection.delete(queue).await?;
        }
        connection.declare(queue, plan.queue_type.argument(), plan.features.arguments()).await?;
        if plan.features.fanout {
            connection.bind(queue, features::FANOUT_EXCHANGE, &plan.queues[0]).await?;
        }
    }
    connection.close().await;
    Ok(())
}

async fn clean_up(plan: &Plan) {
    for uri in &plan.uris {
        let Ok(mut connection) = Connection::open(uri).await else {
            continue;
        };
        for queue in &plan.queues {
            if connection.delete(queue).await.is_err() {
                return;
            }
        }
        connection.close().await;
        return;
    }
}
