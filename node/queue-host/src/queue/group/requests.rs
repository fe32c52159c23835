//! The log commands for requests of sessions, and the refusal of requests that cannot be appended.

use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{NodeId, SessionRef};
use warren_queues::quorum::{Attach, Command, Encoder, Mode, Modify};
use warren_queues::{ConsumerId, ConsumerKey, ConsumerMeta, ConsumerRef, SessionLoss};
use warren_raft::defect::Defect;
use warren_raft::machine::{GroupCx, Refusal};

use super::replica::Replica;
use crate::queue_rpc::protocol::{QueueEvent, QueueItem, QueueRequest, Settlement, ToQueue, ToSession};
use crate::queue_rpc::queue_transport::QueueTransport;

impl Replica {
    /// Whether `item` is an acknowledgement or a `Sent` report that will not cause another delivery.
    pub(super) fn is_idle_ack(&self, item: &QueueItem) -> bool {
        let QueueItem::Command { request, .. } = item else { return false };
        match request {
            QueueRequest::Settle { key, settlement: Settlement::Ack, .. } | QueueRequest::Sent { key, .. } => {
                !self.queue.has_more_for(ConsumerKey(key.0))
            }
            _ => false,
        }
    }

    pub(super) fn refuse(&self, to: ToQueue, why: Refusal, cx: &GroupCx<'_>) {
        let (leader, busy) = refusal(why);
        refuse(&self.context.queue_transport, self.context.me, cx.term, to, leader, busy);
    }
}

/// Adds a command to the batch, and returns its position there.
pub(super) fn append(command: &Command, out: &mut BatchBuilder) -> Option<u16> {
    match Encoder::for_group(out.effective()).encode(command, out) {
        Ok(position) => Some(position),
        Err(error) => {
            tracing::debug!(%error, "failed to append command");
            None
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
        QueueRequest::PurgeOnce { id } => Command::PurgeOnce { id },
        QueueRequest::Sent { .. }
        | QueueRequest::Withhold { .. }
        | QueueRequest::Postpone { .. }
        | QueueRequest::Probe
        | QueueRequest::Stream(_)
        | QueueRequest::Delete(_)
        | QueueRequest::Commit(_)
        | QueueRequest::CancelScheduled { .. }
        | QueueRequest::Claim { .. }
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
            // Refuse this explicitly, so that the session asks elsewhere. Its consumer takes no deliveries until a
            // leader has replied.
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
