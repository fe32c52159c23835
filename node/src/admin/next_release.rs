//! Checks that the installed release can take over from the running one.
//!
//! The running node makes these checks, because an older release knows nothing of what a newer one has changed.

use warren_broker::Broker;
use warren_broker::feature_flags::catalogue;
use warren_broker::feature_flags::inventory::check_versions;
use warren_management::wire::Request;
use warren_management::{Result, groups};

use super::unavailable;
use crate::server::check::NextBoot;

/// Fails if the node would not boot, would not rejoin its cluster, or would not run its replicas.
pub fn check(broker: &Broker, next: &NextBoot) -> Result<()> {
    if broker.metadata().nodes().len() > 1 {
        check_versions(("it", env!("CARGO_PKG_VERSION")), ("the installed binary", &next.version))
            .map_err(|error| unavailable(error.reason()))?;
    }

    let enabled = broker.feature_flags().enabled();
    if let Some(flag) = catalogue::releases_after(&next.version).find(|flag| enabled.contains(*flag)) {
        return Err(unavailable(format!("release {} cannot start, because {flag} is enabled", next.version)));
    }

    let replicas = groups::local_replicas(broker, &Request::default());
    let needed = replicas.iter().map(|replica| replica.effective).max().unwrap_or(0);
    if needed > next.machine_version {
        return Err(unavailable(format!(
            "its queues have reached machine version {needed}, and it would offer only {}. Install a newer release, or \
             remove quorum_queue.machine_version_limit.",
            next.machine_version
        )));
    }
    Ok(())
}
