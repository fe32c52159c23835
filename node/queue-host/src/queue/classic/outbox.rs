//! A classic queue as the source of an [outbox's worker](crate::outbox).
//!
//! A dead letter stays in the store until its targets have replied. The outbox itself is in memory, so after a restart
//! the message is back in the queue.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, SessionRef};
use warren_queues::classic::{Entry, Machine};
use warren_queues::outbox::{Letter, Outbox, SourceName};
use warren_raft::meter::Charge;

use super::ClassicHost;
use super::queue::{ClassicQueue, Phase, State};
use crate::outbox::{Call, Source, SourceConfig, Strategy, WorkerHandle, WorkerSpec};
use crate::queue::protocol::{Body, QueueEvent};

/// Letters that an outbox takes although the node's account for outboxes is spent. The others wait in the machine, as
/// cheaply as ready messages, so a slow target loses none.
const RESERVED_LETTERS: usize = 1024;
/// The memory of a letter together with its envelope.
const ROUTED_LETTER_BYTES: usize = 2 * Outbox::LETTER_BYTES as usize;
/// How long after the start of a [`Handoff`] replies wait for it. A slow target must not slow down the source's
/// clients.
const HANDOFF_WAIT: Duration = Duration::from_millis(100);

/// What a queue has from its first dead letter on.
#[derive(Default)]
pub(super) struct Outbound {
    pub outbox: Outbox,
    /// The outbox in the node's account, as of the worker's last call.
    charge: Option<Charge>,
    worker: WorkerHandle,
    handoff: Option<Handoff>,
}

/// A time during which dead letters have left the queue, and are not yet sent to their targets.
struct Handoff {
    deadline: Instant,
    /// Dropping them releases the replies that wait.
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
}

impl ClassicHost {
    /// The way to a running queue's outbox.
    pub(crate) fn outbox_source(&self, group: GroupId) -> Option<Arc<dyn Source>> {
        let queue: Arc<dyn Source> = self.get(group)?;
        Some(queue)
    }
}

impl ClassicQueue {
    /// Starts or wakes the worker for whatever is owed. The worker keeps a deleted queue, and so its content, alive.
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
            state.outbound = None;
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

    /// The queue is deleted or stops. What a backup has retained must not come back with a restart.
    pub(super) fn close_outbox(&self, state: &mut State) {
        let Some(outbound) = &mut state.outbound else { return };
        self.remove_letters(&outbound.outbox.end_leases());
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
        // The request itself may have expired some.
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

    fn remove_letters(&self, letters: &[Letter]) {
        if !letters.is_empty() {
            self.cx.store.remove(self.record.group, &letters.iter().map(|letter| letter.position).collect());
        }
    }
}

impl Source for ClassicQueue {
    fn call(self: Arc<Self>, call: Call) {
        self.update(|state, _| {
            let Outbound { outbox, charge, worker, .. } = &mut **state.outbound.get_or_insert_default();
            self.remove_letters(&outbox.apply(&call.steps));

            // A letter can overtake the letters for a stalled target only once it is in the outbox, so the outbox is
            // filled as far as the memory budget allows.
            let account = &self.cx.sessions.budget().classic_outboxes;
            let room =
                if account.is_spent() { RESERVED_LETTERS.saturating_sub(outbox.len() as usize) } else { usize::MAX };
            fill(outbox, &mut state.machine, room.min(call.query.unrouted.limit));
            *charge = Some(account.charge(outbox.len() as usize * ROUTED_LETTER_BYTES));

            let (waiting, _) = state.machine.dead_letters();
            let is_deleted = state.phase == Phase::Deleted;
            worker.stop_if_idle(&call, outbox, waiting);
            call.answer(
                outbox,
                SourceConfig { kind: self.record.kind, strategy: Strategy::AtMostOnce, is_deleted },
                waiting,
            );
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
        for Entry { position, body_size: size, delivery_count, expires_at_ms, .. } in entries {
            let expires_at_ms = NonZeroU64::new(expires_at_ms).filter(|at| at.get() != Entry::NEVER);
            outbox.push(Letter { position, size, delivery_count, expires_at_ms, reason, annotations: None });
        }
    }
}
