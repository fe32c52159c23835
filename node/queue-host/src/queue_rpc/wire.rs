//! [`protocol`](super::protocol) as protobuf, for queues and sessions on different nodes.

use std::sync::Arc;

use bytes::Bytes;
use warren_proto::ids::{GroupId, NodeId, Reference, SessionRef};
use warren_proto::peer::{self, QueueDrops};
use warren_queues::{CreditState, Drops, MsgIds, PauseEpoch, Run};

use super::protocol::{
    Attributes, Body, CommitRequest, CommitResult, ConsumerStats, ConsumerStatus, Continuity, Delivery, EnqueueOutcome,
    Modification, Position, QueueEvent, QueueItem, QueueReply, QueueRequest, QueueStats, QueuedMessage,
    SettledDeliveries, Settlement, ToQueue, ToSession,
};

/// A message of a peer that this binary does not understand. It is dropped and logged; the sender's resend rules apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a peer's message lacks or has an unknown {0}")]
pub struct WireError(&'static str);

fn session_id(s: SessionRef) -> peer::SessionId {
    peer::SessionId { node: s.node.0, incarnation: s.incarnation, id: s.id }
}

fn session_ref(s: Option<peer::SessionId>) -> Result<SessionRef, WireError> {
    let s = s.ok_or(WireError("session"))?;
    Ok(SessionRef { node: NodeId(s.node), incarnation: s.incarnation, id: s.id })
}

fn node(id: u64) -> Option<NodeId> {
    (id != 0).then_some(NodeId(id))
}

/// Encodes what a session asks.
pub fn encode_to_queue(to: ToQueue) -> peer::ToQueue {
    use peer::queue_item::Kind;
    let items = to
        .items
        .into_iter()
        .map(|item| {
            let kind = match item {
                QueueItem::Publishes { first_seq, messages, may_repeat, needs_sync } => {
                    Kind::Publishes(peer::Publishes {
                        first_seq,
                        may_repeat,
                        defers_sync: !needs_sync,
                        messages: messages.into_iter().map(encode_publish).collect(),
                    })
                }
                QueueItem::Command { correlation, request } => {
                    Kind::Command(peer::Command { correlation, request: Some(encode_request(request)) })
                }
                QueueItem::Stat { correlation, renew: true } => Kind::Renew(peer::Stat { correlation }),
                QueueItem::Stat { correlation, renew: false } => Kind::Stat(peer::Stat { correlation }),
                QueueItem::Redeliver { tag, from_msg_id } => Kind::Redeliver(peer::Redeliver { tag, from_msg_id }),
                QueueItem::Ended => Kind::Ended(peer::Ended {}),
            };
            peer::QueueItem { kind: Some(kind) }
        })
        .collect();
    let position =
        to.position.map(|Position { session, number, chained }| peer::RequestPosition { session, number, chained });
    peer::ToQueue {
        group: to.group.0,
        from: Some(session_id(to.from)),
        items,
        position,
        from_outbox: to.is_from_outbox,
    }
}

fn encode_publish(message: QueuedMessage) -> peer::Publish {
    let QueuedMessage { head, body, attributes: Attributes { delivery_count, priority, ttl_ms } } = message;
    peer::Publish { head, body, delivery_count, priority: priority.map(u32::from), ttl_ms }
}

fn decode_publish(p: peer::Publish) -> QueuedMessage {
    let priority = p.priority.map(|priority| u8::try_from(priority).unwrap_or(u8::MAX));
    let attributes = Attributes { delivery_count: p.delivery_count, priority, ttl_ms: p.ttl_ms };
    QueuedMessage { head: p.head, body: p.body, attributes }
}

fn encode_runs(ids: &MsgIds) -> Vec<u64> {
    ids.runs().iter().flat_map(|run| [run.start, run.count]).collect()
}

fn decode_runs(runs: &[u64]) -> MsgIds {
    let mut ids = MsgIds::new();
    for &[start, count] in runs.as_chunks().0 {
        ids.push_run(Run { start, count });
    }
    ids
}

/// Decodes what a session of another node asks.
pub fn decode_to_queue(to: peer::ToQueue) -> Result<ToQueue, WireError> {
    use peer::queue_item::Kind;
    let mut items = Vec::with_capacity(to.items.len());
    for item in to.items {
        items.push(match item.kind.ok_or(WireError("queue item"))? {
            Kind::Publishes(p) => QueueItem::Publishes {
                first_seq: p.first_seq,
                may_repeat: p.may_repeat,
                needs_sync: !p.defers_sync,
                messages: p.messages.into_iter().map(decode_publish).collect(),
            },
            Kind::Command(c) => QueueItem::Command {
                correlation: c.correlation,
                request: decode_request(c.request.ok_or(WireError("request"))?)?,
            },
            Kind::Stat(s) => QueueItem::Stat { correlation: s.correlation, renew: false },
            Kind::Renew(s) => QueueItem::Stat { correlation: s.correlation, renew: true },
            Kind::Redeliver(r) => QueueItem::Redeliver { tag: r.tag, from_msg_id: r.from_msg_id },
            Kind::Ended(_) => QueueItem::Ended,
        });
    }
    let position =
        to.position.map(|peer::RequestPosition { session, number, chained }| Position { session, number, chained });
    Ok(ToQueue {
        group: GroupId(to.group),
        from: session_ref(to.from)?,
        items,
        position,
        is_from_outbox: to.from_outbox,
    })
}

/// Encodes what a queue says. Bodies must have been loaded; one that is gone travels as empty.
pub fn encode_to_session(to: ToSession) -> peer::ToSession {
    use peer::to_session::Kind;
    let kind = match to.event {
        QueueEvent::Enqueued { first_seq, last_seq, outcome } => {
            let outcome = match outcome {
                EnqueueOutcome::Enqueued => peer::EnqueueOutcome::Enqueued,
                EnqueueOutcome::OutOfSequence => peer::EnqueueOutcome::OutOfSequence,
                EnqueueOutcome::UnknownEnqueuer => peer::EnqueueOutcome::UnknownEnqueuer,
                EnqueueOutcome::Rejected => peer::EnqueueOutcome::Rejected,
                EnqueueOutcome::Unsupported => peer::EnqueueOutcome::Unsupported,
            };
            Kind::Enqueued(peer::Enqueued { first_seq, last_seq, outcome: outcome.into() })
        }
        QueueEvent::Replied { correlation, reply } => {
            Kind::Replied(peer::Replied { correlation, reply: Some(encode_reply(reply)) })
        }
        QueueEvent::Deliver { tag, key, messages, again } => Kind::Deliver(peer::Deliver {
            tag,
            key: key.0,
            again,
            messages: messages.into_iter().map(encode_delivery).collect(),
        }),
        QueueEvent::LeaderChanged => Kind::LeaderChanged(peer::LeaderChanged {}),
        QueueEvent::Status { reject } => Kind::Status(peer::Status { reject }),
        QueueEvent::Released { tag, key, ids, dequeue } => {
            Kind::Released(peer::Released { tag, key: key.0, runs: encode_runs(&ids), dequeue })
        }
        QueueEvent::NotLeader { leader, correlations, first_seq, busy } => Kind::NotLeader(peer::NotLeader {
            leader: leader.map_or(0, |n| n.0),
            correlations,
            first_seq: first_seq.unwrap_or(0),
            busy,
            no_room: false,
        }),
        // A node before 0.11.0 sees a busy leader, and tries again.
        QueueEvent::NoRoom { first_seq } => Kind::NotLeader(peer::NotLeader {
            first_seq: first_seq.unwrap_or(0),
            busy: true,
            no_room: true,
            ..Default::default()
        }),
        QueueEvent::ActivityChanged { tag } => Kind::ActivityChanged(tag),
        QueueEvent::Ping => Kind::Ping(peer::Ping {}),
        QueueEvent::Eol => Kind::Eol(peer::Eol {}),
        QueueEvent::Stats { correlation, stats } => Kind::Stats(encode_stats(correlation, *stats)),
    };
    peer::ToSession {
        session: Some(session_id(to.session)),
        group: to.group.0,
        leader: to.leader.0,
        term: to.term,
        kind: Some(kind),
    }
}

fn container(body: Body) -> Bytes {
    match body {
        Body::Here(bytes) => bytes,
        Body::InLog(..) | Body::InStore(..) | Body::Gone | Body::Unreadable => Bytes::new(),
    }
}

fn body(container: Bytes) -> Body {
    if container.is_empty() { Body::Gone } else { Body::Here(container) }
}

/// Decodes what a queue of another node says.
pub fn decode_to_session(to: peer::ToSession) -> Result<ToSession, WireError> {
    use peer::to_session::Kind;
    let event = match to.kind.ok_or(WireError("session event"))? {
        Kind::Enqueued(e) => QueueEvent::Enqueued {
            first_seq: e.first_seq,
            last_seq: e.last_seq,
            outcome: match e.outcome() {
                peer::EnqueueOutcome::Enqueued if e.outcome != 0 => return Err(WireError("enqueue outcome")),
                peer::EnqueueOutcome::Enqueued => EnqueueOutcome::Enqueued,
                peer::EnqueueOutcome::OutOfSequence => EnqueueOutcome::OutOfSequence,
                peer::EnqueueOutcome::UnknownEnqueuer => EnqueueOutcome::UnknownEnqueuer,
                peer::EnqueueOutcome::Rejected => EnqueueOutcome::Rejected,
                peer::EnqueueOutcome::Unsupported => EnqueueOutcome::Unsupported,
            },
        },
        Kind::Replied(r) => {
            QueueEvent::Replied { correlation: r.correlation, reply: decode_reply(r.reply.ok_or(WireError("reply"))?)? }
        }
        Kind::Deliver(d) => QueueEvent::Deliver {
            tag: d.tag,
            key: Reference(d.key),
            again: d.again,
            messages: d.messages.into_iter().map(decode_delivery).collect(),
        },
        Kind::LeaderChanged(_) => QueueEvent::LeaderChanged,
        Kind::Status(s) => QueueEvent::Status { reject: s.reject },
        Kind::Released(r) => {
            QueueEvent::Released { tag: r.tag, key: Reference(r.key), ids: decode_runs(&r.runs), dequeue: r.dequeue }
        }
        Kind::NotLeader(n) if n.no_room => QueueEvent::NoRoom { first_seq: (n.first_seq != 0).then_some(n.first_seq) },
        Kind::NotLeader(n) => QueueEvent::NotLeader {
            leader: node(n.leader),
            correlations: n.correlations,
            first_seq: (n.first_seq != 0).then_some(n.first_seq),
            busy: n.busy,
        },
        Kind::ActivityChanged(tag) => QueueEvent::ActivityChanged { tag },
        Kind::Ping(_) => QueueEvent::Ping,
        Kind::Eol(_) => QueueEvent::Eol,
        Kind::Stats(s) => QueueEvent::Stats { correlation: s.correlation, stats: Box::new(decode_stats(s)?) },
    };
    Ok(ToSession {
        session: session_ref(to.session)?,
        group: GroupId(to.group),
        leader: NodeId(to.leader),
        term: to.term,
        event,
    })
}

fn encode_stats(correlation: u64, stats: QueueStats) -> peer::Stats {
    peer::Stats {
        correlation,
        ready: stats.ready,
        unacknowledged: stats.unacknowledged,
        ready_bytes: stats.ready_bytes,
        unacknowledged_bytes: stats.unacknowledged_bytes,
        consumers: stats.consumer_count(),
        publishers: stats.publishers,
        dead: stats.dead,
        dead_bytes: stats.dead_bytes,
        results: stats.results,
        result_bytes: stats.result_bytes,
        delayed: stats.delayed,
        delayed_bytes: stats.delayed_bytes,
        returned: stats.returned,
        by_priority: stats.by_priority.iter().flat_map(|(priority, n)| [u64::from(*priority), *n]).collect(),
        next_delayed_at: stats.delayed_until.map(|(next, _)| next),
        last_delayed_at: stats.delayed_until.map(|(_, last)| last),
        delivery_limit: stats.delivery_limit,
        transient: stats.transient,
        transient_bytes: stats.transient_bytes,
        in_memory: stats.in_memory,
        memory_bytes: stats.memory_bytes,
        scheduled: stats.gates.scheduled,
        groups: stats.gates.groups,
        blocked: stats.gates.blocked,
        deduplication_keys: stats.gates.keys,
        duplicates: stats.gates.duplicates,
        evicted_keys: stats.gates.evictions,
        purge: stats.continuity.and_then(|ids| ids.purge),
        process: stats.continuity.map(|ids| ids.process),
        boot: stats.continuity.and_then(|ids| ids.boot),
        drops: stats.continuity.map(|ids| encode_drops(ids.drops)),
        consumer_infos: stats
            .consumers
            .into_iter()
            .map(|c| peer::ConsumerInfo {
                tag: c.tag,
                session: Some(session_id(c.session)),
                ack_required: c.ack_required,
                prefetch: c.prefetch,
                active: matches!(c.status, ConsumerStatus::Up | ConsumerStatus::SingleActive),
                priority: c.priority,
                user: c.user,
                status: encode_status(c.status).into(),
                exclusive: c.exclusive,
            })
            .collect(),
    }
}

fn encode_drops(Drops { evicted, expired, length_raises, ttl_raises }: Drops) -> QueueDrops {
    QueueDrops { evicted, expired, length_raises, ttl_raises }
}

fn decode_drops(QueueDrops { evicted, expired, length_raises, ttl_raises }: QueueDrops) -> Drops {
    Drops { evicted, expired, length_raises, ttl_raises }
}

fn decode_stats(s: peer::Stats) -> Result<QueueStats, WireError> {
    Ok(QueueStats {
        ready: s.ready,
        unacknowledged: s.unacknowledged,
        ready_bytes: s.ready_bytes,
        unacknowledged_bytes: s.unacknowledged_bytes,
        publishers: s.publishers,
        publisher_sessions: Vec::new(),
        oldest: None,
        longest_waiting: Vec::new(),
        unlisted_consumers: s.consumers.saturating_sub(s.consumer_infos.len() as u64),
        dead: s.dead,
        dead_bytes: s.dead_bytes,
        results: s.results,
        result_bytes: s.result_bytes,
        delayed: s.delayed,
        delayed_bytes: s.delayed_bytes,
        returned: s.returned,
        by_priority: s
            .by_priority
            .as_chunks()
            .0
            .iter()
            .map(|&[priority, count]| (u8::try_from(priority).unwrap_or(u8::MAX), count))
            .collect(),
        delayed_until: s.next_delayed_at.zip(s.last_delayed_at),
        delivery_limit: s.delivery_limit,
        transient: s.transient,
        transient_bytes: s.transient_bytes,
        delayed_retry: None,
        in_memory: s.in_memory,
        memory_bytes: s.memory_bytes,
        continuity: s.process.map(|process| Continuity {
            purge: s.purge,
            process,
            boot: s.boot,
            drops: decode_drops(s.drops.unwrap_or_default()),
        }),
        gates: warren_queues::quorum::GateCounts {
            scheduled: s.scheduled,
            groups: s.groups,
            blocked: s.blocked,
            keys: s.deduplication_keys,
            duplicates: s.duplicates,
            evictions: s.evicted_keys,
        },
        consumers: s
            .consumer_infos
            .into_iter()
            .map(|c| {
                let status = decode_status(&c);
                Ok(ConsumerStats {
                    unacknowledged: None,
                    oldest_delivery: None,
                    arguments: Bytes::new(),
                    exclusive: c.exclusive,
                    tag: c.tag,
                    session: session_ref(c.session)?,
                    ack_required: c.ack_required,
                    prefetch: c.prefetch,
                    status,
                    priority: c.priority,
                    user: c.user,
                })
            })
            .collect::<Result<_, WireError>>()?,
    })
}

fn encode_status(status: ConsumerStatus) -> peer::ConsumerStatus {
    match status {
        ConsumerStatus::Up => peer::ConsumerStatus::Up,
        ConsumerStatus::SingleActive => peer::ConsumerStatus::SingleActive,
        ConsumerStatus::Waiting => peer::ConsumerStatus::Waiting,
        ConsumerStatus::Suspected => peer::ConsumerStatus::Suspected,
        ConsumerStatus::TimedOut => peer::ConsumerStatus::TimedOut,
    }
}

fn decode_status(c: &peer::ConsumerInfo) -> ConsumerStatus {
    match c.status() {
        peer::ConsumerStatus::Up => ConsumerStatus::Up,
        peer::ConsumerStatus::SingleActive => ConsumerStatus::SingleActive,
        peer::ConsumerStatus::Waiting => ConsumerStatus::Waiting,
        peer::ConsumerStatus::Suspected => ConsumerStatus::Suspected,
        peer::ConsumerStatus::TimedOut => ConsumerStatus::TimedOut,
    }
}

fn encode_delivery(m: Delivery) -> peer::Delivery {
    peer::Delivery {
        msg_id: m.msg_id,
        acquired_count: m.acquired_count,
        delivery_count: m.delivery_count,
        container: container(m.body),
    }
}

fn decode_delivery(m: peer::Delivery) -> Delivery {
    Delivery {
        msg_id: m.msg_id,
        acquired_count: m.acquired_count,
        delivery_count: m.delivery_count,
        body: body(m.container),
    }
}

fn encode_request(request: QueueRequest) -> peer::command::Request {
    use peer::command::Request as Wire;
    match request {
        QueueRequest::Attach {
            tag,
            no_ack,
            exclusive,
            credited,
            prefetch,
            priority,
            arguments,
            user,
            timeout_ms,
            default_timeout_ms,
        } => (if credited { Wire::AttachCredited } else { Wire::Attach })(peer::Attach {
            tag,
            no_ack,
            exclusive,
            prefetch,
            priority,
            arguments,
            user,
            timeout_ms,
            default_timeout_ms,
        }),
        QueueRequest::Dequeue { tag, default_timeout_ms } => Wire::Dequeue(peer::Dequeue { tag, default_timeout_ms }),
        QueueRequest::Register => Wire::Register(peer::Register {}),
        QueueRequest::Settle { key, settlement, ids } => Wire::Settle(encode_settle(key, settlement, &ids)),
        QueueRequest::Commit(commit) => Wire::Commit(encode_commit(&commit)),
        QueueRequest::Sent { key, count } => Wire::Sent(peer::Sent { key: key.0, count }),
        QueueRequest::Withhold { key, from_msg_id, serial } => {
            Wire::Withhold(peer::Withhold { key: key.0, from_msg_id, serial })
        }
        QueueRequest::Postpone { key, by_ms } => Wire::Postpone(peer::Postpone { key: key.0, by_ms }),
        QueueRequest::Cancel { tag } => Wire::Cancel(peer::Cancel { tag }),
        QueueRequest::Remove { tag } => Wire::Remove(peer::Cancel { tag }),
        QueueRequest::Credit { key, credit, delivery_count, drain } => {
            Wire::Credit(peer::Credit { key: key.0, credit, delivery_count, drain })
        }
        QueueRequest::Modify { key, ids, modification } => Wire::Modify(peer::Modify {
            key: key.0,
            runs: encode_runs(&ids),
            failed: modification.failed,
            undeliverable_here: modification.undeliverable_here,
            deliver_at_ms: modification.deliver_at_ms,
            annotations: modification.annotations.into_iter().flat_map(<[Bytes; 2]>::from).collect(),
        }),
        QueueRequest::Claim { tag, serial, tokens } => Wire::ClaimDeferred(peer::ClaimDeferred {
            tag,
            serial,
            tokens: Bytes::copy_from_slice(tokens.as_flattened()),
        }),
        QueueRequest::PurgeOnce { id } => Wire::PurgeOnce(peer::PurgeOnce { id }),
        QueueRequest::Delete(selection) => {
            Wire::DeleteMessages(peer::DeleteMessages { references: selection.ids().to_vec() })
        }
        QueueRequest::Pause(epoch) => Wire::PauseEpoch(epoch.0),
        QueueRequest::CancelScheduled { id, call } => {
            Wire::CancelScheduled(peer::CancelScheduled { id: Bytes::copy_from_slice(&id), call })
        }
        QueueRequest::Probe => Wire::Probe(peer::Probe {}),
        QueueRequest::Stream(operation) => {
            Wire::Stream(peer::StreamCommand { operation: Some(*operation), ..Default::default() })
        }
        QueueRequest::SessionGone { session } => {
            Wire::SessionGone(peer::SessionGone { session: Some(session_id(session)) })
        }
    }
}

fn decode_request(request: peer::command::Request) -> Result<QueueRequest, WireError> {
    use peer::command::Request as Wire;
    let credited = matches!(request, Wire::AttachCredited(_));
    Ok(match request {
        Wire::Attach(a) | Wire::AttachCredited(a) => QueueRequest::Attach {
            credited,
            tag: a.tag,
            no_ack: a.no_ack,
            exclusive: a.exclusive,
            prefetch: a.prefetch,
            priority: a.priority,
            arguments: a.arguments,
            user: a.user,
            timeout_ms: a.timeout_ms,
            default_timeout_ms: a.default_timeout_ms,
        },
        Wire::Dequeue(d) => QueueRequest::Dequeue { tag: d.tag, default_timeout_ms: d.default_timeout_ms },
        Wire::Register(_) => QueueRequest::Register,
        // No release has sent these to another node.
        Wire::DlxAttach(_) | Wire::DlxSettle(_) => return Err(WireError("request")),
        Wire::Settle(s) => {
            let SettledDeliveries { key, settlement, ids } = decode_settle(&s)?;
            QueueRequest::Settle { key, settlement, ids }
        }
        Wire::Commit(commit) => QueueRequest::Commit(Arc::new(decode_commit(commit)?)),
        Wire::Sent(s) => QueueRequest::Sent { key: Reference(s.key), count: s.count },
        Wire::Withhold(peer::Withhold { key, from_msg_id, serial }) => {
            QueueRequest::Withhold { key: Reference(key), from_msg_id, serial }
        }
        Wire::Postpone(p) => QueueRequest::Postpone { key: Reference(p.key), by_ms: p.by_ms },
        Wire::Cancel(c) => QueueRequest::Cancel { tag: c.tag },
        Wire::Remove(c) => QueueRequest::Remove { tag: c.tag },
        Wire::Credit(peer::Credit { key, credit, delivery_count, drain }) => {
            QueueRequest::Credit { key: Reference(key), credit, delivery_count, drain }
        }
        Wire::Modify(peer::Modify { key, runs, failed, undeliverable_here, deliver_at_ms, annotations }) => {
            let annotations =
                annotations.as_chunks().0.iter().map(|[key, value]| (key.clone(), value.clone())).collect();
            let modification = Box::new(Modification { failed, undeliverable_here, deliver_at_ms, annotations });
            QueueRequest::Modify { key: Reference(key), ids: decode_runs(&runs), modification }
        }
        Wire::ClaimDeferred(peer::ClaimDeferred { tag, serial, tokens }) => {
            let tokens =
                tokens.chunks(16).map(|token| <[u8; 16]>::try_from(token).map_err(|_| WireError("deferral token")));
            QueueRequest::Claim { tag, serial, tokens: tokens.collect::<Result<_, _>>()? }
        }
        Wire::PurgeOnce(p) => QueueRequest::PurgeOnce { id: p.id },
        Wire::DeleteMessages(d) => QueueRequest::Delete(d.references.into_iter().collect()),
        Wire::PauseEpoch(epoch) => QueueRequest::Pause(PauseEpoch(epoch)),
        Wire::CancelScheduled(c) => QueueRequest::CancelScheduled {
            id: c.id[..].try_into().map_err(|_| WireError("schedule id"))?,
            call: c.call,
        },
        Wire::Probe(_) => QueueRequest::Probe,
        Wire::Stream(s) => QueueRequest::Stream(Box::new(s.operation.ok_or(WireError("stream operation"))?)),
        Wire::SessionGone(g) => QueueRequest::SessionGone { session: session_ref(g.session)? },
    })
}

fn encode_settle(key: Reference, settlement: Settlement, ids: &MsgIds) -> peer::Settle {
    let settlement = match settlement {
        Settlement::Ack => peer::Settlement::Ack,
        Settlement::Requeue { failed: false } => peer::Settlement::Requeue,
        Settlement::Requeue { failed: true } => peer::Settlement::RequeueFailed,
        Settlement::Discard { failed: false } => peer::Settlement::Discard,
        Settlement::Discard { failed: true } => peer::Settlement::DiscardFailed,
    };
    peer::Settle { key: key.0, settlement: settlement.into(), runs: encode_runs(ids) }
}

fn decode_settle(s: &peer::Settle) -> Result<SettledDeliveries, WireError> {
    let settlement = match peer::Settlement::try_from(s.settlement).map_err(|_| WireError("settlement"))? {
        peer::Settlement::Ack => Settlement::Ack,
        peer::Settlement::Requeue => Settlement::Requeue { failed: false },
        peer::Settlement::RequeueFailed => Settlement::Requeue { failed: true },
        peer::Settlement::Discard => Settlement::Discard { failed: false },
        peer::Settlement::DiscardFailed => Settlement::Discard { failed: true },
    };
    Ok(SettledDeliveries { key: Reference(s.key), settlement, ids: decode_runs(&s.runs) })
}

fn encode_commit(commit: &CommitRequest) -> peer::AtomicCommit {
    let results = commit.results.iter().map(|result| peer::CommitResult {
        targets: result.targets.iter().map(|target| target.0).collect(),
        head: result.head.clone(),
        body: result.body.clone(),
    });
    let settlements = commit.settlements.iter().map(|s| encode_settle(s.key, s.settlement, &s.ids));
    peer::AtomicCommit { number: commit.number, results: results.collect(), settlements: settlements.collect() }
}

fn decode_commit(commit: peer::AtomicCommit) -> Result<CommitRequest, WireError> {
    let settlements = commit.settlements.iter().map(decode_settle).collect::<Result<_, _>>()?;
    let results = commit.results.into_iter().map(|peer::CommitResult { targets, head, body }| CommitResult {
        targets: targets.into_iter().map(GroupId).collect(),
        head,
        body,
    });
    Ok(CommitRequest { number: commit.number, results: results.collect(), settlements })
}

fn encode_reply(reply: QueueReply) -> peer::replied::Reply {
    use peer::replied::Reply as Wire;
    match reply {
        QueueReply::Done => Wire::Done(peer::Done {}),
        QueueReply::Attached { key } => Wire::Attached(peer::Attached { key: key.0 }),
        QueueReply::Got { key, message, ready } => {
            Wire::Got(peer::Got { key: key.0, message: Some(encode_delivery(message)), ready })
        }
        QueueReply::Credited(CreditState { next_msg_id, delivery_count, credit, available, active }) => {
            Wire::Credited(peer::Credited { next_msg_id, delivery_count, credit, available, active })
        }
        QueueReply::Empty => Wire::Empty(peer::Empty {}),
        QueueReply::Purged { count } => Wire::Purged(peer::Purged { count }),
        QueueReply::NotFound => Wire::NotFound(peer::NotFound {}),
        QueueReply::Unsupported => Wire::Unsupported(peer::Unsupported {}),
        QueueReply::ExclusiveUse => Wire::ExclusiveUse(peer::ExclusiveUse {}),
        QueueReply::SingleActive => Wire::SingleActive(peer::SingleActive {}),
        QueueReply::Stream(reply) => Wire::Stream(*reply),
        QueueReply::Registered { reject } => Wire::Registered(peer::Registered { reject }),
    }
}

fn decode_reply(reply: peer::replied::Reply) -> Result<QueueReply, WireError> {
    use peer::replied::Reply as Wire;
    Ok(match reply {
        Wire::Done(_) => QueueReply::Done,
        Wire::Attached(a) => QueueReply::Attached { key: Reference(a.key) },
        Wire::Got(g) => QueueReply::Got {
            key: Reference(g.key),
            message: decode_delivery(g.message.ok_or(WireError("message"))?),
            ready: g.ready,
        },
        Wire::Credited(peer::Credited { next_msg_id, delivery_count, credit, available, active }) => {
            QueueReply::Credited(CreditState { next_msg_id, delivery_count, credit, available, active })
        }
        Wire::Empty(_) => QueueReply::Empty,
        Wire::Purged(p) => QueueReply::Purged { count: p.count },
        Wire::NotFound(_) => QueueReply::NotFound,
        Wire::Unsupported(_) => QueueReply::Unsupported,
        Wire::ExclusiveUse(_) => QueueReply::ExclusiveUse,
        Wire::SingleActive(_) => QueueReply::SingleActive,
        Wire::Stream(reply) => QueueReply::Stream(Box::new(reply)),
        Wire::Registered(r) => QueueReply::Registered { reject: r.reject },
    })
}
