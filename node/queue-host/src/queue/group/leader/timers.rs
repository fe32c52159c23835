//! The leader's periodic work, and when it is due.

use warren_proto::batch::BatchBuilder;
use warren_queues::quorum::{Command, TimerKey};
use warren_raft::machine::GroupCx;

use super::{Leader, RECHECK_MS, RESTING_RECHECK_MS, sessions};
use crate::queue::group::replica::Replica;
use crate::queue::group::requests::append;

impl Leader {
    pub fn tick(&mut self, replica: &mut Replica, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if is_paused(replica) {
            self.rechecked_at = cx.now_ms;
            return;
        }
        // Expiry would only add to a crowded outbox, so it waits. Expired messages are not delivered meanwhile.
        let crowded = self.outbox.is_crowded(replica);
        let waits = crowded && !replica.queue.deliveries_owed();
        let (later, now) =
            std::mem::take(&mut self.follow_ups).into_iter().partition(|c| waits && *c == Command::Continue);
        self.follow_ups = later;
        for command in now {
            append(&command, out);
        }

        // Postpone the expiry timer too, unless a rate-limited delivery is due, because the delivery rate uses the same
        // timer.
        let is_delivery_due = replica.queue.throttled_until().is_some_and(|at| at <= cx.now_ms);
        let waits = |key: &TimerKey| *key == TimerKey::ExpireMessages && crowded && !is_delivery_due;
        let due = self.timers.iter().filter(|(key, at)| **at <= cx.now_ms && !waits(key)).map(|(key, _)| *key);
        let due: Vec<TimerKey> = due.collect();
        for key in due {
            self.timers.remove(&key);
            replica.note_timeout(key);
            append(&Command::Timeout(key), out);
        }

        if cx.now_ms.saturating_sub(self.rechecked_at) >= RECHECK_MS {
            self.rechecked_at = cx.now_ms;
            for command in sessions::corrections(replica, cx) {
                append(&command, out);
            }
            self.outbox.ensure_worker(replica, cx);
            self.results.ensure_worker(replica, cx);
            reclaim_unpinned(replica, out);
        }

        let is_expiring = self.timers.get(&TimerKey::ExpireMessages).is_some_and(|at| *at <= cx.now_ms);
        self.expiry.expire(
            replica,
            &self.settings,
            || is_expiring || self.outbox.has_letters_under_way(replica),
            out,
            cx,
        );
        if cx.now_ms >= self.settings.due_at() || self.settings.is_outdated(out) {
            self.settings.sync(replica, out, cx);
        }
        self.sessions.ping_if_due(replica, cx);
    }

    /// When a hibernating leader has to wake; 0 is at once.
    pub fn next_tick_at(&self, replica: &Replica) -> Option<u64> {
        if is_paused(replica) {
            return Some(self.rechecked_at + RECHECK_MS);
        }
        if !self.follow_ups.is_empty() || self.settings.is_urgent() {
            return Some(0);
        }

        let lost_worker = self.outbox.worker().has_failed() || self.results.worker().has_failed();
        let at_work = replica.queue.sessions().next().is_some() || lost_worker || replica.snapshots.has_kept_pinned();
        let recheck = at_work.then_some(self.rechecked_at + RESTING_RECHECK_MS);
        let unused = self.expiry.due_at(replica, &self.settings);
        let configure = self.settings.is_unknown().then_some(self.settings.due_at());

        // While the outbox is crowded, move the expiry timer to the next recheck. It is overdue, and would otherwise
        // keep the group awake.
        let delivery = replica.queue.throttled_until().unwrap_or(u64::MAX);
        let expiry = self.outbox.is_crowded(replica).then_some(delivery.min(self.rechecked_at + RECHECK_MS));
        let timers = self.timers.iter().map(|(key, at)| match (key, expiry) {
            (TimerKey::ExpireMessages, Some(later)) => later.max(*at),
            _ => *at,
        });
        timers.min().into_iter().chain(recheck).chain(unused).chain(configure).min()
    }

    /// When a scheduled message may be due, or the delivery rate allows the next delivery. Other timers can wait for
    /// Raft's tick, and so share log entries.
    pub fn next_delivery_at(&self, replica: &Replica) -> Option<u64> {
        let timer = || self.timers.get(&TimerKey::ExpireMessages).copied().filter(|_| !is_paused(replica));
        if replica.queue.gate_counts().scheduled > 0 && !self.outbox.is_crowded(replica) {
            return timer();
        }
        replica.queue.throttled_until().and_then(|at| Some(at.max(timer()?)))
    }
}

/// Whether ticks are suspended because the node is booting or stopping. Any command can expire messages, and their
/// dead letters could not be published now.
fn is_paused(replica: &Replica) -> bool {
    replica.queue.config().dead_letter.is_some() && !replica.context.dead_letters.is_running()
}

/// Lets the next snapshot free what the last one kept for dead letters or a scan.
fn reclaim_unpinned(replica: &mut Replica, out: &mut BatchBuilder) {
    if replica.snapshots.has_kept_pinned() && replica.pins.is_empty() {
        replica.snapshots.release_pinned();
        // Append an entry, because a snapshot needs one after the previous snapshot, and the queue may be idle.
        append(&Command::Continue, out);
    }
}
