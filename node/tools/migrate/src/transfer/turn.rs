//! One queue's turn: batch by batch it reads messages, publishes them, and lets the source drop the confirmed ones.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use warren_client::amqp091::Error::{self, ChannelClosed};
use warren_proto::amqp091::{PropertiesRef, QueueDeclareOk};
use warren_proto::message::directives::{DELIVERY_DELAY, DELIVERY_TIME};

use super::destination::{Destination, Obstacle, Outgoing, Route};
use super::limits::Precautions;
use super::mover::TurnStats;
use super::queue_marks::now_ms;
use super::snapshot::Queue;
use super::source::{Delivery, Source};
use super::take::Take;

/// The first batch is small, since the sizes of the messages are not known yet.
const FIRST_BATCH: u16 = 8;
const MAX_BATCH: u16 = 512;
const BATCH_BYTES: usize = 32 << 20;
/// A queue is given up once this many of its messages cannot be moved.
const MAX_UNMOVABLE: usize = 10_000;
/// How long a target's count may lag behind its confirms. A RabbitMQ stream's count lags by five seconds.
const COUNT_TIMEOUT: Duration = Duration::from_secs(7);
const COUNT_POLL: Duration = Duration::from_millis(50);

/// Deliveries of one queue that are neither moved nor requeued.
#[derive(Default)]
pub struct Held {
    /// To be published, oldest first.
    pub waiting: VecDeque<Delivery>,
    pub unmovable: Vec<u64>,
    /// Why the first unmovable message cannot be moved.
    reason: Option<String>,
}

impl Held {
    pub fn problem(&self) -> Option<String> {
        let reason = self.reason.as_ref()?;
        Some(format!("{} messages cannot be moved, the first because {reason}", self.unmovable.len()))
    }

    pub fn len(&self) -> usize {
        self.waiting.len() + self.unmovable.len()
    }

    fn give_up_first(&mut self, reason: String) {
        if let Some(delivery) = self.waiting.pop_front() {
            self.give_up(delivery.tag, reason);
        }
    }

    fn give_up(&mut self, tag: u64, reason: String) {
        self.unmovable.push(tag);
        self.reason.get_or_insert(reason);
    }
}

/// Why a turn ended early.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("the source failed: {0}")]
    Source(Error),
    #[error("the source failed: {0}")]
    Take(crate::error::Error),
    #[error("it is paused, and this source gives out nothing until it is resumed")]
    Paused,
    #[error("the target failed: {0}")]
    Target(Error),
    #[error("the target queue rejects messages: it is full or unavailable")]
    Rejected,
    #[error("the target queue is at its length limit of {0}, and would drop messages")]
    Full(u64),
    #[error(
        "the target queue grew by {0} fewer than it confirmed, so that batch stays in the source: check its length limit, \
         time to live and deduplication"
    )]
    Dropped(u64),
    /// Publishing would alter the next message. The messages behind it wait, so that all can still move in order.
    #[error("they wait behind one that would change: {0}")]
    Change(String),
}

/// What earlier turns have found out about a queue.
#[derive(Default)]
pub struct Findings {
    /// Messages left the queue after this command had read them over HTTP, so another client uses the queue.
    pub is_shared: bool,
    /// The number of confirmed messages that the target queue has dropped. Once this is set, no further batch is sent,
    /// since it could be dropped too.
    dropped: Option<u64>,
    /// The target queue has received expiring or delayed messages, so its depth cannot show whether it drops any.
    is_uncountable: bool,
    /// A turn has moved all messages of the queue, so a later redelivery may be one of them.
    pub was_emptied: bool,
}

pub struct QueueTransfer<'a> {
    pub source: &'a mut Source,
    pub destination: &'a mut Destination,
    pub route: &'a Route<'a>,
    pub precautions: Precautions,
    pub held: &'a mut Held,
    pub findings: &'a mut Findings,
    pub outcome: &'a mut TurnStats,
    /// The tags of the confirmed messages that the source has not been told of.
    pub moved: Vec<u64>,
}

impl QueueTransfer<'_> {
    pub fn run(
        &mut self,
        name: &str,
        queue: &Queue,
        take: Take<'_>,
        go_on: &mut dyn FnMut() -> bool,
    ) -> Result<(), Failure> {
        if let Some(count) = self.findings.dropped {
            return Err(Failure::Dropped(count));
        }

        // Prefer AMQP deliveries, which keep other clients from getting the same message. Use a take (a read over HTTP
        // that delivers nothing) only if the target can keep the delivery counts and due times that it reports, or if
        // the queue is paused or rate-limited.
        let is_useful = queue.is_warren && (self.destination.is_exact || queue.is_paused || queue.has_delivery_rate);
        let is_owned = queue.has_single_consumer && self.count(name)?.consumer_count > 0;
        if is_useful && !is_owned && self.held.waiting.is_empty() {
            let delivered = std::mem::take(self.held);
            let is_done = self.take(take, go_on);
            // Messages that the take has not moved are still in the source queue, and need no requeue.
            let unmoved = std::mem::replace(self.held, delivered);
            self.outcome.ledger.give_back(unmoved.len() as u64);
            self.outcome.problem = unmoved.problem();
            if is_done? {
                return Ok(());
            }
        }

        match queue {
            Queue { is_paused: true, .. } => Err(Failure::Paused),
            // A holding queue accepts no consumers. The messages that it releases are moved from the queues that
            // receive them.
            Queue { is_holding: true, .. } => Ok(()),
            Queue { is_quorum: true, is_warren: false, .. } => {
                let consumers = self.count(name)?.consumer_count;
                self.fetch(name, queue, go_on)?;
                self.await_settled(name, consumers)
            }
            _ => self.fetch(name, queue, go_on),
        }
    }

    /// Waits until a quorum queue of RabbitMQ has applied the acknowledgements, so that closing the channel cannot
    /// requeue moved messages. Such a queue counts a channel with unsettled deliveries as a consumer, on top of the
    /// `consumers` that it had before the turn.
    fn await_settled(&mut self, name: &str, consumers: u32) -> Result<(), Failure> {
        let deadline = Instant::now() + COUNT_TIMEOUT;
        while self.held.len() == 0 && self.count(name)?.consumer_count > consumers && Instant::now() < deadline {
            std::thread::sleep(COUNT_POLL);
        }
        Ok(())
    }

    /// Moves messages with a take. Returns false if the caller must still fetch messages over AMQP.
    fn take(&mut self, mut take: Take<'_>, go_on: &mut dyn FnMut() -> bool) -> Result<bool, Failure> {
        let mut batch = FIRST_BATCH;
        // Fall back to deliveries if the first step fails for any reason, such as a missing right.
        let Ok(mut page) = take.step(&[], self.fitting(batch)?) else { return Ok(false) };
        self.outcome.left = Some(page.left);

        while !page.messages.is_empty() {
            self.outcome.ledger.take(page.messages.len() as u64);
            for (tag, taken) in (0..).zip(page.messages) {
                match taken.into_delivery(tag, self.destination.is_exact) {
                    Some(delivery) => self.held.waiting.push_back(delivery),
                    None => self.held.give_up(tag, "this version cannot read it".into()),
                }
            }
            batch = MAX_BATCH.min(batch * 4);
            let next = self.publish(usize::MAX).and_then(|()| {
                // Ignore the time limit until a message has moved, because each turn must first read past the same
                // unmovable messages.
                let has_time = self.outcome.ledger.arrived() == 0 || go_on();
                if has_time && self.held.unmovable.len() < MAX_UNMOVABLE { self.fitting(batch) } else { Ok(0) }
            });

            // Delete the confirmed messages from the source even if publishing the rest has failed.
            let moved = std::mem::take(&mut self.moved);
            // Subtract the moved messages now, so that they are not counted as lost if the queue disappears before the
            // next step.
            self.outcome.left = Some(page.left.saturating_sub(moved.len() as u64));
            page = take.step(&moved, next.as_ref().map_or(0, |count| *count)).map_err(Failure::Take)?;
            let gone = (moved.len() as u64).saturating_sub(page.deleted);
            self.outcome.raced += gone;
            self.findings.is_shared |= gone > 0;
            self.outcome.left = Some(page.left);
            if next? == 0 {
                return Ok(true);
            }
        }
        Ok(!page.shared)
    }

    fn count(&mut self, name: &str) -> Result<QueueDeclareOk, Failure> {
        let gone = || Failure::Source(std::io::Error::other("the queue no longer exists").into());
        self.source.channel.count(name).map_err(Failure::Source)?.ok_or_else(gone)
    }

    /// How many of `wanted` messages the target has room for. Fails if that is none.
    fn fitting(&mut self, wanted: u16) -> Result<u16, Failure> {
        let Some(limit) = self.precautions.max_length.filter(|_| wanted > 0) else { return Ok(wanted) };
        let counts = self.destination.count(self.route.queue).map_err(Failure::Target)?.ok_or(Failure::Rejected)?;
        match limit.saturating_sub(counts.message_count.into()) {
            0 => Err(Failure::Full(limit)),
            room => Ok(room.min(wanted.into()) as u16),
        }
    }

    fn fetch(&mut self, name: &str, queue: &Queue, go_on: &mut dyn FnMut() -> bool) -> Result<(), Failure> {
        self.outcome.left = None;
        // Resend the waiting messages one at a time, so that a target that is still full gets no later message ahead of
        // a rejected one.
        self.forward(1)?;
        let mut batch = FIRST_BATCH;
        let mut quota = u32::MAX;
        while self.held.unmovable.len() < MAX_UNMOVABLE {
            let counts = self.count(name)?;
            quota = quota.min(counts.message_count);
            let count = self.fitting(batch.min(quota.try_into().unwrap_or(u16::MAX)))?;
            let taken = match (count, counts.consumer_count) {
                (0, _) => return Ok(()),
                // Take nothing from a queue with a single active consumer, which relies on getting every message in
                // order.
                (_, 1..) if queue.has_single_consumer => return Ok(()),
                // Do not consume from a queue with message groups: the consumer would wait in vain for messages that
                // are counted but blocked by their group.
                (_, 0) if queue.is_quorum && !queue.has_groups => self.source.consume(name, count),
                _ => self.source.get(name, count),
            };
            let taken = taken.map_err(Failure::Source)?;
            let Some(largest) = taken.iter().map(|delivery| delivery.body.len()).max() else { return Ok(()) };
            let fitting = (BATCH_BYTES / largest.max(1)).clamp(1, MAX_BATCH.into()) as u16;
            batch = fitting.min((taken.len() as u16).saturating_mul(4));
            quota = quota.saturating_sub(taken.len() as u32);
            self.outcome.ledger.take(taken.len() as u64);
            self.held.waiting.extend(taken);
            self.forward(usize::MAX)?;
            if !go_on() {
                break;
            }
        }
        Ok(())
    }

    /// Publishes the deliveries that wait, and acknowledges the confirmed ones.
    fn forward(&mut self, window: usize) -> Result<(), Failure> {
        let published = self.publish(window);
        self.moved.drain(..).for_each(|tag| self.source.acknowledge(tag));
        published
    }

    /// Publishes what waits, up to `window` messages at a time.
    fn publish(&mut self, window: usize) -> Result<(), Failure> {
        while let Some(first) = self.held.waiting.front() {
            let mut run = match self.destination.prepare(first, self.route, false) {
                Ok(outgoing) => vec![outgoing],
                Err(Obstacle::Change(reason)) => return Err(Failure::Change(reason)),
                Err(Obstacle::Unmovable(reason)) => {
                    self.held.give_up_first(reason);
                    continue;
                }
            };
            if !self.destination.is_doubtful(&run[0]) {
                let next = self.held.waiting.iter().take(window).skip(1);
                let prepared = next.map_while(|delivery| self.destination.prepare(delivery, self.route, true).ok());
                run.extend(prepared.take_while(|outgoing| !self.destination.is_doubtful(outgoing)));
            }
            self.send(&run)?;
        }
        Ok(())
    }

    /// The target queue's depth, if it is watched and can show whether the next `count` messages were kept. It cannot
    /// if the queue has consumers, or messages that expire or are delayed.
    fn watched_depth(&mut self, count: usize) -> Result<Option<u64>, Failure> {
        if !self.precautions.watch_depth {
            return Ok(None);
        }
        self.findings.is_uncountable |= self.held.waiting.iter().take(count).any(is_timed);
        if self.findings.is_uncountable {
            return Ok(None);
        }
        let counts = self.destination.count(self.route.queue).map_err(Failure::Target)?;
        Ok(counts.filter(|counts| counts.consumer_count == 0).map(|counts| counts.message_count.into()))
    }

    /// Waits for the target queue to reach a depth. Returns false if the depth can no longer be used as a check, for
    /// example because a consumer has appeared.
    fn await_depth(&mut self, expected: u64) -> Result<bool, Failure> {
        let deadline = Instant::now() + COUNT_TIMEOUT;
        while let Some(depth) = self.watched_depth(0)? {
            if depth >= expected {
                return Ok(true);
            }
            if Instant::now() > deadline {
                self.findings.dropped = Some(expected - depth);
                return Err(Failure::Dropped(expected - depth));
            }
            std::thread::sleep(COUNT_POLL);
        }
        Ok(false)
    }

    /// Sends the first waiting messages.
    fn send(&mut self, run: &[Outgoing]) -> Result<(), Failure> {
        let mut confirmed = vec![false; run.len()];
        let before = self.watched_depth(run.len())?;
        let sent_at = now_ms();
        let sent = self.destination.send(run, &mut confirmed);

        let count = confirmed.iter().filter(|confirmed| **confirmed).count() as u64;
        let has_grown = match before.filter(|_| sent.is_ok()) {
            Some(before) => self.await_depth(before + count)?,
            None => false,
        };
        if self.precautions.needs_proof && !has_grown {
            self.outcome.unverified += count;
        } else if !self.destination.is_exact {
            for (delivery, _) in self.held.waiting.iter().zip(&confirmed).filter(|(_, confirmed)| **confirmed) {
                *self.outcome.deadlines.entry(deadline(delivery, sent_at).unwrap_or(u64::MAX) / 1000).or_default() += 1;
            }
        }

        let mut flags = confirmed.iter();
        self.held.waiting.retain(|delivery| {
            let is_moved = flags.next() == Some(&true);
            if is_moved {
                self.moved.push(delivery.tag);
                self.outcome.ledger.confirm(1);
                self.outcome.repeated += u64::from(delivery.is_redelivered && self.findings.was_emptied);
            }
            !is_moved
        });
        match (sent, run) {
            (Err(ChannelClosed(406, text)), [only]) => {
                if !self.destination.learn_refusal(only, &text) {
                    self.held.give_up_first(format!("the target refused it: {text}"));
                }
                Ok(())
            }
            (Err(error), _) => Err(Failure::Target(error)),
            (Ok(()), _) if confirmed.contains(&false) => Err(Failure::Rejected),
            (Ok(()), _) => Ok(()),
        }
    }
}

/// Whether a message is delayed or can expire, and so may be missing from a queue's depth without being lost.
fn is_timed(delivery: &Delivery) -> bool {
    is_delayed(delivery) || deadline(delivery, 0).is_some()
}

fn is_delayed(delivery: &Delivery) -> bool {
    delivery.terms.due_at.is_some()
        || PropertiesRef::locate(&delivery.properties).is_ok_and(|properties| {
            let has_header = |name| properties.headers().is_some_and(|headers| headers.get(name).is_some());
            has_header(DELIVERY_DELAY) || has_header(DELIVERY_TIME)
        })
}

/// When a message that is sent at this time expires in the target, at the earliest.
fn deadline(delivery: &Delivery, sent_at: u64) -> Option<u64> {
    delivery.terms.expires_at.or_else(|| {
        let expiration = PropertiesRef::locate(&delivery.properties).ok()?.expiration()?;
        Some(sent_at.saturating_add(expiration.parse().unwrap_or(0)))
    })
}
