//! The leader's periodic work: timers, queue expiry and configuration changes.

use warren_proto::batch::BatchBuilder;
use warren_queues::quorum::{Command, Config, MV3, TimerKey};
use warren_raft::machine::GroupCx;

use super::QuorumMachine;
use crate::outbox::WorkerHandle;
use crate::queue::protocol::QueueEvent;

/// Interval at which a leader checks which sessions are alive. A notification may have been refused, or have come while
/// the queue had no leader.
pub(super) const RECHECK_MS: u64 = 1_000;
/// Replaces [`RECHECK_MS`] while the group sleeps.
const RESTING_RECHECK_MS: u64 = 5_000;
/// How often a leader compares its queue's configuration with what the metadata says, beside being told of changes.
pub(super) const CONFIGURE_MS: u64 = 5_000;
/// Interval at which it pings the sessions of other nodes. The news of a session's end can be lost with a connection.
const PING_MS: u64 = 60_000;
/// Shortest interval between two attempts to expire the queue.
const EXPIRY_RETRY_MS: u64 = 200;

impl QuorumMachine {
    /// Whether ticks are suspended because the node is booting or stopping. Any command can expire messages, and their
    /// dead letters could not be published now.
    fn is_paused(&self) -> bool {
        self.queue.config().dead_letter.is_some() && !self.context.dead_letters.is_running()
    }

    pub(super) fn on_tick(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if self.is_paused() {
            self.rechecked_at = cx.now_ms;
            return;
        }
        if let Some(legacy) = &mut self.legacy {
            legacy.append_commands(out);
        }

        // Expiry would only add to a crowded outbox, so it waits. Expired messages are not delivered meanwhile.
        let crowded = self.is_outbox_crowded();
        let waits = crowded && !self.queue.deliveries_owed();
        let (later, now) =
            std::mem::take(&mut self.follow_ups).into_iter().partition(|c| waits && *c == Command::Continue);
        self.follow_ups = later;
        for command in now {
            self.append(&command, out);
        }

        // The delivery rate shares that timer, and its deliveries must go on.
        let is_delivery_due = self.queue.throttled_until().is_some_and(|at| at <= cx.now_ms);
        let waits = |key: &TimerKey| *key == TimerKey::ExpireMessages && crowded && !is_delivery_due;
        let due = self.timers.iter().filter(|(key, at)| **at <= cx.now_ms && !waits(key)).map(|(key, _)| *key);
        let due: Vec<TimerKey> = due.collect();
        for key in due {
            self.timers.remove(&key);
            self.note_timeout(key);
            self.append(&Command::Timeout(key), out);
        }

        if cx.now_ms.saturating_sub(self.rechecked_at) >= RECHECK_MS {
            self.rechecked_at = cx.now_ms;
            for command in self.corrections(cx) {
                self.append(&command, out);
            }
            self.ensure_workers(cx);
            self.reclaim_unpinned(out);
        }

        self.expire(out, cx);
        if cx.now_ms >= self.configure_at {
            self.configure(out, cx);
        }

        if cx.now_ms.saturating_sub(self.pinged_at) >= PING_MS {
            self.pinged_at = cx.now_ms;
            for session in self.monitored.iter().filter(|s| s.node != self.context.me) {
                self.send_event(*session, cx, QueueEvent::Ping);
            }
        }
    }

    /// When a hibernating leader has to wake; 0 is at once.
    pub(super) fn next_tick_at(&self) -> Option<u64> {
        if self.is_paused() {
            return Some(self.rechecked_at + RECHECK_MS);
        }
        if !self.follow_ups.is_empty()
            || self.configure_at == 0
            || self.legacy.as_ref().is_some_and(|legacy| legacy.has_commands())
        {
            return Some(0);
        }

        let lost_worker = self.workers().any(WorkerHandle::has_failed);
        let at_work = self.queue.sessions().next().is_some() || lost_worker || self.pinned_bytes > 0;
        let recheck = at_work.then_some(self.rechecked_at + RESTING_RECHECK_MS);
        let unused = self.expiry_due_at();
        let configure = self.unconfigured.then_some(self.configure_at);

        // An expiry that waits for the outbox is overdue, and must not keep the group awake.
        let delivery = self.queue.throttled_until().unwrap_or(u64::MAX);
        let expiry = self.is_outbox_crowded().then_some(delivery.min(self.rechecked_at + RECHECK_MS));
        let timers = self.timers.iter().map(|(key, at)| match (key, expiry) {
            (TimerKey::ExpireMessages, Some(later)) => later.max(*at),
            _ => *at,
        });
        timers.min().into_iter().chain(recheck).chain(unused).chain(configure).min()
    }

    /// Lets the next snapshot free what the last one kept for dead letters or a scan.
    fn reclaim_unpinned(&mut self, out: &mut BatchBuilder) {
        if self.pinned_bytes > 0 && self.pins.is_empty() {
            self.unpinned_bytes = std::mem::take(&mut self.pinned_bytes);
            // A snapshot needs an entry above the last one, and the queue may be idle.
            self.append(&Command::Continue, out);
        }
    }

    /// When a scheduled message may be due, or the delivery rate allows the next delivery. Other timers can wait for
    /// Raft's tick, and so share log entries.
    pub(super) fn next_delivery_at(&self) -> Option<u64> {
        let timer = || self.timers.get(&TimerKey::ExpireMessages).copied().filter(|_| !self.is_paused());
        if self.queue.gate_counts().scheduled > 0 && !self.is_outbox_crowded() {
            return timer();
        }
        self.queue.throttled_until().and_then(|at| Some(at.max(timer()?)))
    }

    /// `x-expires` starts again with each leader, which cannot know for how long the queue had none.
    fn expires_at(&self) -> Option<u64> {
        let since_election = self.elected_at.saturating_add(self.queue.config().expires_ms?);
        Some(self.queue.expires_at()?.max(since_election))
    }

    /// Whether the expiry is due only because a node was paused.
    fn is_expiry_postponed(&self, now_ms: u64) -> bool {
        let Some((due_ms, expires_ms)) = self.expires_at().zip(self.queue.config().expires_ms) else { return false };
        let idle_ms = expires_ms + now_ms.saturating_sub(due_ms);
        !self.queue.is_expired() && !self.context.queue_transport.has_expired(idle_ms, expires_ms)
    }

    /// When [`expire`](Self::expire) has its next step to take.
    fn expiry_due_at(&self) -> Option<u64> {
        let report_at = (self.unused_reported_at + RESTING_RECHECK_MS).max(self.expiry_proposed_at + EXPIRY_RETRY_MS);
        if self.queue.is_expired() {
            return Some(report_at);
        }
        // The policy that sets the expiry may be gone from metadata that this node has not seen yet.
        let expires_at = self.expires_at().filter(|_| !self.unconfigured)?;
        Some(expires_at.max(report_at))
    }

    /// Has an unused queue deleted. From machine version 3 the log decides first, so that a concurrent declare or
    /// consumer either keeps the queue alive or learns that it is gone.
    fn expire(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if self.expiry_due_at().is_none_or(|at| at > cx.now_ms) {
            return;
        }
        if self.is_expiry_postponed(cx.now_ms) {
            self.expiry_proposed_at = cx.now_ms;
            return;
        }

        // Messages that expired first leave first: the outbox of a deleted queue has a deadline.
        let expiring = self.timers.get(&TimerKey::ExpireMessages).is_some_and(|at| *at <= cx.now_ms);
        if expiring || self.queue.work_owed() || self.has_unanswered_dead_letters() {
            self.expiry_proposed_at = cx.now_ms;
            return;
        }

        let undecided = out.effective() >= MV3 && !self.queue.is_expired();
        // A queue that has applied nothing has no time of last activity yet. Any command sets it.
        if undecided || self.queue.overview().last_active_ms == 0 {
            self.expiry_proposed_at = cx.now_ms;
            self.append(if undecided { &Command::Expire } else { &Command::Continue }, out);
        } else {
            self.unused_reported_at = cx.now_ms;
            warren_raft::failpoint!("queue.expire", ());
            let _ = self.context.unused.send((cx.group, warren_env::time::Instant::now()));
        }
    }

    /// Has the configuration compared again at once, because what was appended may never commit.
    pub(super) fn forget_appended_config(&mut self) {
        self.configure_at = 0;
        self.appended_config = None;
        self.appended_features = None;
        self.options.forget_appended();
    }

    /// Appends the configuration that the queue should have, unless it has it.
    pub(super) fn configure(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        // A mirrored classic queue has priorities of its own.
        let is_quorum = self.kind() == warren_metastore::records::QueueKind::Quorum;
        if is_quorum && self.queue.priority_mode() != self.priority_mode && out.effective() >= MV3 {
            self.append(&Command::SetPriorityMode(self.priority_mode), out);
        }
        self.configure_rules(out, cx);

        let settings = self.context.metadata.settings(cx.group);
        self.unconfigured = settings.is_none();
        self.configure_at = cx.now_ms + if self.unconfigured { RECHECK_MS } else { CONFIGURE_MS };
        self.configure_features(out, cx);

        // A queue that rejects by its options has `drop-head` in its configuration. It must not have that configuration
        // alone for even one command, so the option is switched on before it, and off after it.
        let options = self.wanted_options(settings.as_ref());
        if options.dead_letters_rejected {
            self.configure_options(options, out);
        }
        if let Some(settings) = settings {
            self.warn_of_unused_options(&settings, out);
            self.append_config(settings.config, out, cx);
        }
        self.configure_options(options, out);

        self.attach_legacy_worker(out);
    }

    fn append_config(&mut self, wanted: Config, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if wanted != *self.appended_config.as_ref().unwrap_or(self.queue.config()) {
            tracing::debug!(group = %cx.group, ?wanted, "the queue gets another configuration");
            if self.append(&Command::UpdateConfig(wanted.clone()), out).is_some() {
                self.appended_config = Some(wanted);
            }
        }
    }
}
