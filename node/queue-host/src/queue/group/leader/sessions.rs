//! Keeps the queue's view of its sessions in line with which of them are alive and reachable.

use std::collections::BTreeSet;

use warren_metastore::records::QueueKind;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, NodeId, SessionRef};
use warren_queues::quorum::Command;
use warren_queues::{ConsumerKey, SessionLoss};
use warren_raft::machine::GroupCx;

use crate::queue::group::replica::Replica;
use crate::queue::group::requests::append;
use crate::queue_rpc::protocol::QueueEvent;

/// Interval at which the sessions of other nodes are pinged. The news of a session's end can be lost with a connection.
const PING_MS: u64 = 60_000;

#[derive(Default)]
pub(super) struct SessionMonitor {
    /// The sessions that publish or consume here, and whose loss the queue has to be told of.
    monitored: BTreeSet<SessionRef>,
    pinged_at: u64,
}

impl SessionMonitor {
    /// Starts watching a session. If it is already lost, returns the command that says so, since no later event would.
    pub fn monitor(&mut self, replica: &Replica, session: SessionRef) -> Option<Command> {
        self.monitored.insert(session);
        loss_of(replica, session).map(|loss| Command::SessionDown { session, loss })
    }

    pub fn demonitor(&mut self, session: SessionRef) {
        self.monitored.remove(&session);
    }

    pub fn node_down(&self, replica: &Replica, node: NodeId, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        let of_node = self.monitored.iter().copied().filter(|session| session.node == node);
        let lost =
            of_node.filter_map(|session| Some(Command::SessionDown { session, loss: loss_of(replica, session)? }));
        let commands: Vec<Command> = lost.chain(evict_consumers(replica, cx.group)).collect();
        for command in commands {
            append(&command, out);
        }
    }

    pub fn node_up(&self, node: NodeId, out: &mut BatchBuilder) {
        if self.monitored.iter().any(|session| session.node == node) {
            // Applying this command sends events to the node's sessions, and the node replies with `Ended` for those
            // that no longer exist.
            append(&Command::NodeUp { node }, out);
        }
    }

    pub fn ping_if_due(&mut self, replica: &Replica, cx: &GroupCx<'_>) {
        if cx.now_ms.saturating_sub(self.pinged_at) >= PING_MS {
            self.pinged_at = cx.now_ms;
            for session in self.monitored.iter().filter(|s| s.node != replica.context.me) {
                replica.send_event(*session, cx, QueueEvent::Ping);
            }
        }
    }

    /// Checks that the monitored sessions are exactly the queue's sessions. The loss of an unmonitored session would go
    /// unreported.
    pub fn check_invariants(&self, replica: &Replica) {
        let known: BTreeSet<SessionRef> = replica.queue.sessions().map(|(session, _)| session).collect();
        assert_eq!(self.monitored, known, "the monitored sessions are not the queue's");
    }
}

/// The commands that bring the queue's view of its sessions up to date.
pub(super) fn corrections(replica: &Replica, cx: &GroupCx<'_>) -> Vec<Command> {
    let mut commands = evict_consumers(replica, cx.group);
    let mut back = None;
    let mut away = None;
    for (session, suspected) in replica.queue.sessions() {
        match loss_of(replica, session) {
            Some(SessionLoss::NoConnection) if suspected && away == Some(session.node) => {}
            Some(SessionLoss::NoConnection) if suspected => {
                away = Some(session.node);
                replica.context.metadata.report_unreachable(cx.group, session.node);
            }
            Some(loss) => commands.push(Command::SessionDown { session, loss }),
            // Report a node that is unreachable but not gone, too. A node that was removed from the cluster before this
            // process started is never declared gone.
            None if !replica.context.queue_transport.is_up(session.node) => {
                replica.context.metadata.report_unreachable(cx.group, session.node)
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

/// The commands that remove the consumers of evicted nodes, where they hold up other consumers or keep the queue from
/// being deleted.
fn evict_consumers(replica: &Replica, group: GroupId) -> Vec<Command> {
    let transport = &replica.context.queue_transport;
    let evicted = replica.queue.suspected_consumers().filter(|(_, session)| transport.is_evicted(session.node));
    let mut keys: Vec<ConsumerKey> = evicted.map(|(key, _)| key).collect();
    if keys.is_empty() {
        return Vec::new();
    }

    // Consumers that block nothing are kept, and resume if their node returns.
    match replica.queue.classic_rules() {
        // A mirrored queue has requeued their messages already, but they would prevent its deletion.
        Some(rules) if rules.auto_delete || replica.queue.config().expires_ms.is_some() => {}
        Some(_) => keys.clear(),
        None if replica.context.metadata.has_disconnected_timeout(group) => keys.clear(),
        None => keys.retain(|key| replica.queue.disconnected_holder(*key).is_some()),
    }
    keys.into_iter().map(|key| Command::Remove { consumer: key.into() }).collect()
}

/// How a session is lost to this queue, if it is.
fn loss_of(replica: &Replica, session: SessionRef) -> Option<SessionLoss> {
    if session.node == replica.context.me {
        return (!replica.context.sessions.contains(session)).then_some(SessionLoss::Gone);
    }
    // A quorum queue is told as soon as the node is unreachable, and then waits for its own timeout or the node's
    // eviction. A mirrored queue requeues at once when told, so it is told only when the node is gone.
    let transport = &replica.context.queue_transport;
    let is_lost = if replica.kind() == QueueKind::Classic {
        transport.is_gone(session.node)
    } else {
        !transport.is_up(session.node)
    };
    is_lost.then_some(SessionLoss::NoConnection)
}

/// Removes the sessions of `nodes`, which have left the cluster. A reachable node is spared: it has joined again, or has
/// yet to learn of its removal.
pub(super) fn purge_nodes(replica: &Replica, mut nodes: Vec<NodeId>, out: &mut BatchBuilder) {
    let has_sessions = |node: NodeId| replica.queue.sessions().any(|(session, _)| session.node == node);
    nodes.retain(|node| !replica.context.queue_transport.is_up(*node) && has_sessions(*node));
    if !nodes.is_empty() {
        append(&Command::PurgeNodes { nodes }, out);
    }
}
