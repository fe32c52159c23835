//! Publishes at-least-once dead letters, and tracks each until all of its targets have confirmed it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rustc_hash::FxHashMap;
use tokio::time::Instant;
use warren_proto::ids::GroupId;
use warren_queues::MsgIds;
use warren_queues::quorum::DeadLetter;

use super::deaths::Rewritten;
use super::drops::WARNING_INTERVAL;
use super::parked::{Kept, Parked};
use super::quota::{Lease, Quota};
use super::source::{Route, Source, Unread, queued, stored};
use super::worker::{Forward, Parts};
use super::{DeadLetters, DropCause, Handout};
use crate::queue_rpc::protocol::{Body, Delivery};
use crate::session::Session;

/// A message in the window. Only the session holds its body, until the targets reply; a retry reads it again.
struct InFlight {
    kept: Kept,
    confirmed: Vec<GroupId>,
    /// Publishes of the latest attempt that are not resolved.
    pending: usize,
    /// Whether a target refused the latest attempt.
    refused: bool,
    /// Whether any attempt had a target.
    routed: bool,
    tried_at: Instant,
}

pub(super) fn in_log(kept: &Kept) -> Unread {
    let body = Body::InLog(kept.reference, kept.annotations.clone());
    (Delivery { msg_id: kept.msg_id, acquired_count: 0, delivery_count: kept.delivery_count, body }, kept.size)
}

/// A body cannot be read on this node now.
pub(super) struct Unreadable;

pub(super) struct Forwarder {
    shared: Arc<DeadLetters>,
    source: Source,
    session: Session,
    quota: Quota,
    /// To be settled at the queue.
    finished: MsgIds,
    to: Option<DeadLetter>,
    may_park: bool,
    /// Handed out and not yet tried.
    fresh: VecDeque<Kept>,
    /// Have a place in the window, and wait for memory.
    ready: BTreeMap<u64, InFlight>,
    window: BTreeMap<u64, InFlight>,
    parked: Parked,
    /// Message id and target by confirm tag.
    publishes: FxHashMap<u64, (u64, GroupId)>,
    /// The metadata generation at the latest retry.
    generation: u64,
    warned_at: Option<Instant>,
}

impl Forwarder {
    pub fn new(shared: Arc<DeadLetters>, source: Source, session: Session) -> Self {
        Forwarder {
            shared,
            quota: source.quota(),
            source,
            session,
            finished: MsgIds::new(),
            to: None,
            may_park: false,
            fresh: VecDeque::new(),
            ready: BTreeMap::new(),
            window: BTreeMap::new(),
            parked: Parked::default(),
            publishes: FxHashMap::default(),
            generation: 0,
            warned_at: None,
        }
    }

    fn window_size(&self) -> usize {
        self.source.router.settings.dead_letter_prefetch.max(1) as usize
    }

    /// Gives out the free places of the window; parked messages go first, since they are older.
    fn take_next(&mut self) {
        let room = self.window_size().saturating_sub(self.window.len() + self.ready.len());
        if room == 0 {
            return;
        }
        let now = Instant::now();
        let swept = self.parked.sweep(self.source.router.metadata().projections().generation(), room, now);
        let fresh = if swept.is_empty() { room.min(self.fresh.len()) } else { 0 };
        for kept in swept.into_iter().chain(self.fresh.drain(..fresh)) {
            let message =
                InFlight { kept, confirmed: Vec::new(), pending: 0, refused: false, routed: false, tried_at: now };
            self.ready.insert(message.kept.msg_id, message);
        }
    }

    /// Reads and publishes the oldest messages that are ready, as far as the lease goes.
    async fn publish_ready(&mut self, lease: Lease) -> Result<(), Unreadable> {
        let next: Vec<Unread> = self.ready.values().take(lease.count).map(|message| in_log(&message.kept)).collect();
        let (loaded, lease) = self.source.load(&self.shared, &next, lease).await.ok_or(Unreadable)?;
        for delivery in loaded {
            let (body, to) = stored(&delivery).zip(self.to.as_ref()).ok_or(Unreadable)?;
            let Some(message) = self.ready.remove(&delivery.msg_id) else { continue };
            match self.source.rewritten(body, message.kept.reason, to) {
                Some(rewritten) => self.publish(message, &rewritten, &lease),
                // No worker will ever be able to parse it.
                None => self.give_up(message.kept, DropCause::Unreadable),
            }
        }
        Ok(())
    }

    /// Publishes a message to those of its targets that have not confirmed it.
    fn publish(&mut self, mut message: InFlight, rewritten: &Rewritten, lease: &Arc<Lease>) {
        let kept = message.kept.clone();
        match self.source.route(rewritten, kept.reason) {
            // Then no other message of the queue has a route either, and parking gains nothing.
            Route::NoExchange => self.warn_of_no_route(rewritten),
            Route::Queues { queues, cycles } => {
                for queue in queues.iter().filter(|queue| !message.confirmed.contains(&queue.group)) {
                    let copy = queued(&rewritten.message, kept.delivery_count);
                    if let Some(tag) = self.session.publish(std::slice::from_ref(queue), copy) {
                        self.publishes.insert(tag, (kept.msg_id, queue.group));
                        self.quota.hold(tag, lease);
                    }
                    message.pending += 1;
                }
                if message.pending > 0 && warren_raft::failpoint::is_set("defect.settle_dead_letters") {
                    self.finished.push(kept.msg_id);
                }
                if message.pending > 0 && !std::mem::replace(&mut message.routed, true) {
                    self.source.record_history(rewritten);
                }
                if message.pending == 0 {
                    if !message.confirmed.is_empty() {
                        return self.finish(kept);
                    }
                    if cycles {
                        return self.give_up(kept, DropCause::Cycle);
                    }
                    self.warn_of_no_route(rewritten);
                    if self.may_park {
                        return self.parked.park(kept);
                    }
                }
            }
        }
        self.window.insert(kept.msg_id, InFlight { refused: false, tried_at: Instant::now(), ..message });
    }

    fn warn_of_no_route(&mut self, rewritten: &Rewritten) {
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            let (queue, vhost, message) = (&*self.source.name, &*self.source.vhost, &rewritten.message);
            let (exchange, routing_key) = (message.exchange(), &*message.routing_key_lossy());
            tracing::warn!(queue, vhost, exchange, routing_key, "dead letters have no route; keeping them");
        }
    }

    fn finish(&mut self, kept: Kept) {
        self.finished.push(kept.msg_id);
        self.shared.confirmed.fetch_add(1, Ordering::Relaxed);
    }

    fn give_up(&mut self, kept: Kept, cause: DropCause) {
        self.finished.push(kept.msg_id);
        self.shared.dropped(self.source.group, cause, 1);
    }

    fn resolve(&mut self, tag: u64, accepted: bool) {
        self.quota.release(tag);
        let Some((msg_id, target)) = self.publishes.remove(&tag) else { return };
        let Some(message) = self.window.get_mut(&msg_id) else { return };
        message.pending -= 1;
        if accepted {
            message.confirmed.push(target);
        } else {
            message.refused = true;
            if !self.source.router.metadata().has_queue(target) {
                // The next tick routes it again: another queue may have taken the deleted one's place.
                self.generation = 0;
            }
        }
        if message.pending == 0 && !message.refused && !message.confirmed.is_empty() {
            let kept = message.kept.clone();
            self.window.remove(&msg_id);
            self.finish(kept);
        }
    }
}

impl Forward for Forwarder {
    fn parts(&mut self) -> Parts<'_> {
        Parts { source: &self.source, session: &mut self.session, quota: &mut self.quota, finished: &mut self.finished }
    }

    fn has_work(&self) -> bool {
        !self.window.is_empty() || !self.ready.is_empty() || !self.parked.is_empty() || self.session.is_waiting()
    }

    fn prefetch(&self) -> u32 {
        u32::try_from(self.window_size() + self.parked.len()).unwrap_or(u32::MAX)
    }

    fn receive(&mut self, handout: Handout) {
        if handout.session == self.session.id() {
            (self.to, self.may_park) = (Some(handout.to), handout.may_park);
            self.fresh.extend(handout.messages);
        }
    }

    async fn fill_window(&mut self) -> Result<bool, Unreadable> {
        self.take_next();
        let waiting = self.ready.len();
        while !self.session.is_blocked() {
            let Some(lease) = self.quota.lease(self.ready.values().map(|message| message.kept.size)) else { break };
            self.publish_ready(lease).await?;
            self.session.flush();
        }
        Ok(self.ready.len() < waiting)
    }

    fn take_confirms(&mut self) {
        if let Some(resolved) = self.session.take_confirms() {
            resolved.acks.into_iter().for_each(|tag| self.resolve(tag, true));
            resolved.nacks.into_iter().for_each(|tag| self.resolve(tag, false));
        }
    }

    /// Retries what is stuck in the window: after the retry interval, or when the topology has changed.
    fn retry(&mut self) {
        let generation = self.source.router.metadata().projections().generation();
        let changed = std::mem::replace(&mut self.generation, generation) != generation;
        let interval = self.source.router.settings.dead_letter_retry;
        let due = self
            .window
            .extract_if(.., |_, message| message.pending == 0 && (changed || message.tried_at.elapsed() >= interval));
        self.ready.extend(due);
    }
}
