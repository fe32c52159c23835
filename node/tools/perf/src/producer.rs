//! What producers of all protocols share: their schedule, confirm window and reconnects.

mod amqp091;
mod drain;
mod window;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::measure::{Latencies, Run};
use crate::publication::Bodies;
use crate::{Protocol, Uri, amqp10, stomp, stream};
use drain::Drain;
use window::ConfirmWindow;

/// How often an idle producer looks whether the run is over.
pub const IDLE: Duration = Duration::from_millis(50);
/// Wait before a broken connection is opened again.
const REDIAL: Duration = Duration::from_millis(250);

/// What a producer does.
#[derive(Clone, Debug)]
pub struct ProducerPlan {
    /// The nodes, the first one to try first.
    pub uris: Vec<Uri>,
    /// Queues that it publishes to, in turn.
    pub queues: Vec<String>,
    /// Body size.
    pub size: usize,
    /// Whether messages are persistent.
    pub persistent: bool,
    /// Priorities that they have in turn; 0: none.
    pub priorities: u8,
    /// What its messages ask of the queues.
    pub features: crate::features::Features,
    /// Unconfirmed messages at most; 0: no confirms.
    pub window: usize,
    /// Nanoseconds between messages in an open loop; `None`: as fast as the window allows.
    pub interval: Option<f64>,
    /// Nanoseconds into each interval of the run's clock at which a message is due; `None`: the first is due at once.
    pub phase: Option<f64>,
    /// Messages to send; `None`: until stopped.
    pub messages: Option<u64>,
    /// Whether a broken connection is opened again.
    pub reconnect: bool,
}

impl ProducerPlan {
    /// When the first message is due, for a producer that starts at `now`.
    pub fn first_due(&self, now: u64) -> u64 {
        let turn = self.phase.zip(self.interval);
        now + turn.map_or(0, |(phase, interval)| (phase - now as f64).rem_euclid(interval) as u64)
    }
}

/// Runs a producer until it sent its messages or is stopped, and its confirms came.
pub async fn produce(protocol: Protocol, plan: ProducerPlan, bodies: Arc<Bodies>, run: Arc<Run>) {
    let start = run.clock.now();
    let mut producer = Producer {
        plan: &plan,
        bodies: &bodies,
        run: &run,
        window: ConfirmWindow::default(),
        sent: 0,
        reported: 0,
        start: plan.first_due(start),
        now: start,
        drain: None,
        latencies: Latencies::new(),
    };
    for uri in plan.uris.iter().cycle() {
        producer.window = ConfirmWindow { first: 1, ..ConfirmWindow::default() };
        let result = match protocol {
            Protocol::Amqp091 => amqp091::session(uri, &mut producer).await,
            Protocol::Amqp10 => amqp10::producer::session(uri, &mut producer).await,
            Protocol::Stomp => stomp::producer::session(uri, &mut producer).await,
            Protocol::Stream => stream::producer::session(uri, &mut producer).await,
        };
        run.totals.unknown.fetch_add(producer.window.open() as u64, Relaxed);
        match result {
            Ok(()) => break,
            Err(error) => run.error("producer", &error),
        }
        if !plan.reconnect || run.stop_publishing.load(Relaxed) {
            break;
        }
        tokio::time::sleep(REDIAL).await;
    }
    run.confirms.lock().merge(&producer.latencies);
}

/// What a broker says of a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Confirmation {
    Confirmed,
    Refused,
}

/// A producer's progress. Times are nanoseconds on the run's clock.
pub struct Producer<'a> {
    pub plan: &'a ProducerPlan,
    pub bodies: &'a Bodies,
    pub run: &'a Run,
    /// Of the current connection.
    pub window: ConfirmWindow,
    /// Messages so far, which is the number of the next.
    pub sent: u64,
    /// How many of them are in the run's totals.
    reported: u64,
    start: u64,
    /// When the current round began.
    now: u64,
    /// Set once nothing more is to be published.
    drain: Option<Drain>,
    latencies: Latencies,
}

impl Producer<'_> {
    /// Begins a round of writing and reading. False once all is written and confirmed, or confirms have stopped.
    pub fn next_round(&mut self, has_output: bool) -> bool {
        self.now = self.run.clock.now();
        if !self.run.stop_publishing.load(Relaxed) && self.plan.messages != Some(self.sent) {
            return true;
        }

        // Keep waiting while any producer gets confirms, because a busy broker can serve one connection long before
        // another.
        let totals = &self.run.totals;
        let settled = totals.confirmed.load(Relaxed) + totals.nacked.load(Relaxed);
        let drain = self.drain.get_or_insert(Drain::new(self.now, settled));
        (has_output || self.window.open() > 0) && drain.continues(self.now, settled)
    }

    fn due(&self) -> u64 {
        self.plan.interval.map_or(self.now, |interval| self.start + (self.sent as f64 * interval) as u64)
    }

    /// The number and due time of the next message, if it may be sent now. It then counts as sent.
    #[inline]
    pub fn next_message(&mut self) -> Option<(u64, u64)> {
        let due = self.due();
        let confirms = self.plan.window > 0;
        let finished = self.drain.is_some() || self.plan.messages == Some(self.sent);
        if finished || due > self.now || (confirms && self.window.room(self.plan.window) == 0) {
            return None;
        }
        if confirms {
            self.window.sent.push_back(due);
        }
        self.sent += 1;
        Some((self.sent - 1, due))
    }

    /// Counts the round's messages. Returns how long to wait for the socket.
    pub fn end_batch(&mut self) -> Duration {
        self.run.totals.published.fetch_add(self.sent - self.reported, Relaxed);
        self.reported = self.sent;
        match self.due().saturating_sub(self.now) {
            0 => IDLE,
            early => IDLE.min(Duration::from_nanos(early)),
        }
    }

    /// Takes outcomes that arrived at `now`. With `multiple`, a tag stands for all before it too.
    pub fn settle(&mut self, tags: impl IntoIterator<Item = u64>, multiple: bool, outcome: Confirmation, now: u64) {
        let measured = outcome == Confirmation::Confirmed && now >= self.run.measure_from.load(Relaxed);
        let mut record = |sent, count| {
            if measured {
                self.latencies.record(sent, now, count);
            }
        };
        let count: u64 = tags.into_iter().map(|tag| self.window.settle(tag, multiple, &mut record)).sum();
        let total = match outcome {
            Confirmation::Confirmed => &self.run.totals.confirmed,
            Confirmation::Refused => &self.run.totals.nacked,
        };
        total.fetch_add(count, Relaxed);
    }
}
