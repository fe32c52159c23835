//! Handles sessions that end, are disconnected, or reconnect.

use warren_proto::ids::{NodeId, SessionRef};

use super::Reply;
use super::effects::{Effect, Effects, TimerKey};
use super::leadership::{announce_leader, repeat_timeout_notice};
use super::messages::ReturnRule;
use super::state::{Meta, Queue};
use super::version::{MV2, MV10};
use crate::consumer::ConsumerKey;
use crate::session::SessionLoss;

impl Queue {
    /// The sessions that the queue knows, those of one node together, and whether it believes each to be cut off.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionRef, bool)> {
        self.sessions.iter().map(|(session, state)| (*session, state.suspected))
    }

    /// The consumers that the queue believes to be cut off, with their sessions.
    pub fn suspected_consumers(&self) -> impl Iterator<Item = (ConsumerKey, SessionRef)> {
        self.consumers.iter().filter(|c| c.suspected.is_some()).map(|c| (c.common.key, c.common.id.session))
    }

    /// The session that loses messages or its turn when this consumer's disconnected timeout passes.
    pub fn disconnected_holder(&self, key: ConsumerKey) -> Option<SessionRef> {
        self.disconnected_deadline(key).and(self.consumers.get(key)).map(|consumer| consumer.common.id.session)
    }

    /// The sessions that lose messages or their turn at once, if a mirrored queue learns now that `node` is cut off.
    pub fn holders_cut_off_with(&self, meta: &Meta, node: NodeId) -> Vec<SessionRef> {
        if !self.has_exact_classic_rules(meta) {
            return Vec::new();
        }
        let holders = self.consumers.iter().filter(|consumer| {
            let is_active = self.config.single_active && consumer.attached() && !consumer.waiting;
            consumer.suspected.is_none() && (is_active || !consumer.held.is_empty())
        });
        holders.map(|consumer| consumer.common.id.session).filter(|session| session.node == node).collect()
    }

    pub(super) fn session_down(
        &mut self,
        meta: &Meta,
        session: SessionRef,
        loss: SessionLoss,
        fx: &mut Effects,
    ) -> Reply {
        let is_classic = self.has_exact_classic_rules(meta);
        match loss {
            SessionLoss::Gone => self.session_gone(meta, session, fx),
            SessionLoss::NoConnection if meta.version >= MV2 && !is_classic => self.session_cut_off(meta, session, fx),
            SessionLoss::NoConnection => self.node_cut_off(meta, session.node, fx),
        }
        // Only the end of a subscription counts as use of a classic queue.
        if !is_classic {
            self.renew(meta);
        }
        Reply::Ok
    }

    fn session_gone(&mut self, meta: &Meta, session: SessionRef, fx: &mut Effects) {
        let crashed = meta.version >= MV10 && self.config.finds_culprits() && self.classic_rules().is_none();
        let rule = ReturnRule { crashed, ..self.return_rule(meta, true) };
        for key in self.consumers.of_session(session) {
            self.return_all(key, &rule, fx);
            self.remove_consumer(meta, key, fx);
        }

        self.sessions.drop_enqueuer(session, fx);
        self.puts.refusals.remove(&session);
        if let Some(mirror) = &mut self.mirror {
            mirror.rejections.remove(&session);
        }
        if !self.has_exact_classic_rules(meta) {
            self.renew(meta);
        }
    }

    /// From version 2: the session's consumers keep what they hold until it is back, or a time has passed.
    fn session_cut_off(&mut self, meta: &Meta, session: SessionRef, fx: &mut Effects) {
        if let Some(state) = self.sessions.get_mut(session) {
            state.suspected = true;
        }
        for key in self.consumers.of_session(session) {
            self.suspect(meta, key, fx);
        }
    }

    /// At version 1, and in a mirrored queue from version 11: one lost session stands for its whole node, and what is
    /// held there comes back at once.
    fn node_cut_off(&mut self, meta: &Meta, node: NodeId, fx: &mut Effects) {
        self.sessions.of_node(node).for_each(|(_, state)| state.suspected = true);
        let rule = self.return_rule(meta, true);
        for key in self.consumers.of_node(node) {
            if self.consumers.get(key).is_some_and(|consumer| consumer.suspected.is_none()) {
                self.return_all(key, &rule, fx);
                self.suspect(meta, key, fx);
                self.make_way(key, fx);
                self.remove_if_finished(meta, key, fx);
            }
        }
    }

    fn suspect(&mut self, meta: &Meta, key: ConsumerKey, fx: &mut Effects) {
        let Some(consumer) = self.consumers.get_mut(key) else {
            return;
        };
        if consumer.suspected.is_some() {
            return;
        }

        consumer.suspected = Some(meta.ts_ms);
        self.consumers.reschedule(key);
        if let Some(at_ms) = self.disconnected_deadline(key) {
            fx.push(Effect::Timer { key: TimerKey::ConsumerDisconnected(key), at_ms: Some(at_ms) });
        }
    }

    fn disconnected_deadline(&self, key: ConsumerKey) -> Option<u64> {
        let timeout = self.config.consumer_disconnected_timeout_ms;
        let single = self.config.single_active;
        self.consumers.get(key)?.disconnected_deadline(timeout, single, self.has_claims(key))
    }

    /// Single active: a consumer that was cut off leaves its turn to others.
    fn make_way(&mut self, key: ConsumerKey, fx: &mut Effects) {
        if self.config.single_active && self.consumers.get(key).is_some_and(|c| c.attached()) {
            self.set_waiting(key, fx);
        }
    }

    /// The consumer's session is heard of again.
    pub(super) fn unsuspect(&mut self, key: ConsumerKey, fx: &mut Effects) {
        let Some(consumer) = self.consumers.get_mut(key) else {
            return;
        };
        if consumer.suspected.take().is_some() {
            fx.push(Effect::Timer { key: TimerKey::ConsumerDisconnected(key), at_ms: None });
            self.consumers.reschedule(key);
        }
    }

    pub(super) fn node_up(&mut self, node: NodeId, fx: &mut Effects) -> Reply {
        for (session, state) in self.sessions.of_node(node) {
            state.suspected = false;
            announce_leader(session, state, fx);
        }
        for key in self.consumers.of_node(node) {
            self.unsuspect(key, fx);
            if let Some(consumer) = self.consumers.get(key) {
                repeat_timeout_notice(consumer, fx);
            }
        }
        Reply::Ok
    }

    pub(super) fn purge_nodes(&mut self, meta: &Meta, nodes: &[NodeId], fx: &mut Effects) -> Reply {
        for node in nodes {
            let sessions: Vec<_> = self.sessions.of_node(*node).map(|(session, _)| session).collect();
            for session in sessions {
                self.session_gone(meta, session, fx);
            }
        }
        Reply::Ok
    }

    pub(super) fn consumer_disconnected(&mut self, meta: &Meta, key: ConsumerKey, fx: &mut Effects) -> Reply {
        if meta.version < MV2 {
            return Reply::Unsupported;
        }

        match self.disconnected_deadline(key) {
            // The consumer has come back or been removed, or it has nothing left to give up.
            None => {}
            // The consumer came back and was cut off again, so its timeout has started anew.
            Some(at_ms) if at_ms > meta.ts_ms => {
                fx.push(Effect::Timer { key: TimerKey::ConsumerDisconnected(key), at_ms: Some(at_ms) });
            }
            Some(_) => {
                let rule = self.return_rule(meta, false);
                self.messages.release_claims(key);
                self.return_all(key, &rule, fx);
                self.make_way(key, fx);
                self.remove_if_finished(meta, key, fx);
            }
        }
        Reply::Ok
    }
}
