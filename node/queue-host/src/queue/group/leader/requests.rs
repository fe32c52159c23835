//! Turns requests into log commands.

use warren_proto::batch::BatchBuilder;
use warren_proto::ids::SessionRef;
use warren_queues::quorum::{Claim, Command, EncodeError, Encoder, Mirroring, Operation};
use warren_queues::{ConsumerId, ConsumerKey, ConsumerRef, Origin, SessionLoss};
use warren_raft::defect::Defect;
use warren_raft::machine::{GroupCx, Refusal};

use super::pending::{Awaited, Awaits, Staged};
use super::{Leader, sessions};
use crate::queue::group::GroupRequest;
use crate::queue::group::replica::Replica;
use crate::queue::group::requests::{append, command, not_leader};
use crate::queue_rpc::protocol::{QueueEvent, QueueItem, QueueReply, QueueRequest};

impl Leader {
    /// Appends the commands for a request, or answers it at once.
    pub fn prepare(&mut self, replica: &mut Replica, request: GroupRequest, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if self.settings.is_urgent() || self.settings.is_outdated(out) || self.settings.poll_wait(replica, cx) {
            // Append the settings first, so that policies apply to a new leader's first request and to a new queue's
            // first message.
            self.settings.sync(replica, out, cx);
        }

        match request {
            GroupRequest::Session(to) => {
                let is_sealed = to.publishes_or_subscribes() && replica.context.metadata.is_sealed(cx.group);
                if is_sealed || !self.sequencer.admit(&to, cx.now_ms) {
                    return replica.refuse(to, Refusal::Busy, cx);
                }
                for item in to.items {
                    self.append_item(replica, to.from, item, out, cx);
                }
            }
            GroupRequest::NodeDown(node) => self.sessions.node_down(replica, node, out, cx),
            GroupRequest::NodeUp(node) => self.sessions.node_up(node, out),
            GroupRequest::NodesLeft(nodes) => sessions::purge_nodes(replica, nodes, out),
            GroupRequest::Configure => self.settings.sync(replica, out, cx),
            GroupRequest::EvictKeys { keep } => self.settings.evict_keys(replica, keep, out, cx),
        }
    }

    fn append_awaited(
        &mut self,
        replica: &Replica,
        command: &Command,
        (session, correlation): (SessionRef, u64),
        awaits: Awaits,
        out: &mut BatchBuilder,
        cx: &GroupCx<'_>,
    ) {
        match append(command, out) {
            Some(position) => self.pending.stage_command(Awaited { position, session, correlation, awaits }),
            None => {
                replica.send_event(session, cx, QueueEvent::Replied { correlation, reply: QueueReply::Unsupported })
            }
        }
    }

    fn append_operation(
        &mut self,
        replica: &Replica,
        operation: &Operation,
        (session, correlation): (SessionRef, u64),
        out: &mut BatchBuilder,
        cx: &GroupCx<'_>,
    ) {
        let awaits = match operation {
            Operation::Mirroring(Mirroring::Withhold { key, .. }) => Awaits::Withholding(*key),
            _ => Awaits::Reply,
        };
        match Encoder::for_group(out.effective()).encode_operation(operation, out) {
            Ok(position) => self.pending.stage_command(Awaited { position, session, correlation, awaits }),
            Err(EncodeError::BatchFull) => {
                replica.send_event(session, cx, not_leader(None, vec![correlation], None, true))
            }
            Err(_) => {
                replica.send_event(session, cx, QueueEvent::Replied { correlation, reply: QueueReply::Unsupported })
            }
        }
    }

    /// Whether the queue has `x-expires`. Only then does a declare cost a log entry.
    fn may_expire(&self, replica: &Replica) -> bool {
        let mut configs = self.settings.appended_config().into_iter().chain([replica.queue.config()]);
        configs.any(|config| config.expires_ms.is_some())
    }

    /// Appends one item of a session's request, or replies at once if it changes nothing.
    fn append_item(
        &mut self,
        replica: &Replica,
        from: SessionRef,
        item: QueueItem,
        out: &mut BatchBuilder,
        cx: &GroupCx<'_>,
    ) {
        if let QueueItem::Command { correlation, request } = &item
            && let Some(operation) = replica.classic_operation(from, request)
        {
            return self.append_operation(replica, &operation, (from, *correlation), out, cx);
        }

        match item {
            QueueItem::Publishes { first_seq, messages, .. } => {
                let mut staged = Staged { session: from, first_seq, count: 0 };
                for (seq, message) in (first_seq..).zip(&messages) {
                    let origin = Origin { session: from, seq };
                    if let Err(error) = self.append_publish(replica, origin, message, out, cx) {
                        // Refuse this publish and the following ones. The session resends them.
                        tracing::debug!(%error, "failed to append publish");
                        self.sequencer.reset();
                        replica.send_event(from, cx, not_leader(None, Vec::new(), Some(seq), true));
                        break;
                    }
                    staged.count += 1;
                }
                self.pending.stage_publishes(staged);
            }
            QueueItem::Command { correlation, request: QueueRequest::Sent { .. } } => {
                // A quorum queue needs no `Sent` reports, because credit already bounds its deliveries in flight.
                replica.send_event(from, cx, QueueEvent::Replied { correlation, reply: QueueReply::Done });
            }
            QueueItem::Command { correlation, request: QueueRequest::Withhold { .. } } => {
                // Only classic queues support `Withhold`. The session does not know yet that this queue was converted
                // to a quorum queue.
                replica.send_event(from, cx, QueueEvent::Replied { correlation, reply: QueueReply::Unsupported });
            }
            QueueItem::Command { correlation, request: QueueRequest::Probe }
            | QueueItem::Stat { correlation, renew: true }
                if replica.queue.is_expired() =>
            {
                replica.send_event(from, cx, QueueEvent::Replied { correlation, reply: QueueReply::NotFound });
            }
            QueueItem::Command { correlation, request: QueueRequest::Probe } => {
                replica.send_event(from, cx, QueueEvent::Replied { correlation, reply: QueueReply::Done });
            }
            QueueItem::Command { correlation, request: QueueRequest::Delete(selection) } => {
                self.append_operation(replica, &Operation::Delete(selection), (from, correlation), out, cx);
            }
            QueueItem::Command { correlation, request: QueueRequest::Commit(commit) } => {
                self.append_commit(replica, &commit, (from, correlation), out, cx);
            }
            QueueItem::Command { correlation, request: QueueRequest::Postpone { key, by_ms } } => {
                let postpone = Operation::Postpone { key: ConsumerKey(key.0), by_ms };
                self.append_operation(replica, &postpone, (from, correlation), out, cx);
            }
            QueueItem::Command { correlation, request: QueueRequest::Pause(epoch) } => {
                self.append_operation(replica, &Operation::Pause(epoch), (from, correlation), out, cx);
            }
            QueueItem::Command { correlation, request: QueueRequest::CancelScheduled { id, call } } => {
                self.append_operation(replica, &Operation::CancelScheduled { id, call }, (from, correlation), out, cx);
            }
            QueueItem::Command { correlation, request: QueueRequest::Claim { tag, serial, tokens } } => {
                let claim = Claim::new(ConsumerRef::Id(ConsumerId { session: from, tag }), serial, tokens);
                self.append_operation(replica, &Operation::Claim(Box::new(claim)), (from, correlation), out, cx);
            }
            QueueItem::Command { correlation, request } => {
                if let QueueRequest::Settle { ids, .. } = &request {
                    self.pending.count_settled(ids);
                }
                let awaits = match request {
                    QueueRequest::Credit { key, .. } => Awaits::Credit(ConsumerKey(key.0)),
                    _ => Awaits::Reply,
                };
                let token = match &request {
                    QueueRequest::Modify { modification, .. } => modification.deferral_token(),
                    _ => None,
                };
                let token = token.filter(|_| !Defect::IgnoreHandling.is_injected());

                let mut command = command(from, request);
                if let Command::Modify(modify) = &mut command {
                    modify.deliver_at_ms = modify.deliver_at_ms.map(|at| super::publish::in_group_time(at, cx));
                }
                match (command, token) {
                    (Command::Modify(modify), Some(token)) => {
                        self.append_operation(replica, &Operation::Defer(modify, token), (from, correlation), out, cx);
                    }
                    (command, _) => self.append_awaited(replica, &command, (from, correlation), awaits, out, cx),
                }
            }
            QueueItem::Stat { correlation, renew: true } if self.may_expire(replica) => {
                self.append_awaited(replica, &Command::Renew, (from, correlation), Awaits::Stats, out, cx);
            }
            QueueItem::Stat { correlation, renew } => replica.send_stats(from, correlation, renew, cx),
            QueueItem::Redeliver { tag, from_msg_id } => replica.redeliver(from, tag, from_msg_id, cx),
            QueueItem::Ended => {
                append(&Command::SessionDown { session: from, loss: SessionLoss::Gone }, out);
            }
        }
    }
}
