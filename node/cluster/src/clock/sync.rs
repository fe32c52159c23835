//! Keeps cluster time the same on all nodes, and on disk.
//!
//! A node that starts cannot know whether its wall clock is right, so its time is *provisional*. It takes the time of
//! any node that is in service. If all nodes are starting, they take the earliest of their times, so that nothing
//! expires early. They never go back before the latest time that any of them has saved. Nodes in service follow the
//! median, which takes care of drift and of a virtual machine that was paused.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_env::time::Instant;
use warren_raft::runtime::clock::{cluster_offset_ms, local_ms, max_lag_ms, set_cluster_offset_ms, set_max_lag_ms};
use warren_raft::transport::{CallError, CallTarget, Transport};

use super::file::Reading;
use super::{now_ms, skew_ms};
use crate::peer_calls::{Method, PeerCalls};

/// The peer call by which two nodes tell each other their [`Time`].
const TIME: Method<Time, Time> = Method::json("cluster.time");
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Rounds of calls that a boot waits for a reply.
const BOOT_ATTEMPTS: usize = 3;
/// Nodes whose times differ by no more than this agree.
const TOLERANCE_MS: u64 = 100;
/// The tolerance for a time whose network delay is unknown. A larger step of the wall clock is synced to disk and
/// logged.
const COARSE_TOLERANCE_MS: u64 = 1_000;
/// Interval between looks at the wall clock, and between comparisons while the time is provisional.
const TICK: Duration = Duration::from_secs(1);
const COMPARE_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between saves of the time. After a power loss and a boot with a wall clock that is behind, cluster time
/// continues from the last save.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Time {
    /// The id of the sender's cluster; 0 while it has none.
    cluster: u64,
    ms: u64,
    provisional: bool,
    /// If the sender is starting, a lower bound of cluster time that comes from saved readings; otherwise 0.
    floor_ms: u64,
    /// How far the sender's time may be behind.
    #[serde(default)]
    max_lag_ms: u64,
}

impl Time {
    /// The offsets that fit this reply, which was made between the local times `sent` and `received`.
    fn offsets(&self, sent: u64, received: u64) -> Offsets {
        let from = |local: u64| i64::try_from(self.ms).unwrap_or(i64::MAX) - local as i64;
        Offsets { least_ms: from(received), most_ms: from(sent).saturating_add_unsigned(self.max_lag_ms) }
    }
}

/// Bounds of a peer's cluster time minus local time.
#[derive(Debug, Clone, Copy)]
struct Offsets {
    least_ms: i64,
    most_ms: i64,
}

impl Offsets {
    /// The offset within these bounds that is nearest to the node's own, so that a slow reply moves no clock that may
    /// be right.
    fn nearest_ms(self, own_ms: i64) -> i64 {
        own_ms.clamp(self.least_ms, self.most_ms)
    }

    /// For a starting node whose time is wrong: the lowest offset that fits, and by how much that may lag. As a leader,
    /// the node releases delayed messages by this offset and adds the lag to new delays, so that no message is early.
    fn correction_ms(self, own_ms: i64) -> Option<(i64, u64)> {
        (self.nearest_ms(own_ms).abs_diff(own_ms) > TOLERANCE_MS).then(|| (self.least_ms, self.lag_ms(self.least_ms)))
    }

    fn lag_ms(self, own_ms: i64) -> u64 {
        self.most_ms.saturating_sub(own_ms).max(0).unsigned_abs()
    }
}

/// The median offset. Of two middle values it takes the lower, so that nothing expires early.
fn median(mut offsets: Vec<i64>) -> Option<i64> {
    offsets.sort_unstable();
    offsets.get(offsets.len().checked_sub(1)? / 2).copied()
}

/// Sets this process's cluster time.
pub struct ClusterClock {
    data: PathBuf,
    transport: Transport,
    cluster: AtomicU64,
    /// A lower bound of cluster time: the latest time that this node or another starting node had saved.
    floor_ms: AtomicU64,
    /// Whether this node's time is still provisional. The lock is held while the time is adjusted.
    provisional: Mutex<bool>,
    /// Set if this starting node took its time from a reply that was too slow to be precise. The node then asks again.
    is_coarse: AtomicBool,
    /// The wall clock minus cluster time, in ms, at the last save, and when that save was. `None` until the node is in
    /// service.
    saved: Mutex<Option<(i64, Instant)>>,
}

impl ClusterClock {
    /// Continues the time of the last process, and serves it to the nodes of `cluster`.
    pub fn open(data: PathBuf, cluster: Option<u64>, transport: Transport, calls: &PeerCalls) -> Arc<Self> {
        let saved = Reading::load(&data).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read clock.json, starting from the wall clock");
            None
        });
        if let Some(saved) = &saved {
            let now = Reading::now();
            let ahead_ms = saved.continued(&now) as i64 - now.cluster_ms as i64;
            set_cluster_offset_ms(cluster_offset_ms().saturating_add(ahead_ms));
        }

        let clock = Arc::new(ClusterClock {
            data,
            transport,
            cluster: cluster.unwrap_or(0).into(),
            floor_ms: saved.map_or(0, |saved| saved.cluster_ms).into(),
            provisional: Mutex::new(true),
            is_coarse: AtomicBool::new(false),
            saved: Mutex::new(None),
        });

        TIME.serve(calls, &clock, |clock, theirs| async move { Ok(clock.reply(theirs)) });
        clock
    }

    /// The node has found its cluster.
    pub fn joined(&self, cluster: u64) {
        self.cluster.store(cluster, Ordering::Relaxed);
    }

    fn is_unsure(&self) -> bool {
        *self.provisional.lock() || self.is_coarse.load(Ordering::Relaxed)
    }

    fn time(&self) -> Time {
        let provisional = self.provisional.lock();
        let floor_ms = if *provisional { self.floor_ms.load(Ordering::Relaxed) } else { 0 };
        Time {
            cluster: self.cluster.load(Ordering::Relaxed),
            ms: now_ms(),
            provisional: *provisional,
            floor_ms,
            max_lag_ms: max_lag_ms(),
        }
    }

    /// Replies with this node's time. While that is provisional, the caller's time is applied first, because the caller
    /// may complete a majority before this node asks again.
    fn reply(&self, theirs: Time) -> Time {
        let own = self.time();
        if theirs.cluster == own.cluster {
            let is_earlier = theirs.ms.saturating_add(COARSE_TOLERANCE_MS) < own.ms;
            let offset_ms = if is_earlier { theirs.ms as i64 - local_ms() as i64 } else { i64::MAX };
            self.bound_if_provisional(theirs.floor_ms, offset_ms);
        }
        self.time()
    }

    /// While the time is provisional, lowers this node's offset to a peer's, but keeps the time at or above every known
    /// floor. Without the floor, a node that was down for long and whose clock is behind would settle in the past. It
    /// would then either set the other nodes back or jump forward later.
    fn bound_if_provisional(&self, floor_ms: u64, offset_ms: i64) {
        let provisional = self.provisional.lock();
        if *provisional {
            let floor_ms = self.floor_ms.fetch_max(floor_ms, Ordering::Relaxed).max(floor_ms);
            adjust(offset_ms.min(cluster_offset_ms()).max(floor_ms as i64 - local_ms() as i64));
        }
    }

    /// Asks `peers` for their time, and follows it. Returns whether there is no need to ask them again.
    pub async fn compare(&self, peers: impl IntoIterator<Item = CallTarget>) -> bool {
        let began_ms = local_ms();
        let mut calls: FuturesUnordered<_> = peers.into_iter().map(|peer| self.ask(peer)).collect();
        let mut replied = calls.is_empty();
        let mut in_service = Vec::new();

        while let Some(reply) = calls.next().await {
            // A refusal counts as a reply: a node of an older version does not know this call, so asking again is
            // useless.
            replied |= matches!(reply, Ok(_) | Err(CallError::Failed { .. }));
            match reply {
                Ok(Some((time, offsets))) if time.provisional => {
                    self.bound_if_provisional(time.floor_ms, offsets.nearest_ms(cluster_offset_ms()))
                }
                Ok(Some((time, offsets))) => {
                    let mut provisional = self.provisional.lock();

                    // A starting node takes the time of the first peer in service that replies.
                    if std::mem::take(&mut *provisional) || self.is_coarse.load(Ordering::Relaxed) {
                        self.is_coarse.store(local_ms() > began_ms + TOLERANCE_MS, Ordering::Relaxed);
                        if let Some((offset_ms, lag_ms)) = offsets.correction_ms(cluster_offset_ms()) {
                            set_max_lag_ms(lag_ms);
                            adjust(offset_ms);
                        } else {
                            set_max_lag_ms(max_lag_ms().max(time.max_lag_ms));
                        }
                        return true;
                    }
                    in_service.push(offsets);
                }
                Ok(None) | Err(_) => {}
            }
        }

        // A node in service follows the median, so that one wrong clock cannot move the others.
        let _setting = self.provisional.lock();
        let own_ms = cluster_offset_ms();
        let nearest = in_service.iter().map(|offsets| offsets.nearest_ms(own_ms));
        median(nearest.chain([own_ms]).collect()).into_iter().for_each(adjust);
        let lags = in_service.iter().map(|offsets| offsets.lag_ms(cluster_offset_ms()));
        set_max_lag_ms(lags.fold(max_lag_ms(), u64::min));
        replied
    }

    /// A peer's time and its offset from local time, if it is of this cluster.
    async fn ask(&self, peer: CallTarget) -> Result<Option<(Time, Offsets)>, CallError> {
        let own = self.time();
        let sent = local_ms();
        let time = TIME.ask(&self.transport, peer, &own, CALL_TIMEOUT).await?;
        Ok((time.cluster == own.cluster).then(|| (time, time.offsets(sent, local_ms()))))
    }

    fn running_peers(&self) -> Vec<CallTarget> {
        let nodes = self.transport.peers().into_iter().map(|(node, ..)| node);
        nodes.filter(|node| self.transport.is_up(*node)).map(CallTarget::Node).collect()
    }

    /// Ends the provisional time. The node has to be in contact with a majority.
    pub async fn settle(self: &Arc<Self>) {
        for _ in 0..BOOT_ATTEMPTS {
            if !self.is_unsure() || self.compare(self.running_peers()).await {
                break;
            }
        }

        {
            let mut provisional = self.provisional.lock();
            *provisional = false;
            self.is_coarse.store(false, Ordering::Relaxed);
        }

        *self.saved.lock() = Some((0, Instant::now()));
        self.save().await;
    }

    /// Writes the time down, if the node has been in service.
    pub async fn save(self: &Arc<Self>) {
        let skew_ms = skew_ms();
        let Some((before_ms, _)) =
            self.saved.lock().as_mut().map(|saved| std::mem::replace(saved, (skew_ms, Instant::now())))
        else {
            return;
        };

        // Sync the file only after a step of the wall clock. Otherwise an earlier reading gives the next process the
        // same time.
        let stepped = skew_ms.abs_diff(before_ms) > COARSE_TOLERANCE_MS;
        if stepped {
            tracing::warn!(ahead_ms = skew_ms, "the wall clock differs from cluster time; expiry is not affected");
        }

        let data = self.data.clone();
        if let Ok(Err(error)) = warren_env::blocking::spawn(move || Reading::now().store(&data, stepped)).await {
            tracing::warn!(%error, "failed to save clock.json");
        }
    }

    /// Saves the time after each step of the wall clock, and now and then.
    pub async fn keep_saved(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TICK).await;
            let is_outdated = |(before_ms, at): (i64, Instant)| {
                at.elapsed() >= SAVE_INTERVAL || skew_ms().abs_diff(before_ms) > COARSE_TOLERANCE_MS
            };
            let saved = *self.saved.lock();
            if saved.is_some_and(is_outdated) {
                self.save().await;
            }
        }
    }

    /// Compares the time with the running nodes for as long as this one runs.
    pub async fn keep_in_step(self: Arc<Self>) {
        loop {
            let pause = if self.is_unsure() || max_lag_ms() > TOLERANCE_MS { TICK } else { COMPARE_INTERVAL };
            tokio::time::sleep(pause).await;
            self.compare(self.running_peers()).await;
        }
    }
}

fn adjust(offset_ms: i64) {
    let by_ms = offset_ms.saturating_sub(cluster_offset_ms());
    if by_ms.unsigned_abs() > TOLERANCE_MS {
        tracing::info!(by_ms, "adjusted cluster time to the other nodes");
        set_cluster_offset_ms(offset_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slow_reply(ms: u64) -> Offsets {
        Time { cluster: 1, ms, provisional: false, floor_ms: 0, max_lag_ms: 0 }.offsets(10_000, 12_000)
    }

    #[test]
    fn a_starting_node_with_a_wrong_time_ends_up_behind_and_knows_by_how_much_at_most() {
        let corrections = [9_000, 11_000, 15_000].map(|ms| slow_reply(ms).correction_ms(0));
        assert_eq!(corrections, [Some((-3_000, 2_000)), None, Some((3_000, 2_000))]);
    }

    #[test]
    fn a_reply_moves_the_clock_only_by_what_its_delay_cannot_explain() {
        let offset_ms = |ms| slow_reply(ms).nearest_ms(0);
        assert_eq!([10_000, 11_000, 12_000].map(offset_ms), [0, 0, 0]);
        assert_eq!([9_000, 15_000].map(offset_ms), [-1_000, 3_000]);
    }

    #[test]
    fn one_node_cannot_move_the_others_forward() {
        assert_eq!(median(vec![9_000, 0]), Some(0));
        assert_eq!(median(vec![0, 9_000, 0]), Some(0));
        assert_eq!(median(vec![0, -9_000, 0]), Some(0));
    }
}
