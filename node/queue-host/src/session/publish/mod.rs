//! Hands messages to their queues and collects the confirms.
//!
//! A *stream* here is the session's ordered stream of requests to one queue of any type. A *mailbox* is an MQTT QoS 0
//! queue, which never replies. A *put* is a publish by which an operator moves or restores a message. A publish is
//! *stranded* if its queue was deleted before it replied. It is then routed again, perhaps to a *successor*: a new
//! queue of the same name.

pub mod confirms;
pub(super) mod fanout;
pub(super) mod mail;
pub(super) mod reroute;

use std::sync::Arc;

use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;

use self::confirms::{Cause, Resolved, Token, Unroutable};
use self::fanout::Backlog;
use self::reroute::Addressing;
use super::Session;
use super::ordered::{InDoubt, PendingPublish};
use crate::error::BrokerError;
use crate::queue::put::is_put;
use crate::queue_rpc::protocol::QueuedMessage;
use crate::route::Route;
use crate::stats::ExchangeSlot;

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

    /// Lets even a first publish wait for its queue to have a leader, for callers that have nobody to pass a rejection
    /// on to. Call it before the session uses a queue.
    pub fn wait_for_leaders(&mut self) {
        self.driver.options.waits_for_leaders = true;
    }

    /// Sends again, marked as redelivered, what an unreplicated queue had not confirmed when it restarted. Later
    /// messages would overtake a retry that followed a rejection. Call it before the session uses a queue.
    pub fn resend_after_restarts(&mut self) {
        self.driver.options.in_doubt = InDoubt::Resend;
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
        mut message: QueuedMessage,
        options: PublishOptions,
    ) -> Result<(), BrokerError> {
        route.stamp(&mut message);
        if let Some(tx) = &mut self.transaction {
            return tx.publish(route, message, options.mandatory);
        }
        self.dispatch(route, message, options);
        Ok(())
    }

    /// Counts and traces a client's message, and hands it to all destinations of its route.
    pub(super) fn dispatch(&mut self, route: &Route, message: QueuedMessage, options: PublishOptions) {
        let exchange = self.reporting.count_publish(route, message.body.len(), options);
        if let Some(traced) = &route.traced {
            self.reporting.trace_publish(self.driver.router.metadata(), traced, route, &message);
        }
        self.driver.router.history.record(&route.history, &message.head, &message.body);

        if route.is_empty() {
            if options.mandatory {
                let container = [message.head, message.body].concat().into();
                self.confirms.unroutable(Unroutable { token: options.token, container });
                return;
            }
            self.reporting.symptoms.dropped(&self.driver.router.stats, route, &message.head);
        }

        for address in &route.replies {
            address.send(&message, &self.driver.router);
            self.mail.replied_to(address.session.node);
        }

        if route.generation > self.routed_at {
            // This message may be for the successor of a queue that earlier ones wait for, and must not overtake them.
            self.routed_at = route.generation;
            self.strand_deleted();
            self.reroute_to_successors(&route.queues);
        }

        // If its queue turns out to be deleted, only a message without other destinations can take a whole new route.
        // Any other could arrive twice, or at a queue that the frontend has excluded (`narrowed`).
        let sole = route.queues.len() == 1 && route.replies.is_empty() && !route.narrowed;
        let addressing = if is_put(&message.head) {
            Addressing::Direct
        } else {
            Addressing::Routed { sole, mandatory: options.mandatory && route.replies.is_empty() }
        };
        self.enqueue(&route.queues, message, addressing, options.token, exchange);
    }

    /// Publishes a message to these very queues; one that is deleted rejects it. Returns its token in confirm mode.
    pub fn publish(&mut self, targets: &[Arc<QueueTarget>], message: QueuedMessage) -> Option<Token> {
        let token = self.next_token();
        self.enqueue(targets, message, Addressing::Direct, token, None);
        token
    }

    /// Like [`Self::publish`], to one queue and with a token that the caller chooses.
    pub fn publish_as(&mut self, token: Token, target: &Arc<QueueTarget>, message: QueuedMessage) {
        self.enqueue(std::slice::from_ref(target), message, Addressing::Direct, Some(token), None);
    }

    /// Starts tracking a message's confirm, and hands the message to its mailboxes and queues.
    fn enqueue(
        &mut self,
        targets: &[Arc<QueueTarget>],
        message: QueuedMessage,
        addressing: Addressing,
        token: Option<Token>,
        exchange: Option<ExchangeSlot>,
    ) {
        let queues = targets.len() - self.mail.add(targets, &message);
        let confirm = token.and_then(|token| self.confirms.track(token, queues as u32, exchange));
        if queues == 0 {
            return;
        }

        // The remaining targets are mailboxes, so the message has arrived somewhere even if all its queues are deleted.
        if queues < targets.len()
            && let Some(number) = confirm
        {
            self.confirms.add_targets(number, 0, true);
        }

        let charge = self.driver.router.sessions().budget().intake.charge(message.len());
        self.enqueue_at_all(targets, PendingPublish { confirm, message, addressing, charge });
    }

    /// Hands a message to those of `targets` that are no mailboxes.
    pub(super) fn enqueue_at_all(&mut self, targets: &[Arc<QueueTarget>], publish: PendingPublish) {
        let mut others = targets.iter().filter(|target| !mail::is_mailbox(target));
        let Some(last) = others.next_back() else { return };
        if self.needs_backlog(targets.len()) {
            return self.backlog.get_or_insert_with(|| Box::new(Backlog::new())).push(others.chain([last]), publish);
        }

        for target in others {
            self.enqueue_at(target, publish.clone());
        }
        self.enqueue_at(last, publish);
    }

    /// Appends a publish to one queue's stream, unless the stream refuses publishes.
    pub(super) fn enqueue_at(&mut self, target: &Arc<QueueTarget>, publish: PendingPublish) {
        let stream = self.driver.stream_to(target);
        // A put is sent even to a full queue, which decides for each put whether the limit applies.
        match stream.refusal().filter(|cause| *cause != Cause::Full || !is_put(&publish.message.head)) {
            None => {
                stream.publish(publish);
                self.driver.note_gathered();
            }
            Some(Cause::Deleted) => self.strand(target, None, publish),
            Some(cause) => {
                let confirm = publish.confirm;
                if warren_raft::failpoint::is_set("defect.send_refused") {
                    stream.publish(PendingPublish { confirm: None, ..publish });
                }
                self.refuse(confirm, target.group, cause);
            }
        }
    }

    /// Tells the node's intake which large messages wait for a paused queue.
    pub(super) fn report_paused_publishes(&self) {
        let intake = &self.driver.router.sessions().budget().intake;
        for stream in self.driver.streams.values().filter(|stream| stream.pending().may_have_large()) {
            let is_paused = self.driver.router.is_paused(stream.target());
            if is_paused || intake.has_paused() {
                stream.pending().charges().for_each(|charge| intake.set_paused(charge, is_paused));
            }
        }
    }

    /// Tells the publisher that a queue did not take its message. If it asked for no confirm, only a counter tells.
    pub(super) fn refuse(&mut self, confirm: Option<u64>, group: GroupId, cause: Cause) {
        match confirm {
            Some(number) => self.confirms.nack(number, group, cause),
            None => self.driver.router.sessions().count_dropped_publishes(1),
        }
    }

    /// Whether the connection should stop reading publishes: too many are waiting for their queues, it is not the
    /// session's turn, or the node's budget is spent.
    pub fn is_blocked(&self) -> bool {
        self.is_saturated()
            || self.driver.is_over_budget()
            || self.stranded.as_ref().is_some_and(|stranded| stranded.is_full())
            || self.driver.streams.load().blocked > 0
    }

    /// Publishes that were resolved since the last call; `None` if none was.
    pub fn take_confirms(&mut self) -> Option<Resolved> {
        if let Some(tx) = &mut self.transaction {
            tx.note_outcomes(self.confirms.discard_tokens());
        }
        let resolved = self.confirms.take()?;
        self.reporting.count_confirms(&mut self.confirms, &resolved);
        Some(resolved)
    }

    /// Publishes whose confirm is owed.
    pub fn unconfirmed(&self) -> usize {
        self.confirms.unresolved()
    }

    /// Lets publishes pass admission control. It is for messages that are in the cluster already, whose senders bound
    /// them. Call it before the session uses a queue.
    pub(crate) fn skip_admission(&mut self) {
        self.driver.skip_admission();
    }

    /// Whether the session holds too many copies of messages to take another publish before a flush. If the flush makes
    /// no room, a reply or a tick will. Cheap enough to call for each message.
    #[inline]
    pub fn is_saturated(&self) -> bool {
        self.is_saturated_for_all_queues() || self.driver.holds_too_much()
    }

    /// Like [`Self::is_saturated`], for a caller that skips the queues at which the session [is
    /// blocked](Self::is_blocked_at).
    #[inline]
    pub(crate) fn is_saturated_for_all_queues(&self) -> bool {
        self.driver.is_saturated() || self.mail.is_held_up() || self.is_backlog_full()
    }

    /// Whether publishes to this queue should wait.
    pub fn is_blocked_at(&self, queue: GroupId) -> bool {
        self.driver.is_blocked_at(queue) || self.is_backlog_full()
    }
}
