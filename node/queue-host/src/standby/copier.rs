//! Runs the rounds of a standby, and works out the time up to which each copy lacks nothing.
//!
//! All times are taken here, before a request or after its reply, so none depends on the primary's clock.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use warren_cluster::clock::now_ms;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;

use super::StandbyError;
use super::resting::RestingCopies;
use super::sink::{GroupSteps, Leaders};
use super::window::ReplyWindow;
use super::wire::{Action, Fetch, RestSession, Round, Status, Step, Update, Updates};
use crate::queue::hosts::QueueHosts;

/// The most ranges of missing entries in one request. Listing all ranges of a thousand queues could exceed the
/// primary's limit on a request body.
const REQUEST_SPANS: usize = 32 << 10;

/// The link to the primary.
pub trait Upstream: Send + Sync {
    /// Sends a request to [`QueueHosts::serve_standby`] on any node of the primary. Must finish in bounded time.
    fn read(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, Box<dyn Error + Send + Sync>>>;
}

/// What a copy is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyState {
    /// It applies the primary's entries.
    Following,
    /// It is receiving a snapshot.
    CatchingUp,
    /// Its group on the standby has no leader.
    NoLocalLeader,
    /// The queue on the primary has no leader, or is gone.
    NoPrimaryLeader,
    /// The queue on the primary has a higher machine version.
    NeedsUpgrade,
}

/// How far one copy is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueProgress {
    /// The queue's group id, which is the same in both clusters.
    pub group: GroupId,
    /// The copy has everything that the primary's queue committed before this time, in the standby's cluster time. 0 if
    /// no such time is known yet.
    pub as_of_ms: u64,
    /// Set while the copy retains an older state for a promotion to fall back to. It is the time of the last snapshot
    /// transfer that skipped over messages leaving for other queues.
    pub fallback_ms: Option<u64>,
    /// The bytes that the copy lacked according to the primary's last reply.
    pub lag_bytes: u64,
    /// The copy's state after the last round.
    pub state: CopyState,
}

/// The outcome of a round.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// The bytes that all copies together still lack.
    pub lag_bytes: u64,
    /// The bytes that this round fetched.
    pub copied_bytes: u64,
    /// Whether the next round should begin at once.
    pub has_more: bool,
    /// The progress of each copy, in the order in which the groups were given.
    pub queues: Vec<QueueProgress>,
}

/// What is known of one copy.
#[derive(Default)]
struct Tracker {
    as_of_ms: u64,
    lag_bytes: u64,
    /// An index that the copy has yet to reach, and a time at which the primary was at that index. Reaching it advances
    /// `as_of_ms`, which matters because a busy queue's copy may never reach the latest index.
    pursued: Option<(u64, u64)>,
}

impl Tracker {
    /// Updates the progress after a round. `update` is the reply to the request sent at `asked_ms`, and `copy` is the
    /// copy's status after applying it.
    fn advance(&mut self, copy: &Status, update: &Update, asked_ms: u64) -> CopyState {
        let head = update.head.position;
        self.lag_bytes = update.lag_bytes;
        if copy.position == head || (update.is_fed && copy.position.index > head.index) {
            self.as_of_ms = asked_ms;
            self.pursued = None;
            return CopyState::Following;
        }
        if update.head.version > copy.version {
            return CopyState::NeedsUpgrade;
        }
        if !update.is_fed {
            // Do not compare indexes until the copy is known to share the primary's history.
            self.pursued = None;
            return CopyState::CatchingUp;
        }

        if let Some((_, at_ms)) = self.pursued.take_if(|(index, _)| *index <= copy.position.index) {
            self.as_of_ms = at_ms;
        }
        self.pursued.get_or_insert((head.index, asked_ms));
        CopyState::Following
    }
}

/// Keeps the copies of a standby up to date. A cluster runs one at a time, on any node.
pub struct Copier {
    hosts: Arc<QueueHosts>,
    epoch: u64,
    window: ReplyWindow,
    trackers: BTreeMap<GroupId, Tracker>,
    resting: RestingCopies,
    complete_ms: u64,
    shift_ms: i64,
}

impl Copier {
    /// `epoch` is above 0, and rises each time that this cluster becomes a standby.
    pub fn new(hosts: Arc<QueueHosts>, epoch: u64) -> Self {
        Copier {
            hosts,
            epoch,
            window: ReplyWindow::default(),
            trackers: BTreeMap::new(),
            resting: RestingCopies::new(warren_env::random::id()),
            complete_ms: 0,
            shift_ms: 0,
        }
    }

    /// Fetches and applies what the copies lack, up to a bound. First demotes any of `groups` that is not yet a copy.
    ///
    /// The *complete time* is the time up to which the standby has the state of every queue. `stored_complete_ms` is
    /// its value in the metadata, which a promotion would use now. `complete_ms` is the value that the caller will
    /// store next.
    #[warren_env::boxed]
    pub async fn round(
        &mut self,
        upstream: &dyn Upstream,
        groups: &[GroupId],
        complete_ms: u64,
        stored_complete_ms: u64,
    ) -> Result<Progress, StandbyError> {
        let mut round = Round { epoch: self.epoch, complete_ms: stored_complete_ms, ..Round::default() };
        self.complete_ms = complete_ms.max(stored_complete_ms);
        let mut leaders = self.hosts.set_role(groups, Round { is_unplanned: true, ..round }, true).await;

        let request = self.request(&leaders);
        // Reset the window for now, so that it starts small again if this round fails.
        let window = std::mem::take(&mut self.window);
        let began = Instant::now();
        let asked_ms = now_ms();
        let reply = upstream.read(request.encode_to_vec().into()).await;
        // After a failed call, list all copies in the next request. The primary forgets resting copies during an
        // outage, and the first round afterwards must report the true lag.
        let reply = Updates::decode(reply.inspect_err(|_| _ = self.resting.wake_all()).map_err(StandbyError::Link)?)?;
        self.measure_shift(asked_ms, reply.now_ms);
        round.shift_ms = self.shift_ms;
        // Keep `fetched_ms` at or above all times used so far. Cluster time can be set back a little, and what is
        // fetched now must not appear older than the complete time.
        round.fetched_ms = self.trackers.values().map(|tracker| tracker.as_of_ms).fold(now_ms(), u64::max);
        round.fetched_ms = round.fetched_ms.max(asked_ms).max(self.complete_ms);

        let mut updates = reply.queues.into_iter().map(|update| (GroupId(update.group), update)).collect();
        let unconfirmed = self.resting.complete(request.copies, &mut updates, reply.resting_digest);
        let steps = self.take_steps(&leaders, &mut updates, stored_complete_ms);
        let copied_bytes = steps.iter().flat_map(|copy| &copy.steps).map(|step| step.encoded_len() as u64).sum();
        let before: Vec<Status> =
            steps.iter().filter_map(|copy| Some(leaders.get(&GroupId(copy.group))?.1.clone())).collect();
        self.hosts.append_to_copies(&mut leaders, round, steps).await;
        self.window = window.next(copied_bytes, began.elapsed());
        leaders.retain(|_, (_, copy)| copy.is_copy && copy.epoch == round.epoch);

        let queues = self.track(groups, &leaders, &updates, &unconfirmed, asked_ms);
        let lag_bytes = queues.iter().map(|queue| queue.lag_bytes).sum();
        let has_more = !unconfirmed.is_empty() || before.iter().any(|before| is_under_way(before, &leaders, &updates));
        Ok(Progress { lag_bytes, copied_bytes, has_more, queues })
    }

    fn request(&mut self, leaders: &Leaders) -> Fetch {
        let statuses = leaders.values().map(|(_, copy)| copy);
        let mut copies: Vec<Status> = statuses.filter(|copy| self.resting.wake(copy)).cloned().collect();
        // The primary serves them in this order until its reply is full, so those that are furthest behind go first.
        copies.sort_by_key(|copy| self.trackers.get(&GroupId(copy.group)).map(|tracker| tracker.as_of_ms));
        limit_spans(&mut copies);

        let session = Some(RestSession { epoch: self.epoch, id: self.resting.session() });
        Fetch { copies, window_bytes: self.window.0, room_bytes: self.hosts.reply_room_bytes(), session }
    }

    /// Updates the estimated difference between the clusters' clocks. The primary read `primary_ms` between `asked_ms`
    /// and now, which bounds the difference. An estimate outside those bounds is replaced by the lower one, which makes
    /// deadlines late rather than early.
    fn measure_shift(&mut self, asked_ms: u64, primary_ms: u64) {
        let least = primary_ms.wrapping_sub(now_ms()) as i64;
        let most = primary_ms.wrapping_sub(asked_ms) as i64;
        if !(least..=most).contains(&self.shift_ms) {
            self.shift_ms = least;
        }
    }

    fn take_steps(
        &self,
        leaders: &Leaders,
        updates: &mut BTreeMap<GroupId, Update>,
        stored_complete_ms: u64,
    ) -> Vec<GroupSteps> {
        let mut all = Vec::new();
        for (group, (_, copy)) in leaders {
            let mut steps = updates.get_mut(group).map(|update| std::mem::take(&mut update.steps)).unwrap_or_default();
            steps.retain(|step| !matches!(step.action, Some(Action::Demote(()) | Action::Promote(()))));

            // Postpone installing a transfer until the copy can drop its fallback. The complete time that is about to
            // be stored relies on the copy's current state, and the install would discard that state and keep only the
            // older fallback.
            if copy.fallback_ms.is_some_and(|until_ms| (stored_complete_ms..self.complete_ms).contains(&until_ms))
                && let Some(install) = steps.iter().position(|step| matches!(step.action, Some(Action::Install(_))))
            {
                steps.truncate(install);
            }

            if steps.is_empty() && copy.keeps_ms.is_some_and(|kept_ms| kept_ms < stored_complete_ms) {
                steps.push(Step::default());
            }
            if !steps.is_empty() {
                let lead_ms = updates.get(group).map_or(0, |update| update.lead_ms);
                all.push(GroupSteps { group: group.0, steps, lead_ms });
            }
        }
        all
    }

    fn track(
        &mut self,
        groups: &[GroupId],
        leaders: &Leaders,
        updates: &BTreeMap<GroupId, Update>,
        unconfirmed: &[GroupId],
        asked_ms: u64,
    ) -> Vec<QueueProgress> {
        let mut earlier = std::mem::take(&mut self.trackers);
        let mut queues = Vec::with_capacity(groups.len());
        for &group in groups {
            let mut tracker = earlier.remove(&group).unwrap_or_default();
            let state = match (leaders.get(&group), updates.get(&group)) {
                (None, _) => CopyState::NoLocalLeader,
                // The digest of the resting copies did not match. The next round lists them all, and shows whether this
                // one's queue has a leader.
                (Some(_), None) if unconfirmed.binary_search(&group).is_ok() => CopyState::Following,
                (Some(_), None) => CopyState::NoPrimaryLeader,
                (Some((_, copy)), Some(update)) => tracker.advance(copy, update, asked_ms),
            };
            let fallback_ms = leaders.get(&group).and_then(|(_, copy)| copy.fallback_ms);
            queues.push(QueueProgress {
                group,
                as_of_ms: tracker.as_of_ms,
                fallback_ms,
                lag_bytes: tracker.lag_bytes,
                state,
            });
            self.trackers.insert(group, tracker);
        }
        queues
    }
}

/// Whether a copy has moved on from `before`, and has more to fetch.
fn is_under_way(before: &Status, leaders: &Leaders, updates: &BTreeMap<GroupId, Update>) -> bool {
    let group = GroupId(before.group);
    leaders.get(&group).zip(updates.get(&group)).is_some_and(|((_, copy), update)| {
        let has_moved = copy.position != before.position || copy.transfer != before.transfer;
        has_moved && (update.lag_bytes > 0 || copy.transfer.is_some())
    })
}

/// Limits a request to about [`REQUEST_SPANS`] ranges of missing entries. The first copies keep theirs, since the reply
/// has no room for the bodies of later copies anyway.
fn limit_spans(copies: &mut [Status]) {
    let mut left = REQUEST_SPANS;
    for transfer in copies.iter_mut().filter_map(|copy| copy.transfer.as_mut()) {
        // Every copy keeps at least one range, in case the first copies' queues have no leader on the primary.
        transfer.missing.truncate(left.max(1));
        left = left.saturating_sub(transfer.missing.len());
    }
}

#[cfg(test)]
mod tests {
    use super::super::wire::{Span, TransferStatus};
    use super::*;

    #[test]
    fn a_request_stays_small_however_scattered_the_missing_entries_are() {
        let missing = vec![Span { first: 1 << 30, last: 1 << 30 }; 2048];
        let transfer = TransferStatus { missing, missing_count: 2048, ..TransferStatus::default() };
        let mut copies = vec![Status { transfer: Some(transfer), ..Status::default() }; 1000];
        limit_spans(&mut copies);

        let spans = |copy: &Status| copy.transfer.as_ref().map(|transfer| transfer.missing.len());
        assert_eq!((spans(&copies[0]), spans(&copies[999])), (Some(2048), Some(1)));
        assert!(Fetch { copies, ..Fetch::default() }.encoded_len() < 1 << 20);
    }
}
