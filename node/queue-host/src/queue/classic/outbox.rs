//! A classic queue as the source of an [outbox's worker](crate::outbox).
//!
//! A dead letter stays in the store until its targets have replied. The outbox itself is in memory. A start rebuilds
//! it from the [journal](super::journal), and routes its letters again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use warren_classic_store::Store;
use warren_env::time::Instant;
use warren_metastore::records::{Queue, QueueKind, Stored};
use warren_proto::ids::{GroupId, Reference, SessionRef};
use warren_queues::classic::Machine;
use warren_queues::outbox::{Address, Letter, Outbox, SourceName};
use warren_raft::meter::Charge;

use super::ClassicHost;
use super::journal::{Header, Journal};
use super::queue::{ClassicQueue, Phase, State};
use crate::outbox::{Call, Source, SourceConfig, Strategy, WorkerHandle, WorkerSpec};
use crate::queue_rpc::protocol::{Body, QueueEvent};

/// The number of letters, besides the parked ones, that an outbox may hold even when the node's budget for outboxes is spent. Further dead
/// letters wait in the machine, where they cost no more than ready messages, so none is dropped because of a slow
/// target.
const RESERVED_LETTERS: usize = 1024;
/// The memory of a letter together with its envelope.
const ROUTED_LETTER_BYTES: usize = 2 * Outbox::LETTER_BYTES as usize;
/// The longest time, from the start of a [`Handoff`], for which replies to gets are held back. It keeps a slow target
/// from slowing down this queue's clients.
const HANDOFF_WAIT: Duration = Duration::from_millis(100);

/// A queue's dead-lettering state, which is created when it is first needed.
#[derive(Default)]
pub(super) struct Outbound {
    pub outbox: Outbox,
    journal: Journal,
    /// Charges the outbox's memory to the node's budget. Updated at each call from the worker.
    charge: Option<Charge>,
    worker: WorkerHandle,
    handoff: Option<Handoff>,
    /// Set while a handover carries the letters over. None of them may get a target then, or both sides would send it.
    pub is_sealed: bool,
}

/// A time during which dead letters have left the queue, and are not yet sent to their targets.
struct Handoff {
    deadline: Instant,
    /// One sender for each reply that is held back. Dropping the sender releases the reply.
    replies: Vec<oneshot::Sender<()>>,
}

impl State {
    /// The dead letters that are still stored here, and the bytes of their bodies.
    pub fn dead_letters(&self) -> (u64, u64) {
        let (waiting, bytes) = self.machine.dead_letters();
        match &self.outbound {
            Some(outbound) => (waiting + outbound.outbox.len(), bytes + outbound.outbox.bytes()),
            None => (waiting, bytes),
        }
    }

    /// The messages in the store that the machine has passed to the outbox.
    pub fn letters(&self) -> impl Iterator<Item = &Letter> {
        self.outbound.iter().flat_map(|outbound| outbound.outbox.stored())
    }

    /// Takes over the journal of the dead letters that the machine was recovered with.
    pub fn restore_outbox(&mut self, journal: Journal) {
        let outbound = self.outbound.get_or_insert_default();
        outbound.outbox.set_address(journal.header().map(Header::dead_letter).as_ref());
        outbound.journal = journal;
    }

    /// Ends the worker, and removes what is left of the journal.
    pub fn drop_outbox(&mut self, store: &Store) {
        if let Some(mut outbound) = self.outbound.take() {
            outbound.journal.clear(store);
        }
    }
}

impl ClassicHost {
    /// A handle for calling a running queue's outbox.
    pub(crate) fn outbox_source(&self, group: GroupId) -> Option<Arc<dyn Source>> {
        let queue: Arc<dyn Source> = self.get(group)?;
        Some(queue)
    }

    /// Passes on the recovered dead letters of a deleted queue, and then removes it from the store.
    pub(super) fn drain_deleted(&self, group: GroupId, machine: Machine, mut journal: Journal, draining: Charge) {
        let Some(header) = journal.header().filter(|header| self.has_vhost(header)) else {
            self.cx.store.delete_queue(group);
            return journal.clear(&self.cx.store);
        };

        let record = Queue {
            vhost: header.vhost.as_str().into(),
            name: header.queue.as_str().into(),
            kind: QueueKind::Classic,
            durable: true,
            group,
            home: self.cx.me,
            ..Queue::default()
        };
        let record = Stored { record, create_revision: Reference::default(), mod_revision: Reference::default() };
        ClassicQueue::new(Arc::clone(&self.cx), Arc::new(record), machine).update(|state, _| {
            state.phase = Phase::Deleted;
            state.draining = Some(draining);
            state.restore_outbox(journal);
        });
    }

    /// Whether the header's virtual host still exists. A later one of the same name must not get its dead letters.
    pub(super) fn has_vhost(&self, header: &Header) -> bool {
        self.cx.metadata.vhost(&header.vhost).is_some_and(|vhost| vhost.create_revision.0 == header.vhost_revision)
    }
}

impl ClassicQueue {
    /// Records new dead letters in the journal. Also records a changed dead-letter exchange or routing key while
    /// earlier letters are waiting.
    pub(super) fn record_deaths(self: &Arc<Self>, state: &mut State) {
        let runs = state.machine.new_dead_letters();
        let has_records = state.outbound.as_ref().is_some_and(|outbound| outbound.journal.header().is_some());
        if !has_records && runs.is_empty() {
            return;
        }

        let Outbound { outbox, journal, .. } = &mut **state.outbound.get_or_insert_default();
        outbox.set_address(state.machine.config().dead_letter.as_ref());
        let Address { exchange, routing_key } = outbox.address();
        let is_new = journal.header().is_none_or(|last| last.exchange != *exchange || last.routing_key != *routing_key);
        if !is_new && runs.is_empty() {
            return;
        }

        let header = is_new.then(|| Header {
            vhost: self.record.vhost.to_string(),
            vhost_revision: self.cx.metadata.vhost(&self.record.vhost).map_or(0, |vhost| vhost.create_revision.0),
            queue: self.record.name.to_string(),
            exchange: exchange.clone(),
            routing_key: routing_key.clone(),
        });
        journal.append(&self.cx.journal, &self.cx.store, self.record.group, header, runs);

        self.unwritten_deaths.fetch_add(1, Ordering::Relaxed);
        let queue = Arc::clone(self);
        self.cx.store.after_writes(move || _ = queue.unwritten_deaths.fetch_sub(1, Ordering::Release));
    }

    /// Sends a reply once the journal has recorded all earlier dead letters. The caller may go on to delete the queue.
    /// After a crash, unrecorded dead letters would be ordinary messages again, and be deleted with it.
    pub(super) fn send_behind_journal(self: &Arc<Self>, session: SessionRef, event: QueueEvent) {
        if self.unwritten_deaths.load(Ordering::Acquire) == 0 {
            return self.send(session, event);
        }
        let queue = Arc::clone(self);
        self.cx.store.after_writes(move || queue.send(session, event));
    }

    /// Starts or wakes the worker if dead letters are waiting. The worker keeps a deleted queue, and so its content,
    /// alive.
    pub(super) fn ensure_worker(self: &Arc<Self>, state: &mut State) {
        let (waiting, _) = state.machine.dead_letters();
        if waiting > 0 {
            let outbound = state.outbound.get_or_insert_default();
            outbound.outbox.set_address(state.machine.config().dead_letter.as_ref());
            outbound
                .handoff
                .get_or_insert_with(|| Handoff { deadline: Instant::now() + HANDOFF_WAIT, replies: Vec::new() });
        }
        if state.phase == Phase::Deleted && state.dead_letters().0 == 0 {
            state.drop_outbox(&self.cx.store);
            state.draining = None;
        }

        let Some(Outbound { outbox, worker, .. }) = state.outbound.as_deref_mut() else { return };
        worker.ensure(outbox, waiting, || WorkerSpec {
            node: Arc::clone(&self.cx.dead_letters),
            totals: Arc::clone(&self.cx.totals),
            source: Arc::<Self>::clone(self),
            group: self.record.group,
            name: Some(SourceName { vhost: self.record.vhost.to_string(), queue: self.record.name.to_string() }),
            is_replicated: false,
        });
    }

    /// Ends the outbox's leases when the queue is deleted or stops. Letters that were retained only for a backup are
    /// removed from the store, or a restart would bring them back.
    pub(super) fn close_outbox(&self, state: &mut State) {
        let Some(outbound) = &mut state.outbound else { return };
        let retained = outbound.outbox.end_leases();
        self.remove_letters(&mut outbound.journal, &retained);
        if state.phase == Phase::Closed { outbound.worker.stop() } else { outbound.worker.wake() }
    }

    /// Sends a reply once earlier dead letters are sent. RabbitMQ's queues publish those themselves, so a client that
    /// has seen a message gone from its queue expects to find it in the target.
    pub(super) fn send_behind_dead_letters(
        self: &Arc<Self>,
        state: &mut State,
        session: SessionRef,
        event: QueueEvent,
    ) {
        // The request itself may have expired messages, so start their handoff first.
        self.ensure_worker(state);
        let handoff = state.outbound.as_mut().and_then(|outbound| outbound.handoff.as_mut());
        let Some(handoff) = handoff.filter(|handoff| Instant::now() < handoff.deadline) else {
            return self.send(session, event);
        };

        let (release, released) = oneshot::channel();
        handoff.replies.push(release);
        let deadline = handoff.deadline;
        let queue = Arc::clone(self);
        self.cx.runtime.spawn(async move {
            let _ = tokio::time::timeout_at(deadline, released).await;
            queue.send(session, event);
        });
    }

    fn remove_letters(&self, journal: &mut Journal, letters: &[Letter]) {
        if !letters.is_empty() {
            self.cx.store.remove(self.record.group, &letters.iter().map(|letter| letter.position).collect());
            journal.release(&self.cx.store, letters);
        }
    }
}

impl Source for ClassicQueue {
    fn call(self: Arc<Self>, call: Call) {
        self.update(|state, _| {
            let Outbound { outbox, journal, charge, worker, is_sealed, .. } =
                &mut **state.outbound.get_or_insert_default();
            if *is_sealed && state.phase == Phase::Frozen {
                return;
            }
            self.remove_letters(journal, &outbox.apply(&call.steps));

            // A letter can overtake the letters for a stalled target only once it is in the outbox, so the outbox is
            // filled as far as the memory budget allows.
            let account = &self.cx.sessions.budget().classic_outboxes;
            // Parked letters use none of the reserve, or they would keep the letters that have a route out for good.
            let unexamined = outbox.next_id().saturating_sub(call.query.examined_below.unwrap_or(0));
            let parked = (outbox.len() - outbox.routed_len()).saturating_sub(unexamined);
            let moving = |outbox: &Outbox| (outbox.len() - parked) as usize;
            let room = if account.is_spent() { RESERVED_LETTERS.saturating_sub(moving(outbox)) } else { usize::MAX };
            fill(outbox, &mut state.machine, room.min(call.query.unrouted.limit));
            *charge =
                Some(account.charge(moving(outbox) * ROUTED_LETTER_BYTES + (parked * Outbox::LETTER_BYTES) as usize));

            let (waiting, _) = state.machine.dead_letters();
            let is_deleted = state.phase == Phase::Deleted;
            worker.stop_if_idle(&call, outbox, waiting);
            call.answer(outbox, SourceConfig { kind: self.record.kind, strategy: Strategy::Wait, is_deleted }, waiting);
        });
    }

    fn body(self: Arc<Self>, letter: &Letter) -> Body {
        Body::InStore(self, letter.position)
    }

    fn sent_below(&self, id: u64) {
        let state = &mut *self.state.lock();
        if let Some(outbound) = &mut state.outbound
            && id >= outbound.outbox.next_id() + state.machine.dead_letters().0
        {
            outbound.handoff = None;
        }
    }
}

/// Moves up to `room` dead letters from the machine to the outbox.
fn fill(outbox: &mut Outbox, machine: &mut Machine, mut room: usize) {
    while room > 0 {
        let mut places = 0..room;
        let Some((reason, entries)) = machine.take_dead_letters(|_| places.next().is_some()) else { return };
        room -= entries.len();
        entries.into_iter().for_each(|entry| outbox.push(Letter::of_entry(reason, entry)));
    }
}
