//! The leader's periodic work. A stream without sessions and without an age limit has no timer.

use warren_cluster::metadata::Authority;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{NodeId, SessionRef};
use warren_queues::stream::Operation;
use warren_raft::machine::GroupCx;

use super::StreamMachine;
use super::requests::append;
use crate::queue_rpc::protocol::QueueEvent;

/// Shortest interval between two ticks that the leader asks for.
const MIN_TICK_MS: u64 = 1_000;
const SESSION_CHECK_MS: u64 = 5_000;
/// Interval between asking other nodes whether their sessions exist.
const PING_MS: u64 = 60_000;

impl StreamMachine {
    pub(super) fn on_tick(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        self.leader.ticked_at = cx.now_ms;
        self.configure(out, cx);
        self.check_sessions(out, cx);
        if cx.now_ms >= self.leader.pinged_at + PING_MS {
            self.ping(cx);
        }
        if let Some(config) = self.leader.config
            && self.stream.expires_at().is_some_and(|at| at <= cx.now_ms)
        {
            // Append the unchanged configuration to trigger retention, which runs whenever an entry is applied.
            append(Operation::Configure(config), out);
        }
    }

    pub(super) fn next_tick_at(&self) -> Option<u64> {
        let has_sessions = self.stream.publishers() > 0 || !self.stream.consumers().is_empty();
        let check = has_sessions.then_some(self.leader.ticked_at + SESSION_CHECK_MS);
        let configure = (self.leader.config.is_none() || self.leader.metadata_wait.is_waiting()).then_some(0);
        let due = [check, configure, self.stream.expires_at()].into_iter().flatten().min()?;
        Some(due.max(self.leader.ticked_at + MIN_TICK_MS))
    }

    /// Appends the configuration that the stream should have, unless it has it.
    pub(super) fn configure(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if self.leader.metadata_wait.check(&self.context, cx) == Authority::Keep {
            return;
        }
        let Some(wanted) = self.streams.metadata.stream_config(cx.group) else { return };
        let latest = self.leader.config.unwrap_or(self.stream.config());

        self.leader.config = Some(wanted);
        if latest != wanted {
            append(Operation::Configure(wanted), out);
        }
    }

    pub(super) fn ping(&mut self, cx: &GroupCx<'_>) {
        self.leader.pinged_at = cx.now_ms;
        for session in self.stream.sessions().into_iter().filter(|session| session.node != self.context.me) {
            self.send_event(session, cx, QueueEvent::Ping);
        }
    }

    /// Forgets ended sessions of this node, and passes over single active consumers whose node is evicted or has been
    /// unreachable for long.
    pub(super) fn check_sessions(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        let before = std::mem::take(&mut self.leader.unreachable);
        for session in self.stream.sessions() {
            if !self.context.queue_transport.is_up(session.node) {
                self.leader.unreachable.insert(session.node, before.get(&session.node).copied().unwrap_or(cx.now_ms));
            } else if session.node == self.context.me && !self.context.sessions.contains(session) && !out.is_full() {
                append(Operation::SessionGone(session.into()), out);
            }
        }

        for (&node, &since) in &self.leader.unreachable {
            self.context.metadata.report_unreachable(cx.group, node);
            let mut grouped = self.stream.consumers().iter().filter(|consumer| !consumer.group.is_empty());
            let is_overdue =
                cx.now_ms.saturating_sub(since) >= self.streams.metadata.consumer_disconnected_timeout_ms();
            let is_evicted = || {
                self.context.queue_transport.is_evicted(node)
                    && !self.context.metadata.has_disconnected_timeout(cx.group)
            };
            if (is_overdue || is_evicted()) && grouped.any(|consumer| SessionRef::from(consumer.session).node == node) {
                append(Operation::NodeLost(node.0), out);
            }
        }
    }

    pub(super) fn forget_nodes(&self, nodes: Vec<NodeId>, out: &mut BatchBuilder) {
        for node in nodes.into_iter().filter(|node| self.leader.unreachable.contains_key(node)) {
            append(Operation::NodeLeft(node.0), out);
        }
    }
}
