//! Moves a queue's messages in batches, over one connection to each cluster.
//!
//! A message is acknowledged at the source only after the target has confirmed it. One that the target does not take
//! stays unacknowledged until the command ends: returning it every round would use up its queue's delivery limit.

use std::collections::{BTreeMap, VecDeque};

use warren_client::amqp091::Error::{self, ChannelClosed};

use super::destination::{Destination, Obstacle, Outgoing, Route};
use super::snapshot::Queue;
use super::source::{Delivery, Source};
use crate::amqp::Amqp;
use crate::api::Name;

/// The first batch is small, since the sizes of the messages are not known yet.
const FIRST_BATCH: u16 = 8;
const MAX_BATCH: u16 = 512;
const BATCH_BYTES: usize = 32 << 20;
/// Bytes of rejected messages that are kept for the next round. Further ones go back to their queues.
const MAX_WAITING_BYTES: usize = 256 << 20;
/// Messages that cannot be moved after which their queue is given up.
const MAX_UNMOVABLE: usize = 10_000;

/// What one turn at a queue did.
#[derive(Default)]
pub struct Outcome {
    pub moved: u64,
    /// Publishes that the target queue rejected.
    pub rejected: u64,
    /// The messages that are still ready or held by this command, if the queue could be asked.
    pub left: Option<u64>,
    pub problem: Option<String>,
    /// The target cannot take messages as they are.
    pub without_puts: bool,
}

/// Deliveries of one queue that are neither moved nor requeued.
#[derive(Default)]
struct Held {
    /// To be published, oldest first.
    waiting: VecDeque<Delivery>,
    unmovable: Vec<u64>,
    /// Why the first of those cannot be moved.
    reason: Option<String>,
}

impl Held {
    fn len(&self) -> usize {
        self.waiting.len() + self.unmovable.len()
    }

    fn give_up_first(&mut self, reason: String) {
        self.unmovable.extend(self.waiting.pop_front().map(|delivery| delivery.method.delivery_tag));
        self.reason.get_or_insert(reason);
    }
}

/// A connection to a virtual host of the source, and what it holds by queue.
struct Session {
    source: Source,
    held: BTreeMap<String, Held>,
}

impl Session {
    fn close(mut self) {
        for held in self.held.values() {
            let waiting = held.waiting.iter().map(|delivery| delivery.method.delivery_tag);
            held.unmovable.iter().copied().chain(waiting).for_each(|tag| self.source.requeue(tag));
        }
        self.source.channel.close();
    }
}

/// Why a turn ended early.
enum Failure {
    Source(Error),
    Target(Error),
    Rejected,
    /// The next message would change. Those behind it wait, so that all can still move in order.
    Change(String),
}

pub struct Mover {
    source: Amqp,
    target: Amqp,
    allow_changes: bool,
    sessions: BTreeMap<String, Session>,
    /// With its virtual host.
    destination: Option<(String, Destination)>,
}

impl Mover {
    pub fn new(source: Amqp, target: Amqp, allow_changes: bool) -> Self {
        Mover { source, target, allow_changes, sessions: BTreeMap::new(), destination: None }
    }

    /// The messages of a source queue that are ready, or held by this command. Unlike the statistics, they do not lag.
    pub fn ready(&mut self, name: &Name) -> Option<u64> {
        let held = self.sessions.get(&name.0).and_then(|session| session.held.get(&name.1)).map_or(0, Held::len);
        Some(self.source.depth(name).ok()?? + held as u64)
    }

    /// Closes the connections that hold nothing.
    pub fn rest(&mut self) {
        self.source.disconnect();
        self.close_idle_sessions(None);
        if let Some((_, destination)) = self.destination.take() {
            destination.close();
        }
    }

    fn close_idle_sessions(&mut self, except: Option<&str>) {
        let is_idle = |vhost: &String, session: &mut Session| session.held.is_empty() && Some(&**vhost) != except;
        self.sessions.extract_if(.., is_idle).for_each(|(_, session)| session.close());
    }

    /// Moves what the queue has now, at least one batch and further ones while `go_on` says so.
    pub fn drain(&mut self, name: &Name, queue: &Queue, to: &Name, go_on: &mut dyn FnMut() -> bool) -> Outcome {
        let mut outcome = Outcome::default();
        self.close_idle_sessions(Some(&name.0));
        let session = match self.sessions.remove(&name.0) {
            Some(session) => Ok(session),
            None => {
                self.source.open(&name.0).map(|channel| Session { source: Source::new(channel), held: BTreeMap::new() })
            }
        };
        let mut session = match session {
            Ok(session) => session,
            Err(error) => return Outcome { problem: Some(error.to_string()), ..outcome },
        };
        let mut held = session.held.remove(&name.1).unwrap_or_default();
        let moved = self.destination(&to.0).and_then(|mut destination| {
            outcome.without_puts = !destination.has_puts;
            let route = destination.open_route(&to.1, queue).map_err(Failure::Target)?;
            let (source, held, outcome) = (&mut session.source, &mut held, &mut outcome);
            let moved =
                Turn { source, destination: &mut destination, route: &route, held, outcome }.run(&name.1, queue, go_on);
            // After a failure of the connection, closing it would only wait.
            if !matches!(&moved, Err(Failure::Target(error)) if !matches!(error, ChannelClosed(..)))
                && destination.close_route(&route).is_ok()
            {
                self.destination = Some((to.0.clone(), destination));
            }
            moved
        });
        outcome.problem = match moved {
            // All that it held is back in the queues.
            Err(Failure::Source(error)) => {
                return Outcome { problem: Some(format!("the source failed: {error}")), ..outcome };
            }
            Err(Failure::Target(error)) => Some(format!("the target failed: {error}")),
            Err(Failure::Rejected) => Some("the target queue rejects messages: it is full or unavailable".into()),
            Err(Failure::Change(reason)) => Some(format!("they wait behind one that would change: {reason}")),
            Ok(()) => held
                .reason
                .as_ref()
                .map(|reason| format!("{} messages cannot be moved, the first because {reason}", held.unmovable.len())),
        };
        if self.waiting_bytes(&session) > MAX_WAITING_BYTES {
            held.waiting.drain(..).for_each(|delivery| session.source.requeue(delivery.method.delivery_tag));
        }
        // Also sends the last acknowledgements.
        if let Ok(Some(counts)) = session.source.channel.count(&name.1) {
            outcome.left = Some(u64::from(counts.message_count) + held.len() as u64);
            session.held.extend((held.len() > 0).then(|| (name.1.clone(), held)));
            self.sessions.insert(name.0.clone(), session);
        }
        outcome
    }

    fn waiting_bytes(&self, current: &Session) -> usize {
        let held = self.sessions.values().chain([current]).flat_map(|session| session.held.values());
        held.flat_map(|held| &held.waiting).map(|delivery| delivery.body.len()).sum()
    }

    fn destination(&mut self, vhost: &str) -> Result<Destination, Failure> {
        match self.destination.take() {
            Some((open, destination)) if open == vhost => return Ok(destination),
            Some((_, other)) => other.close(),
            None => {}
        }
        let channel = self.target.open(vhost).map_err(|error| Failure::Target(std::io::Error::other(error).into()))?;
        Destination::new(channel, self.allow_changes).map_err(Failure::Target)
    }
}

impl Drop for Mover {
    fn drop(&mut self) {
        self.rest();
        std::mem::take(&mut self.sessions).into_values().for_each(Session::close);
    }
}

/// One queue's turn.
struct Turn<'a> {
    source: &'a mut Source,
    destination: &'a mut Destination,
    route: &'a Route<'a>,
    held: &'a mut Held,
    outcome: &'a mut Outcome,
}

impl Turn<'_> {
    fn run(&mut self, name: &str, queue: &Queue, go_on: &mut dyn FnMut() -> bool) -> Result<(), Failure> {
        // One by one: a target that is still full then gets no later message ahead of a rejected one.
        self.publish(1)?;
        let (mut batch, mut quota) = (FIRST_BATCH, u32::MAX);
        while self.held.unmovable.len() < MAX_UNMOVABLE {
            let gone = || Failure::Source(std::io::Error::other("the queue no longer exists").into());
            let counts = self.source.channel.count(name).map_err(Failure::Source)?.ok_or_else(gone)?;
            quota = quota.min(counts.message_count);
            let count = batch.min(quota.try_into().unwrap_or(u16::MAX));
            let taken = match (count, counts.consumer_count) {
                (0, _) => return Ok(()),
                // Its active consumer relies on getting every message, in order.
                (_, 1..) if queue.has_single_consumer => return Ok(()),
                (_, 0) if queue.is_quorum => self.source.consume(name, count),
                _ => self.source.get(name, count),
            };
            let taken = taken.map_err(Failure::Source)?;
            let Some(largest) = taken.iter().map(|delivery| delivery.body.len()).max() else { return Ok(()) };
            let fitting = (BATCH_BYTES / largest.max(1)).clamp(1, MAX_BATCH.into()) as u16;
            (batch, quota) = (fitting.min(batch * 4), quota.saturating_sub(taken.len() as u32));
            self.held.waiting.extend(taken);
            self.publish(usize::MAX)?;
            if !go_on() {
                break;
            }
        }
        Ok(())
    }

    /// Publishes what waits, up to `window` messages at a time.
    fn publish(&mut self, window: usize) -> Result<(), Failure> {
        while let Some(first) = self.held.waiting.front() {
            let mut run = match self.destination.prepare(first, self.route) {
                Ok(outgoing) => vec![outgoing],
                Err(Obstacle::Change(reason)) => return Err(Failure::Change(reason)),
                Err(Obstacle::Unmovable(reason)) => {
                    self.held.give_up_first(reason);
                    continue;
                }
            };
            if !self.destination.is_doubtful(&run[0]) {
                let next = self.held.waiting.iter().take(window).skip(1);
                let prepared = next.map_while(|delivery| self.destination.prepare(delivery, self.route).ok());
                run.extend(prepared.take_while(|outgoing| !self.destination.is_doubtful(outgoing)));
            }
            self.send(&run)?;
        }
        Ok(())
    }

    /// Sends the first waiting messages.
    fn send(&mut self, run: &[Outgoing]) -> Result<(), Failure> {
        let mut confirmed = vec![false; run.len()];
        let sent = self.destination.send(run, &mut confirmed);
        let mut flags = confirmed.iter();
        self.held.waiting.retain(|delivery| {
            let is_moved = flags.next() == Some(&true);
            if is_moved {
                self.source.acknowledge(delivery.method.delivery_tag);
                self.outcome.moved += 1;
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
            (Ok(()), _) if confirmed.contains(&false) => {
                self.outcome.rejected += confirmed.iter().filter(|confirmed| !**confirmed).count() as u64;
                Err(Failure::Rejected)
            }
            (Ok(()), _) => Ok(()),
        }
    }
}
