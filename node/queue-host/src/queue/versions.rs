//! Holds replicated queues and streams at the previous release's machine version until the upgrade is final.
//!
//! A machine version never falls, so a group that had reached this release's version would rule out a rollback.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use warren_cluster::feature_flags::catalogue::WARREN_0_10;
use warren_cluster::feature_flags::{FeatureFlags, Release};
use warren_proto::ids::{GroupId, MachineVersion};
use warren_queues::quorum::{LATEST, MV9, MV10};
use warren_raft::driver::GroupStatus;
use warren_raft::machine::Role;

use super::hosts::QueueHosts;

/// Interval between checks of the feature flag while it is disabled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Groups that are woken together, so that ten thousand version entries do not starve the node's other work.
const BATCH: usize = 256;
/// The pause after a batch.
const PAUSE: Duration = Duration::from_millis(50);

/// The newest machine version that any group may have under these feature flags.
pub fn newest_allowed(flags: &FeatureFlags) -> MachineVersion {
    if flags.has(Release::V0_11) {
        LATEST
    } else if flags.is_enabled(WARREN_0_10) {
        MV10
    } else {
        // The stored flags are those of 0.9 or older. The node may still refuse this boot, and has to be able to go back.
        MV9
    }
}

/// Raises the groups that this node leads: at once as far as the required flags allow, and again when the upgrade is
/// final. A group that gets its leader later is awake then.
#[warren_env::boxed]
pub async fn raise_when_allowed(hosts: Arc<QueueHosts>, flags: Arc<FeatureFlags>) {
    if !flags.has(Release::V0_11) {
        wake_outdated(&hosts).await;
    }
    while !flags.has(Release::V0_11) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    wake_outdated(&hosts).await;
}

/// Wakes the groups that this node leads below the newest allowed version, so that they raise it.
async fn wake_outdated(hosts: &QueueHosts) {
    let allowed = hosts.groups.newest_allowed();
    let is_behind = |status: GroupStatus| status.role == Role::Leader && status.version < allowed;
    let mut groups: Vec<GroupId> = hosts.quorum.groups();
    groups.retain(|group| hosts.quorum.status(*group).is_some_and(is_behind));

    for batch in groups.chunks(BATCH) {
        // A read wakes a hibernating group, whether or not it succeeds.
        join_all(batch.iter().map(|group| hosts.quorum.read_index(*group))).await;
        tokio::time::sleep(PAUSE).await;
    }
}
