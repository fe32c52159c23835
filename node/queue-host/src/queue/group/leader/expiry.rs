//! Requests the deletion of a queue that has been unused for its `x-expires`.

use warren_proto::batch::BatchBuilder;
use warren_queues::quorum::Command;
use warren_raft::machine::GroupCx;

use super::RESTING_RECHECK_MS;
use super::settings::SettingsSync;
use crate::queue::group::replica::Replica;
use crate::queue::group::requests::append;

/// Shortest interval between two attempts to expire the queue.
const RETRY_MS: u64 = 200;

pub(super) struct Expiry {
    elected_at: u64,
    /// When the leader last tried to expire the queue.
    attempted_at: u64,
    /// When it last reported the queue for deletion.
    reported_at: u64,
}

impl Expiry {
    pub fn new(elected_at: u64) -> Self {
        Expiry { elected_at, attempted_at: 0, reported_at: 0 }
    }

    /// When the queue expires. The period starts again at each election, because a new leader cannot know how long the
    /// queue was leaderless and so unusable.
    fn expires_at(&self, replica: &Replica) -> Option<u64> {
        let since_election = self.elected_at.saturating_add(replica.queue.config().expires_ms?);
        Some(replica.queue.expires_at()?.max(since_election))
    }

    /// Whether the expiry is due only because a node was paused.
    fn is_postponed(&self, replica: &Replica, now_ms: u64) -> bool {
        let Some((due_ms, expires_ms)) = self.expires_at(replica).zip(replica.queue.config().expires_ms) else {
            return false;
        };
        let idle_ms = expires_ms + now_ms.saturating_sub(due_ms);
        !replica.queue.is_expired() && !replica.context.queue_transport.has_expired(idle_ms, expires_ms)
    }

    /// When [`expire`](Self::expire) has its next step to take.
    pub fn due_at(&self, replica: &Replica, settings: &SettingsSync) -> Option<u64> {
        let report_at = (self.reported_at + RESTING_RECHECK_MS).max(self.attempted_at + RETRY_MS);
        if replica.queue.is_expired() {
            return Some(report_at);
        }
        // Do not expire the queue until this node's metadata is current, because the policy that sets the expiry may
        // have been removed.
        let expires_at = self.expires_at(replica).filter(|_| !settings.is_unknown())?;
        Some(expires_at.max(report_at))
    }

    /// Has an unused queue deleted. The log decides first, so that a concurrent declare or
    /// consumer either keeps the queue alive or learns that it is gone.
    pub fn expire(
        &mut self,
        replica: &Replica,
        settings: &SettingsSync,
        is_dead_lettering: impl FnOnce() -> bool,
        out: &mut BatchBuilder,
        cx: &GroupCx<'_>,
    ) {
        if self.due_at(replica, settings).is_none_or(|at| at > cx.now_ms) {
            return;
        }
        if self.is_postponed(replica, cx.now_ms) {
            self.attempted_at = cx.now_ms;
            return;
        }

        // Let expired messages be dead-lettered before the queue expires, because a deleted queue's outbox has only
        // limited time to drain.
        if is_dead_lettering() || replica.queue.work_owed() {
            self.attempted_at = cx.now_ms;
            return;
        }

        let undecided = !replica.queue.is_expired();
        // A queue that has applied nothing has no time of last activity yet. Any command sets it.
        if undecided || replica.queue.overview().last_active_ms == 0 {
            self.attempted_at = cx.now_ms;
            append(if undecided { &Command::Expire } else { &Command::Continue }, out);
        } else {
            self.reported_at = cx.now_ms;
            warren_raft::failpoint!("queue.expire", ());
            let _ = replica.context.unused.send((cx.group, warren_env::time::Instant::now()));
        }
    }
}
