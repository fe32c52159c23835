//! Back-pressure on the publishers of a queue whose consumers wait for the broker.
//!
//! Delivering from a backlog costs more than adding to it, and every publisher has its own window of publishes in
//! flight. Without pacing, a backlog that has once formed would therefore keep growing. The code that measures
//! consumers' waits ([`waits`]) reports the queue to its node, which for a while sends confirms only in proportion to
//! deliveries. A session limits the publishes that its queue has not confirmed, so this also slows clients that do not
//! use confirms.

mod waits;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::runtime::Handle;
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};
use warren_queues::Depth;

use super::protocol::{EnqueueOutcome, QueueEvent, QueueReply, ToSession};

pub(super) use waits::ReadWaits;
pub(crate) use waits::{AckWaits, Acks};

/// The number of deliveries needed to release one confirm. It is more than one so that the backlog shrinks.
const DELIVERIES_PER_CONFIRM: i64 = 2;
/// Deliveries that can be saved up for a burst of publishes.
const MAX_BALANCE: i64 = 4096;
/// The longest that a confirm is held, well below the timeout after which sessions resend.
const MAX_HOLD: Duration = Duration::from_millis(500);
/// How long a queue stays paced after a report. Stuck consumers cause no further reports, so pacing ends for them;
/// slowing the publishers would not help them.
const LEASE: Duration = waits::WINDOW.saturating_mul(3);
/// Consumers that together hold fewer messages and bytes than these are limited by their own round trips, so slowing
/// publishers would not speed them up.
const MIN_HELD: u64 = 32;
const MIN_HELD_BYTES: u64 = 1 << 20;

/// Sends the confirms that pacing releases, and its reports to other nodes.
pub(super) trait Outlet: Send + Sync + 'static {
    /// Sends a confirm that was held.
    fn release(&self, confirm: ToSession);
    /// Tells another node that consumers of its queue wait.
    fn report(&self, node: NodeId, group: GroupId);
}

/// The paced queues of a node.
pub(crate) struct Pacing {
    me: NodeId,
    /// Held confirms are sent under this lock, so that no later one overtakes them.
    queues: Mutex<FxHashMap<GroupId, Paced>>,
    /// Whether any queue is paced. While none is, events pass without taking the lock.
    is_active: AtomicBool,
    /// Publishes whose confirms were held.
    paced: AtomicU64,
    outlet: OnceLock<(Handle, Box<dyn Outlet>)>,
}

struct Paced {
    until: Instant,
    /// Whether the queue had a backlog at its last delivery. Without one, no confirm is held: deliveries would wait for
    /// publishes, which would in turn wait for deliveries.
    has_backlog: bool,
    /// The deliveries that have not been used to release confirms. A confirm of many publishes can make this negative.
    balance: i64,
    /// The held confirms, oldest first. The sessions' limits on pending publishes bound their number.
    held: VecDeque<Held>,
}

struct Held {
    confirm: ToSession,
    cost: i64,
    since: Instant,
}

/// Whether the queue has a backlog that slowing its publishers would help to clear. Ready messages must outnumber the
/// unacknowledged (`held`) ones, or exceed `MAX_BALANCE`. The consumers must also hold enough messages or bytes that
/// their own round trips are not the bottleneck.
fn has_backlog(Depth { ready, held, held_bytes }: Depth) -> bool {
    ready > held.min(MAX_BALANCE as u64) && (held >= MIN_HELD || held > 1 && held_bytes >= MIN_HELD_BYTES)
}

impl Pacing {
    pub(super) fn new(me: NodeId) -> Self {
        Pacing {
            me,
            queues: Mutex::default(),
            is_active: Default::default(),
            paced: Default::default(),
            outlet: OnceLock::new(),
        }
    }

    pub(super) fn paced(&self) -> u64 {
        self.paced.load(Ordering::Relaxed)
    }

    /// Sets the runtime for timers and the outlet for confirms and reports. Later calls have no effect.
    pub(super) fn connect(&self, runtime: Handle, outlet: impl Outlet) {
        let _ = self.outlet.set((runtime, Box::new(outlet)));
    }

    /// Starts or extends the pacing of a queue whose consumers have recently waited for the broker. If `leader` is
    /// another node, forwards the report to it.
    pub fn report(self: &Arc<Self>, leader: NodeId, group: GroupId) {
        let Some((runtime, outlet)) = self.outlet.get() else { return };
        if leader != self.me {
            return outlet.report(leader, group);
        }
        let mut queues = self.queues.lock();
        let until = Instant::now() + LEASE;
        let new = || {
            runtime.spawn(Arc::clone(self).watch(group));
            Paced { until, has_backlog: false, balance: 0, held: VecDeque::new() }
        };
        queues.entry(group).or_insert_with(new).until = until;
        self.is_active.store(true, Ordering::Release);
    }

    /// A queue of this node has assigned `count` messages to a consumer, on any node.
    pub fn delivered(&self, group: GroupId, count: usize, depth: impl FnOnce() -> Depth) {
        if !self.is_active.load(Ordering::Acquire) {
            return;
        }
        let mut queues = self.queues.lock();
        let Some(queue) = queues.get_mut(&group) else { return };
        queue.has_backlog = has_backlog(depth());
        if queue.has_backlog {
            queue.balance = MAX_BALANCE.min(queue.balance + count as i64);
            self.release_paid(queue);
        } else {
            queue.balance = 0;
            self.release_all(queue);
        }
    }

    /// Returns an event that is to be sent now, or keeps it for later.
    pub(super) fn admit(&self, to: ToSession) -> Option<ToSession> {
        if !self.is_active.load(Ordering::Acquire) || may_overtake(&to.event) {
            return Some(to);
        }
        let mut queues = self.queues.lock();
        let Some(queue) = queues.get_mut(&to.group) else { return Some(to) };
        match to.event {
            QueueEvent::Enqueued { first_seq, last_seq, outcome: EnqueueOutcome::Enqueued } if queue.has_backlog => {
                let count = last_seq - first_seq + 1;
                let cost = count as i64 * DELIVERIES_PER_CONFIRM;
                queue.held.push_back(Held { confirm: to, cost, since: Instant::now() });
                self.release_paid(queue);
                if !queue.held.is_empty() {
                    self.paced.fetch_add(count, Ordering::Relaxed);
                }
                None
            }
            // Release the held confirms before any other event. A session that first heard of a rejection, a deletion
            // or another leader would treat those publishes as lost.
            _ => {
                self.release_all(queue);
                Some(to)
            }
        }
    }

    /// Releases the confirms that are overdue, until the queue's lease ends.
    async fn watch(self: Arc<Self>, group: GroupId) {
        loop {
            tokio::time::sleep(waits::WINDOW).await;
            let mut queues = self.queues.lock();
            let now = Instant::now();
            let Some(queue) = queues.get_mut(&group) else { return };
            if now >= queue.until {
                self.release_all(queue);
                queues.remove(&group);
                return self.is_active.store(!queues.is_empty(), Ordering::Release);
            }
            while let Some(held) = queue.held.pop_front_if(|held| now + waits::WINDOW >= held.since + MAX_HOLD) {
                self.release(held);
            }
        }
    }

    fn release_paid(&self, queue: &mut Paced) {
        while queue.balance >= 0
            && let Some(held) = queue.held.pop_front()
        {
            queue.balance -= held.cost;
            self.release(held);
        }
    }

    fn release_all(&self, queue: &mut Paced) {
        queue.held.drain(..).for_each(|held| self.release(held));
    }

    fn release(&self, held: Held) {
        if let Some((_, outlet)) = self.outlet.get() {
            outlet.release(held.confirm);
        }
    }
}

/// Whether an event says nothing about publishes, and may overtake confirms.
fn may_overtake(event: &QueueEvent) -> bool {
    match event {
        QueueEvent::Replied { reply, .. } => {
            matches!(reply, QueueReply::Done | QueueReply::Credited(_) | QueueReply::Got { .. } | QueueReply::Empty)
        }
        other => matches!(other, QueueEvent::Deliver { .. } | QueueEvent::Stats { .. }),
    }
}

impl std::fmt::Debug for Pacing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pacing").field("is_active", &self.is_active).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
