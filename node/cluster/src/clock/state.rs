//! What a node knows of the cluster's clocks, and how each message moves its own time.
//!
//! A node that starts cannot know whether its wall clock is right, so its time is *provisional*. It takes the time of
//! any node that is in service. If all nodes are starting, they come to an [`Agreement`]. The node leads no queue
//! before one of the two has happened. Nodes in service follow the median, which takes care of drift and of a virtual
//! machine that was paused.
//!
//! Nodes that start together never begin before the last time that one of them has saved.

use std::ops::Range;

use warren_proto::ids::NodeId;
use warren_raft::runtime::clock::{
    cluster_offset_ms, max_lag_ms, set_cluster_offset_ms, set_max_lag_ms, set_median_bounds_ms, set_unconfirmed,
    wall_offset_ms,
};

use super::agreement::{Agreement, Vote};
use super::file::{Reading, Skews};
use super::message::{History, Offsets, Time};
use super::outages::Outages;
use super::setback::Setback;
use super::wall_clocks::WallClocks;
use super::{AGREEMENT_MS, TOLERANCE_MS, now_ms, skew_of};

/// A shorter time without a majority may be an election, which clients wait for.
const MIN_OUTAGE_MS: u64 = 10_000;

pub(super) struct State {
    /// `None` once the time is no longer provisional.
    agreement: Option<Agreement>,
    /// Set if this starting node took its time from a reply that was too slow to be precise. The node then asks again.
    is_coarse: bool,
    /// The size of the cluster; 0 while it is unknown.
    nodes: usize,
    /// Empty until the metadata is current.
    members: Vec<NodeId>,
    history: History,
    /// The cluster time at which this node last saw a majority. `None` while the node is starting.
    majority_seen_ms: Option<u64>,
    wall_clocks: WallClocks,
    /// A wall clock was set or is not known yet, so the next comparison should not wait.
    are_walls_stale: bool,
    /// The median wall clock minus cluster time, at the last look.
    median_skew_ms: i64,
    setback: Setback,
}

impl State {
    /// Continues the time of the last process, which knew of so many `contacts`, itself included.
    pub fn resume(saved: Option<Reading>, outages: Outages, contacts: usize) -> Self {
        let mut agreement = Agreement::new(cluster_offset_ms());
        let mut setback = Setback::default();
        if let Some(saved) = &saved {
            let now = Reading::now(Skews { own_ms: skew_of(wall_offset_ms()), ..Skews::default() });
            let offset_of = |ms: u64| cluster_offset_ms().saturating_add(ms as i64 - now.cluster_ms as i64);
            let resumed = saved.resume(&now);
            agreement = Agreement::new(offset_of(resumed.cluster_ms));
            agreement.bound(offset_of(saved.cluster_ms), offset_of(resumed.earliest_ms));
            setback = resumed.setback;
            set_cluster_offset_ms(offset_of(resumed.earliest_ms));
        }

        let state = State {
            agreement: Some(agreement),
            is_coarse: false,
            nodes: saved.as_ref().map_or(0, |_| contacts),
            history: History { served_until_ms: saved.map(|saved| saved.cluster_ms), outages },
            majority_seen_ms: None,
            members: Vec::new(),
            wall_clocks: WallClocks::default(),
            are_walls_stale: true,
            median_skew_ms: setback.highest_ms(),
            setback,
        };
        state.follow_agreement();
        state
    }

    pub fn agreement(&self) -> Option<&Agreement> {
        self.agreement.as_ref()
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    /// Whether the peers should be asked now, before the next regular comparison. The caller must then ask them.
    pub fn take_urgency(&mut self) -> bool {
        std::mem::take(&mut self.are_walls_stale) || self.is_unsure() || max_lag_ms() > TOLERANCE_MS
    }

    pub fn is_unsure(&self) -> bool {
        self.agreement.is_some() || self.is_coarse
    }

    /// Whether the starting nodes disagree, and some nodes have not voted.
    pub fn lacks_votes(&self) -> bool {
        self.agreement
            .as_ref()
            .is_some_and(|votes| votes.is_disputed(self.voters()) && !votes.has_all_votes(self.nodes))
    }

    /// No number of votes is a majority of a cluster of unknown size.
    fn voters(&self) -> usize {
        if self.nodes == 0 { usize::MAX } else { self.nodes }
    }

    /// Takes in the time of a peer while this node is starting. The peer's `known` vote stays if the message fits it.
    pub fn count_vote(&mut self, time: &Time, read: &Range<u64>, chosen_ms: i64, known: Option<Vote>) {
        let Some(agreement) = &mut self.agreement else { return };
        agreement.bound(Offsets::of(time.floor_ms, read).least_ms, chosen_ms);
        if let Some((node, ms)) = time.node.zip(time.measured_ms) {
            let expected_ms = known.map_or(agreement.measured_ms(), |vote| vote.measured_ms);
            let measured_ms = Offsets::of(ms, read).expected_or_least_ms(expected_ms);
            agreement.add_vote(NodeId(node), Vote { measured_ms, chosen_ms });
        }
        self.follow_agreement();

        // The node that stopped last knows of all earlier outages.
        if let Some(history) = &time.history
            && history.served_until_ms > self.history.served_until_ms
        {
            self.history = history.clone();
        }
    }

    fn follow_agreement(&self) {
        if let Some(agreement) = &self.agreement {
            adjust(agreement.time_ms(self.voters()));
            set_unconfirmed(!agreement.has_majority(self.voters()));
        }
    }

    /// Takes the time of a peer in service.
    pub fn adopt(&mut self, time: Time, read: &Range<u64>) {
        if let Some((offset_ms, lag_ms)) = time.offsets(read).correction_ms(cluster_offset_ms()) {
            set_max_lag_ms(lag_ms);
            adjust(offset_ms);
        } else {
            set_max_lag_ms(max_lag_ms().max(time.max_lag_ms));
        }
        set_unconfirmed(false);

        self.agreement = None;
        self.is_coarse = read.end - read.start > TOLERANCE_MS;
        self.are_walls_stale = true;
        if let Some(history) = time.history {
            self.history = history;
        }
    }

    /// Makes the time final.
    pub fn settle(&mut self) {
        self.follow_agreement();
        set_unconfirmed(false);
        self.is_coarse = false;

        // A time that is still provisional means that no peer is in service.
        if let Some(agreement) = self.agreement.take() {
            if agreement.is_disputed(self.voters()) {
                tracing::warn!("no majority of clocks agrees; taking the earliest time");
            }
            if let Some(stopped_ms) = self.history.served_until_ms {
                self.history.outages.add(stopped_ms..now_ms());
            }
        }
    }

    /// Counts the time without a majority as an outage, which one surviving node would otherwise hide. A node that was
    /// only cut off or suspended cannot tell the difference, and errs towards keeping sessions.
    pub fn observe_majority(&mut self, has_majority: bool) {
        self.record_current_outage();
        if self.agreement.is_none() && (has_majority || self.majority_seen_ms.is_none()) {
            self.majority_seen_ms = Some(now_ms());
        }
    }

    /// For how many ms the cluster was stopped or had no majority after a cluster time.
    pub fn stopped_ms_since(&mut self, time_ms: u64) -> u64 {
        // When a suspended process resumes, the caller's timer may fire before the next observation.
        self.record_current_outage();
        self.history.outages.since(time_ms)
    }

    fn record_current_outage(&mut self) {
        if let Some(seen_ms) = self.majority_seen_ms
            && now_ms().saturating_sub(seen_ms) >= MIN_OUTAGE_MS
        {
            self.history.outages.add(seen_ms..now_ms());
        }
    }

    /// Follows the cluster's size, and forgets the clocks of removed nodes. Call it only with current metadata.
    pub fn set_members(&mut self, members: Vec<NodeId>) {
        // A node that joins tells its time before it has a record, so only former members are forgotten.
        let has_left = |node: &&NodeId| !members.contains(node);
        self.members.iter().filter(has_left).for_each(|node| self.wall_clocks.remove(*node));
        self.nodes = members.len();
        self.members = members;
    }

    /// Notes the wall clock in a peer's message.
    pub fn set_wall(&mut self, time: &Time, read: &Range<u64>) {
        if let Some((node, ms)) = time.node.zip(time.wall_ms) {
            self.wall_clocks.set(NodeId(node), Offsets::of(ms, read).expected_or_least_ms(wall_offset_ms()));
        }
    }

    /// The same for a request. That may have been delayed for any time, so it replaces no reading, and only makes this
    /// node ask.
    pub fn check_wall(&mut self, time: &Time, read: &Range<u64>) {
        let Some((node, ms)) = time.node.zip(time.wall_ms) else { return };
        let known_ms = self.wall_clocks.of(NodeId(node));
        self.are_walls_stale |= !known_ms.is_some_and(|known_ms| Offsets::of(ms, read).fit(known_ms));
        if known_ms.is_none() {
            self.set_wall(time, read);
            if self.agreement.is_none() {
                self.observe_walls();
            }
        }
    }

    /// Brings the median and the setback up to date, and returns what to save. The time must not be provisional.
    pub fn observe_walls(&mut self) -> Skews {
        let own_offset_ms = wall_offset_ms();
        let previous_ms = self.median_skew_ms.saturating_add(cluster_offset_ms());
        let median_with = |own_ms| self.wall_clocks.median_ms(own_ms, previous_ms, self.nodes);
        set_median_bounds_ms(median_with(i64::MIN), median_with(i64::MAX));
        self.median_skew_ms = skew_of(median_with(own_offset_ms));

        // A wrong clock may be corrected during the next outage, so the node saves the median in its place.
        let own_ms = skew_of(own_offset_ms);
        let is_right = own_ms.abs_diff(self.median_skew_ms) <= AGREEMENT_MS;
        let trusted_ms = if is_right { own_ms } else { self.median_skew_ms };

        // A clock that loses its lead over the median has not gone back. It would never catch up with that lead.
        self.setback.observe(trusted_ms.min(self.median_skew_ms));

        // Without a majority, any clock may be the right one. Measuring from an earlier one would make time jump.
        let latest_ms = self.wall_clocks.latest_disputed_ms(own_offset_ms, self.nodes).map_or(i64::MIN, skew_of);
        Skews { own_ms, reference_ms: self.setback.highest_ms().max(trusted_ms).max(latest_ms), setback: self.setback }
    }

    /// Follows the median of this node and the peers in service, so that one wrong clock cannot move the others.
    pub fn follow(&mut self, in_service: &[Offsets]) {
        let own_ms = cluster_offset_ms();
        let nearest = in_service.iter().map(|offsets| offsets.nearest_ms(own_ms));
        median(nearest.chain([own_ms]).collect()).into_iter().for_each(adjust);
        let lags = in_service.iter().map(|offsets| offsets.lag_ms(cluster_offset_ms()));
        set_max_lag_ms(lags.fold(max_lag_ms(), u64::min));

        if self.agreement.is_none() {
            self.observe_walls();
        }
    }
}

/// The median offset. Of two middle values it takes the lower, so that nothing expires early.
fn median(mut offsets: Vec<i64>) -> Option<i64> {
    offsets.sort_unstable();
    offsets.get(offsets.len().checked_sub(1)? / 2).copied()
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

    #[test]
    fn one_node_cannot_move_the_others_forward() {
        assert_eq!(median(vec![9_000, 0]), Some(0));
        assert_eq!(median(vec![0, 9_000, 0]), Some(0));
        assert_eq!(median(vec![0, -9_000, 0]), Some(0));
    }
}
