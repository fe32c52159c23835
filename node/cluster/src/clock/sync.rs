//! Exchanges the time with the other nodes, and keeps it on disk. [`State`] has the rules.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use warren_env::time::{Instant, wall_ms};
use warren_proto::ids::NodeId;
use warren_raft::runtime::clock::{cluster_offset_ms, local_ms, max_lag_ms, wall_offset_ms};
use warren_raft::transport::{CallError, CallTarget, Transport};

use super::agreement::Agreement;
use super::file::{Reading, Skews};
use super::message::Time;
use super::outages::Outages;
use super::state::State;
use super::{COARSE_TOLERANCE_MS, now_ms};
use crate::membership::contacts::contacts;
use crate::metadata::Metadata;
use crate::peer_calls::{Method, PeerCalls};

/// The peer call by which two nodes tell each other their [`Time`].
const TIME: Method<Time, Time> = Method::json("cluster.time");
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Rounds of calls that a boot waits for a reply.
const BOOT_ATTEMPTS: usize = 3;
/// How long starting nodes whose clocks disagree wait for the other nodes.
const DISPUTE_TIMEOUT: Duration = Duration::from_secs(20);
const DISPUTE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between looks at the wall clock, and between comparisons while the time is provisional.
/// The two intervals below end at the last look that they contain.
const TICK: Duration = Duration::from_secs(1);
const COMPARE_INTERVAL: Duration = Duration::from_secs(30);
/// The longest interval between saves of the time. After a crash, the outage begins at the last save.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// Sets this process's cluster time.
pub struct ClusterClock {
    data: PathBuf,
    transport: Transport,
    cluster: AtomicU64,
    /// The lock is held while the time is adjusted.
    state: Mutex<State>,
    /// `None` until the node is in service.
    saved: Mutex<Option<Saved>>,
}

/// What the last save has written, and when this process has saved.
#[derive(Clone, Copy)]
struct Saved {
    skews: Skews,
    first_at: Instant,
    last_at: Instant,
}

impl ClusterClock {
    /// Continues the time of the last process, and serves it to the nodes of `cluster`.
    pub fn open(data: PathBuf, cluster: Option<u64>, transport: Transport, calls: &PeerCalls) -> Arc<Self> {
        let saved = Reading::load(&data).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read clock.json, starting from the wall clock");
            None
        });
        let outages = Outages::load(&data).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read outages.json");
            Outages::default()
        });
        let state = State::resume(saved, outages, contacts(&data).len());

        let clock = Arc::new(ClusterClock {
            data,
            transport,
            cluster: cluster.unwrap_or(0).into(),
            state: Mutex::new(state),
            saved: Mutex::new(None),
        });
        TIME.serve(calls, &clock, |clock, theirs| async move { Ok(clock.reply(&theirs)) });
        clock
    }

    /// The node has found its cluster.
    pub fn joined(&self, cluster: u64) {
        self.cluster.store(cluster, Ordering::Relaxed);
    }

    /// For how many ms the cluster was stopped or had no majority after a cluster time.
    pub fn stopped_ms_since(&self, time_ms: u64) -> u64 {
        self.state.lock().stopped_ms_since(time_ms)
    }

    fn time(&self, state: &State) -> Time {
        let agreement = state.agreement();
        let at = |offset_ms| local_ms().saturating_add_signed(offset_ms);
        Time {
            cluster: self.cluster.load(Ordering::Relaxed),
            ms: now_ms(),
            provisional: agreement.is_some(),
            floor_ms: agreement.map(Agreement::floor_ms).map_or(0, at),
            max_lag_ms: max_lag_ms(),
            node: Some(self.transport.me().0),
            wall_ms: Some(wall_ms()),
            measured_ms: agreement.map(Agreement::measured_ms).map(at),
            history: None,
        }
    }

    /// Whether the sender is another node of this cluster. A saved address may lead to any node by now.
    fn is_from_peer(&self, time: &Time) -> bool {
        time.cluster == self.cluster.load(Ordering::Relaxed) && time.node != Some(self.transport.me().0)
    }

    /// Replies with this node's time. While that is provisional, the caller's time is applied first, because the caller
    /// may complete a majority before this node asks again.
    fn reply(&self, theirs: &Time) -> Time {
        let mut state = self.state.lock();
        if self.is_from_peer(theirs) {
            let read = local_ms().saturating_sub(COARSE_TOLERANCE_MS)..local_ms();
            let known = theirs.node.and_then(|node| state.agreement()?.vote_of(NodeId(node)));
            let chosen_ms = theirs.offsets(&read).expected_or_least_ms(cluster_offset_ms());
            state.count_vote(theirs, &read, chosen_ms, known);
            state.check_wall(theirs, &read);
        }
        Time { history: theirs.provisional.then(|| state.history().clone()), ..self.time(&state) }
    }

    /// Asks `peers` for their time, and follows it. Returns whether there is no need to ask them again.
    pub async fn compare(&self, peers: impl IntoIterator<Item = CallTarget>) -> bool {
        let mut calls: FuturesUnordered<_> = peers.into_iter().map(|peer| self.ask(peer)).collect();
        let mut replied = calls.is_empty();
        let mut in_service = Vec::new();

        while let Some(reply) = calls.next().await {
            // A refusal counts as a reply: it comes from an incompatible node, so asking again is useless.
            replied |= matches!(reply, Ok(_) | Err(CallError::Failed { .. }));
            let Ok(Some((time, read))) = reply else { continue };

            let mut state = self.state.lock();
            state.set_wall(&time, &read);
            if time.provisional {
                state.count_vote(&time, &read, time.offsets(&read).nearest_ms(cluster_offset_ms()), None);
            } else if state.is_unsure() {
                // A starting node takes the time of the first peer in service that replies.
                state.adopt(time, &read);
                return true;
            } else {
                in_service.push(time.offsets(&read));
            }
        }

        self.state.lock().follow(&in_service);
        replied
    }

    /// A peer's time, if it is of this cluster, and the span of local time in which the peer has read it.
    async fn ask(&self, peer: CallTarget) -> Result<Option<(Time, Range<u64>)>, CallError> {
        let own = self.time(&self.state.lock());
        let sent = local_ms();
        let time = TIME.ask(&self.transport, peer, &own, CALL_TIMEOUT).await?;
        Ok(self.is_from_peer(&time).then(|| (time, sent..local_ms())))
    }

    fn running_peers(&self) -> Vec<CallTarget> {
        let nodes = self.transport.peers().into_iter().map(|(node, ..)| node);
        nodes.filter(|node| self.transport.is_up(*node)).map(CallTarget::Node).collect()
    }

    fn follow_members(&self, metadata: &Metadata) {
        let members = metadata.nodes().iter().map(|node| node.id).collect();
        self.state.lock().set_members(members);
    }

    /// Ends the provisional time. The metadata has to be current.
    pub async fn settle(self: &Arc<Self>, metadata: &Metadata) {
        self.follow_members(metadata);
        for _ in 0..BOOT_ATTEMPTS {
            let is_unsure = self.state.lock().is_unsure();
            if !is_unsure || self.compare(self.running_peers()).await {
                break;
            }
        }
        self.await_votes().await;
        self.state.lock().settle();

        let now = Instant::now();
        *self.saved.lock() = Some(Saved { skews: Skews::default(), first_at: now, last_at: now });
        self.save().await;
    }

    /// Waits for a while if the clocks disagree, and the nodes that are missing could decide between them.
    async fn await_votes(&self) {
        let lacks_votes = || self.state.lock().lacks_votes();
        if lacks_votes() {
            tracing::warn!(timeout = ?DISPUTE_TIMEOUT, "the clocks of the starting nodes disagree; waiting for more nodes");
        }

        let deadline = Instant::now() + DISPUTE_TIMEOUT;
        while lacks_votes() && Instant::now() < deadline {
            tokio::time::sleep(DISPUTE_POLL_INTERVAL).await;
            self.compare(self.running_peers()).await;
        }
    }

    /// Writes the time down, if the node has been in service.
    pub async fn save(self: &Arc<Self>) {
        let Some(before) = *self.saved.lock() else { return };
        let skews = self.state.lock().observe_walls();
        *self.saved.lock() = Some(Saved { skews, last_at: Instant::now(), ..before });

        if is_step(before.skews.own_ms, skews.own_ms) {
            tracing::warn!(ahead_ms = skews.own_ms, "the wall clock differs from cluster time; expiry is not affected");
        }

        // Sync the file only after a step of a wall clock. Otherwise an earlier reading gives the next process the
        // same time.
        let sync = before.differs_from(skews);
        let data = self.data.clone();
        let outages = self.state.lock().history().outages.clone();
        let store = move || {
            // An outage is stored first, because the reading overwrites the time at which it began.
            if outages != Outages::default()
                && let Err(error) = outages.store(&data)
            {
                tracing::warn!(%error, "failed to save outages.json");
            }
            Reading::now(skews).store(&data, sync)
        };
        if let Ok(Err(error)) = warren_env::blocking::spawn(store).await {
            tracing::warn!(%error, "failed to save clock.json");
        }
    }

    /// Saves the time after each step of a wall clock, and now and then.
    pub async fn keep_saved(self: Arc<Self>) {
        loop {
            warren_env::tick::sleep(TICK).await;
            let saved = *self.saved.lock();
            if saved.is_some_and(|saved| saved.is_old() || saved.differs_from(self.state.lock().observe_walls())) {
                self.save().await;
            }
        }
    }

    /// Compares the time with the running nodes for as long as this one runs.
    pub async fn keep_in_step(self: Arc<Self>, metadata: Metadata) {
        let mut compared_at = Instant::now();
        let mut told_ms = wall_offset_ms();
        loop {
            warren_env::tick::sleep(TICK).await;
            // Before the node is in service, its metadata may name the members of long ago.
            if self.saved.lock().is_some() {
                self.follow_members(&metadata);
            }
            let has_majority = metadata.has_majority();
            self.state.lock().observe_majority(has_majority);

            // The peers learn of a step at once. Their median would otherwise lag when all clocks are corrected.
            let is_urgent = self.state.lock().take_urgency() || is_step(told_ms, wall_offset_ms());
            if is_urgent || compared_at.elapsed() + TICK > COMPARE_INTERVAL {
                told_ms = wall_offset_ms();
                self.compare(self.running_peers()).await;
                compared_at = Instant::now();
            }
        }
    }
}

impl Saved {
    /// The interval doubles after a boot, so that a cluster that keeps crashing still counts its time in service.
    fn is_old(&self) -> bool {
        self.last_at.elapsed() >= (SAVE_INTERVAL - TICK).min(self.last_at - self.first_at)
    }

    fn differs_from(&self, skews: Skews) -> bool {
        is_step(self.skews.own_ms, skews.own_ms)
            || is_step(self.skews.reference_ms, skews.reference_ms)
            || self.skews.setback.is_unbounded() != skews.setback.is_unbounded()
    }
}

fn is_step(before_ms: i64, after_ms: i64) -> bool {
    before_ms.abs_diff(after_ms) > COARSE_TOLERANCE_MS
}
