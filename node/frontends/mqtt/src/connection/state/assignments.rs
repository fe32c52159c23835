//! A connection's unfinished work on the QoS 2 messages of shared subscriptions.
//!
//! A delivery is *requested* until a commit assigns its message to the session, and then *held* until it is settled.
//! The assignment is marked as settled in the metadata only once the queue has applied that settlement, since the queue
//! could deliver the message again until then.

use std::sync::Arc;

use warren_broker::session::Checkpoint;
use warren_broker::session::confirms::{Resolved, Token, UNREPORTED};
use warren_broker::{Delivered, Session, Settlement};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::MqttAssignment;
use warren_proto::message::Message;

use crate::connection::queued;
use crate::sessions::PER_COMMAND;

/// Few connections have such work, so the lists are allocated on demand, and freed by the tick that finds them empty.
#[derive(Default)]
pub struct Assignments {
    lists: Option<Box<Lists>>,
}

/// The prefetch of the connection's consumers bounds each list.
#[derive(Default)]
struct Lists {
    /// Deliveries that wait for the next commit to assign them, or only to bring this node's metadata up to date.
    requested: Vec<(Delivered, Option<MqttAssignment>)>,
    /// Unsettled deliveries of assigned messages, by delivery tag.
    held: Vec<(u64, MqttAssignment)>,
    handovers: Vec<Handover>,
    /// Assignments whose deliveries were settled since the last tick.
    settled: Vec<MqttAssignment>,
    /// The settled assignments of earlier ticks, with the checkpoint that their queues have yet to pass.
    settling: Vec<(Checkpoint, Vec<MqttAssignment>)>,
}

/// A message on its way to the session that it is assigned to.
struct Handover {
    delivery_tag: u64,
    /// The shared queue.
    queue: Arc<str>,
    message: Message,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    ToMember,
    /// The member's queue is full or down. At the next tick the message goes to the back of the shared queue, since at
    /// the front it would block the group.
    Refused,
    ToBack,
    /// The shared queue is full too. At the next tick the message is requeued.
    Stuck,
}

impl Lists {
    fn is_empty(&self) -> bool {
        self.requested.is_empty()
            && self.held.is_empty()
            && self.handovers.is_empty()
            && self.settled.is_empty()
            && self.settling.is_empty()
    }
}

/// The token of a handover's publish. No publish of the client has one like it.
fn token(delivery_tag: u64) -> Token {
    debug_assert!(delivery_tag < UNREPORTED, "the tokens of two handovers could be equal");
    UNREPORTED | delivery_tag
}

impl Assignments {
    /// Whether there is work, or has been since the last tick.
    pub fn is_in_use(&self) -> bool {
        self.lists.is_some()
    }

    /// The number of deliveries that wait for the next commit. They have their places in the window.
    #[inline]
    pub fn requested(&self) -> usize {
        self.lists.as_ref().map_or(0, |lists| lists.requested.len())
    }

    /// Keeps a delivery until the next commit, which also writes its `assignment`.
    pub fn request(&mut self, delivery: Delivered, assignment: Option<MqttAssignment>) {
        debug_assert!(self.requested() < PER_COMMAND, "the requests must fit into one metadata command");
        self.lists.get_or_insert_default().requested.push((delivery, assignment));
    }

    /// Removes the requests, and returns them with the newest first.
    pub fn take_requests(&mut self) -> impl Iterator<Item = (Delivered, Option<MqttAssignment>)> {
        self.lists.iter_mut().flat_map(|lists| lists.requested.drain(..).rev())
    }

    /// Notes an unsettled delivery of an assigned message.
    pub fn hold(&mut self, delivery_tag: u64, assignment: MqttAssignment) {
        let held = &mut self.lists.get_or_insert_default().held;
        debug_assert!(held.iter().all(|(tag, _)| *tag != delivery_tag), "a delivery is held twice");
        held.push((delivery_tag, assignment));
    }

    /// Forgets a delivery, so that its settlement leaves the assignment in place. Returns whether it was held.
    pub fn forget(&mut self, delivery_tag: u64) -> bool {
        let held = &mut self.lists.get_or_insert_default().held;
        let Some(at) = held.iter().position(|(tag, _)| *tag == delivery_tag) else { return false };
        held.swap_remove(at);
        true
    }

    /// Notes that a delivery is being settled.
    #[inline]
    pub fn settle(&mut self, delivery_tag: u64, settlement: Settlement) {
        let Some(lists) = &mut self.lists else { return };
        let ended = lists.held.extract_if(.., |(tag, _)| *tag == delivery_tag).map(|(_, assignment)| assignment);
        lists.settled.extend(ended.filter(|_| !matches!(settlement, Settlement::Requeue { .. })));
    }

    /// Publishes a message of the shared queue `queue` to `target`, the queue of the session that it is assigned to.
    pub fn hand_over(
        &mut self,
        session: &mut Session,
        delivery_tag: u64,
        message: Message,
        queue: &Arc<str>,
        target: &Arc<QueueTarget>,
    ) {
        session.publish_as(token(delivery_tag), target, queued(&message.with_mqtt_share(queue)));
        let handover = Handover { delivery_tag, queue: Arc::clone(queue), message, stage: Stage::ToMember };
        self.lists.get_or_insert_default().handovers.push(handover);
    }

    /// Takes the outcomes of handovers out of `resolved`. Returns the tags of the deliveries to acknowledge.
    pub fn resolve_handovers(&mut self, resolved: &mut Resolved) -> Vec<u64> {
        let Some(lists) = self.lists.as_mut().filter(|lists| !lists.handovers.is_empty()) else { return Vec::new() };
        let mut done = Vec::new();
        lists.handovers.retain_mut(|handover| {
            let token = token(handover.delivery_tag);
            if resolved.nacks.binary_search(&token).is_ok() {
                handover.stage = if handover.stage == Stage::ToMember { Stage::Refused } else { Stage::Stuck };
            }
            let confirmed = resolved.acks.binary_search(&token).is_ok();
            if confirmed && handover.stage == Stage::ToBack {
                // The message was put at the back of the shared queue, so acknowledging the old delivery must not
                // settle its assignment.
                lists.held.retain(|(tag, _)| *tag != handover.delivery_tag);
            }
            done.extend(confirmed.then_some(handover.delivery_tag));
            !confirmed
        });

        resolved.acks.retain(|token| *token < UNREPORTED);
        resolved.nacks.retain(|token| *token < UNREPORTED);
        resolved.failures.retain(|failure| failure.token < UNREPORTED);
        done
    }

    /// Sends refused handovers to the back of their shared queues. Returns the tags of the deliveries for which that
    /// has failed too, and which are to be requeued.
    pub fn retry_handovers(&mut self, session: &mut Session) -> Vec<u64> {
        let Some(lists) = &mut self.lists else { return Vec::new() };
        let mut stuck = Vec::new();
        lists.handovers.retain_mut(|handover| {
            let shared = session.consumed().find(|(tag, _)| **tag == *handover.queue);
            match (handover.stage, shared.map(|(_, queue)| Arc::clone(queue))) {
                (Stage::ToMember | Stage::ToBack, _) => {}
                (Stage::Refused, Some(queue)) => {
                    session.publish_as(token(handover.delivery_tag), &queue, queued(&handover.message));
                    handover.stage = Stage::ToBack;
                }
                (Stage::Refused | Stage::Stuck, _) => {
                    stuck.push(handover.delivery_tag);
                    return false;
                }
            }
            true
        });
        stuck
    }

    /// Removes and returns the assignments whose settlements the queues have applied.
    pub fn take_applied(&mut self, session: &mut Session) -> Vec<MqttAssignment> {
        let Some(lists) = &mut self.lists else { return Vec::new() };
        if !lists.settled.is_empty() {
            lists.settling.push((session.checkpoint(), std::mem::take(&mut lists.settled)));
        }
        let applied = lists.settling.extract_if(.., |(checkpoint, _)| session.has_settled(checkpoint));
        let applied = applied.flat_map(|(_, settled)| settled).collect();
        self.lists.take_if(|lists| lists.is_empty());
        applied
    }

    /// The assignments that are settled once the session has closed.
    pub fn into_settled(self) -> Vec<MqttAssignment> {
        let Some(lists) = self.lists else { return Vec::new() };
        let Lists { settling, settled, .. } = *lists;
        settling.into_iter().flat_map(|(_, settled)| settled).chain(settled).collect()
    }
}
