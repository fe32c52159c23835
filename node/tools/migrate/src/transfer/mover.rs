//! Moves a queue's messages in batches, over one connection to each cluster.
//!
//! A message is acknowledged at the source only after the target has confirmed it. One that the target does not take
//! stays unacknowledged until the command ends: returning it every round would use up its queue's delivery limit.

use std::collections::{BTreeMap, BTreeSet};

use warren_client::Ledger;
use warren_client::amqp091::Error::ChannelClosed;

use super::backlog::SourceBacklog;
use super::destination::Destination;
use super::limits::Precautions;
use super::nodes::Nodes;
use super::snapshot::Queue;
use super::source::Source;
use super::take::Take;
use super::turn::{Failure, Findings, Held, QueueTransfer};
use crate::amqp::Amqp;
use crate::api::{Api, Name};
use crate::error::Error;

/// Bytes of rejected messages that are kept for the next round. Further ones go back to their queues.
const MAX_WAITING_BYTES: usize = 256 << 20;

/// The result of one turn: the batches of one queue that were moved in one round of the transfer.
#[derive(Default)]
pub struct TurnStats {
    /// The messages that the turn has taken, and how many of them the target confirmed or the source kept.
    pub ledger: Ledger,
    /// The confirmed messages that were already gone when the source was told to delete them, so a client may have
    /// received them too.
    pub raced: u64,
    /// The confirmed messages that an earlier turn may have moved already.
    pub repeated: u64,
    /// The confirmed messages that the target may have dropped without notice.
    pub unverified: u64,
    /// The other confirmed messages, counted by the Unix second in which they expire at the earliest. Empty for a
    /// target with exact puts (Warren's publishes that keep a message's delivery count and due time).
    pub deadlines: BTreeMap<u64, u64>,
    /// The messages that are still ready or held by this command, if the queue could be asked.
    pub left: Option<u64>,
    pub problem: Option<String>,
    /// The target cannot take messages as they are.
    pub without_puts: bool,
}

/// A connection to a virtual host of the source, with its unsettled deliveries by queue.
struct Session {
    source: Source,
    held: BTreeMap<String, Held>,
}

impl Session {
    fn close(mut self) {
        for held in self.held.values() {
            let waiting = held.waiting.iter().map(|delivery| delivery.tag);
            held.unmovable.iter().copied().chain(waiting).for_each(|tag| self.source.requeue(tag));
        }
        self.source.channel.close();
    }
}

pub struct Mover {
    /// The source's HTTP API.
    api: Api,
    findings: BTreeMap<Name, Findings>,
    source: Amqp,
    target: Amqp,
    allow_changes: bool,
    sessions: BTreeMap<String, Session>,
    /// The source's virtual hosts in which reading a backlog has failed since the last call of `rest`.
    unreachable: BTreeSet<String>,
    /// The open connection to the target, with the name of its virtual host.
    destination: Option<(String, Destination)>,
}

impl Mover {
    pub fn new(api: Api, source: Amqp, target: Amqp, allow_changes: bool) -> Self {
        Mover {
            api,
            findings: BTreeMap::new(),
            source,
            target,
            allow_changes,
            sessions: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            destination: None,
        }
    }

    /// The messages of a source queue that are ready, or held by this command. Unlike the statistics, they do not lag.
    pub fn ready(&mut self, name: &Name) -> Option<u64> {
        Some(self.source.depth(name).ok()?? + self.held(name))
    }

    /// The deliveries of a source queue that this command has neither moved nor returned.
    fn held(&self, name: &Name) -> u64 {
        self.sessions.get(&name.0).and_then(|session| session.held.get(&name.1)).map_or(0, Held::len) as u64
    }

    /// `None` if the source queue is gone. The statistics stand in for a queue that cannot be asked.
    pub fn backlog(&mut self, name: &Name, queue: &Queue, nodes: &Nodes) -> Option<SourceBacklog> {
        let held = self.held(name);
        if !self.unreachable.contains(&name.0) {
            match SourceBacklog::read(&mut self.source, name, queue, nodes, held) {
                Ok(backlog) => return backlog,
                Err(Error::Amqp { source: ChannelClosed(..), .. }) => {}
                // Stop asking in this virtual host, since each further queue could cost a timeout.
                Err(_) => _ = self.unreachable.insert(name.0.clone()),
            }
        }
        Some(SourceBacklog::estimate(queue, nodes))
    }

    /// Closes the connections that have no unsettled deliveries.
    pub fn rest(&mut self) {
        self.unreachable.clear();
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
    pub fn drain(
        &mut self,
        name: &Name,
        queue: &Queue,
        to: &Name,
        precautions: Precautions,
        go_on: &mut dyn FnMut() -> bool,
    ) -> TurnStats {
        let mut outcome = TurnStats::default();
        self.close_idle_sessions(Some(&name.0));
        let session = match self.sessions.remove(&name.0) {
            Some(session) => Ok(session),
            None => {
                self.source.open(&name.0).map(|channel| Session { source: Source::new(channel), held: BTreeMap::new() })
            }
        };
        let mut session = match session {
            Ok(session) => session,
            Err(error) => return TurnStats { problem: Some(error.to_string()), ..outcome },
        };
        let mut held = session.held.remove(&name.1).unwrap_or_default();
        outcome.ledger.take(held.len() as u64);
        let moved = self.destination(&to.0).and_then(|mut destination| {
            outcome.without_puts = !destination.has_puts;
            let route = destination.open_route(&to.1, queue).map_err(Failure::Target)?;
            let findings = self.findings.entry(name.clone()).or_default();
            let take = Take::new(&self.api, name, findings.is_shared);
            let mut turn = QueueTransfer {
                source: &mut session.source,
                destination: &mut destination,
                route: &route,
                precautions,
                held: &mut held,
                findings,
                outcome: &mut outcome,
                moved: Vec::new(),
            };
            let moved = turn.run(&name.1, queue, take, go_on);
            // Close the route and keep the connection, unless the connection has failed: closing would then only wait
            // for a timeout.
            if !matches!(&moved, Err(Failure::Target(error)) if !matches!(error, ChannelClosed(..)))
                && destination.close_route(&route).is_ok()
            {
                self.destination = Some((to.0.clone(), destination));
            }
            moved
        });
        outcome.ledger.give_back(held.len() as u64);
        outcome.ledger.assert_settled();

        outcome.problem = match moved {
            // Drop the session. Its channel has failed, so the source has requeued all of its deliveries.
            Err(failure @ Failure::Source(_)) => return TurnStats { problem: Some(failure.to_string()), ..outcome },
            Err(failure) => Some(failure.to_string()),
            Ok(()) => held.problem().or(outcome.problem.take()),
        };
        if self.waiting_bytes(&session) > MAX_WAITING_BYTES {
            held.waiting.drain(..).for_each(|delivery| session.source.requeue(delivery.tag));
        }
        // This call also flushes the last acknowledgements.
        if let Ok(Some(counts)) = session.source.channel.count(&name.1) {
            outcome.left = Some(outcome.left.unwrap_or(counts.message_count.into()) + held.len() as u64);
            self.findings.entry(name.clone()).or_default().was_emptied |=
                outcome.left == Some(0) && outcome.ledger.arrived() > 0;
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
