//! Publishing, confirms and back-pressure.

use std::sync::Arc;

use warren_error::BrokerError;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;

use crate::queue_rpc::protocol::QueuedMessage;
use crate::route::Route;
use crate::session::ordered::InDoubt;
use crate::session::publish::confirms::{Resolved, Token};
use crate::session::publish::mandatory;
use crate::session::publish::reroute::Addressing;
use crate::session::{DroppedPublish, PublishOptions, Session};

impl Session {
    /// Enters confirm mode, in which [`next_token`](Self::next_token) numbers publishes from 1. Repeatable.
    pub fn select_confirms(&mut self) {
        self.publishing.select_confirms();
    }

    /// Makes the session report a failure for every queue that refuses a publish, rather than only for the first queue.
    /// The failures are reported no later than the publish's nack.
    pub fn report_all_failures(&mut self) {
        self.publishing.report_all_failures();
    }

    /// Lets publishes that ask for a confirm wait for a planned restart of their queue's node, as those without a confirm
    /// do. This is for protocols that can reject a publish only by closing the connection.
    pub fn wait_for_restarts(&mut self) {
        self.driver.options.waits_for_restarts = true;
    }

    /// Makes the session resend the publishes that an unreplicated queue had not confirmed when it restarted, marked as
    /// redelivered. If they were rejected instead, later messages would overtake the caller's retry. Call this before
    /// the session uses a queue.
    pub fn resend_after_restarts(&mut self) {
        self.driver.options.in_doubt = InDoubt::Resend;
    }

    /// Says that the session's messages come from a queue's outbox. They may use the disk space that is kept for those,
    /// and are never refused for their size. Call this before the session uses a queue.
    pub(crate) fn drain_outbox(&mut self) {
        self.driver.options.is_outbox = true;
    }

    /// Promises that the caller publishes a refused message again. A full queue then does not dead-letter it, and the
    /// queues that have taken it get no second copy.
    pub fn retry_refused(&mut self) {
        self.driver.options.retries_refused = true;
        self.publishing.expect_retries(&self.driver.router.sessions().budget().refusals);
    }

    /// Like [`retry_refused`](Self::retry_refused), for a caller that publishes each copy to one queue. The session then
    /// need not remember which queues have taken a message.
    pub(crate) fn set_retries_refused_copies(&mut self, retries: bool) {
        self.driver.options.retries_refused = retries;
    }

    /// Lets [direct publishes](Self::publish) go on without the unavailable queue of an MQTT QoS 0 subscription, as
    /// those of clients do. Call it before the session uses a queue.
    pub(crate) fn skip_unavailable_qos0(&mut self) {
        self.driver.options.skips_unavailable_qos0 = true;
    }

    /// Exempts the session's publishes from admission control. Use this for messages that are already in the cluster
    /// and whose sender limits how many are in flight. Call it before the session uses a queue.
    pub(crate) fn skip_admission(&mut self) {
        self.driver.skip_admission();
    }

    /// Whether the session is in confirm mode.
    pub fn confirms_selected(&self) -> bool {
        self.publishing.confirms_selected()
    }

    /// The sequence number of the next publish in confirm mode, for callers without tokens of their own.
    #[inline]
    pub fn next_token(&mut self) -> Option<Token> {
        self.publishing.next_token()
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
        let held;
        let route = if options.mandatory && mandatory::is_only_held(route) {
            held = mandatory::keep_or_return(&self.driver.router, route, &mut message);
            &held
        } else {
            route
        };

        if let Some(tx) = &mut self.transaction {
            route.stamp(&mut message);
            return tx.publish(route, message, options.mandatory);
        }
        self.publishing.submit(&mut self.driver, &mut self.reporting, route, message, options);
        Ok(())
    }

    /// Publishes a message directly to `targets`. If a target is deleted, the message is rejected rather than routed
    /// again. Returns the publish's token in confirm mode.
    pub fn publish(&mut self, targets: &[Arc<QueueTarget>], message: QueuedMessage) -> Option<Token> {
        let token = self.next_token();
        self.publishing.enqueue(&mut self.driver, targets, message, Addressing::Direct, token, None);
        token
    }

    /// Like [`Self::publish`], to one queue and with a token that the caller chooses.
    pub fn publish_as(&mut self, token: Token, target: &Arc<QueueTarget>, message: QueuedMessage) {
        let targets = std::slice::from_ref(target);
        self.publishing.enqueue(&mut self.driver, targets, message, Addressing::Direct, Some(token), None);
    }

    /// Whether the session holds too many copies of messages to take another publish before a flush. If the flush makes
    /// no room, a reply or a tick will. Cheap enough to call for each message.
    #[inline]
    pub fn is_saturated(&self) -> bool {
        self.publishing.is_saturated(&self.driver)
    }

    /// Like [`Self::is_saturated`], for a caller that skips the queues at which the session [is
    /// blocked](Self::is_blocked_at).
    #[inline]
    pub(crate) fn is_saturated_for_all_queues(&self) -> bool {
        self.publishing.is_saturated_for_all_queues(&self.driver)
    }

    /// Whether publishes to this queue should wait.
    pub fn is_blocked_at(&self, queue: GroupId) -> bool {
        self.driver.is_blocked_at(queue) || self.publishing.is_backlog_full()
    }

    /// Whether the connection should stop reading publishes: too many are waiting for their queues, admission control
    /// is making the session wait, or the node's budget is spent.
    pub fn is_blocked(&self) -> bool {
        self.publishing.is_blocked(&self.driver)
    }

    /// Whether a publish to this queue has no outcome yet.
    pub fn has_publishes_for(&self, group: GroupId) -> bool {
        self.publishing.has_publishes_for(&self.driver, group)
    }

    /// Publishes that were resolved since the last call; `None` if none was.
    pub fn take_confirms(&mut self) -> Option<Resolved> {
        if let Some(tx) = &mut self.transaction {
            tx.note_outcomes(self.publishing.discard_tokens());
        }
        self.publishing.take_confirms(&mut self.reporting)
    }

    /// Why a publish without a token was given up since the last call, if one was. The caller then ends the client's
    /// channel with that cause.
    #[inline]
    pub fn take_dropped(&mut self) -> Option<DroppedPublish> {
        self.publishing.take_dropped()
    }

    /// Whether [`take_dropped`](Self::take_dropped) has a cause to report.
    pub fn has_dropped(&self) -> bool {
        self.publishing.has_dropped()
    }

    /// Whether publishes wait for a queue that cannot be reached or has no leader.
    pub fn holds_publishes(&self) -> bool {
        self.driver.streams.load().holding > 0
    }

    /// The number of publishes that still await their confirm.
    pub fn unconfirmed(&self) -> usize {
        self.publishing.confirms().unresolved()
    }
}
