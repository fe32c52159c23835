//! Keeps the queue's view of its sessions in line with which of them are alive and reachable.

use warren_metastore::records::QueueKind;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{NodeId, SessionRef};
use warren_queues::SessionLoss;
use warren_queues::quorum::{Command, TimerKey};
use warren_raft::machine::GroupCx;

use super::QuorumMachine;

impl QuorumMachine {
    /// Starts watching a session. One that is already lost is reported now, since no later event would.
    pub(super) fn monitor(&mut self, session: SessionRef) {
        self.monitored.insert(session);
        if let Some(loss) = self.loss_of(session) {
            self.follow_ups.push(Command::SessionDown { session, loss });
        }
    }

    pub(super) fn node_down(&mut self, node: NodeId, out: &mut BatchBuilder) {
        let of_node = self.monitored.iter().copied().filter(|session| session.node == node);
        let lost = of_node.filter_map(|session| Some(Command::SessionDown { session, loss: self.loss_of(session)? }));
        let commands: Vec<Command> = lost.chain(self.evict_consumers()).collect();
        for command in commands {
            self.append(&command, out);
        }
    }

    /// The commands that remove the consumers of evicted nodes from a mirrored queue, if those would prevent its
    /// auto-deletion or expiry.
    fn evict_consumers(&self) -> Vec<Command> {
        let expires = self.queue.config().expires_ms.is_some();
        if !self.queue.classic_rules().is_some_and(|rules| rules.auto_delete || expires) {
            return Vec::new();
        }

        let transport = &self.context.queue_transport;
        let mut commands = Vec::new();
        for (key, session) in self.queue.suspected_consumers().filter(|(_, session)| transport.is_evicted(session.node))
        {
            transport.evictions().note_loss(session);
            commands.push(Command::Remove { consumer: key.into() });
        }
        commands
    }

    /// Notes who loses deliveries by a timer that is due. The leader does so when it appends the timeout, and every
    /// member when it applies it, since that leader may be down when the session's node returns.
    pub(super) fn note_timeout(&self, timer: TimerKey) {
        if let TimerKey::ConsumerDisconnected(key) = timer
            && let Some(session) = self.queue.disconnected_holder(key)
            && !self.context.queue_transport.is_up(session.node)
        {
            self.context.queue_transport.evictions().note_loss(session);
        }
    }

    /// The commands that bring the queue's view of its sessions up to date.
    pub(super) fn corrections(&self, cx: &GroupCx<'_>) -> Vec<Command> {
        let mut commands = self.evict_consumers();
        let mut back = None;
        let mut away = None;
        for (session, suspected) in self.queue.sessions() {
            match self.loss_of(session) {
                Some(SessionLoss::NoConnection) if suspected && away == Some(session.node) => {}
                Some(SessionLoss::NoConnection) if suspected => {
                    away = Some(session.node);
                    (self.context.unreachable)(cx.group, session.node);
                }
                Some(loss) => commands.push(Command::SessionDown { session, loss }),
                // A node that was forgotten before this process started is never declared gone.
                None if !self.context.queue_transport.is_up(session.node) => {
                    (self.context.unreachable)(cx.group, session.node)
                }
                // One command for each node is enough, and a node's sessions are adjacent.
                None if suspected && back != Some(session.node) => {
                    back = Some(session.node);
                    commands.push(Command::NodeUp { node: session.node });
                }
                None => {}
            }
        }
        commands
    }

    /// Those of the removed `nodes` that still have sessions here. A reachable one is spared: it has joined again, or
    /// has yet to learn of its removal.
    pub(super) fn nodes_to_purge(&self, nodes: Vec<NodeId>) -> Vec<NodeId> {
        let has_sessions = |node: &NodeId| self.queue.sessions().any(|(session, _)| session.node == *node);
        nodes.into_iter().filter(|node| !self.context.queue_transport.is_up(*node) && has_sessions(node)).collect()
    }

    /// How a session is lost to this queue, if it is.
    pub(super) fn loss_of(&self, session: SessionRef) -> Option<SessionLoss> {
        if session.node == self.context.me {
            return (!self.context.sessions.contains(session)).then_some(SessionLoss::Gone);
        }
        // A quorum queue waits for `consumer-disconnected-timeout` from here on. A mirrored one requeues at once.
        let transport = &self.context.queue_transport;
        let is_lost = if self.kind() == QueueKind::Classic {
            transport.is_gone(session.node)
        } else {
            !transport.is_up(session.node)
        };
        is_lost.then_some(SessionLoss::NoConnection)
    }
}
