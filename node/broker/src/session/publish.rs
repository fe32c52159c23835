//! Hands messages to their queues and collects the confirms.

use std::sync::Arc;
use std::time::Instant;

use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, NodeId, SessionRef};
use warren_raft::meter::Charge;

use super::Session;
use super::confirms::{Cause, Resolved, Token, UNREPORTED, Unroutable};
use super::queue_client::QueueClient;
use crate::error::BrokerError;
use crate::queue_rpc::protocol::{EnqueueOutcome, QueuedMessage};
use crate::route::Route;
use crate::stats::{ExchangeSlot, Metric};

/// What a publisher wants to hear about a message.
#[derive(Debug, Clone, Copy)]
pub struct PublishOptions {
    /// Reported with the outcome. Without one, the publish is neither confirmed nor rejected.
    pub token: Option<Token>,
    /// A message without a route is reported as unroutable, rather than dropped and confirmed.
    pub mandatory: bool,
}

impl Session {
    /// Enters confirm mode, in which [`next_token`](Self::next_token) numbers publishes from 1. Repeatable.
    pub fn select_confirms(&mut self) {
        self.last_token.get_or_insert(0);
    }

    /// Reports every queue that does not take a publish, with its nack or earlier, rather than only the first.
    pub fn report_all_failures(&mut self) {
        self.confirms.all_failures = true;
    }

    /// Whether the session is in confirm mode.
    pub fn confirms_selected(&self) -> bool {
        self.last_token.is_some()
    }

    /// The sequence number of the next publish in confirm mode, for callers without tokens of their own.
    #[inline]
    pub fn next_token(&mut self) -> Option<Token> {
        let last = self.last_token.as_mut()?;
        *last += 1;
        Some(*last)
    }

    /// Publishes a client's message. Its outcome arrives in [`take_confirms`](Self::take_confirms).
    ///
    /// A transaction buffers it instead, and reports no token. Fails with `PreconditionFailed` if that buffer is full.
    #[inline]
    pub fn submit(
        &mut self,
        route: &Route,
        message: QueuedMessage,
        options: PublishOptions,
    ) -> Result<(), BrokerError> {
        if let Some(tx) = &mut self.transaction {
            return tx.publish(route, message, options.mandatory);
        }
        self.dispatch(route, message, options);
        Ok(())
    }

    pub(super) fn dispatch(&mut self, route: &Route, message: QueuedMessage, options: PublishOptions) {
        let exchange = self.count_publish(route, message.body.len(), options);
        if let Some(traced) = &route.traced {
            self.trace_publish(traced, route, &message);
        }
        if options.mandatory && route.is_empty() {
            let container = [message.head, message.body].concat().into();
            self.confirms.unroutable(Unroutable { token: options.token, container });
            return;
        }
        for address in &route.replies {
            address.send(&message, &self.broker);
        }
        self.enqueue(&route.queues, message, options.token, exchange);
    }

    /// Publishes a message that the broker routed itself. Returns its token in confirm mode.
    pub fn publish(&mut self, targets: &[Arc<QueueTarget>], message: QueuedMessage) -> Option<Token> {
        let token = self.next_token();
        self.enqueue(targets, message, token, None);
        token
    }

    /// The same with a token of the caller's.
    pub fn publish_as(&mut self, token: Token, target: &Arc<QueueTarget>, message: QueuedMessage) {
        self.enqueue(std::slice::from_ref(target), message, Some(token), None);
    }

    fn enqueue(
        &mut self,
        targets: &[Arc<QueueTarget>],
        message: QueuedMessage,
        token: Option<Token>,
        exchange: Option<ExchangeSlot>,
    ) {
        let queues = targets.len() - self.mail.add(targets, &message);
        let confirm = token.and_then(|token| self.confirms.track(token, queues as u32, exchange));
        let mut others = targets.iter().filter(|target| !super::mail::is_mailbox(target));
        let Some(last) = others.next_back() else { return };
        let charge = self.broker.sessions().budget().intake.charge(message.len());
        for target in others {
            self.enqueue_at(target, message.clone(), confirm, charge.clone());
        }
        self.enqueue_at(last, message, confirm, charge);
    }

    fn enqueue_at(
        &mut self,
        target: &Arc<QueueTarget>,
        message: QueuedMessage,
        confirm: Option<u64>,
        charge: Option<Arc<Charge>>,
    ) {
        let client = Self::client(&self.broker, &mut self.clients, &mut self.dirty, self.me, target);
        if !client.gone && client.takes_publishes() {
            client.publish(message, confirm);
            if let Some(charge) = charge {
                client.hold_until_answered(charge);
            }
        } else if let Some(number) = confirm {
            // A deleted queue counts as having accepted the message.
            let cause = match (client.gone, client.is_away()) {
                (true, _) => Cause::Deleted,
                (false, true) => Cause::Unavailable,
                (false, false) => Cause::Full,
            };
            self.confirms.resolver(target.group, cause)(number, client.gone);
        }
    }

    /// Whether the connection should stop reading publishes: some queue has not answered enough, or the node's budget is spent.
    pub fn is_blocked(&self) -> bool {
        self.is_over_budget() || self.clients.values().any(QueueClient::is_blocked)
    }

    /// Publishes that were resolved since the last call; `None` if none was.
    pub fn take_confirms(&mut self) -> Option<Resolved> {
        if let Some(tx) = &mut self.transaction {
            tx.rejected |= self.confirms.discard_tokens();
        }
        let resolved = self.confirms.take()?;
        if let Some(recorder) = &mut self.recorder {
            self.confirms.take_acks_by_exchange().for_each(|(exchange, acks)| recorder.confirmed_at(exchange, acks));
            recorder.add(Metric::Confirm, resolved.acks.partition_point(|token| *token < UNREPORTED) as u64);
            recorder.flush();
        }
        Some(resolved)
    }

    /// Publishes whose confirm is owed.
    pub fn unconfirmed(&self) -> usize {
        self.confirms.unresolved()
    }

    pub(super) fn enqueued(
        &mut self,
        enqueuer: SessionRef,
        group: GroupId,
        leader: NodeId,
        (first, last): (u64, u64),
        outcome: EnqueueOutcome,
        now: Instant,
    ) {
        let Some(client) = self.clients.get_mut(&group) else { return };
        if client.enqueuer != enqueuer {
            return;
        }
        let confirms = &mut self.confirms;
        let again = client.enqueued(first, last, outcome, leader, now, &mut confirms.resolver(group, Cause::Full));
        if again && outcome == EnqueueOutcome::UnknownEnqueuer {
            self.renew(group);
        }
        if again {
            self.resend(group, Some(leader), now);
        }
    }

    /// Publishes to a queue under another identity from now on: the old one's sequence is broken.
    pub(super) fn renew(&mut self, group: GroupId) {
        let Some(client) = self.clients.get_mut(&group) else { return };
        if client.enqueuer != self.me {
            self.broker.sessions().unregister(client.enqueuer);
        }
        client.renew(self.broker.sessions().register(self.events.clone()));
        self.mark_dirty(group);
    }
}
