//! Carries out those effects of the queue that only its leader acts on.

use warren_proto::ids::Reference;
use warren_queues::quorum::Effect;
use warren_raft::machine::GroupCx;

use super::Leader;
use crate::dead_letter::Treatment;
use crate::queue::group::replica::Replica;
use crate::queue_rpc::protocol::QueueEvent;

impl Leader {
    pub fn perform(&mut self, replica: &mut Replica, effect: Effect, cx: &GroupCx<'_>) {
        match effect {
            // Every member acts on these, in `Replica::perform`.
            Effect::Deliver(_) | Effect::ForceSnapshot => {}
            Effect::Monitor(session) => self.follow_ups.extend(self.sessions.monitor(replica, session)),
            Effect::Demonitor(session) => self.sessions.demonitor(session),
            Effect::LeaderChange(session) => replica.send_event(session, cx, QueueEvent::LeaderChanged),
            Effect::QueueStatus { session, reject } => replica.send_event(session, cx, QueueEvent::Status { reject }),
            Effect::Released { session, tag, key, ids, dequeue } => {
                replica.send_event(session, cx, QueueEvent::Released { tag, key: Reference(key.0), ids, dequeue });
            }
            Effect::ConsumerActive { session, tag, key, .. } if replica.queue.credit_state(key).is_some() => {
                replica.send_event(session, cx, QueueEvent::ActivityChanged { tag });
            }
            // Ignore these effects. An effect can be lost, so the credit's state is sent in the reply to the command
            // instead.
            Effect::CreditReply(_) | Effect::ConsumerActive { .. } => {}
            // Only machine versions 1 to 4 have these effects, and no leader serves in those.
            Effect::DeadLetter { .. } | Effect::DlxDeliver { .. } | Effect::DlxWorker(_) => {}
            // The outbox worker counts at-most-once dead letters, once it knows whether their exchange exists.
            Effect::Kept { .. } if !replica.queue.config().at_least_once() => {}
            Effect::Kept { reason, count } => {
                replica.context.dead_letters.count(replica.kind(), reason, Treatment::AtLeastOnce, count);
            }
            Effect::Timer { key, at_ms: Some(at) } => {
                self.timers.insert(key, at);
            }
            Effect::Timer { key, at_ms: None } => {
                self.timers.remove(&key);
            }
            Effect::Dropped { reason, count } => replica.count_dropped(reason, count, cx),
        }
    }
}
