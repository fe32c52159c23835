//! Handles sessions that have ended or are disconnected: their unsettled messages are requeued as failed deliveries.

use warren_proto::ids::{NodeId, SessionRef};

use super::event::Events;
use super::state::Machine;

impl Machine {
    /// A session ended or was lost.
    pub fn session_down(&mut self, now_ms: u64, session: SessionRef, fx: &mut Events) {
        for key in self.consumers.of_session(session) {
            self.drop_consumer(now_ms, key, true, fx);
        }
        self.rejections.remove(&session);
        self.sessions.drop_enqueuer(session, fx);
    }

    /// A node cannot be reached: what its sessions hold is requeued. Subscriptions stay, and so does what is known of
    /// publishers: a session that still exists goes on when the node is back.
    pub fn node_down(&mut self, now_ms: u64, node: NodeId, fx: &mut Events) {
        for key in self.consumers.of_node(node) {
            match self.consumers.get_mut(key) {
                Some(consumer) if consumer.attached() => {
                    consumer.cut_off();
                    consumer.held.take_all(|held| self.messages.requeue(held.entry, true));
                    self.consumers.reschedule(key);
                }
                _ => self.drop_consumer(now_ms, key, true, fx),
            }
        }
    }

    /// The sessions that would lose something by [`node_down`](Self::node_down): messages, or their turn as the only
    /// consumer.
    pub fn holders_on(&self, node: NodeId) -> impl Iterator<Item = SessionRef> {
        let holders =
            self.consumers.iter().filter(|c| !c.held.is_empty() || c.exclusive || self.active == Some(c.common.key));
        holders.map(|consumer| consumer.common.id.session).filter(move |session| session.node == node)
    }

    /// Ends a node's subscriptions. What is known of its publishers stays, so that their resends are still recognised.
    pub fn drop_consumers_on(&mut self, now_ms: u64, node: NodeId, fx: &mut Events) {
        for key in self.consumers.of_node(node) {
            self.drop_consumer(now_ms, key, true, fx);
        }
    }

    /// A node can be reached again.
    pub fn node_up(&mut self, node: NodeId) {
        for key in self.consumers.of_node(node) {
            if let Some(consumer) = self.consumers.get_mut(key) {
                consumer.cut_off = false;
                self.consumers.reschedule(key);
            }
        }
    }

    /// A node left the cluster: its sessions are lost.
    pub fn node_gone(&mut self, now_ms: u64, node: NodeId, fx: &mut Events) {
        let sessions: Vec<_> = self.sessions.of_node(node).map(|(session, _)| session).collect();
        for session in sessions {
            self.session_down(now_ms, session, fx);
        }
    }
}
