//! Getting messages, with their content, to consumers and to the dead-letter exchange.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use warren_classic_store::{Reader, StoreError};
use warren_env::time::Instant;
use warren_proto::ids::{Reference, SessionRef};
use warren_queues::classic::{Assigned, Machine};
use warren_queues::{ConsumerId, ConsumerRef, Deliver};

use super::queue::{ClassicQueue, Phase, State};
use crate::dead_letter::Holder;
use crate::queue::protocol::{Body, BodySource, DELIVERY_BYTES, Delivery, QueueEvent, Room};

/// Bytes that one operation takes from the cache. The rest is read as fast as its receivers take it.
const EAGER_BYTES: usize = 2 << 20;
/// Bytes of messages that are being dead-lettered at a time.
const DEAD_LETTER_BYTES: usize = 1 << 20;
/// How long dead-lettering goes on at shutdown. What is under way by then still has time to be confirmed.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
/// Pause after a failed read: the session asks again at once.
const READ_BACKOFF: Duration = Duration::from_millis(500);
/// How long after the start of a [`Handoff`] replies wait for it. A slow target must not slow down the source's clients.
const HANDOFF_WAIT: Duration = Duration::from_millis(100);

/// A time during which dead letters have left the queue, and are not yet sent to their targets.
pub(super) struct Handoff {
    deadline: Instant,
    /// Dropping them releases the replies that wait.
    replies: Vec<oneshot::Sender<()>>,
}

impl Handoff {
    fn new() -> Self {
        Handoff { deadline: Instant::now() + HANDOFF_WAIT, replies: Vec::new() }
    }
}

/// Attaches content to messages where that is cheap, and otherwise says where it is.
pub(super) struct Bodies<'a> {
    queue: &'a Arc<ClassicQueue>,
    reader: Reader<'a>,
    budget: usize,
}

impl Bodies<'_> {
    pub fn delivery(&mut self, Assigned { msg_id, entry }: Assigned) -> Delivery {
        let size = entry.size() as usize;
        let cached = if size <= self.budget { self.reader.cached(entry.position) } else { None };
        // The neighbours of a message that is not cached are not either, as a rule.
        self.budget = if cached.is_some() { self.budget - size } else { 0 };
        let body = cached.map_or_else(|| Body::InStore(self.queue.clone(), entry.position), Body::Here);
        Delivery { msg_id, acquired_count: entry.redelivered.into(), delivery_count: entry.delivery_count, body }
    }
}

impl ClassicQueue {
    pub(super) fn bodies<'a>(self: &'a Arc<Self>) -> Bodies<'a> {
        Bodies { queue: self, reader: self.cx.store.reader(self.record.group), budget: EAGER_BYTES }
    }

    pub(super) fn deliver(&self, deliver: Deliver<Assigned>, bodies: &mut Bodies<'_>) {
        if self.cx.queue_transport.is_crowded(deliver.session.node) || self.cx.sessions.is_crowded(deliver.session) {
            bodies.budget = 0;
        }
        let mut rest = &deliver.messages[..];
        while !rest.is_empty() {
            let mut room = Room::new(DELIVERY_BYTES);
            let (now, later) = rest.split_at(rest.iter().take_while(|message| room.take(message.entry.size())).count());
            let messages = now.iter().map(|message| bodies.delivery(*message)).collect();
            let (tag, key) = (deliver.tag.clone(), Reference(deliver.key.0));
            self.send(deliver.session, QueueEvent::Deliver { tag, key, messages, again: false });
            rest = later;
        }
    }

    /// Sends what a consumer holds again, as far as one event goes.
    pub(super) fn redeliver(self: &Arc<Self>, machine: &Machine, id: ConsumerId, from_msg_id: u64) {
        let consumer = ConsumerRef::Id(id.clone());
        let key = Reference(machine.subscription(&consumer).map_or(0, |key| key.0));
        let (mut room, mut bodies) = (Room::new(DELIVERY_BYTES), self.bodies());
        let held = machine.held(&consumer, from_msg_id).take_while(|message| room.take(message.entry.size()));
        let messages = held.map(|message| bodies.delivery(message)).collect();
        self.send(id.session, QueueEvent::Deliver { tag: id.tag, key, messages, again: true });
    }

    /// Sends a reply once earlier dead letters are sent. RabbitMQ's queues publish those themselves, so a client that has
    /// seen a message gone from its queue expects to find it in the target.
    pub(super) fn send_behind_dead_letters(
        self: &Arc<Self>,
        state: &mut State,
        session: SessionRef,
        event: QueueEvent,
    ) {
        // The request itself may have expired some.
        self.dead_letter(state);
        let Some(handoff) = state.handoff.as_mut().filter(|handoff| Instant::now() < handoff.deadline) else {
            return self.send(session, event);
        };
        let (queue, deadline, (release, released)) = (Arc::clone(self), handoff.deadline, oneshot::channel());
        handoff.replies.push(release);
        self.cx.runtime.spawn(async move {
            let _ = tokio::time::timeout_at(deadline, released).await;
            queue.send(session, event);
        });
    }

    /// Hands the next dead letters to the outlet, unless it is busy. They stay in the store until their targets reply.
    pub(super) fn dead_letter(self: &Arc<Self>, state: &mut State) {
        self.feed_outlet(state);
        state.handoff = state.outlet_busy.then(|| state.handoff.take().unwrap_or_else(Handoff::new));
    }

    fn feed_outlet(self: &Arc<Self>, state: &mut State) {
        while state.machine.dead_letters().0 > 0 && !state.outlet_busy {
            if self.cx.dead_letters.is_stopping()
                && state.stopping_since.get_or_insert_with(Instant::now).elapsed() > SHUTDOWN_GRACE
            {
                return;
            }
            let mut room = Room::new(DEAD_LETTER_BYTES);
            let Some((reason, entries)) = state.machine.take_dead_letters(|entry| room.take(entry.size())) else {
                return;
            };
            let Some(to) = &state.machine.config().dead_letter else {
                // The policy was cleared while they waited.
                self.cx.dead_letters.discarded(self.record.group, self.record.kind, reason, entries.len() as u64);
                self.cx.store.remove(self.record.group, &entries.iter().map(|entry| entry.position).collect());
                continue;
            };
            state.dead_lettering.extend(entries.iter().map(|entry| (entry.position, entry.body_size)));
            state.outlet_busy = true;
            // They are read once the node has memory for them.
            let mut bodies = Bodies { budget: 0, ..self.bodies() };
            let messages = entries
                .into_iter()
                .map(|entry| (bodies.delivery(Assigned { msg_id: entry.position, entry }), entry.size()))
                .collect();
            let queue = Arc::clone(self);
            let published = move || {
                queue.update(|state, _| {
                    state.outlet_busy = false;
                    if warren_raft::failpoint::is_set("defect.release_dead_letters") {
                        let positions = std::mem::take(&mut state.dead_lettering).into_keys();
                        queue.cx.store.remove(queue.record.group, &positions.collect());
                    }
                })
            };
            state.outlet.publish_then(&self.cx.dead_letters, self.record.group, reason, to, messages, published);
        }
    }
}

impl Holder for ClassicQueue {
    fn release(self: Arc<Self>, positions: &[u64]) {
        self.update(|state, _| {
            let held = positions.iter().copied().filter(|position| state.dead_lettering.remove(position).is_some());
            self.cx.store.remove(self.record.group, &held.collect());
        });
    }
}

impl BodySource for ClassicQueue {
    fn load(self: Arc<Self>, bodies: &mut [&mut Body]) {
        let mut reader = self.cx.store.reader(self.record.group);
        let (mut lost, mut corruption, mut failure) = (Vec::new(), None, None);
        for body in bodies {
            let Body::InStore(_, position) = **body else { continue };
            **body = match reader.read(position) {
                // It was not settled, but handed over: the session has to ask its new host.
                Ok(None) if self.state.lock().phase == Phase::Closed => Body::Unreadable,
                Ok(content) => content.map_or(Body::Gone, Body::Here),
                Err(error @ StoreError::Corrupt { .. }) => {
                    lost.push(position);
                    corruption = Some(error);
                    Body::Gone
                }
                Err(error) => {
                    failure = Some(error);
                    Body::Unreadable
                }
            };
        }
        let (queue, vhost) = (&*self.record.name, &*self.record.vhost);
        if let Some(error) = corruption {
            tracing::error!(queue, vhost, messages = lost.len(), %error, "dropped corrupt messages");
            self.update(|state, _| state.machine.forget(&lost, &mut state.events));
        }
        if let Some(error) = failure {
            tracing::error!(queue, vhost, %error, "failed to read messages");
            warren_env::blocking::sleep(READ_BACKOFF);
        }
    }
}
