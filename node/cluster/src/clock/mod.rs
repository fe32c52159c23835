//! Cluster time, by which everything expires.
//!
//! It starts at the wall clock, in ms since 1970, and then only counts the time that passes. A node carries it over a
//! restart (`file`) and compares it with the other nodes (`sync`), so a stored deadline means the same on every node,
//! however their wall clocks are set. After an outage the nodes vote on its length (`agreement`), and remember it
//! (`outages`).
//!
//! What clients and operators see or send is wall time. [`to_wall`] and [`from_wall`] convert by the median of the
//! nodes' wall clocks (`wall_clocks`), since any one of them may be wrong, and cluster time may differ from all of
//! them.

mod agreement;
mod file;
mod file_ages;
mod message;
mod outages;
mod setback;
mod state;
mod sync;
mod wall_clocks;

use std::io;
use std::path::Path;

use warren_raft::runtime::clock::{cluster_offset_ms, local_ms, median_wall_offset_ms, wall_offset_ms};

pub use file_ages::restart_ages_after_steps;
pub use sync::ClusterClock;

/// A wall clock that differs from cluster time by no more than this counts as equal to it.
pub const WALL_TOLERANCE_MS: u64 = 50;
/// Nodes whose cluster times differ by no more than this are in step.
const TOLERANCE_MS: u64 = 100;
/// The tolerance for a time whose network delay is unknown. A larger change of the wall clock is a *step*.
const COARSE_TOLERANCE_MS: u64 = 1_000;
/// Wall clocks that differ by no more than this agree.
const AGREEMENT_MS: u64 = 60_000;

/// Deletes the stored times, which mean nothing in another cluster.
pub fn forget(data: &Path) -> io::Result<()> {
    [file::FILE, outages::FILE].into_iter().try_for_each(|name| match warren_files::remove_file(data.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    })
}

/// Cluster time in ms.
pub fn now_ms() -> u64 {
    local_ms().saturating_add_signed(cluster_offset_ms())
}

/// A wall clock minus cluster time, given that clock minus local time.
fn skew_of(wall_offset_ms: i64) -> i64 {
    let skew_ms = wall_offset_ms.saturating_sub(cluster_offset_ms());
    if skew_ms.unsigned_abs() > WALL_TOLERANCE_MS { skew_ms } else { 0 }
}

fn median_skew_ms() -> i64 {
    skew_of(median_wall_offset_ms(wall_offset_ms()))
}

/// How far this node's wall clock is ahead of the median of the nodes' wall clocks.
pub fn wall_error_ms() -> i64 {
    let own_ms = wall_offset_ms();
    let error_ms = own_ms.saturating_sub(median_wall_offset_ms(own_ms));
    if error_ms.unsigned_abs() > WALL_TOLERANCE_MS { error_ms } else { 0 }
}

/// The median of the nodes' wall clocks, in ms since 1970. Absolute deadlines are compared with it.
pub fn median_wall_ms() -> u64 {
    warren_env::time::wall_ms().saturating_add_signed(wall_error_ms().saturating_neg())
}

/// What the median wall clock shows at a cluster time.
pub fn to_wall(cluster_ms: u64) -> u64 {
    cluster_ms.saturating_add_signed(median_skew_ms())
}

/// The cluster time at which the median wall clock shows `wall_ms`.
pub fn from_wall(wall_ms: u64) -> u64 {
    wall_ms.saturating_add_signed(median_skew_ms().saturating_neg())
}

/// The cluster time at which this node's own wall clock shows `wall_ms`.
pub fn from_own_wall(wall_ms: u64) -> u64 {
    wall_ms.saturating_add_signed(skew_of(wall_offset_ms()).saturating_neg())
}
