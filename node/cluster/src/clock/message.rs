//! What nodes tell each other of their clocks, and what follows from a message that took some time to arrive.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::outages::Outages;
use super::{TOLERANCE_MS, WALL_TOLERANCE_MS};

/// What a node tells a peer about its time.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Time {
    /// The id of the sender's cluster; 0 while it has none.
    pub cluster: u64,
    pub ms: u64,
    pub provisional: bool,
    /// If the sender is starting, a lower bound of cluster time that comes from saved readings; otherwise 0.
    pub floor_ms: u64,
    /// How far the sender's time may be behind.
    #[serde(default)]
    pub max_lag_ms: u64,
    pub node: Option<u64>,
    pub wall_ms: Option<u64>,
    /// If the sender is starting, cluster time by its clock alone.
    pub measured_ms: Option<u64>,
    /// Sent only in reply to a starting node.
    pub history: Option<History>,
}

/// When the cluster was in service before the sender started.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct History {
    /// The latest cluster time that a node had saved.
    pub served_until_ms: Option<u64>,
    pub outages: Outages,
}

impl Time {
    /// The offsets that fit the sender's cluster time, if it was read within this span of local time.
    pub fn offsets(&self, read: &Range<u64>) -> Offsets {
        let offsets = Offsets::of(self.ms, read);
        Offsets { most_ms: offsets.most_ms.saturating_add_unsigned(self.max_lag_ms), ..offsets }
    }
}

/// Bounds of a peer's clock minus local time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Offsets {
    pub least_ms: i64,
    most_ms: i64,
}

impl Offsets {
    /// For a clock that showed `ms` at some moment in a span of local time.
    pub fn of(ms: u64, read: &Range<u64>) -> Self {
        let from = |local: u64| i64::try_from(ms).unwrap_or(i64::MAX) - local as i64;
        Offsets { least_ms: from(read.end), most_ms: from(read.start) }
    }

    pub fn fit(self, offset_ms: i64) -> bool {
        self.nearest_ms(offset_ms).abs_diff(offset_ms) <= WALL_TOLERANCE_MS
    }

    /// The expected offset if it fits, and otherwise the lowest that does, by which nothing is early.
    pub fn expected_or_least_ms(self, expected_ms: i64) -> i64 {
        if self.fit(expected_ms) { expected_ms } else { self.least_ms }
    }

    /// The offset within these bounds that is nearest to the node's own, so that a slow reply moves no clock that may
    /// be right.
    pub fn nearest_ms(self, own_ms: i64) -> i64 {
        own_ms.clamp(self.least_ms, self.most_ms)
    }

    /// For a starting node whose time is wrong: the lowest offset that fits, and by how much that may lag. As a leader,
    /// the node releases delayed messages by this offset and adds the lag to new delays, so that no message is early.
    pub fn correction_ms(self, own_ms: i64) -> Option<(i64, u64)> {
        (self.nearest_ms(own_ms).abs_diff(own_ms) > TOLERANCE_MS).then(|| (self.least_ms, self.lag_ms(self.least_ms)))
    }

    pub fn lag_ms(self, own_ms: i64) -> u64 {
        self.most_ms.saturating_sub(own_ms).max(0).unsigned_abs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slow_reply(ms: u64) -> Offsets {
        Time { ms, ..Time::default() }.offsets(&(10_000..12_000))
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
    fn a_slow_reply_makes_no_right_clock_look_wrong() {
        assert_eq!([9_000, 11_900, 15_000].map(|ms| slow_reply(ms).expected_or_least_ms(0)), [-3_000, 0, 3_000]);
    }

    #[test]
    fn the_message_of_an_older_release_has_no_vote() {
        let time: Time = serde_json::from_str(r#"{"cluster":1,"ms":5,"provisional":true,"floor_ms":4}"#).unwrap();
        assert_eq!((time.ms, time.node, time.measured_ms), (5, None, None));
    }
}
