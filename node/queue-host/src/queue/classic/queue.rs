//! One running queue: its life cycle, its timer, and the events of its machine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::AbortHandle;
use warren_cluster::clock::now_ms;
use warren_env::time::Instant;
use warren_memory::key_budget::KeyCharge;
use warren_metastore::records::{Queue, Stored};
use warren_proto::ids::{Reference, SessionRef};
use warren_queues::classic::{Event, Events, Machine};
use warren_queues::{MsgIds, RecentPurges};
use warren_raft::meter::Charge;

use super::confirms::Confirms;
use super::context::Context;
use super::outbox::Outbound;
use crate::queue::check_budget::CheckBudget;
use crate::queue::room::{self, RoomWaiters};
use crate::queue::unattended::UnattendedSignal;
use crate::queue_rpc::protocol::{NO_TERM, QueueEvent, ToSession};
use crate::queue_rpc::sequencer::Sequencer;

/// A deleted queue with more messages than this is emptied on a blocking thread, so that it does not hold up the
/// metadata's thread.
const LONG_QUEUE: u64 = 10_000;
/// Interval of the timer while a pause of some node postpones the queue's expiry.
const EXPIRY_RECHECK_MS: u64 = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Phase {
    #[default]
    Running,
    /// It is being handed over to a Raft group, and its messages stay as they are.
    Frozen,
    /// Its record is about to be deleted; no declare or consumer revives it.
    Retired,
    /// The queue is deleted, and stays in memory only for its pending dead letters and deliveries.
    Deleted,
    /// The node stops, or a Raft group has taken over.
    Closed,
}

#[derive(Default)]
pub(super) struct State {
    pub machine: Machine,
    pub events: Events,
    pub phase: Phase,
    /// Sessions that publish or consume here.
    pub sessions: BTreeSet<SessionRef>,
    pub sequencer: Sequencer,
    pub purges: RecentPurges,
    pub room_waiters: RoomWaiters,
    pub unattended: UnattendedSignal,
    /// Set while the queue reads the deduplication keys of the messages that it already holds.
    pub loading_keys_since: Option<Instant>,
    pub outbound: Option<Box<Outbound>>,
    /// Keeps a deleted queue in the host's count of draining queues until it has no dead letters left.
    pub draining: Option<Charge>,
    /// The number of messages that the queue dropped after it was retired. The report of its deletion includes them.
    discarded: u64,
    timer: Option<Timer>,
    /// Charges the deduplication keys to the node's budget. `None` until the queue has its first key.
    keys: Option<KeyCharge>,
    checks: CheckBudget,
}

impl State {
    pub fn retire(&mut self) {
        self.phase = self.phase.max(Phase::Retired);
    }

    /// Advances the machine until it has no work left. The resulting events collect in `events`.
    pub fn advance(&mut self, now_ms: u64) {
        self.machine.advance(now_ms, &mut self.events);
        while self.machine.work_owed() {
            self.machine.advance(now_ms, &mut self.events);
        }
    }
}

struct Timer {
    due_ms: u64,
    task: AbortHandle,
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(super) struct ClassicQueue {
    pub cx: Arc<Context>,
    pub record: Arc<Stored<Queue>>,
    pub state: Mutex<State>,
    /// Locked after `state`. The store's thread takes only this lock.
    pub confirms: Mutex<Confirms>,
    /// Appends to the journal that are not written yet.
    pub unwritten_deaths: AtomicUsize,
    /// The store's callbacks that [deliveries wait for](super::synced_deliveries).
    pub delivery_holds: AtomicUsize,
}

impl ClassicQueue {
    pub fn new(cx: Arc<Context>, record: Arc<Stored<Queue>>, machine: Machine) -> Arc<Self> {
        let state = Mutex::new(State { machine, ..State::default() });
        let (confirms, unwritten_deaths, delivery_holds) = Default::default();
        Arc::new(ClassicQueue { cx, record, state, confirms, unwritten_deaths, delivery_holds })
    }

    /// Calls `change` with the locked state and the current time, and then runs [`follow_up`](Self::follow_up). Does
    /// nothing if the queue is closed.
    pub fn update(self: &Arc<Self>, change: impl FnOnce(&mut State, u64)) {
        let state = &mut *self.state.lock();
        if state.phase != Phase::Closed {
            let now_ms = now_ms();
            change(state, now_ms);
            self.follow_up(state, now_ms);
        }
    }

    /// Advances the machine and carries out what it asks for.
    pub fn follow_up(self: &Arc<Self>, state: &mut State, now_ms: u64) {
        // Drop the ready messages of a deleted or retired queue. A retired durable queue keeps them, because it comes
        // back if the node restarts before its record is deleted.
        if state.phase == Phase::Deleted || state.phase == Phase::Retired && !self.is_durable() {
            state.discarded += state.machine.purge();
        }
        if state.phase != Phase::Frozen {
            state.advance(now_ms);
        }
        self.renew_for_standby(state, now_ms);

        let mut unused = self.has_expired(state, now_ms);
        let mut bodies = self.bodies();
        for event in state.events.drain() {
            match event {
                Event::Deliver(deliver) => {
                    let count = deliver.messages.len();
                    self.deliver(deliver, &mut bodies);
                    self.cx.sessions.pacing.delivered(self.record.group, count, || state.machine.depth());
                }
                Event::Monitor(session) => _ = state.sessions.insert(session),
                Event::Demonitor(session) => _ = state.sessions.remove(&session),
                Event::Dropped { reason, count } => {
                    self.cx.dead_letters.discarded(self.record.group, self.record.kind, reason, count)
                }
                Event::TimedOut { consumer, key, ids, dequeue } => {
                    let event = QueueEvent::Released { tag: consumer.tag, key: Reference(key.0), ids, dequeue };
                    self.send(consumer.session, event);
                }
                Event::ActivityChanged(id) => self.send(id.session, QueueEvent::ActivityChanged { tag: id.tag }),
                Event::LastConsumerGone => {
                    unused |= self.record.auto_delete && state.machine.consumers().next().is_none();
                }
            }
        }

        let (ready, _) = state.machine.extent();
        state.room_waiters.take_due(ready).for_each(|session| self.send(session, room::NOTICE));

        if unused && state.phase == Phase::Running {
            state.retire();
            let _ = self.cx.abandoned.send(self.record.group);
        }

        self.store_departures(state);
        self.ensure_worker(state);
        self.arm_timer(state, now_ms);
        self.charge_keys(state);
        state.unattended.update(|| matches!(state.machine.ready_and_consumers(), (1.., 0)));

        if state.checks.is_due(|| state.machine.overview().messages) {
            assert_eq!(state.machine.check_invariants(), Ok(()), "classic queue {}", self.record.name);
        }
    }

    /// Whether the queue has been unused for its `x-expires`, not counting pauses of nodes.
    fn has_expired(&self, state: &State, now_ms: u64) -> bool {
        let overdue_ms = state.machine.expires_at().and_then(|due_ms| now_ms.checked_sub(due_ms));
        overdue_ms.zip(state.machine.config().expires_ms).is_some_and(|(overdue_ms, expires_ms)| {
            self.cx.queue_transport.has_expired(expires_ms + overdue_ms, expires_ms)
        })
    }

    /// Postpones the expiry of a warm standby's queue. No client can use such a queue, so its `x-expires` counts from
    /// the standby's promotion.
    fn renew_for_standby(&self, state: &mut State, now_ms: u64) {
        if let Some(due_ms) = state.machine.expires_at().filter(|due_ms| *due_ms <= now_ms)
            && let Some(expires_ms) = state.machine.config().expires_ms
            && let Some(until_ms) = self.cx.metadata.standby_until_ms(&self.record.vhost, now_ms)
            && until_ms.saturating_add(expires_ms) >= due_ms
        {
            state.machine.renew(until_ms);
        }
    }

    /// Counts the queue's deduplication keys in the node's budget.
    fn charge_keys(&self, state: &mut State) {
        let keys = state.machine.gate_counts().keys;
        if keys > 0 || state.keys.is_some() {
            let charge = state.keys.get_or_insert_with(|| self.cx.sessions.budget().deduplication.charge());
            charge.set(self.record.group, keys);
        }
    }

    /// Tells the store which messages have left the machine, for good or as dead letters.
    pub fn store_departures(self: &Arc<Self>, state: &mut State) {
        self.record_deaths(state);
        let removed = state.machine.take_removed();
        if !removed.is_empty() {
            self.cx.store.remove(self.record.group, &removed);
            self.confirm_removed();
        }
    }

    /// Sets the timer for the machine's next deadline. An earlier timer is left in place, because firing early does no
    /// harm.
    fn arm_timer(self: &Arc<Self>, state: &mut State, now_ms: u64) {
        let Some(due_ms) = state.machine.next_timer().filter(|_| state.phase == Phase::Running) else { return };
        let is_postponed = state.machine.expires_at().is_some_and(|at| at <= now_ms);
        let due_ms = if is_postponed { now_ms + EXPIRY_RECHECK_MS } else { due_ms };
        if state.timer.as_ref().is_some_and(|timer| timer.due_ms <= due_ms) {
            return;
        }

        let queue = Arc::downgrade(self);
        let task = self.cx.runtime.spawn(async move {
            tokio::time::sleep(Duration::from_millis(due_ms.saturating_sub(now_ms))).await;
            if let Some(queue) = queue.upgrade() {
                queue.update(|state, _| state.timer = None);
            }
        });
        state.timer = Some(Timer { due_ms, task: task.abort_handle() });
    }

    pub fn send(&self, session: SessionRef, event: QueueEvent) {
        self.cx.queue_transport.to_session(ToSession {
            session,
            group: self.record.group,
            leader: self.cx.me,
            term: NO_TERM,
            event,
        });
    }

    /// Tells the sessions that the queue is gone, and drops its ready messages.
    pub fn delete(self: Arc<Self>, draining: Charge) {
        let mut state = self.state.lock();
        state.phase = Phase::Deleted;
        state.draining = Some(draining);
        self.close_outbox(&mut state);

        if !self.cx.metadata.has_queue(self.record.group) {
            let messages = state.discarded + state.machine.overview().messages;
            self.cx.metadata.events().deletions.report(&self.record, messages);
        }
        state.sessions.iter().for_each(|session| self.send(*session, QueueEvent::Eol));

        if state.machine.overview().messages > LONG_QUEUE {
            let queue = Arc::clone(&self);
            warren_env::blocking::spawn_on(&self.cx.runtime, move || queue.update(|_, _| {}));
        } else {
            self.follow_up(&mut state, now_ms());
        }
    }

    /// Closes the queue for shutdown, and returns the positions that consumers may have seen.
    pub fn close(&self) -> MsgIds {
        let mut state = self.state.lock();
        state.phase = Phase::Closed;
        self.close_outbox(&mut state);
        if let (count @ 1.., _) = state.dead_letters() {
            let queue = &*self.record.name;
            let vhost = &*self.record.vhost;
            tracing::warn!(queue, vhost, count, "stopping with pending dead letters; a durable queue keeps them");
        }
        state.letters().map(|letter| letter.position).chain(state.machine.delivered_positions()).collect()
    }
}

impl Drop for ClassicQueue {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        // Remove a deleted queue from the store, unless the node is stopping and dead letters remain. The next start
        // passes those on.
        if state.phase == Phase::Deleted && (state.dead_letters().0 == 0 || self.cx.dead_letters.is_running()) {
            self.cx.store.delete_queue(self.record.group);
            state.drop_outbox(&self.cx.store);
        }
    }
}

impl std::fmt::Debug for ClassicQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ClassicQueue").field(&self.record.name).finish()
    }
}
