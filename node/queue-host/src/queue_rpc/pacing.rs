//! Back-pressure on the publishers of a queue whose consumers wait for this node.
//!
//! Reading a backlog costs more than adding to it, so without this a backlog that has formed once grows for ever. While a
//! consumer holds a [`Lag`], its queue's confirms are paced by its deliveries. A session takes only so many publishes without a
//! confirm, so this also slows clients that ask for none. A consumer that lacks credit or does not read holds no `Lag`.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;

use super::protocol::{EnqueueOutcome, QueueEvent, QueueReply, ToSession};

/// Deliveries that pay for one confirm. More than one, so that the backlog shrinks.
const DELIVERIES_PER_CONFIRM: i64 = 2;
/// Deliveries that can be saved up for a burst of publishes.
const MAX_BALANCE: i64 = 4096;
/// The longest that a confirm is held, well below the silence after which sessions resend.
const MAX_HOLD: Duration = Duration::from_millis(500);
/// Consumers that get nothing for this long are stuck on something that publishers cannot help with.
const STALL: Duration = Duration::from_millis(100);

type Sink = Box<dyn Fn(ToSession) + Send + Sync>;

/// The paced queues of a node.
#[derive(Default)]
pub(super) struct Pacing {
    /// Held confirms are sent under this lock, so that no later one overtakes them.
    queues: Mutex<FxHashMap<GroupId, Paced>>,
    /// Whether there are any. While all consumers keep up, no event takes the lock.
    is_active: AtomicBool,
    outlet: OnceLock<(Handle, Sink)>,
}

struct Paced {
    lags: usize,
    /// Deliveries that no confirm has used up. A confirm of many publishes may overdraw it.
    balance: i64,
    progress_at: Instant,
    /// With the cost of each. The sessions' limits on pending publishes bound them.
    held: VecDeque<(ToSession, i64)>,
    timer: Option<AbortHandle>,
}

impl Pacing {
    /// Says where timers run and where released confirms go. The first call counts.
    pub fn connect(&self, runtime: Handle, send: impl Fn(ToSession) + Send + Sync + 'static) {
        let _ = self.outlet.set((runtime, Box::new(send)));
    }

    /// Paces a queue until the result is dropped.
    pub fn lag(self: &Arc<Self>, group: GroupId) -> Lag {
        let mut queues = self.queues.lock();
        let new = || Paced { lags: 0, balance: 0, progress_at: Instant::now(), held: VecDeque::new(), timer: None };
        queues.entry(group).or_insert_with(new).lags += 1;
        self.is_active.store(true, Ordering::Release);
        Lag { pacing: Arc::clone(self), group }
    }

    /// Returns an event that is to be sent now, or keeps it for later.
    pub fn admit(self: &Arc<Self>, to: ToSession) -> Option<ToSession> {
        if !self.is_active.load(Ordering::Acquire) || may_overtake(&to.event) {
            return Some(to);
        }
        let (mut queues, group) = (self.queues.lock(), to.group);
        let (Some(queue), Some((runtime, _))) = (queues.get_mut(&group), self.outlet.get()) else { return Some(to) };
        match to.event {
            QueueEvent::Enqueued { first_seq, last_seq, outcome: EnqueueOutcome::Enqueued }
                if queue.progress_at.elapsed() < STALL =>
            {
                queue.held.push_back((to, (last_seq - first_seq + 1) as i64 * DELIVERIES_PER_CONFIRM));
                self.release_paid(queue);
                if !queue.held.is_empty() && queue.timer.is_none() {
                    queue.timer = Some(runtime.spawn(Arc::clone(self).release_later(group)).abort_handle());
                }
                None
            }
            // A session that heard of a rejection, a deletion or another leader first would take its publishes for lost.
            _ => {
                self.release_all(queue);
                Some(to)
            }
        }
    }

    async fn release_later(self: Arc<Self>, group: GroupId) {
        let start = Instant::now();
        loop {
            tokio::time::sleep(STALL).await;
            let mut queues = self.queues.lock();
            let Some(queue) = queues.get_mut(&group) else { return };
            if queue.progress_at.elapsed() >= STALL || start.elapsed() >= MAX_HOLD {
                return self.release_all(queue);
            }
        }
    }

    fn release_paid(&self, queue: &mut Paced) {
        while queue.balance >= 0
            && let Some((confirm, cost)) = queue.held.pop_front()
        {
            queue.balance -= cost;
            self.send(confirm);
        }
    }

    fn release_all(&self, queue: &mut Paced) {
        queue.held.drain(..).for_each(|(confirm, _)| self.send(confirm));
        if let Some(timer) = queue.timer.take() {
            timer.abort();
        }
    }

    fn send(&self, confirm: ToSession) {
        if let Some((_, send)) = self.outlet.get() {
            send(confirm);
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

/// A consumer could take more than this node has read for it. Its methods and its drop send events, so no lock of a
/// session or a forwarder may be held then.
#[derive(Debug)]
pub(super) struct Lag {
    pacing: Arc<Pacing>,
    group: GroupId,
}

impl Lag {
    /// Counts the queue's deliveries in an event that is handed on.
    pub fn count(&self, to: &ToSession) {
        if let QueueEvent::Deliver { messages, .. } = &to.event
            && to.group == self.group
            && let Some(queue) = self.pacing.queues.lock().get_mut(&self.group)
        {
            queue.balance = MAX_BALANCE.min(queue.balance + messages.len() as i64);
            queue.progress_at = Instant::now();
            self.pacing.release_paid(queue);
        }
    }
}

impl Drop for Lag {
    fn drop(&mut self) {
        let mut queues = self.pacing.queues.lock();
        let Some(queue) = queues.get_mut(&self.group) else { return };
        queue.lags -= 1;
        if queue.lags == 0 {
            self.pacing.release_all(queue);
            queues.remove(&self.group);
            self.pacing.is_active.store(!queues.is_empty(), Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests;
