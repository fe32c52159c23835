//! Turns requests of sessions into log commands, and refuses those that cannot be appended.

use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{NodeId, SessionRef};
use warren_queues::quorum::{Attach, Command, EncodeError, Encoder, MV3, Mirroring, Mode, Modify, Operation, TimerKey};
use warren_queues::{ConsumerId, ConsumerKey, ConsumerMeta, ConsumerRef, Origin, SessionLoss};
use warren_raft::defect::Defect;
use warren_raft::machine::{GroupCx, Refusal};

use super::{Awaited, AwaitedEntry, Awaits, QuorumMachine, Staged};
use crate::queue::protocol::{
    EnqueueOutcome, QueueEvent, QueueItem, QueueReply, QueueRequest, Settlement, ToQueue, ToSession,
};
use crate::queue::queue_transport::QueueTransport;

impl QuorumMachine {
    /// Confirms publishes before they are committed. It is a planted defect that tests must detect.
    pub(super) fn confirm_appended(&self, staged: &[Staged], cx: &GroupCx<'_>) {
        for Staged { session, first_seq, count } in staged.iter().filter(|staged| staged.count > 0) {
            let first_seq = *first_seq;
            let last_seq = first_seq + count - 1;
            let outcome = EnqueueOutcome::Enqueued;
            self.confirm(*session, cx, QueueEvent::Enqueued { first_seq, last_seq, outcome });
        }
    }

    /// Adds a command to the batch, and returns its position there.
    pub(super) fn append(&mut self, command: &Command, out: &mut BatchBuilder) -> Option<u16> {
        match Encoder::for_group(out.effective()).encode(command, out) {
            Ok(position) => Some(position),
            Err(error) => {
                tracing::debug!(%error, "failed to append command");
                None
            }
        }
    }

    fn append_awaited(
        &mut self,
        command: &Command,
        (session, correlation): (SessionRef, u64),
        awaits: Awaits,
        out: &mut BatchBuilder,
        cx: &GroupCx<'_>,
    ) {
        match self.append(command, out) {
            Some(position) => self.staged.push(Awaited { position, session, correlation, awaits }),
            None => self.send_event(session, cx, QueueEvent::Replied { correlation, reply: QueueReply::Unsupported }),
        }
    }

    fn append_operation(
        &mut self,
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
            Ok(position) => self.staged.push(Awaited { position, session, correlation, awaits }),
            Err(EncodeError::BatchFull) => {
                self.send_event(session, cx, not_leader(None, vec![correlation], None, true))
            }
            Err(_) => self.send_event(session, cx, QueueEvent::Replied { correlation, reply: QueueReply::Unsupported }),
        }
    }

    /// Whether it is an acknowledgement, or a report of what was sent, that leads to no delivery.
    pub(super) fn is_idle_ack(&self, item: &QueueItem) -> bool {
        let QueueItem::Command { request, .. } = item else { return false };
        match request {
            QueueRequest::Settle { key, settlement: Settlement::Ack, .. } | QueueRequest::Sent { key, .. } => {
                !self.queue.has_more_for(ConsumerKey(key.0))
            }
            _ => false,
        }
    }

    /// Whether the queue has `x-expires`. Only then does a declare cost a log entry.
    fn may_expire(&self) -> bool {
        self.appended_config.iter().chain([self.queue.config()]).any(|config| config.expires_ms.is_some())
    }

    /// Appends one item of a session's request, or replies at once if it changes nothing.
    pub(super) fn append_item(&mut self, from: SessionRef, item: QueueItem, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if let QueueItem::Command { correlation, request } = &item
            && let Some(operation) = self.classic_operation(from, request)
        {
            return self.append_operation(&operation, (from, *correlation), out, cx);
        }

        let idempotent = item.is_idempotent();
        match item {
            QueueItem::Publishes { first_seq, messages, .. } => {
                let mut staged = Staged { session: from, first_seq, count: 0 };
                for (seq, message) in (first_seq..).zip(&messages) {
                    let origin = Origin { session: from, seq };
                    if let Err(error) = self.append_publish(origin, message, out, cx) {
                        // The session resends from here on.
                        tracing::debug!(%error, "failed to append publish");
                        self.sequencer.reset();
                        self.send_event(from, cx, not_leader(None, Vec::new(), Some(seq), true));
                        break;
                    }
                    staged.count += 1;
                }
                self.staged_publishes.push(staged);
            }
            QueueItem::Command { correlation, request: QueueRequest::Sent { .. } } => {
                // Credit already bounds what a quorum queue has under way.
                self.send_event(from, cx, QueueEvent::Replied { correlation, reply: QueueReply::Done });
            }
            QueueItem::Command { correlation, request: QueueRequest::Withhold { .. } } => {
                // Its session has yet to learn that the queue was converted.
                self.send_event(from, cx, QueueEvent::Replied { correlation, reply: QueueReply::Unsupported });
            }
            QueueItem::Command { correlation, request: QueueRequest::Probe }
            | QueueItem::Stat { correlation, renew: true }
                if self.queue.is_expired() =>
            {
                self.send_event(from, cx, QueueEvent::Replied { correlation, reply: QueueReply::NotFound });
            }
            QueueItem::Command { correlation, request: QueueRequest::Probe } => {
                self.send_event(from, cx, QueueEvent::Replied { correlation, reply: QueueReply::Done });
            }
            QueueItem::Command { correlation, request: QueueRequest::Delete(selection) } => {
                self.append_operation(&Operation::Delete(selection), (from, correlation), out, cx);
            }
            QueueItem::Command { correlation, request: QueueRequest::Pause(epoch) } => {
                self.append_operation(&Operation::Pause(epoch), (from, correlation), out, cx);
            }
            QueueItem::Command { correlation, request: QueueRequest::CancelScheduled { id, call } } => {
                self.append_operation(&Operation::CancelScheduled { id, call }, (from, correlation), out, cx);
            }
            QueueItem::Command { correlation, request } => {
                if let QueueRequest::Settle { ids, .. } = &request {
                    let counts = ids.runs().iter().map(|run| run.count);
                    self.staged_acks = counts.fold(self.staged_acks, u64::saturating_add);
                }
                let awaits = match request {
                    QueueRequest::Credit { key, .. } => Awaits::Credit(ConsumerKey(key.0)),
                    _ if idempotent => Awaits::Reply,
                    _ => Awaits::ReplyWithoutRetry,
                };
                self.append_awaited(&command(from, request), (from, correlation), awaits, out, cx);
            }
            QueueItem::Stat { correlation, renew: true } if out.effective() >= MV3 && self.may_expire() => {
                self.append_awaited(&Command::Renew, (from, correlation), Awaits::Stats, out, cx);
            }
            QueueItem::Stat { correlation, renew } => {
                let stats = Box::new(if renew { self.counts() } else { self.stats() });
                self.send_event(from, cx, QueueEvent::Stats { correlation, stats });
            }
            QueueItem::Redeliver { tag, from_msg_id } => self.redeliver(from, tag, from_msg_id, cx),
            QueueItem::Ended => {
                self.append(&Command::SessionDown { session: from, loss: SessionLoss::Gone }, out);
            }
        }
    }

    /// Notes who waits for the batch's entry, or tells them that it was refused.
    pub(super) fn on_proposed(&mut self, outcome: Result<(u64, u64), Refusal>, cx: &GroupCx<'_>) {
        let acks = self.ack_waits.proposed(std::mem::take(&mut self.staged_acks));
        match outcome {
            Ok((index, term)) => {
                if !self.staged.is_empty() {
                    let replies = std::mem::take(&mut self.staged);
                    self.awaited.push_back(AwaitedEntry { index, term, replies, acks });
                }
                let staged = std::mem::take(&mut self.staged_publishes);
                if Defect::ConfirmOnAppend.is_injected() {
                    self.confirm_appended(&staged, cx);
                }
            }
            Err(why) => {
                self.sequencer.reset();
                self.forget_appended_config();
                if self.queue.gate_counts().scheduled > 0 || self.queue.options().delivery_rate.is_some() {
                    // The refused batch may have held the timeout for the next delivery, and the queue sets no new
                    // timer until it has applied a timeout.
                    self.timers.entry(TimerKey::ExpireMessages).or_insert(cx.now_ms);
                }

                let (leader, busy) = refusal(why);
                for awaited in std::mem::take(&mut self.staged) {
                    self.send_event(awaited.session, cx, not_leader(leader, vec![awaited.correlation], None, busy));
                }
                for Staged { session, first_seq, .. } in std::mem::take(&mut self.staged_publishes) {
                    self.send_event(session, cx, not_leader(leader, Vec::new(), Some(first_seq), busy));
                }
            }
        }
    }
}

pub(super) fn not_leader(
    leader: Option<NodeId>,
    correlations: Vec<u64>,
    first_seq: Option<u64>,
    busy: bool,
) -> QueueEvent {
    QueueEvent::NotLeader { leader, correlations, first_seq, busy }
}

/// The log command for a session's request.
pub(crate) fn command(from: SessionRef, request: QueueRequest) -> Command {
    match request {
        QueueRequest::Attach {
            tag,
            no_ack,
            exclusive: _,
            credited,
            prefetch,
            priority,
            arguments,
            user,
            timeout_ms,
            default_timeout_ms,
        } => Command::Attach(Box::new(Attach {
            consumer: ConsumerId { session: from, tag },
            mode: if credited {
                Mode::Credited { initial_delivery_count: 0 }
            } else {
                Mode::SimplePrefetch(if no_ack { 0 } else { prefetch })
            },
            priority,
            timeout_ms,
            default_timeout_ms,
            meta: ConsumerMeta { ack: !no_ack, args: arguments, username: user.into() },
        })),
        QueueRequest::Dequeue { tag, default_timeout_ms } => {
            Command::Dequeue { consumer: ConsumerId { session: from, tag }, settled: false, default_timeout_ms }
        }
        QueueRequest::Register => Command::RegisterEnqueuer { session: from },
        QueueRequest::Settle { key, settlement, ids } => {
            let consumer = ConsumerRef::Key(ConsumerKey(key.0));
            match settlement {
                Settlement::Ack => Command::Settle { consumer, ids },
                Settlement::Requeue { failed } => Command::Return { consumer, ids, failed },
                Settlement::Discard { failed: true } => Command::Discard { consumer, ids },
                Settlement::Discard { failed: false } => Command::Modify(Box::new(Modify {
                    consumer,
                    ids,
                    failed: false,
                    undeliverable_here: true,
                    deliver_at_ms: None,
                    annotations: Vec::new(),
                })),
            }
        }
        QueueRequest::Cancel { tag } => {
            Command::Cancel { consumer: ConsumerRef::Id(ConsumerId { session: from, tag }) }
        }
        QueueRequest::Remove { tag } => {
            Command::Remove { consumer: ConsumerRef::Id(ConsumerId { session: from, tag }) }
        }
        QueueRequest::Credit { key, credit, delivery_count, drain } => {
            Command::Credit { consumer: ConsumerKey(key.0).into(), credit, delivery_count, drain }
        }
        QueueRequest::Modify { key, ids, modification } => Command::Modify(Box::new(Modify {
            consumer: ConsumerKey(key.0).into(),
            ids,
            failed: modification.failed,
            undeliverable_here: modification.undeliverable_here,
            deliver_at_ms: modification.deliver_at_ms.map(warren_cluster::clock::from_wall),
            annotations: modification.annotations,
        })),
        QueueRequest::Purge => Command::Purge,
        QueueRequest::PurgeOnce { id } => Command::PurgeOnce { id },
        QueueRequest::Sent { .. }
        | QueueRequest::Withhold { .. }
        | QueueRequest::Probe
        | QueueRequest::Stream(_)
        | QueueRequest::Delete(_)
        | QueueRequest::CancelScheduled { .. }
        | QueueRequest::Pause(_) => Command::Continue,
        QueueRequest::SessionGone { session } => Command::SessionDown { session, loss: SessionLoss::Gone },
    }
}

/// The leader to turn to, and whether this node is only busy.
pub(crate) fn refusal(why: Refusal) -> (Option<NodeId>, bool) {
    match why {
        Refusal::NotLeader(leader) => (leader, false),
        Refusal::Busy => (None, true),
        Refusal::Stopped => (None, false),
    }
}

/// Tells a session that its request was not taken.
pub fn refuse(
    queue_transport: &QueueTransport,
    me: NodeId,
    term: u64,
    to: ToQueue,
    leader: Option<NodeId>,
    busy: bool,
) {
    let mut correlations = Vec::new();
    let mut lowest: Option<u64> = None;
    let mut misdirected = false;
    for item in &to.items {
        match item {
            QueueItem::Publishes { first_seq, .. } => lowest = Some(lowest.unwrap_or(*first_seq).min(*first_seq)),
            QueueItem::Command { correlation, .. } | QueueItem::Stat { correlation, .. } => {
                correlations.push(*correlation)
            }
            // Its consumer takes no deliveries until a leader has replied.
            QueueItem::Redeliver { .. } => misdirected = !Defect::FormerLeader.is_injected(),
            // This needs no refusal, because the session's node repeats it in answer to the queue's next ping.
            QueueItem::Ended => {}
        }
    }

    if !correlations.is_empty() || lowest.is_some() || misdirected {
        let event = not_leader(leader, correlations, lowest, busy);
        queue_transport.to_session(ToSession { session: to.from, group: to.group, leader: me, term, event });
    }
}
