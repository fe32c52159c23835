//! Clients that take messages, by subscription or one at a time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{SelectAll, select_all};
use futures_util::{Stream, StreamExt};
use lapin::message::Delivery;
use lapin::types::FieldTable;
use rand::{Rng, RngExt};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::OperationError;
use super::queues::{self, Place, Receiver, Scribe, set_number};
use crate::client::amqp::{Session, Settlement};
use crate::context::Context;

/// How long most clients think about messages that they put aside.
pub const SETTLE_DELAY: Duration = Duration::from_secs(1);
/// Pause after something that failed.
const RETRY: Duration = Duration::from_millis(200);
/// How long a client listens whether a subscription that has ended still gets something.
const LATE_DELIVERY_TIMEOUT: Duration = Duration::from_millis(500);
/// Messages that a client puts aside at most.
const MOST_KEPT: usize = 8;
/// Time that a queue gives a consumer of [`Ending::Ignore`], in ms.
const CONSUMER_TIMEOUT: i64 = 1500;
/// Longest time until it is cancelled for that.
const CANCELLED_WITHIN: Duration = Duration::from_secs(10);

/// What is done with messages, in shares of 1; the others are acknowledged.
#[derive(Debug, Clone, Copy, Default)]
pub struct Habits {
    /// Requeued.
    pub requeue: f64,
    /// Requeued, and counted.
    pub returns: f64,
    /// Rejected.
    pub reject: f64,
    /// Put aside and acknowledged later, or never if the client ends before.
    pub keep: f64,
}

impl Habits {
    /// What to do with the next message; `None`: put it aside.
    fn choose(&self, random: &mut impl Rng) -> Option<Settlement> {
        let mut drawn = random.random::<f64>();
        let mut falls = |share: f64| {
            drawn -= share;
            drawn < 0.0
        };
        if falls(self.keep) {
            return None;
        }
        let others = [
            (self.requeue, Settlement::Requeue),
            (self.returns, Settlement::Return),
            (self.reject, Settlement::Reject),
        ];
        Some(others.into_iter().find(|(share, _)| falls(*share)).map_or(Settlement::Ack, |(_, settlement)| settlement))
    }
}

/// How a subscription ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// With an orderly end of the connection.
    Close,
    /// With an end of the connection without a word, whatever is unsettled.
    Cut,
    /// It is cancelled; then what is unsettled is acknowledged.
    Cancel,
    /// The same, and the client listens whether anything still comes.
    CancelAndListen,
    /// The client settles nothing more, until the queue has enough of it and cancels the subscription; then it listens
    /// as well.
    Ignore,
}

/// How fast a subscription takes messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Speed {
    /// As they come.
    Full,
    /// No faster than a process is asked to work, so that something is left for those that ask for messages.
    Paced,
}

/// What consumers do.
#[derive(Debug, Clone)]
pub struct Consumer {
    /// The workload.
    pub workload: &'static str,
    /// The queues: each client consumes all of them.
    pub queues: Vec<usize>,
    /// Unsettled messages at once, of each queue.
    pub prefetch: u16,
    /// What is done with messages.
    pub habits: Habits,
    /// Messages that were put aside are settled after so long.
    pub thinks: Duration,
    /// How long a subscription lasts, in ms.
    pub lasts: Range<u64>,
    /// How it ends; each of these as often.
    pub endings: Vec<Ending>,
    /// Its priority.
    pub priorities: Option<Range<i64>>,
    /// How fast it takes messages.
    pub speed: Speed,
}

/// The messages of several subscriptions; `None` when one has ended.
type Messages = SelectAll<Pin<Box<dyn Stream<Item = (u64, Option<lapin::Result<Delivery>>)> + Send>>>;

/// The subscriptions of one session.
struct Subscribed {
    scribe: Scribe,
    session: Session,
    receivers: BTreeMap<u64, Receiver>,
    messages: Messages,
    kept: Vec<(Receiver, Delivery)>,
    /// Since when the first of these is kept.
    kept_since: Instant,
}

/// Why a client stops to take messages.
#[derive(Debug, PartialEq, Eq)]
enum Over {
    /// Its time is over.
    Enough,
    /// All clients are to stop.
    Stop,
    /// Something failed, or nothing is left of its subscriptions.
    Broken,
}

impl Consumer {
    /// One client that subscribes, until clients are to stop.
    pub async fn subscribe(&self, context: &Arc<Context>, slot: usize) {
        let mut random = context.streams.stream(&format!("{}/{slot}", self.workload));
        let mut place = Place::new(slot);
        while !context.stop.is_cancelled() {
            let node = place.choose(context, &mut random);
            let ending = self.endings[random.random_range(0..self.endings.len())];
            let lasts = Duration::from_millis(random.random_range(self.lasts.clone()));
            let priority = self.priorities.clone().map(|range| random.random_range(range));
            let Some(session) = queues::open(context, node).await else { continue };
            let scribe = Scribe::new(context, self.workload, node);
            let (mut subscribed, complete) = self.begin(context, scribe, session, ending, priority).await;
            let over = if complete {
                subscribed.take(context, self, Instant::now() + lasts, &mut random).await
            } else {
                Over::Broken
            };
            match over {
                Over::Enough => subscribed.end(context, ending).await,
                Over::Stop => subscribed.end(context, Ending::Close).await,
                Over::Broken => {
                    subscribed.end(context, Ending::Cut).await;
                    context.rest(RETRY).await;
                }
            }
        }
    }

    /// Subscribes to the queues. Whether that worked for all.
    async fn begin(
        &self,
        context: &Context,
        scribe: Scribe,
        session: Session,
        ending: Ending,
        priority: Option<i64>,
    ) -> (Subscribed, bool) {
        let mut arguments = FieldTable::default();
        let mut told = json!({});
        if let Some(priority) = priority {
            set_number(&mut arguments, "x-priority", priority);
            told["priority"] = json!(priority);
        }
        if ending == Ending::Ignore {
            set_number(&mut arguments, "x-consumer-timeout", CONSUMER_TIMEOUT);
            told["timeout_ms"] = json!(CONSUMER_TIMEOUT);
        }
        let messages = select_all(Vec::new());
        let receivers = BTreeMap::new();
        let kept = Vec::new();
        let kept_since = Instant::now();
        let mut begun = Subscribed { scribe, session, receivers, messages, kept, kept_since };
        let mut complete = begun.session.prefetch(self.prefetch).await.is_ok();
        for queue in &self.queues {
            let consumer = context.new_process();
            complete = complete && begun.add(consumer, *queue, arguments.clone(), told.clone()).await.is_ok();
        }
        (begun, complete)
    }

    /// One client that asks for messages one at a time, until clients are to stop.
    pub async fn poll(&self, context: &Arc<Context>, slot: usize) {
        let mut random = context.streams.stream(&format!("{}/{slot}", self.workload));
        let mut place = Place::new(slot);
        while !context.stop.is_cancelled() {
            let node = place.choose(context, &mut random);
            let ending = self.endings[random.random_range(0..self.endings.len())];
            let until = Instant::now() + Duration::from_millis(random.random_range(self.lasts.clone()));
            let Some(session) = queues::open(context, node).await else { continue };
            let scribe = Scribe::new(context, self.workload, node);
            let orderly = self.ask(context, &scribe, &session, until, &mut random).await.is_ok();
            for queue in &self.queues {
                receiver(&scribe, *queue).ends(&scribe);
            }
            if orderly && ending != Ending::Cut {
                session.close().await;
            } else {
                session.cut();
            }
        }
    }

    async fn ask(
        &self,
        context: &Context,
        scribe: &Scribe,
        session: &Session,
        until: Instant,
        random: &mut impl Rng,
    ) -> Result<(), OperationError> {
        let mut kept: Vec<(Receiver, Delivery)> = Vec::new();
        while Instant::now() < until && context.pace(random).await {
            let receiver = receiver(scribe, self.queues[random.random_range(0..self.queues.len())]);
            let got = session.get(&scribe.name_of(receiver.queue)).await?;
            let idle = got.is_none();
            if let Some(delivery) = got {
                receiver.got(scribe, &delivery);
                match self.habits.choose(random) {
                    Some(settlement) => receiver.settle(scribe, &delivery, settlement).await?,
                    None => kept.push((receiver, delivery)),
                }
            }
            if idle || kept.len() >= MOST_KEPT {
                for (receiver, delivery) in kept.drain(..) {
                    receiver.settle(scribe, &delivery, Settlement::Ack).await?;
                }
            }
        }
        Ok(())
    }
}

/// Who asks for messages of a queue: the process itself.
fn receiver(scribe: &Scribe, queue: usize) -> Receiver {
    Receiver { queue, consumer: scribe.process, gets: true }
}

fn tag(consumer: u64) -> String {
    format!("c{consumer}")
}

impl Subscribed {
    /// Subscribes to one queue; `told` is what the history is to have of the arguments.
    async fn add(
        &mut self,
        consumer: u64,
        queue: usize,
        arguments: FieldTable,
        mut told: Value,
    ) -> Result<(), OperationError> {
        let stream = self.session.consume(&self.scribe.name_of(queue), &tag(consumer), arguments).await?;
        (told["queue"], told["consumer"]) = (json!(queue), json!(consumer));
        self.scribe.ok("consume", told);
        self.receivers.insert(consumer, Receiver { queue, consumer, gets: false });
        let ended = futures_util::stream::once(async move { (consumer, None) });
        self.messages.push(Box::pin(stream.map(move |message| (consumer, Some(message))).chain(ended)));
        Ok(())
    }

    /// Takes and settles messages until then.
    async fn take(&mut self, context: &Context, what: &Consumer, until: Instant, random: &mut impl Rng) -> Over {
        loop {
            let worked = tokio::select! {
                () = context.stop.cancelled() => return Over::Stop,
                () = sleep_until(until) => return Over::Enough,
                next = self.messages.next() => self.receive(next, &what.habits, random).await,
                () = sleep_until(self.kept_since + what.thinks), if !self.kept.is_empty() => self.acknowledge_kept().await,
            };
            if worked.is_err() || self.receivers.is_empty() {
                return Over::Broken;
            }
            if what.speed == Speed::Paced && !context.pace(random).await {
                return Over::Stop;
            }
        }
    }

    async fn receive(
        &mut self,
        next: Option<(u64, Option<lapin::Result<Delivery>>)>,
        habits: &Habits,
        random: &mut impl Rng,
    ) -> Result<(), OperationError> {
        let (consumer, message) = next.ok_or(OperationError::NoSubscriptions)?;
        let Some(receiver) = self.receivers.get(&consumer).copied() else { return Ok(()) };
        let Some(message) = message else {
            // The node cancelled it, or closed the channel.
            receiver.ends(&self.scribe);
            self.receivers.remove(&consumer);
            return Ok(());
        };
        let delivery = message?;
        receiver.got(&self.scribe, &delivery);
        match habits.choose(random) {
            Some(settlement) => Ok(receiver.settle(&self.scribe, &delivery, settlement).await?),
            None if self.kept.len() < MOST_KEPT => {
                if self.kept.is_empty() {
                    self.kept_since = Instant::now();
                }
                self.kept.push((receiver, delivery));
                Ok(())
            }
            None => Ok(receiver.settle(&self.scribe, &delivery, Settlement::Ack).await?),
        }
    }

    async fn acknowledge_kept(&mut self) -> Result<(), OperationError> {
        for (receiver, delivery) in self.kept.drain(..) {
            receiver.settle(&self.scribe, &delivery, Settlement::Ack).await?;
        }
        Ok(())
    }

    /// Ends what is left of it.
    async fn end(mut self, context: &Context, ending: Ending) {
        for receiver in self.receivers.values() {
            receiver.ends(&self.scribe);
        }
        match ending {
            Ending::Cut => self.session.cut(),
            Ending::Close => self.session.close().await,
            Ending::Cancel | Ending::CancelAndListen => match self.cancel(ending == Ending::CancelAndListen).await {
                Ok(()) => self.session.close().await,
                Err(_) => self.session.cut(),
            },
            Ending::Ignore => {
                let heard = async {
                    if let Some(receiver) = self.wait_for_timeout().await {
                        let _ = self.listen(receiver).await;
                    }
                };
                tokio::select! {
                    () = context.stop.cancelled() => {}
                    () = heard => {}
                }
                self.session.close().await;
            }
        }
    }

    /// Cancels its subscriptions and acknowledges what it holds, which makes room for more: nothing may come of it.
    async fn cancel(&mut self, listens: bool) -> Result<(), OperationError> {
        for consumer in self.receivers.keys() {
            self.session.cancel(&tag(*consumer)).await?;
        }
        let Some(receiver) = self.receivers.values().next().copied().filter(|_| listens) else {
            return self.acknowledge_kept().await;
        };
        let mut late = self.session.listen(&tag(receiver.consumer), &self.scribe.exclusive_queue()).await?;
        self.acknowledge_kept().await?;
        self.record_late(receiver, &mut late).await;
        Ok(())
    }

    /// Listens to a subscription that the node has cancelled.
    async fn listen(&mut self, receiver: Receiver) -> Result<(), OperationError> {
        let mut late = self.session.listen(&tag(receiver.consumer), &self.scribe.exclusive_queue()).await?;
        self.record_late(receiver, &mut late).await;
        Ok(())
    }

    /// Writes down what comes to a subscription that has ended.
    async fn record_late(&mut self, receiver: Receiver, late: &mut lapin::Consumer) {
        let deadline = Instant::now() + LATE_DELIVERY_TIMEOUT;
        while let Ok(Some(Ok(delivery))) = timeout_at(deadline, late.next()).await {
            receiver.got(&self.scribe, &delivery);
        }
    }

    /// Waits until a queue has cancelled a subscription for not settling; returns whose it was.
    async fn wait_for_timeout(&mut self) -> Option<Receiver> {
        let deadline = Instant::now() + CANCELLED_WITHIN;
        while let Ok(Some((consumer, message))) = timeout_at(deadline, self.messages.next()).await {
            match (message, self.receivers.get(&consumer)) {
                (Some(Ok(_)), _) => {}
                (None, Some(receiver)) => {
                    self.scribe.ok("timed_out", json!({"queue": receiver.queue, "consumer": consumer}));
                    return Some(*receiver);
                }
                _ => return None,
            }
        }
        None
    }
}
