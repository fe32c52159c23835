//! `warren perf mqtt`: throughput and latency from publishers to subscribers.
//!
//! The window is end to end: a publisher stays at most that many messages ahead of its subscribers. The result is
//! therefore a rate that the broker sustains without a backlog, also with QoS 0.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Buf;
use clap::{Args, value_parser};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use warren_client::mqtt::Client;
use warren_proto::mqtt::{Ack, Packet, Publish, Qos, Reason, write};

use super::target::{Target, VERSION, parse_qos, subscribe_to, topic};
use crate::clock::Clock;
use crate::{Error, Report, process};

/// Bytes of publishes that are encoded ahead of the socket.
const WRITE_AHEAD: usize = 64 << 10;
/// A payload begins with its sequence number and the time at which it was sent.
const STAMP: usize = 16;

/// Publishes and subscribes over MQTT 3.1.1.
#[derive(Args, Clone, Debug)]
pub struct Options {
    #[command(flatten)]
    target: Target,
    /// QoS of publishers and subscribers
    #[arg(long, default_value = "0", value_parser = parse_qos)]
    qos: Qos,
    /// Publishers, each with a topic of its own
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    publishers: u16,
    /// Subscribers of each topic
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    subscribers: u16,
    /// Bytes of a payload
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(STAMP as i64..=1 << 27))]
    size: u32,
    /// Messages that a publisher may be ahead of its slowest subscriber
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u16).range(1..))]
    window: u16,
    /// Gives subscribers persistent sessions, which are deleted afterwards
    #[arg(long)]
    persistent: bool,
    /// Seconds to measure for
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..))]
    duration: u32,
    /// Seconds to run before measuring
    #[arg(long, default_value_t = 1)]
    warmup: u32,
    /// Instead, times a fleet of devices that connect, are all cut off, and return at once
    #[arg(long, value_name = "DEVICES", value_parser = value_parser!(u32).range(1..))]
    #[arg(conflicts_with_all = ["qos", "publishers", "subscribers", "size", "window", "persistent", "duration", "warmup"])]
    fleet: Option<u32>,
}

struct Totals {
    published: u64,
    /// Messages that a subscriber never got, although it got later ones.
    dropped: u64,
    latency_us: Histogram<u64>,
}

struct Run {
    options: Options,
    clock: Clock,
    totals: Mutex<Totals>,
}

struct Topic {
    name: String,
    /// The last sequence number that each subscriber got.
    received: Vec<AtomicU64>,
    progress: Notify,
}

/// Blocks until the run ends.
pub fn run(options: Options) -> Result<Report, Error> {
    if let Some(devices) = options.fleet {
        return super::fleet::run(options.target, devices);
    }

    let totals = Totals {
        published: 0,
        dropped: 0,
        latency_us: Histogram::new_with_max(u32::MAX.into(), 3).map_err(io::Error::other)?,
    };
    let run = Arc::new(Run { options, clock: Clock::start(), totals: Mutex::new(totals) });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(Report { output: runtime.block_on(measure(&run))?, failed: false })
}

async fn measure(run: &Arc<Run>) -> io::Result<String> {
    let options = &run.options;
    let cpu_seconds = || options.target.pids.iter().fold(0.0, |sum, pid| sum + process::usage(*pid).cpu_seconds);
    let mut tasks = start(run).await?;
    supervise(&mut tasks, options.warmup).await?;
    {
        let mut totals = run.totals.lock();
        (totals.published, totals.dropped) = (0, 0);
        totals.latency_us.reset();
    }
    let began = Instant::now();
    let cpu_before = cpu_seconds();
    supervise(&mut tasks, options.duration).await?;
    let report = report(run, began.elapsed().as_secs_f64(), cpu_seconds() - cpu_before);
    let clients = tasks.len() as u32;
    tasks.shutdown().await;
    for number in (0..clients).filter(|_| options.persistent) {
        options.target.connect(number, true).await?;
    }
    Ok(report)
}

async fn start(run: &Arc<Run>) -> io::Result<JoinSet<io::Result<()>>> {
    let options = &run.options;
    let mut tasks = JoinSet::new();
    let mut topics = Vec::new();
    for number in 0..options.publishers {
        let received = (0..options.subscribers).map(|_| AtomicU64::new(0)).collect();
        let topic = Arc::new(Topic { name: topic(number.into()), received, progress: Notify::new() });
        for index in 0..topic.received.len() {
            let mut client = options.target.connect(tasks.len() as u32, !options.persistent).await?;
            subscribe_to(&mut client, &topic.name, options.qos).await?;
            tasks.spawn(subscribe(Arc::clone(run), Arc::clone(&topic), index, client));
        }
        topics.push(topic);
    }
    for topic in topics {
        let client = options.target.connect(tasks.len() as u32, true).await?;
        tasks.spawn(publish(Arc::clone(run), topic, client));
    }
    Ok(tasks)
}

/// Lets the clients run. They end only by failing.
async fn supervise(tasks: &mut JoinSet<io::Result<()>>, seconds: u32) -> io::Result<()> {
    match tokio::time::timeout(Duration::from_secs(seconds.into()), tasks.join_next()).await {
        Ok(Some(ended)) => ended?,
        Ok(None) | Err(_) => Ok(()),
    }
}

async fn publish(run: Arc<Run>, topic: Arc<Topic>, mut client: Client) -> io::Result<()> {
    let Options { qos, size, window, .. } = run.options;
    let mut payload = vec![0; size as usize];
    let mut sent = 0_u64;
    let mut completed = 0_u64;
    loop {
        while let Some(frame) = client.next_frame()? {
            match frame.packet(VERSION).map_err(io::Error::other)? {
                Packet::Ack { kind: Ack::Pubrec, packet_id, reason } => {
                    write::ack(client.output(), VERSION, Ack::Pubrel, packet_id, reason)
                }
                _ => completed += 1,
            }
        }
        let acknowledged = if qos == Qos::Zero { sent } else { completed };
        let done = topic.received.iter().map(|last| last.load(Relaxed)).fold(acknowledged, u64::min);
        let before = sent;
        payload[STAMP / 2..STAMP].copy_from_slice(&run.clock.now().to_be_bytes());
        while sent < done + u64::from(window) && client.output().len() < WRITE_AHEAD {
            sent += 1;
            payload[..STAMP / 2].copy_from_slice(&sent.to_be_bytes());
            let packet_id = (sent % u64::from(u16::MAX)) as u16 + 1;
            write::publish_head(
                client.output(),
                VERSION,
                &Publish { qos, topic: &topic.name, packet_id, payload: &payload, ..Publish::default() },
            );
            client.output().extend_from_slice(&payload);
        }
        run.totals.lock().published += sent - before;
        tokio::select! {
            biased;
            result = client.exchange() => result?,
            () = topic.progress.notified() => {}
        }
    }
}

async fn subscribe(run: Arc<Run>, topic: Arc<Topic>, index: usize, mut client: Client) -> io::Result<()> {
    let mut last = 0;
    loop {
        client.exchange().await?;
        let now = run.clock.now();
        let mut totals = run.totals.lock();
        while let Some(frame) = client.next_frame()? {
            let (reply, packet_id) = match frame.packet(VERSION).map_err(io::Error::other)? {
                Packet::Publish(Publish { qos, packet_id, mut payload, .. }) if payload.len() >= STAMP => {
                    let sequence = payload.get_u64();
                    let sent_at = payload.get_u64();
                    totals.dropped += sequence.saturating_sub(last + 1);
                    totals.latency_us.saturating_record(now.saturating_sub(sent_at) / 1000);
                    last = sequence.max(last);
                    ([None, Some(Ack::Puback), Some(Ack::Pubrec)][qos as usize], packet_id)
                }
                Packet::Ack { packet_id, .. } => (Some(Ack::Pubcomp), packet_id),
                _ => return Err(io::Error::other("a subscriber got an unexpected packet")),
            };
            reply.into_iter().for_each(|kind| write::ack(client.output(), VERSION, kind, packet_id, Reason::SUCCESS));
        }
        // Publishers refill a quarter of the window at a time, not in the small steps of a subscriber's prefetch.
        let step = u64::from(run.options.window).div_ceil(4);
        if topic.received[index].swap(last / step * step, Relaxed) != last / step * step {
            topic.progress.notify_one();
        }
    }
}

fn report(run: &Run, seconds: f64, cpu_seconds: f64) -> String {
    let Totals { published, dropped, latency_us } = &*run.totals.lock();
    let published = *published as f64 / seconds;
    let received = latency_us.len() as f64 / seconds;
    let [p50, p99] = [0.5, 0.99].map(|quantile| latency_us.value_at_quantile(quantile) as f64 / 1000.0);
    let cpu_seconds = (!run.options.target.pids.is_empty()).then_some(cpu_seconds);
    if run.options.target.json {
        let report = serde_json::json!({
            "published_per_second": published, "received_per_second": received, "dropped": dropped,
            "p50_ms": p50, "p99_ms": p99, "cpu_seconds": cpu_seconds,
        });
        return format!("{report}\n");
    }
    let cpu = cpu_seconds.map(|seconds| format!(", broker CPU {seconds:.2} s")).unwrap_or_default();
    format!(
        "{received:.0} received/s, {published:.0} published/s, {dropped} dropped, p50 {p50:.2} ms, p99 {p99:.2} ms{cpu}\n"
    )
}
