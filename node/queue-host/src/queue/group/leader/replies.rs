//! Replies to the sessions that wait for an entry, while it is applied.

use std::iter::Peekable;

use warren_proto::ids::{Reference, SessionRef};
use warren_queues::quorum::{Effect, GateCounts, Reply};
use warren_queues::{Depth, Origin};
use warren_raft::machine::{Applied, GroupCx};

use super::pending::{Awaited, AwaitedEntry, Awaits};
use crate::queue::group::delivery::Bodies;
use crate::queue::group::replica::Replica;
use crate::queue_rpc::pacing::{AckWaits, Acks};
use crate::queue_rpc::protocol::{EnqueueOutcome, QueueEvent, QueueReply};

/// The replies for one entry. A command is answered at once, and publishes are confirmed together at the end.
pub(in crate::queue::group) struct Replies<'a> {
    awaited: Peekable<std::vec::IntoIter<Awaited>>,
    acks: Option<Acks>,
    confirms: Confirms,
    bodies: Bodies<'a>,
    depth_before: Depth,
    gates_before: GateCounts,
}

impl<'a> Replies<'a> {
    pub(super) fn new(replica: &Replica, entry: &Applied, awaited: Option<AwaitedEntry>, cx: &'a GroupCx<'a>) -> Self {
        Replies {
            acks: awaited.as_ref().and_then(|awaited| awaited.acks),
            awaited: awaited.map_or_else(Vec::new, |awaited| awaited.replies).into_iter().peekable(),
            confirms: Confirms::default(),
            bodies: Bodies::new(cx, Some((entry.index, &entry.batch))),
            depth_before: replica.queue.depth(),
            gates_before: replica.queue.gate_counts(),
        }
    }

    /// Takes the queue's reply to the command at `position`. Only a session's publish has an `origin`.
    #[inline]
    pub fn add(&mut self, replica: &Replica, position: usize, origin: Option<Origin>, reply: Reply, cx: &GroupCx<'_>) {
        if let Some(origin) = origin {
            self.confirms.add(origin, &reply);
        } else if let Some(awaited) = self.awaited.next_if(|awaited| usize::from(awaited.position) == position) {
            send_reply(replica, awaited, reply, &mut self.bodies, cx);
        }
    }

    /// Counts what the entry has done, and sends its confirms.
    pub(super) fn finish(self, replica: &Replica, entry: &Applied, ack_waits: &mut AckWaits, cx: &GroupCx<'_>) {
        debug_assert_eq!(self.awaited.len(), 0, "a command of the entry got no reply");
        replica.context.totals.add(&self.gates_before, &replica.queue.gate_counts());
        if ack_waits.applied(self.confirms.count(), entry.batch.as_bytes().len(), self.acks, self.depth_before) {
            replica.context.sessions.pacing.report(replica.context.me, cx.group);
        }

        // Send status events before the confirms: a publisher must learn that the queue is full before a confirm lets
        // it send more.
        for effect in replica.fx.iter() {
            match effect {
                Effect::LeaderChange(session) => replica.send_event(*session, cx, QueueEvent::LeaderChanged),
                Effect::QueueStatus { session, reject } => {
                    replica.send_event(*session, cx, QueueEvent::Status { reject: *reject });
                }
                _ => {}
            }
        }
        for (session, first_seq, last_seq, outcome) in self.confirms.runs {
            replica.confirm(session, cx, QueueEvent::Enqueued { first_seq, last_seq, outcome });
        }
    }
}

/// Sends the machine's reply to the session that waits for it.
fn send_reply(replica: &Replica, awaited: Awaited, reply: Reply, bodies: &mut Bodies<'_>, cx: &GroupCx<'_>) {
    if awaited.awaits == Awaits::Stats && reply == Reply::Ok {
        return replica.send_stats(awaited.session, awaited.correlation, true, cx);
    }
    if let Awaits::Credit(key) = awaited.awaits {
        let reply = replica.queue.credit_state(key).map_or(QueueReply::NotFound, QueueReply::Credited);
        return replica.send_event(
            awaited.session,
            cx,
            QueueEvent::Replied { correlation: awaited.correlation, reply },
        );
    }

    if let (Awaits::Withholding(key), Reply::Ok) = (awaited.awaits, &reply) {
        let reply = QueueReply::withheld(replica.queue.first_id_after_withholding(key));
        let event = QueueEvent::Replied { correlation: awaited.correlation, reply };
        return replica.send_event(awaited.session, cx, event);
    }

    let reply = match reply {
        Reply::Ok | Reply::Cancelled { .. } | Reply::Retried { .. } => QueueReply::Done,
        Reply::Registered { blocked, .. } => QueueReply::Registered { reject: blocked },
        Reply::SingleActive => QueueReply::SingleActive,
        Reply::Attached { key, .. } => QueueReply::Attached { key: Reference(key.0) },
        Reply::Got { key, message, ready } => {
            let mut message = bodies.delivery(&message);
            replica.guard(std::slice::from_mut(&mut message), cx.group);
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
    replica.send_event(awaited.session, cx, QueueEvent::Replied { correlation: awaited.correlation, reply });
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
