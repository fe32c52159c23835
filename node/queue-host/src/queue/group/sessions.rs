//! Keeps the queue's view of its sessions in line with which of them are alive and reachable.

use warren_metastore::records::QueueKind;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, NodeId, SessionRef};
use warren_queues::quorum::{Command, TimerKey};
use warren_queues::{ConsumerKey, SessionLoss};
use warren_raft::machine::GroupCx;

use super::QuorumMachine;
use crate::queue_rpc::evictions::Losses;

impl QuorumMachine {
    /// Starts watching a session. One that is already lost is reported now, since no later event would.
    pub(super) fn monitor(&mut self, session: SessionRef) {
        self.monitored.insert(session);
        if let Some(loss) = self.loss_of(session) {
            self.follow_ups.push(Command::SessionDown { session, loss });
        }
    }

    pub(super) fn node_down(&mut self, node: NodeId, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        let of_node = self.monitored.iter().copied().filter(|session| session.node == node);
        let lost = of_node.filter_map(|session| Some(Command::SessionDown { session, loss: self.loss_of(session)? }));
        let commands: Vec<Command> = lost.chain(self.evict_consumers(cx.group)).collect();
        for command in commands {
            self.append(&command, out);
        }
    }

    /// The commands that remove those consumers of evicted nodes that are in somebody's way.
    fn evict_consumers(&self, group: GroupId) -> Vec<Command> {
        let transport = &self.context.queue_transport;
        let evicted = self.queue.suspected_consumers().filter(|(_, session)| transport.is_evicted(session.node));
        let mut keys: Vec<ConsumerKey> = evicted.map(|(key, _)| key).collect();
        if keys.is_empty() {
            return Vec::new();
        }

        // The others stay, and go on if their node returns.
        match self.queue.classic_rules() {
            // A mirrored queue has requeued their messages already, but they would prevent its deletion.
            Some(rules) if rules.auto_delete || self.queue.config().expires_ms.is_some() => {}
            Some(_) => keys.clear(),
            None if self.context.metadata.has_disconnected_timeout(group) => keys.clear(),
            None => keys.retain(|key| self.queue.disconnected_holder(*key).is_some()),
        }
        keys.into_iter().map(|key| Command::Remove { consumer: key.into() }).collect()
    }

    /// Notes who loses a consumer by an eviction. Nothing else tells that session, so every member does this, and also
    /// if the session's node is back by now. A session's own removal names its consumer by tag, and not by key.
    pub(super) fn note_eviction(&self, removed: ConsumerKey) {
        // `NodeUp` follows this command in the log, so the consumer still counts as cut off.
        let find_idle =
            || self.queue.suspected_consumers().find_map(|(key, session)| (key == removed).then_some(session));
        let session = self.queue.disconnected_holder(removed).or_else(find_idle);
        let Some(session) = session.filter(|session| session.node != self.context.me) else { return };

        let evictions = self.context.queue_transport.evictions();
        evictions.add_losses(session.node, Losses { sessions: [session].into(), ..Losses::default() });
        evictions.changed.notify_one();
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
        let mut commands = self.evict_consumers(cx.group);
        let mut back = None;
        let mut away = None;
        for (session, suspected) in self.queue.sessions() {
            match self.loss_of(session) {
                Some(SessionLoss::NoConnection) if suspected && away == Some(session.node) => {}
                Some(SessionLoss::NoConnection) if suspected => {
                    away = Some(session.node);
                    self.context.metadata.report_unreachable(cx.group, session.node);
                }
                Some(loss) => commands.push(Command::SessionDown { session, loss }),
                // A node that was forgotten before this process started is never declared gone.
                None if !self.context.queue_transport.is_up(session.node) => {
                    self.context.metadata.report_unreachable(cx.group, session.node)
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
        // A quorum queue waits from here on, for its timeout or the eviction. A mirrored one requeues at once.
        let transport = &self.context.queue_transport;
        let is_lost = if self.kind() == QueueKind::Classic {
            transport.is_gone(session.node)
        } else {
            !transport.is_up(session.node)
        };
        is_lost.then_some(SessionLoss::NoConnection)
    }
}
