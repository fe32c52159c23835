//! Translates the requests of sessions for the machine, and its replies back.

use std::sync::Arc;

use bytes::Bytes;
use warren_cluster::clock::now_ms;
use warren_proto::ids::{Reference, SessionRef};
use warren_queues::classic::{Attach, ConsumerTimeout, Response};
use warren_queues::{ConsumerId, ConsumerKey, ConsumerMeta, Origin};

use super::queue::{ClassicQueue, Phase, State};
use super::stats::{counts, stats};
use crate::queue_rpc::protocol::{Continuity, QueueEvent, QueueItem, QueueReply, QueueRequest, Settlement, ToQueue};

impl ClassicQueue {
    /// Carries out a request item by item, or returns it if the queue has stopped or the request is out of order.
    pub(super) fn accept(self: &Arc<Self>, to: ToQueue) -> Result<(), ToQueue> {
        let state = &mut *self.state.lock();
        if state.phase >= Phase::Deleted || state.phase == Phase::Frozen || state.awaits_keys() {
            return Err(to);
        }
        // Check the seal under the queue's lock, so that no publish is accepted after a conditional deletion has
        // counted the messages.
        if to.publishes_or_subscribes() && self.cx.metadata.is_queue_sealed(to.group) {
            return Err(to);
        }

        let now_ms = now_ms();
        let session = to.from;
        if !state.sequencer.admit(&to, now_ms) {
            return Err(to);
        }

        // Do overdue work such as expiry first, because the timer may be late.
        state.advance(now_ms);
        for item in to.items {
            match item {
                QueueItem::Publishes { first_seq, messages, may_repeat, needs_sync } => {
                    self.publish(state, now_ms, Origin { session, seq: first_seq }, &messages, may_repeat, needs_sync);
                }
                QueueItem::Command { correlation, request: request @ QueueRequest::Credit { key, drain, .. } } => {
                    // Send the deliveries that the new credit allows first, because the reply reports the state after
                    // them.
                    execute(state, now_ms, session, request);
                    self.follow_up(state, now_ms);
                    let credit = state.machine.finish_grant(ConsumerKey(key.0), drain);
                    let reply = credit.map_or(QueueReply::NotFound, QueueReply::Credited);
                    self.send(session, QueueEvent::Replied { correlation, reply });
                }
                QueueItem::Command { correlation, request: QueueRequest::Withhold { key, from_msg_id, serial } } => {
                    let next = state.machine.withhold(ConsumerKey(key.0), from_msg_id, serial, &mut state.events);
                    self.send(session, QueueEvent::Replied { correlation, reply: QueueReply::withheld(next) });
                }
                QueueItem::Command { correlation, request } => {
                    let response = execute(state, now_ms, session, request);
                    self.reply(state, session, correlation, response);
                }
                QueueItem::Stat { correlation, renew: true } if state.phase == Phase::Retired => {
                    self.reply(state, session, correlation, Response::NotFound);
                }
                QueueItem::Stat { correlation, renew } => {
                    let evictions = self.cx.queue_transport.evictions();
                    let mut stats =
                        if renew { counts(state, evictions) } else { stats(state, self.is_durable(), evictions) };
                    if renew {
                        state.machine.renew(now_ms);
                    } else {
                        (stats.in_memory, stats.memory_bytes) = self.cx.store.in_memory(self.record.group);
                        stats.continuity = Some(Continuity::here(
                            state.purges.latest(),
                            state.machine.drops(),
                            self.cx.sessions.incarnation(),
                        ));
                    }
                    let event = QueueEvent::Stats { correlation, stats: Box::new(stats) };
                    if renew { self.send(session, event) } else { self.send_behind_journal(session, event) }
                }
                QueueItem::Redeliver { tag, from_msg_id } => {
                    self.redeliver(&state.machine, ConsumerId { session, tag }, from_msg_id);
                }
                QueueItem::Ended => state.machine.session_down(now_ms, session, &mut state.events),
            }
            self.follow_up(state, now_ms);
        }
        Ok(())
    }

    fn reply(self: &Arc<Self>, state: &mut State, session: SessionRef, correlation: u64, response: Response) {
        let reply = match response {
            Response::Purged { count: count @ 1.. } if self.is_durable() => {
                // Reply only once the removal is on disk, so that a crash cannot bring purged messages back.
                self.store_departures(state);
                let queue = Arc::clone(self);
                let reply = QueueReply::Purged { count };
                let send = move || queue.send(session, QueueEvent::Replied { correlation, reply });
                return self.cx.store.after_removals(send);
            }
            Response::Purged { count } => QueueReply::Purged { count },
            Response::Attached { key, .. } => QueueReply::Attached { key: Reference(key.0) },
            Response::Got { key, message, ready } => {
                QueueReply::Got { key: Reference(key.0), message: self.bodies().delivery(message), ready }
            }
            Response::Empty => QueueReply::Empty,
            Response::NotFound => QueueReply::NotFound,
            Response::ExclusiveUse => QueueReply::ExclusiveUse,
            Response::Registered { blocked, .. } => QueueReply::Registered { reject: blocked },
            Response::SingleActive => QueueReply::SingleActive,
            Response::Ok | Response::Cancelled { .. } | Response::Retried { .. } => QueueReply::Done,
            Response::Unsupported
            | Response::AlreadyApplied
            | Response::IdInUse
            | Response::OutOfSequence { .. }
            | Response::UnknownEnqueuer => QueueReply::Unsupported,
        };

        if matches!(reply, QueueReply::Got { .. } | QueueReply::Empty) {
            return self.send_behind_dead_letters(state, session, QueueEvent::Replied { correlation, reply });
        }
        self.send(session, QueueEvent::Replied { correlation, reply });
    }
}

/// Applies one command to the machine.
fn execute(state: &mut State, now_ms: u64, session: SessionRef, request: QueueRequest) -> Response {
    let State { machine, events, purges, phase, .. } = state;
    match request {
        QueueRequest::Attach { .. } | QueueRequest::Dequeue { .. } | QueueRequest::Probe
            if *phase == Phase::Retired =>
        {
            Response::NotFound
        }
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
        } => {
            let meta = ConsumerMeta { ack: !no_ack, args: arguments, username: Bytes::from(user) };
            let attach = Attach { consumer: ConsumerId { session, tag }, exclusive, prefetch, priority, meta };
            let response = machine.attach(
                now_ms,
                &attach,
                ConsumerTimeout { own_ms: timeout_ms, default_ms: default_timeout_ms },
                events,
            );
            if credited && let Response::Attached { key, .. } = response {
                machine.grant(key, 0, 0);
            }
            response
        }
        QueueRequest::Dequeue { tag, default_timeout_ms } => {
            let timeout = ConsumerTimeout { own_ms: None, default_ms: default_timeout_ms };
            machine.dequeue(now_ms, &ConsumerId { session, tag }, false, timeout, events)
        }
        QueueRequest::Settle { key, settlement, ids } => {
            let consumer = ConsumerKey(key.0).into();
            match settlement {
                Settlement::Ack => machine.acknowledge(&consumer, &ids, events),
                Settlement::Requeue { failed } => machine.requeue(&consumer, &ids, failed, events),
                Settlement::Discard { failed } => machine.reject(&consumer, &ids, failed, events),
            }
            Response::Ok
        }
        QueueRequest::Sent { key, count } => {
            machine.sent(&ConsumerKey(key.0).into(), count);
            Response::Ok
        }
        QueueRequest::Postpone { key, by_ms } => {
            machine.postpone(now_ms, ConsumerKey(key.0), by_ms);
            Response::Ok
        }
        QueueRequest::Cancel { tag } => machine.cancel(now_ms, &ConsumerId { session, tag }.into(), events),
        QueueRequest::Remove { tag } => machine.remove(now_ms, &ConsumerId { session, tag }.into(), events),
        QueueRequest::Credit { key, credit, delivery_count, .. } => {
            machine.grant(ConsumerKey(key.0), credit, delivery_count);
            Response::Ok
        }
        QueueRequest::Modify { key, ids, modification } => {
            let consumer = ConsumerKey(key.0).into();
            let failed = modification.failed;
            if modification.undeliverable_here {
                machine.reject(&consumer, &ids, failed, events);
            } else {
                machine.requeue(&consumer, &ids, failed, events);
            }
            Response::Ok
        }
        QueueRequest::PurgeOnce { id } => {
            let count = purges.get(id).unwrap_or_else(|| {
                let count = machine.purge();
                purges.record(id, count, now_ms);
                count
            });
            Response::Purged { count }
        }
        QueueRequest::SessionGone { session } => {
            machine.session_down(now_ms, session, events);
            Response::Ok
        }
        QueueRequest::Register => machine.register(session, events),
        QueueRequest::Probe => Response::Ok,
        QueueRequest::Pause(epoch) => {
            machine.set_pause(epoch);
            Response::Ok
        }
        // Deleting by position is only for this node's cursors. Positions may be reused after a restart, so a request
        // could name the wrong messages.
        QueueRequest::Delete(_) => Response::Unsupported,
        QueueRequest::Stream(_)
        | QueueRequest::CancelScheduled { .. }
        | QueueRequest::Claim { .. }
        | QueueRequest::Commit(_) => Response::Unsupported,
        // `accept` handles it, because the machine has no response for it.
        QueueRequest::Withhold { .. } => Response::Unsupported,
    }
}
