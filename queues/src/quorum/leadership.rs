//! What a new leader, or a member that got its state from a snapshot, has to do.

use warren_proto::ids::{NodeId, SessionRef};

use super::consumer::{Consumer, delivered};
use super::effects::{Delivered, Effect, Effects, TimerKey};
use super::state::Queue;
use crate::consumer::{ConsumerKey, ConsumerRef};
use crate::effects::Deliver;
use crate::sessions::Session;

impl Queue {
    /// The effects that follow from the state alone: the last leader's may have been lost with it.
    pub fn become_leader(&self, fx: &mut Effects) {
        for (session, state) in self.sessions.iter() {
            announce_leader(*session, state, fx);
        }
        self.consumers.iter().for_each(|consumer| repeat_timeout_notice(consumer, fx));

        self.arm_timers(fx);
        let armed = [(TimerKey::ExpireMessages, self.armed_expiry), (TimerKey::ConsumerDeadlines, self.armed_deadline)];
        for (key, at) in armed {
            if let Some(at) = at {
                fx.push(Effect::Timer { key, at_ms: Some(at) });
            }
        }

        if self.keeps_dead_letters() {
            fx.push(Effect::DlxWorker(true));
        }
    }

    /// Sets every timer of a consumer that is cut off to when it is due.
    pub(super) fn arm_timers(&self, fx: &mut Effects) {
        let timeout = self.config.consumer_disconnected_timeout_ms;
        let single = self.config.single_active;
        for consumer in self.consumers.iter() {
            if let Some(at_ms) = consumer.disconnected_deadline(timeout, single, self.has_claims(consumer.common.key)) {
                fx.push(Effect::Timer { key: TimerKey::ConsumerDisconnected(consumer.common.key), at_ms: Some(at_ms) });
            }
        }
    }

    /// Hands all that a node's consumers hold to them again: their member was restored from a snapshot and has not
    /// seen it being handed out. Sessions drop what they know.
    pub fn redeliver(&self, node: NodeId, fx: &mut Effects) {
        for consumer in self.consumers.iter().filter(|c| c.common.id.session.node == node && !c.held.is_empty()) {
            fx.push(Effect::Deliver(Deliver {
                session: consumer.common.id.session,
                tag: consumer.common.id.tag.clone(),
                key: consumer.common.key,
                messages: held(consumer).collect(),
            }));
        }
    }

    /// The key of a consumer, also of one that was cancelled and still holds messages.
    pub fn key_of(&self, consumer: &ConsumerRef) -> Option<ConsumerKey> {
        self.consumers.key_of(consumer)
    }

    /// What a consumer holds, from message id `from` on, ascending: for a session that missed a delivery.
    pub fn held(&self, consumer: &ConsumerRef, from: u64) -> impl Iterator<Item = Delivered> {
        let consumer = self.consumers.key_of(consumer).and_then(|key| self.consumers.get(key));
        let held = consumer.into_iter().flat_map(move |consumer| consumer.held.iter_from(from));
        held.map(|(msg_id, message)| delivered(msg_id, message))
    }
}

/// Tells a session that this is the leader, and whether its publishes are to be refused: it believes that they are not
/// until it is told.
pub(super) fn announce_leader(session: SessionRef, state: &Session, fx: &mut Effects) {
    fx.push(Effect::Monitor(session));
    fx.push(Effect::LeaderChange(session));
    if state.enqueuer.is_some_and(|enqueuer| enqueuer.blocked) {
        fx.push(Effect::QueueStatus { session, reject: true });
    }
}

/// Tells a consumer's session again which deliveries timed out and are still unsettled. If it missed the notice, it
/// would wait for messages in vain.
pub(super) fn repeat_timeout_notice(consumer: &Consumer, fx: &mut Effects) {
    if !consumer.timed_out.is_empty() {
        let id = &consumer.common.id;
        let ids = consumer.timed_out.iter().copied().collect();
        let session = id.session;
        let tag = id.tag.clone();
        let key = consumer.common.key;
        fx.push(Effect::Released { session, tag, key, ids, dequeue: false });
    }
}

fn held(consumer: &Consumer) -> impl Iterator<Item = Delivered> {
    consumer.held.iter().map(|(msg_id, message)| delivered(msg_id, message))
}
