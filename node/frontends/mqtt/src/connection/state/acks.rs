//! The acknowledgements that a connection owes. They leave in the order in which their publishes arrived (section 4.6),
//! whatever order the queues confirm in.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use warren_broker::direct_reply::NO_QUEUE;
use warren_broker::session::confirms::{Cause, Failure, Resolved, Token};
use warren_proto::ids::GroupId;
use warren_proto::mqtt::{Publish, Qos, Reason};

/// How long an MQTT 3 connection stays open after a rejected publish. Its client resends only when it reconnects, and
/// would otherwise stop for good once its window is full. The delay keeps it from doing so in a tight loop.
const REJECTION_GRACE: Duration = Duration::from_secs(10);

struct Owed {
    packet_id: u16,
    qos: Qos,
    outcome: Option<Reason>,
}

/// A publish whose turn for an acknowledgement has come.
pub struct Finished {
    pub packet_id: u16,
    pub qos: Qos,
    pub outcome: Reason,
    /// The queues that have rejected the publish, if its outcome is an error.
    pub rejected_by: Vec<GroupId>,
}

/// The unacknowledged publishes with QoS 1 or 2, oldest first. Their tokens are consecutive.
#[derive(Default)]
pub struct Acks {
    owed: VecDeque<Owed>,
    /// The token of the oldest publish.
    first: Token,
    /// How many of the publishes have QoS 1.
    qos1: usize,
    /// The queues that have rejected each publish.
    rejections: BTreeMap<Token, Vec<Failure>>,
    /// When to close the connection because a publish got no reply.
    close_at: Option<Instant>,
}

impl Acks {
    /// Registers a publish, unless it has QoS 0.
    #[inline]
    pub fn owe(&mut self, publish: &Publish<'_>, outcome: Option<Reason>) -> Option<Token> {
        (publish.qos != Qos::Zero).then(|| {
            self.qos1 += usize::from(publish.qos == Qos::One);
            self.owed.push_back(Owed { packet_id: publish.packet_id, qos: publish.qos, outcome });
            self.first + self.owed.len() as u64 - 1
        })
    }

    pub fn owes(&self, packet_id: u16) -> bool {
        self.owed.iter().any(|owed| owed.packet_id == packet_id)
    }

    pub fn count(&self) -> usize {
        self.owed.len()
    }

    /// How many of the publishes have QoS 1.
    pub fn qos1(&self) -> usize {
        self.qos1
    }

    /// How many of the publishes have QoS 2.
    pub fn qos2(&self) -> usize {
        self.owed.len() - self.qos1
    }

    /// The first outcome of a publish counts.
    pub fn resolve(&mut self, token: Token, outcome: Reason) {
        if let Some(owed) = token.checked_sub(self.first).and_then(|at| self.owed.get_mut(at as usize)) {
            owed.outcome.get_or_insert(outcome);
        }
    }

    /// Takes the outcomes that queues have reported.
    pub fn resolve_all(&mut self, resolved: &Resolved) {
        // A failure without a queue must not narrow the route of a resend.
        let is_of_queue = |failure: &&Failure| failure.cause != Cause::Deleted && failure.group != NO_QUEUE;
        for failure in resolved.failures.iter().filter(is_of_queue) {
            self.rejections.entry(failure.token).or_default().push(*failure);
        }
        resolved.nacks.iter().for_each(|token| self.nack(*token));
        resolved.acks.iter().for_each(|token| self.resolve(*token, Reason::SUCCESS));
        let unroutable = resolved.unroutable.iter().filter_map(|message| message.token);
        unroutable.for_each(|token| self.resolve(token, Reason::NO_MATCHING_SUBSCRIBERS));
    }

    fn nack(&mut self, token: Token) {
        let mut failures = self.rejections.get(&token).into_iter().flatten();
        let full = failures.any(|failure| matches!(failure.cause, Cause::Full | Cause::TooLarge));
        self.resolve(token, if full { Reason::QUOTA_EXCEEDED } else { Reason::IMPLEMENTATION_SPECIFIC_ERROR });
    }

    /// Removes the oldest publish, if its outcome is known.
    #[inline]
    pub fn pop(&mut self) -> Option<Finished> {
        let outcome = self.owed.front()?.outcome?;
        let Owed { packet_id, qos, .. } = self.owed.pop_front()?;
        let rejected_by = if outcome.is_error() { self.take_rejections(self.first) } else { Vec::new() };
        self.first += 1;
        self.qos1 -= usize::from(qos == Qos::One);
        debug_assert!(self.qos1 <= self.owed.len(), "more QoS 1 publishes are counted than are owed");
        Some(Finished { packet_id, qos, outcome, rejected_by })
    }

    fn take_rejections(&mut self, token: Token) -> Vec<GroupId> {
        self.rejections.remove(&token).into_iter().flatten().map(|failure| failure.group).collect()
    }

    /// Notes that a rejected publish gets no reply. The first such publish sets when the connection closes.
    pub fn leave_unanswered(&mut self) {
        self.close_at.get_or_insert_with(|| Instant::now() + REJECTION_GRACE);
    }

    /// When the connection has to close, so that its client resends a rejected publish.
    pub fn close_at(&self) -> Option<Instant> {
        self.close_at
    }

    pub fn shrink(&mut self) {
        self.owed.shrink_to_fit();
    }
}
