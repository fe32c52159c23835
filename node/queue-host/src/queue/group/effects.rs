//! Carries out the queue machine's effects.

use warren_proto::batch::Batch;
use warren_proto::ids::{Reference, SessionRef};
use warren_queues::quorum::{DeadReason, Delivered, Effect, MV3};
use warren_raft::machine::{GroupCx, Role};

use super::QuorumMachine;
use super::delivery::Bodies;
use crate::dead_letter::{Handout, Kept, Treatment, Worker};
use crate::queue::protocol::QueueEvent;

impl QuorumMachine {
    /// Carries out what the machine asked for. Each member delivers to the sessions of its own node; all else, also
    /// deliveries to nodes without a member that keeps up, is the leader's.
    pub(super) fn perform(&mut self, batch: Option<(u64, &Batch)>, cx: &GroupCx<'_>) {
        let leads = cx.role == Role::Leader;
        let mut fx = std::mem::take(&mut self.fx);
        let mut bodies = Bodies::new(cx, batch);
        let mut spent = Vec::new();
        for effect in fx.drain() {
            match effect {
                Effect::Deliver(deliver) => {
                    let node = deliver.session.node;
                    if node == self.context.me || (leads && !self.delivering.contains(&node)) {
                        self.deliver(&deliver, &mut bodies, cx);
                    }
                    if leads && node != self.context.me && !self.urgent.contains(&node) {
                        self.urgent.push(node);
                    }
                    self.context.sessions.pacing.delivered(cx.group, deliver.messages.len(), || self.queue.depth());
                    spent.push(deliver.messages);
                }
                Effect::ForceSnapshot => self.force_snapshot = true,
                _ if !leads => {}
                Effect::Monitor(session) => self.monitor(session),
                Effect::Demonitor(session) => {
                    self.monitored.remove(&session);
                }
                // Of an entry, these were said before the publishes were confirmed that made the queue full.
                Effect::LeaderChange(_) | Effect::QueueStatus { .. } if batch.is_some() => {}
                Effect::LeaderChange(session) => self.say(session, cx, QueueEvent::LeaderChanged),
                Effect::QueueStatus { session, reject } => self.say(session, cx, QueueEvent::Status { reject }),
                Effect::Released { session, tag, key, ids, dequeue } => {
                    self.say(session, cx, QueueEvent::Released { tag, key: Reference(key.0), ids, dequeue });
                }
                Effect::ConsumerActive { session, tag, key, .. } if self.queue.credit_state(key).is_some() => {
                    self.say(session, cx, QueueEvent::ActivityChanged { tag });
                }
                // An effect can be lost, so the state of the credit goes in the reply to the command.
                Effect::CreditReply(_) | Effect::ConsumerActive { .. } => {}
                Effect::DeadLetter { reason, messages } => self.publish_dead(reason, &messages, &mut bodies, cx),
                Effect::DlxDeliver { session, messages } if self.worker.is_none() => {
                    self.hand_to_relay(session, &messages, cx)
                }
                Effect::DlxDeliver { session, messages } => self.hand_to_worker(session, &messages),
                // A relay comes with the configuration, and counts what it publishes.
                Effect::DlxWorker(true) | Effect::Kept { .. } if !self.queue.config().at_least_once() => {}
                Effect::DlxWorker(needed) => self.set_worker(needed, cx),
                Effect::Kept { reason, count } => self.count_dead(reason, Treatment::AtLeastOnce, count),
                Effect::Timer { key, at_ms: Some(at) } => {
                    self.timers.insert(key, at);
                }
                Effect::Timer { key, at_ms: None } => {
                    self.timers.remove(&key);
                }
                Effect::Dropped { reason, count } => {
                    self.context.dead_letters.discarded(cx.group, self.kind(), reason, count)
                }
            }
        }
        for messages in spent {
            fx.recycle(messages);
        }
        self.fx = fx;
    }

    pub(super) fn count_dead(&self, reason: DeadReason, treatment: Treatment, count: u64) {
        self.context.dead_letters.count(self.kind(), reason, treatment, count);
    }

    /// Has dead messages published where the configuration says.
    pub(super) fn publish_dead(
        &mut self,
        reason: DeadReason,
        messages: &[Delivered],
        bodies: &mut Bodies<'_>,
        cx: &GroupCx<'_>,
    ) {
        let Some(to) = &self.queue.config().dead_letter else {
            self.context.dead_letters.discarded(cx.group, self.kind(), reason, messages.len() as u64);
            return;
        };
        let indexes = messages.iter().map(|m| m.reference.index()).collect();
        // Read when its turn comes: much can die at once.
        let lean = std::mem::replace(&mut bodies.lean, true);
        let messages = messages.iter().map(|m| (bodies.delivery(m), m.size)).collect();
        bodies.lean = lean;
        let shared = &self.context.dead_letters;
        self.outlet.publish(shared, cx.group, reason, to, messages, (&self.pins, indexes));
    }

    pub(super) fn hand_to_worker(&self, session: SessionRef, messages: &[(DeadReason, Delivered)]) {
        if let (Some(worker), Some(to)) = (&self.worker, &self.queue.config().dead_letter) {
            let kept = |reason, m: &Delivered| Kept {
                msg_id: m.msg_id,
                reason,
                reference: m.reference,
                size: m.size,
                delivery_count: m.delivery_count,
                annotations: m.annotations.clone(),
            };
            let messages = messages.iter().map(|(reason, m)| kept(*reason, m)).collect();
            worker.deliver(Handout { session, to: to.clone(), may_park: self.version >= MV3, messages });
        }
    }

    pub(super) fn set_worker(&mut self, needed: bool, cx: &GroupCx<'_>) {
        self.relay = None;
        self.worker = needed.then(|| Worker::start(&self.context, cx.group, self.declared.hold));
    }

    /// Leader: starts a worker where one is needed and has ended.
    pub(super) fn keep_worker(&mut self, cx: &GroupCx<'_>) {
        if self.queue.config().at_least_once() && !self.worker.as_ref().is_some_and(Worker::is_alive) {
            self.set_worker(true, cx);
        }
    }
}
