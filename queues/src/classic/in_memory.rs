//! A classic queue without arguments that keeps its messages' content in memory.

use std::collections::BTreeMap;

use super::{
    Assigned, Command, ConsumerInfo, ConsumerTimeout, Content, Delivered, Effect, Effects, Event, Events, Machine,
    Overview, Published, Reply, Response,
};
use crate::consumer::{ConsumerKey, ConsumerRef};
use crate::effects::DeliverSlot;
use crate::message::StoredMessage;
use crate::quorum::Attributes;

/// A [`Machine`] together with the content of its messages, driven by [`Command`]s.
#[derive(Debug, Default)]
pub struct Queue {
    machine: Machine,
    events: Events,
    content: BTreeMap<u64, StoredMessage>,
    /// The consumers' open deliveries in the host's buffer.
    slots: BTreeMap<ConsumerKey, DeliverSlot>,
}

impl Queue {
    /// An empty queue; see [`Machine::new`].
    pub fn new(now_ms: u64, last_key: u64) -> Self {
        Queue { machine: Machine::new(now_ms, last_key), ..Queue::default() }
    }

    /// Carries out one command at a time that never goes backwards. Total: there is a reply in every state, and no
    /// panic. What must happen outside is added to `fx`; it happens after the reply has been given.
    pub fn apply(&mut self, now_ms: u64, command: Command, fx: &mut Effects) -> Reply {
        let reply = self.execute(now_ms, command).map(|message| delivered(&self.content, message));
        self.machine.advance(now_ms, &mut self.events);

        // Forget the effects that later deliveries could be appended to. Deliveries are merged only within one effects
        // buffer, and never across the reply to an attach.
        if fx.is_empty() {
            self.slots.clear();
        } else if let Reply::Attached { key, .. } = &reply {
            self.slots.remove(key);
        }

        for event in self.events.iter() {
            match event {
                Event::Deliver(to) => {
                    let slot = self.slots.entry(to.key).or_default();
                    for message in &to.messages {
                        fx.deliver(slot, to.key, delivered(&self.content, *message), || (to.session, to.tag.clone()));
                    }
                }
                Event::Monitor(session) => fx.push(Effect::Monitor(*session)),
                Event::Demonitor(session) => fx.push(Effect::Demonitor(*session)),
                Event::Dropped { count, .. } => fx.push(Effect::Rejected { count: *count }),
                Event::LastConsumerGone => fx.push(Effect::LastConsumerGone),
                // These events cannot occur, because this queue's consumers have no timeout and grant no credit.
                Event::TimedOut { .. } | Event::ActivityChanged(_) => {}
            }
        }
        self.events.clear();

        for position in self.machine.take_removed().runs().iter().flat_map(|run| run.start..run.start + run.count) {
            self.content.remove(&position);
        }
        reply
    }

    fn execute(&mut self, now_ms: u64, command: Command) -> Response {
        let machine = &mut self.machine;
        let fx = &mut self.events;
        let timeout = ConsumerTimeout::default();

        match command {
            Command::RegisterEnqueuer { session } => return machine.register(session, fx),
            Command::Enqueue { origin, message } => {
                let content =
                    Content { head_size: message.meta_size(), body_size: message.body_size(), durable: false };
                match machine.publish(now_ms, origin, content, &Attributes::default(), fx) {
                    Published::Enqueued(entry) => drop(self.content.insert(entry.position, message)),
                    Published::Duplicate => {}
                    Published::OutOfSequence { expected } => return Response::OutOfSequence { expected },
                    Published::UnknownEnqueuer => return Response::UnknownEnqueuer,
                    Published::Rejected | Published::DeadLettered(_) => return Response::Unsupported,
                }
            }
            Command::Attach(attach) => return machine.attach(now_ms, &attach, timeout, fx),
            Command::Dequeue { consumer, settled } => return machine.dequeue(now_ms, &consumer, settled, timeout, fx),
            Command::Cancel { consumer } => return machine.cancel(now_ms, &consumer, fx),
            Command::Remove { consumer } => return machine.remove(now_ms, &consumer, fx),
            Command::Purge => return Response::Purged { count: machine.purge() },
            Command::Settle { consumer, ids } => machine.acknowledge(&consumer, &ids, fx),
            Command::Return { consumer, ids, failed } => machine.requeue(&consumer, &ids, failed, fx),
            Command::Discard { consumer, ids } => machine.reject(&consumer, &ids, false, fx),
            Command::Sent { consumer, count } => machine.sent(&consumer, count),
            Command::SessionDown { session } => machine.session_down(now_ms, session, fx),
            Command::NodeDown { node } => machine.node_down(now_ms, node, fx),
            Command::NodeUp { node } => machine.node_up(node),
            Command::NodeGone { node } => machine.node_gone(now_ms, node, fx),
            Command::Continue => {}
        }
        Response::Ok
    }

    /// Whether an apply stopped at its bound: the host then applies [`Command::Continue`]. Any other command goes on
    /// with the work as well.
    pub fn work_owed(&self) -> bool {
        self.machine.work_owed()
    }

    /// What a consumer holds, from message id `from` on, ascending: for a session that missed a delivery.
    pub fn held(&self, consumer: &ConsumerRef, from: u64) -> impl Iterator<Item = Delivered> {
        self.machine.held(consumer, from).map(|message| delivered(&self.content, message))
    }

    /// The counts now.
    pub fn overview(&self) -> Overview {
        self.machine.overview()
    }

    /// The attached consumers in the order in which they came.
    pub fn consumers(&self) -> impl Iterator<Item = ConsumerInfo> + '_ {
        self.machine.consumers()
    }

    /// Recounts everything. For tests: it takes time in proportion to the messages in the queue.
    pub fn check_invariants(&self) -> Result<(), String> {
        super::invariants::same("stored messages", self.content.len() as u64, self.overview().messages)?;
        self.machine.check_invariants()
    }
}

fn delivered(content: &BTreeMap<u64, StoredMessage>, Assigned { msg_id, entry }: Assigned) -> Delivered {
    let message = content[&entry.position].clone();
    Delivered { msg_id, message, redelivered: entry.redelivered, delivery_count: entry.delivery_count }
}
