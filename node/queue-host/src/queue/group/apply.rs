//! Applies log entries and replies to the sessions that wait for them.

use warren_proto::ids::{Reference, SessionRef};
use warren_queues::quorum::{Command, Decoder, Effect, Enqueue, MV4, MV5, MV6, Meta, Operation, Reply};
use warren_queues::{ConsumerRef, Origin};
use warren_raft::machine::{Applied, GroupCx, Role};

use super::delivery::Bodies;
use super::{Awaited, Awaits, QuorumMachine};
use crate::outbox::WorkerHandle;
use crate::queue::protocol::{EnqueueOutcome, QueueEvent, QueueReply};

impl QuorumMachine {
    pub(super) fn apply_entry(&mut self, entry: Applied, cx: &GroupCx<'_>) {
        // Every member applies the entry. Only the leader replies, and not while it replays its log.
        let must_reply = entry.live && cx.role == Role::Leader;

        // An entry of another term has replaced the one that was proposed at this index, and answers nobody.
        while self.awaited.front().is_some_and(|a| a.index < entry.index) {
            self.awaited.pop_front();
        }
        let awaited = self.awaited.pop_front_if(|a| a.index == entry.index && a.term == entry.term);
        let acks = awaited.as_ref().and_then(|a| a.acks);
        let depth = self.queue.depth();
        let mut awaited = awaited.map_or_else(Vec::new, |a| a.replies).into_iter().peekable();
        let mut bodies = Bodies::new(cx, Some((entry.index, &entry.batch)));
        let mut confirms = Confirms::default();
        let before = self.queue.gate_counts();

        if [MV4, MV6].into_iter().any(|version| self.version < version && entry.version >= version) {
            // The features or the options could not be set until now.
            self.configure_at = 0;
        }
        if self.version < MV5 && entry.version >= MV5 {
            // The queue's own outbox takes over the dead letters that the legacy worker held.
            self.detach_legacy_worker();
        }
        self.version = entry.version;

        let mut decoder = Decoder::new(entry.version);
        for (position, bytes) in entry.batch.iter().enumerate() {
            let meta = Meta {
                reference: Reference::new(entry.index, position as u16),
                term: entry.term,
                ts_ms: entry.batch.ts_ms(),
                version: entry.version,
            };
            let mut origin = None;
            let reply = match decoder.decode_operation(bytes) {
                Ok(Operation::Command(command)) => {
                    match &command {
                        Command::Enqueue(enqueue) => origin = self.note_publish(enqueue),
                        Command::Purge | Command::PurgeOnce { .. } => self.outbox_purged(),
                        Command::Timeout(timer) if entry.live => self.note_timeout(*timer),
                        Command::Remove { consumer: ConsumerRef::Key(key) } if entry.live => self.note_eviction(*key),
                        Command::UpdateConfig(_) => self.workers().for_each(WorkerHandle::wake),
                        _ => {}
                    }
                    self.queue.apply(&meta, command, &mut self.fx)
                }
                Ok(operation) => {
                    origin = match &operation {
                        Operation::Enqueue(enqueue, _) | Operation::Put(enqueue, ..) => self.note_publish(enqueue),
                        Operation::Stamped(publish) => self.note_publish(&publish.enqueue),
                        Operation::Scheduled(publish) => self.note_publish(&publish.enqueue),
                        _ => None,
                    };
                    self.queue.apply_operation(&meta, operation, &mut self.fx)
                }
                Err(error) => {
                    tracing::error!(group = %cx.group, reference = ?meta.reference, %error, "skipping undecodable command");
                    Reply::Unsupported
                }
            };

            if !must_reply {
                continue;
            }
            if let Some(origin) = origin {
                confirms.add(origin, &reply);
            } else if let Some(waiting) = awaited.next_if(|a| usize::from(a.position) == position) {
                self.reply(waiting, reply, &mut bodies, cx);
            }
        }
        self.headers.settle(self.queue.message_count());

        if must_reply {
            self.context.totals.add(&before, &self.queue.gate_counts());
            if self.ack_waits.applied(confirms.count(), entry.batch.as_bytes().len(), acks, depth) {
                self.context.sessions.pacing.report(self.context.me, cx.group);
            }

            // A publisher must learn that the queue is full before a confirm lets it send more.
            for effect in self.fx.iter() {
                match effect {
                    Effect::LeaderChange(session) => self.send_event(*session, cx, QueueEvent::LeaderChanged),
                    Effect::QueueStatus { session, reject } => {
                        self.send_event(*session, cx, QueueEvent::Status { reject: *reject });
                    }
                    _ => {}
                }
            }
        }
        for (session, first_seq, last_seq, outcome) in confirms.runs {
            self.confirm(session, cx, QueueEvent::Enqueued { first_seq, last_seq, outcome });
        }

        if entry.live {
            self.perform(Some((entry.index, &entry.batch)), cx);
            if must_reply && self.queue.work_owed() && !self.follow_ups.contains(&Command::Continue) {
                self.follow_ups.push(Command::Continue);
            }
        } else {
            self.fx.clear();
        }
    }

    /// Counts a publish that is about to be applied, and returns who is to be confirmed.
    #[inline]
    fn note_publish(&mut self, enqueue: &Enqueue) -> Option<Origin> {
        self.headers.add(&enqueue.message);
        enqueue.origin
    }

    /// Sends the machine's reply to the session that waits for it.
    fn reply(&mut self, awaited: Awaited, reply: Reply, bodies: &mut Bodies<'_>, cx: &GroupCx<'_>) {
        if awaited.awaits == Awaits::Stats && reply == Reply::Ok {
            let stats = QueueEvent::Stats { correlation: awaited.correlation, stats: Box::new(self.counts()) };
            return self.send_event(awaited.session, cx, stats);
        }
        if let Awaits::Credit(key) = awaited.awaits {
            let reply = self.queue.credit_state(key).map_or(QueueReply::NotFound, QueueReply::Credited);
            return self.send_event(
                awaited.session,
                cx,
                QueueEvent::Replied { correlation: awaited.correlation, reply },
            );
        }

        if let (Awaits::Withholding(key), Reply::Ok) = (awaited.awaits, &reply) {
            let reply = QueueReply::withheld(self.queue.first_id_after_withholding(key));
            let event = QueueEvent::Replied { correlation: awaited.correlation, reply };
            return self.send_event(awaited.session, cx, event);
        }

        let reply = match reply {
            Reply::Ok | Reply::Cancelled { .. } | Reply::Retried { .. } => QueueReply::Done,
            Reply::Registered { blocked, .. } => QueueReply::Registered { reject: blocked },
            Reply::SingleActive => QueueReply::SingleActive,
            Reply::Attached { key, .. } => QueueReply::Attached { key: Reference(key.0) },
            Reply::Got { key, message, ready } => {
                let mut message = bodies.delivery(&message);
                self.guard(std::slice::from_mut(&mut message), cx.group);
                QueueReply::Got { key: Reference(key.0), message, ready }
            }
            Reply::Empty => QueueReply::Empty,
            Reply::Purged { count } => QueueReply::Purged { count },
            Reply::NotFound => QueueReply::NotFound,
            Reply::ExclusiveUse => QueueReply::ExclusiveUse,
            Reply::Unsupported
            | Reply::AlreadyApplied
            | Reply::IdInUse
            | Reply::OutOfSequence { .. }
            | Reply::UnknownEnqueuer => QueueReply::Unsupported,
        };
        self.send_event(awaited.session, cx, QueueEvent::Replied { correlation: awaited.correlation, reply });
    }
}

/// Joins the outcomes of publishes of one session into runs.
#[derive(Default)]
struct Confirms {
    runs: Vec<(SessionRef, u64, u64, EnqueueOutcome)>,
}

impl Confirms {
    fn count(&self) -> u64 {
        self.runs.iter().map(|(_, first, last, _)| last - first + 1).sum()
    }

    fn add(&mut self, origin: Origin, reply: &Reply) {
        let outcome = EnqueueOutcome::from(reply);
        if let Some((session, _, last, same)) = self.runs.last_mut()
            && *session == origin.session
            && *last + 1 == origin.seq
            && *same == outcome
        {
            *last = origin.seq;
            return;
        }
        self.runs.push((origin.session, origin.seq, origin.seq, outcome));
    }
}
