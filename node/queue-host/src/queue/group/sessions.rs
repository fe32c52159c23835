//! Keeps the queue's view of its sessions in line with which of them are alive and reachable.

use warren_proto::ids::{NodeId, SessionRef};
use warren_queues::SessionLoss;
use warren_queues::quorum::Command;
use warren_raft::machine::GroupCx;

use super::QuorumMachine;

impl QuorumMachine {
    /// A session has business here. If it is known to be lost already, nobody will report it later.
    pub(super) fn monitor(&mut self, session: SessionRef) {
        self.monitored.insert(session);
        if let Some(loss) = self.loss_of(session) {
            self.owed.push(Command::SessionDown { session, loss });
        }
    }

    /// What the queue has to be told, because it believes otherwise of sessions.
    pub(super) fn corrections(&self, cx: &GroupCx<'_>) -> Vec<Command> {
        let mut commands = Vec::new();
        let (mut back, mut away) = (None, None);
        for (session, suspected) in self.queue.sessions() {
            match self.loss_of(session) {
                Some(SessionLoss::NoConnection) if suspected && away == Some(session.node) => {}
                Some(SessionLoss::NoConnection) if suspected => {
                    away = Some(session.node);
                    (self.context.unreachable)(cx.group, session.node);
                }
                Some(loss) => commands.push(Command::SessionDown { session, loss }),
                // Of a node once: its sessions come one after another.
                None if suspected && back != Some(session.node) => {
                    back = Some(session.node);
                    commands.push(Command::NodeUp { node: session.node });
                }
                None => {}
            }
        }
        commands
    }

    /// Of nodes that have left the cluster, those that the queue has sessions of. One that can be reached is back, or was
    /// cut off and does not know yet.
    pub(super) fn left(&self, nodes: Vec<NodeId>) -> Vec<NodeId> {
        let has_sessions = |node: &NodeId| self.queue.sessions().any(|(session, _)| session.node == *node);
        nodes.into_iter().filter(|node| !self.context.queue_transport.is_up(*node) && has_sessions(node)).collect()
    }

    pub(super) fn loss_of(&self, session: SessionRef) -> Option<SessionLoss> {
        if session.node == self.context.me {
            return (!self.context.sessions.contains(session)).then_some(SessionLoss::Gone);
        }
        (!self.context.queue_transport.is_up(session.node)).then_some(SessionLoss::NoConnection)
    }
}
