//! Hands messages to their queues and collects the confirms.

use std::sync::Arc;
use std::time::Instant;

use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, NodeId, SessionRef};

use super::Session;
use super::confirms::{Confirms, Resolved};
use super::queue_client::QueueClient;
use crate::queue::protocol::{EnqueueOutcome, QueuedMessage};

impl Session {
    /// From now on publishes are confirmed. Repeatable.
    pub fn select_confirms(&mut self) {
        self.confirms.get_or_insert_with(Confirms::default);
    }

    /// Whether publishes are confirmed.
    pub fn confirms_selected(&self) -> bool {
        self.confirms.is_some()
    }

    /// Gives a message to the queues that it was routed to. The confirm tag, if confirms are selected.
    pub fn publish(&mut self, targets: &[Arc<QueueTarget>], message: QueuedMessage) -> Option<u64> {
        let confirm = self.confirms.as_mut().map(|c| c.publish(targets.len() as u32));
        let Some((last, others)) = targets.split_last() else { return confirm };
        for target in others {
            self.publish_to(target, message.clone(), confirm);
        }
        self.publish_to(last, message, confirm);
        confirm
    }

    fn publish_to(&mut self, target: &Arc<QueueTarget>, message: QueuedMessage, confirm: Option<u64>) {
        let client = Self::client(&self.broker, &mut self.clients, &mut self.dirty, self.me, target);
        if !client.gone && !client.takes_publishes() {
            if let (Some(confirms), Some(tag)) = (self.confirms.as_mut(), confirm) {
                confirms.rejected(tag);
            }
        } else if !client.gone {
            client.publish(message, confirm);
        } else if let (Some(confirms), Some(tag)) = (self.confirms.as_mut(), confirm) {
            confirms.accepted(tag);
        }
    }

    /// Whether the connection should stop reading publishes: some queue has not answered enough.
    pub fn is_blocked(&self) -> bool {
        self.clients.values().any(QueueClient::is_blocked)
    }

    /// Publishes that were resolved since the last call; `None` if none was.
    pub fn take_confirms(&mut self) -> Option<Resolved> {
        self.confirms.as_mut().filter(|c| c.has_resolved()).map(Confirms::take)
    }

    /// Publishes whose confirm is owed.
    pub fn unconfirmed(&self) -> usize {
        self.confirms.as_ref().map_or(0, Confirms::unresolved)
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
        let again = client.enqueued(first, last, outcome, leader, now, &mut |tag, taken| resolve(confirms, tag, taken));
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
        if !self.dirty.contains(&group) {
            self.dirty.push(group);
        }
    }
}

pub(super) fn resolve(confirms: &mut Option<Confirms>, tag: u64, taken: bool) {
    if let Some(confirms) = confirms {
        if taken {
            confirms.accepted(tag);
        } else {
            confirms.rejected(tag);
        }
    }
}
