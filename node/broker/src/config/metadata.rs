//! The settings of the metadata store.

use std::time::Duration;

use warren_cluster::legacy_store::LegacySettings;
use warren_cluster::metadata::WriteLimits;

/// How long this node waits for the metadata, and how it keeps its replica.
#[derive(Debug, Clone)]
pub struct MetadataSettings {
    /// How long writes wait for a majority.
    pub limits: WriteLimits,
    /// How long the reply to a write waits for other nodes to have applied it; zero: not at all. `None`: until each
    /// reachable node has at least heard of it.
    pub visibility_wait: Option<Duration>,
    /// How long a booting node waits for a leader.
    pub leader_wait_timeout: Duration,
    /// A voter that is unreachable for this long is replaced by a non-voter, if there is one.
    pub voter_replacement: Duration,
    /// Commands between two snapshots.
    pub snapshot_interval: u64,
    /// Used while `khepri_db` is disabled.
    pub legacy: LegacySettings,
}

impl Default for MetadataSettings {
    fn default() -> Self {
        MetadataSettings {
            limits: WriteLimits { timeout: Duration::from_secs(30), is_timeout_set: false, fail_fast_after: None },
            visibility_wait: None,
            leader_wait_timeout: Duration::from_secs(5 * 60),
            voter_replacement: Duration::from_secs(10 * 60),
            snapshot_interval: 50_000,
            legacy: LegacySettings::default(),
        }
    }
}
