//! Takes the messages of a holding queue to their queues, at least once.
//!
//! An exchange serves many applications, so each target has a backlog of its own, and one that is full or down holds up no
//! other. A message is routed once. The holding queue keeps it until each of its targets has confirmed it or is deleted.
//!
//! This node's metadata may be behind, and a route that lacks a binding looks like any other. A message is therefore routed only
//! after a metadata fence that began when it was already due.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::Hold;
use warren_queues::MsgIds;

use super::forwarder::{Unreadable, in_log};
use super::quota::{Lease, Quota};
use super::released::Released;
use super::source::{Source, Unread, stored};
use super::worker::{Forward, Parts};
use super::{DeadLetters, DropCause, Handout, Kept};
use crate::queue::group::GateTotals;
use crate::session::Session;

/// Messages on their way, besides those that wait for a lagging target. No target has more unconfirmed.
const WINDOW: usize = 2048;
/// Messages that are read at a time.
const BATCH: usize = 256;
/// A target lags once it has confirmed nothing for this long.
const LAG: Duration = Duration::from_millis(500);
/// The pause after a target has refused a message, or a fence has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Yields the ids of its messages once this node's metadata has caught up.
type Fence = Pin<Box<dyn Future<Output = Vec<u64>> + Send>>;

/// A message that the holding queue has checked out.
struct Outgoing {
    kept: Kept,
    /// Targets that have yet to confirm it.
    owed: usize,
    has_arrived: bool,
}

/// A queue that is owed messages. It goes by its name, so one that is declared again before its deletion is noticed gets them.
struct Target {
    /// Not sent yet, or refused.
    backlog: BTreeSet<u64>,
    unconfirmed: usize,
    progress_at: Instant,
    paused_until: Instant,
    /// Until it has all its messages, they do not count for the window.
    lags: bool,
}

impl Target {
    fn new(now: Instant) -> Self {
        Target { backlog: BTreeSet::new(), unconfirmed: 0, progress_at: now, paused_until: now, lags: false }
    }

    fn owed(&self) -> usize {
        self.backlog.len() + self.unconfirmed
    }

    fn has_room(&self, now: Instant) -> bool {
        self.unconfirmed < WINDOW && self.paused_until <= now
    }
}

pub(super) struct Releaser {
    shared: Arc<DeadLetters>,
    totals: Arc<GateTotals>,
    source: Source,
    session: Session,
    quota: Quota,
    finished: MsgIds,
    hold: Hold,
    exchange: String,
    messages: BTreeMap<u64, Outgoing>,
    /// Waiting for the next fence.
    unfenced: Vec<u64>,
    fence: Option<Fence>,
    /// To be routed.
    fresh: BTreeSet<u64>,
    targets: FxHashMap<Arc<str>, Target>,
    /// Targets that have a backlog, and may have room for some of it.
    runnable: BTreeSet<Arc<str>>,
    /// Message id and target by confirm tag.
    publishes: FxHashMap<u64, (u64, Arc<str>)>,
    /// Messages outside the window, as of the last tick.
    set_aside: usize,
}

impl Releaser {
    pub fn new(
        shared: Arc<DeadLetters>,
        source: Source,
        session: Session,
        hold: Hold,
        totals: Arc<GateTotals>,
    ) -> Self {
        Releaser {
            shared,
            totals,
            quota: source.quota(),
            source,
            session,
            finished: MsgIds::new(),
            hold,
            exchange: String::new(),
            messages: BTreeMap::new(),
            fresh: BTreeSet::new(),
            unfenced: Vec::new(),
            fence: None,
            targets: FxHashMap::default(),
            runnable: BTreeSet::new(),
            publishes: FxHashMap::default(),
            set_aside: 0,
        }
    }

    fn unread(&self, ids: &BTreeSet<u64>) -> Vec<Unread> {
        ids.iter().take(BATCH).filter_map(|id| Some(in_log(&self.messages.get(id)?.kept))).collect()
    }

    /// Reads messages as far as memory allows, and hands each to `step`. Returns whether there was memory for any.
    async fn read(
        &mut self,
        unread: &[Unread],
        step: impl Fn(&mut Self, u64, &Released, &Arc<Lease>),
    ) -> Result<bool, Unreadable> {
        let Some(lease) = self.quota.lease(unread.iter().map(|(_, size)| *size)) else { return Ok(false) };
        let (loaded, lease) = self.source.load(&self.shared, unread, lease).await.ok_or(Unreadable)?;
        for delivery in loaded {
            let id = delivery.msg_id;
            match Released::new(stored(&delivery).ok_or(Unreadable)?, self.hold) {
                Some(released) => step(self, id, &released, &lease),
                // No worker will ever be able to parse it.
                None if self.fresh.remove(&id) => {
                    self.shared.dropped(self.source.group, DropCause::Unreadable, 1);
                    self.finish(id, |totals| &totals.unroutable);
                }
                None => return Err(Unreadable),
            }
            if self.session.is_saturated() {
                break;
            }
        }
        Ok(true)
    }

    fn route(&mut self, id: u64, released: &Released, lease: &Arc<Lease>) {
        self.fresh.remove(&id);
        let Some(message) = self.messages.get_mut(&id) else { return };
        let ((queues, passed), now) = (released.route(&self.source, &self.exchange), Instant::now());
        message.owed = queues.len();
        self.source.router.history.record(&passed, released.message.head(), released.message.body());
        if queues.is_empty() {
            return self.finish(id, |totals| &totals.unroutable);
        }
        for queue in &queues {
            self.targets.entry(Arc::clone(&queue.name)).or_insert_with(|| Target::new(now)).backlog.insert(id);
            self.offer(id, released, queue, lease, now);
        }
    }

    /// Publishes a message of a target's backlog if it is the first, and the target has room.
    fn offer(&mut self, id: u64, released: &Released, queue: &Arc<QueueTarget>, lease: &Arc<Lease>, now: Instant) {
        let Some((target, message)) = self.targets.get_mut(&queue.name).zip(self.messages.get(&id)) else { return };
        if target.backlog.first() != Some(&id) || !target.has_room(now) || self.session.is_blocked_at(queue.group) {
            return;
        }
        let copy = released.copy_for(queue, message.kept.delivery_count);
        if let Some(tag) = self.session.publish(std::slice::from_ref(queue), copy) {
            target.backlog.pop_first();
            target.unconfirmed += 1;
            self.publishes.insert(tag, (id, Arc::clone(&queue.name)));
            self.quota.hold(tag, lease);
        }
    }

    /// Sends the next part of one backlog. Returns whether anything changed.
    async fn resume(&mut self) -> Result<bool, Unreadable> {
        let now = Instant::now();
        while let Some(name) = self.runnable.pop_first() {
            let Some(target) =
                self.targets.get(&name).filter(|target| target.has_room(now) && !target.backlog.is_empty())
            else {
                continue;
            };
            match self.source.router.metadata().queue_target(&self.source.vhost, &name) {
                Some(queue) if self.session.is_blocked_at(queue.group) => {}
                Some(queue) => {
                    let unread = self.unread(&target.backlog);
                    self.runnable.insert(name);
                    return self
                        .read(&unread, |this, id, released, lease| this.offer(id, released, &queue, lease, now))
                        .await;
                }
                None if target.unconfirmed > 0 => {}
                None => self
                    .targets
                    .remove(&name)
                    .into_iter()
                    .flat_map(|deleted| deleted.backlog)
                    .for_each(|id| self.strike(id, false)),
            }
        }
        Ok(false)
    }

    /// One target has the message, or is deleted.
    fn strike(&mut self, id: u64, has_arrived: bool) {
        let Some(message) = self.messages.get_mut(&id) else { return };
        message.owed -= 1;
        message.has_arrived |= has_arrived;
        match (message.owed, message.has_arrived) {
            (0, true) => self.finish(id, |totals| &totals.routed),
            // Other queues may have taken the place of the deleted ones.
            (0, false) => self.unfenced.push(id),
            (1.., _) => {}
        }
    }

    fn finish(&mut self, id: u64, counter: fn(&GateTotals) -> &AtomicU64) {
        self.messages.remove(&id);
        self.finished.push(id);
        counter(&self.totals).fetch_add(1, Ordering::Relaxed);
    }

    fn resolve(&mut self, tag: u64, accepted: bool, now: Instant) {
        self.quota.release(tag);
        let Some((id, name)) = self.publishes.remove(&tag) else { return };
        let Some(target) = self.targets.get_mut(&name) else { return };
        target.unconfirmed -= 1;
        if !accepted {
            target.backlog.insert(id);
            (target.lags, target.paused_until) = (true, now + RETRY_INTERVAL);
            return;
        }
        target.progress_at = now;
        if target.owed() == 0 {
            self.targets.remove(&name);
        } else if !target.backlog.is_empty() {
            self.runnable.insert(name);
        }
        self.strike(id, true);
    }

    /// Starts a fence for the messages that wait for one. A running fence may have begun before they were due.
    fn start_fence(&mut self) {
        if self.fence.is_some() || self.unfenced.is_empty() {
            return;
        }
        let (router, ids) = (Arc::clone(&self.source.router), std::mem::take(&mut self.unfenced));
        let (vhost, queue) = (Arc::clone(&self.source.vhost), Arc::clone(&self.source.name));
        self.fence = Some(Box::pin(async move {
            let mut has_warned = false;
            while router.metadata().fence(FENCE_TIMEOUT).await.is_err() {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%vhost, %queue, "due messages wait for a metadata leader");
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            ids
        }));
    }
}

impl Forward for Releaser {
    fn parts(&mut self) -> Parts<'_> {
        Parts { source: &self.source, session: &mut self.session, quota: &mut self.quota, finished: &mut self.finished }
    }

    fn has_work(&self) -> bool {
        !self.messages.is_empty() || self.set_aside > 0 || self.session.is_waiting()
    }

    fn prefetch(&self) -> u32 {
        u32::try_from(WINDOW + self.set_aside).unwrap_or(u32::MAX)
    }

    fn receive(&mut self, handout: Handout) {
        if handout.session == self.session.id() {
            self.exchange = handout.to.exchange;
            for kept in handout.messages {
                self.unfenced.push(kept.msg_id);
                self.messages.insert(kept.msg_id, Outgoing { kept, owed: 0, has_arrived: false });
            }
        }
    }

    async fn fill_window(&mut self) -> Result<bool, Unreadable> {
        if self.session.is_saturated() {
            return Ok(false);
        }
        let (resumed, fresh) = (self.resume().await?, self.unread(&self.fresh));
        Ok(self.read(&fresh, Self::route).await? || resumed)
    }

    async fn unblocked(&mut self) {
        self.start_fence();
        let Some(fence) = &mut self.fence else { return self.quota.turn().await };
        tokio::select! {
            ids = fence => {
                self.fresh.extend(ids);
                self.fence = None;
            }
            () = self.quota.turn() => {}
        }
    }

    fn take_confirms(&mut self) {
        if let Some(resolved) = self.session.take_confirms() {
            let now = Instant::now();
            resolved.acks.into_iter().for_each(|tag| self.resolve(tag, true, now));
            resolved.nacks.into_iter().for_each(|tag| self.resolve(tag, false, now));
        }
    }

    fn retry(&mut self) {
        let (mut lagging, now) = (0usize, Instant::now());
        for (name, target) in &mut self.targets {
            target.lags |= now >= target.progress_at + LAG;
            lagging += if target.lags { target.owed() } else { 0 };
            if !target.backlog.is_empty() {
                self.runnable.insert(Arc::clone(name));
            }
        }
        // A lease covers a whole read, so a silent target would starve the others. The session bounds what that one has.
        let stalled =
            self.publishes.iter().filter(|(_, (_, name))| self.targets.get(name).is_some_and(|target| target.lags));
        stalled.for_each(|(tag, _)| self.quota.release(*tag));
        self.set_aside = lagging.min(self.messages.len());
    }
}
