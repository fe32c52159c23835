//! Acknowledges publishes in the order of their arrival (section 4.6), whatever order their queues confirm in.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use warren_broker::session::confirms::{Cause, Failure, Token};
use warren_proto::egress::FrameSink;
use warren_proto::ids::GroupId;
use warren_proto::mqtt::{Ack, Publish, Qos, Reason, Version, write};

use super::Connection;

/// How long an MQTT 3 connection stays open after a rejected publish. Its client resends only when it reconnects, and
/// would otherwise stop for good once its window is full. The delay keeps it from doing so in a tight loop.
const REJECTION_GRACE: Duration = Duration::from_secs(10);

struct Owed {
    packet_id: u16,
    qos: Qos,
    outcome: Option<Reason>,
}

#[derive(Default)]
pub struct Acks {
    owed: VecDeque<Owed>,
    /// The token of the first.
    first: Token,
    /// How many of them have QoS 1.
    pub qos1: usize,
    /// The queues that have rejected them.
    rejections: BTreeMap<Token, Vec<Failure>>,
    /// When to close the connection because a publish got no reply.
    pub close_at: Option<Instant>,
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

    fn nack(&mut self, token: Token) {
        let full = self.rejections.get(&token).into_iter().flatten().any(|failure| failure.cause == Cause::Full);
        self.resolve(token, if full { Reason::QUOTA_EXCEEDED } else { Reason::IMPLEMENTATION_SPECIFIC_ERROR });
    }

    /// The queues that rejected the publish that was popped last.
    fn take_rejections(&mut self) -> Vec<GroupId> {
        self.rejections.remove(&(self.first - 1)).into_iter().flatten().map(|failure| failure.group).collect()
    }

    pub fn shrink(&mut self) {
        self.owed.shrink_to_fit();
    }

    fn pop(&mut self) -> Option<(Owed, Reason)> {
        let outcome = self.owed.front()?.outcome?;
        let owed = self.owed.pop_front()?;
        self.first += 1;
        self.qos1 -= usize::from(owed.qos == Qos::One);
        Some((owed, outcome))
    }
}

impl Connection {
    pub(super) fn write_acks(&mut self) {
        if let Some(mut resolved) = self.session.take_confirms() {
            self.resolve_handovers(&mut resolved);
            for failure in resolved.failures.iter().filter(|failure| failure.cause != Cause::Deleted) {
                self.acks.rejections.entry(failure.token).or_default().push(*failure);
            }
            resolved.nacks.iter().for_each(|token| self.acks.nack(*token));
            resolved.acks.iter().for_each(|token| self.acks.resolve(*token, Reason::SUCCESS));
            let unroutable = resolved.unroutable.iter().filter_map(|message| message.token);
            unroutable.for_each(|token| self.acks.resolve(token, Reason::NO_MATCHING_SUBSCRIBERS));
        }

        while let Some((Owed { packet_id, qos, .. }, outcome)) = self.acks.pop() {
            let rejecting = if outcome.is_error() { self.acks.take_rejections() } else { Vec::new() };
            // MQTT 3 has no negative acknowledgement, so send no reply for a failed publish. The client then keeps the
            // message and resends it. An unauthorised publish is acknowledged all the same.
            let replies = self.version == Version::V5 || !outcome.is_error() || outcome == Reason::NOT_AUTHORIZED;
            match (qos, outcome.is_error()) {
                (Qos::Two, true) if replies => _ = self.flows.release(packet_id),
                (Qos::Two, true) => self.flows.reject(packet_id, &rejecting),
                (Qos::Two, false) => self.flows.routed(packet_id),
                (Qos::Zero | Qos::One, _) => {}
            }
            if replies {
                let (kind, outcome) = match (qos, outcome) {
                    // Report success instead of "no matching subscribers". That code is optional, and clients written
                    // against Mosquitto never see it in a PUBREC.
                    (Qos::Two, Reason::NO_MATCHING_SUBSCRIBERS) => (Ack::Pubrec, Reason::SUCCESS),
                    (Qos::Two, _) => (Ack::Pubrec, outcome),
                    (Qos::Zero | Qos::One, _) => (Ack::Puback, outcome),
                };
                write::ack(self.transport.output.buffer(), self.version, kind, packet_id, outcome);
            } else {
                self.acks.close_at.get_or_insert_with(|| Instant::now() + REJECTION_GRACE);
            }
        }
    }
}
