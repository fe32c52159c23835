//! Says in the log when no metadata leader reaches this node, whose routes, users and permissions may then be out of
//! date.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Metadata;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time without a leader before the first warning. It is longer than an election takes.
const WARN_AFTER: Duration = Duration::from_secs(5);
const WARN_INTERVAL: Duration = Duration::from_secs(60);

impl Metadata {
    /// Whether changes of the metadata reach this node: it hears a leader and a majority. The legacy store has no
    /// leader.
    pub fn reaches_leader(&self) -> bool {
        self.has_majority() && (self.is_legacy() || self.leader().is_some_and(|leader| self.is_up(leader)))
    }
}

/// Watches for as long as the node runs.
#[warren_env::boxed]
pub async fn run(metadata: Metadata) {
    loop {
        while metadata.reaches_leader() {
            warren_env::tick::sleep(POLL_INTERVAL).await;
        }
        let lost_at = Instant::now();
        let mut warn_at = WARN_AFTER;
        while !metadata.reaches_leader() {
            if lost_at.elapsed() >= warn_at {
                tracing::warn!(
                    seconds = lost_at.elapsed().as_secs(),
                    "no metadata leader: bindings, users and permissions on this node may be out of date"
                );
                warn_at = lost_at.elapsed() + WARN_INTERVAL;
            }
            sleep(POLL_INTERVAL).await;
        }
        if warn_at > WARN_AFTER {
            tracing::info!(seconds = lost_at.elapsed().as_secs(), "metadata leader is reachable again");
        }
    }
}
