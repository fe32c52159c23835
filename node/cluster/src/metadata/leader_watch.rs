//! Watches whether a metadata leader reaches this node, whose routes, users and permissions may otherwise be out of date.
//!
//! The log says so after a few seconds. A node that stays cut off from nodes that could form a majority becomes
//! *isolated*, and admits no new client: the majority may have deleted that client's user.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Metadata;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time without a leader before the first warning. It is longer than an election takes.
const WARN_AFTER: Duration = Duration::from_secs(5);
const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// The time for which a node that is cut off goes on admitting clients. It outlasts a restart of the other nodes, and a
/// short partition, during which the node's unreplicated queues stay open to new clients.
pub const ISOLATED_AFTER: Duration = Duration::from_secs(60);
/// How long an isolated node that reaches a leader again waits for the changes that it has missed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why an isolated node refuses a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node has been cut off from the majority of its cluster for over {} s, so its users and permissions may be out \
     of date; connect to another node",
    ISOLATED_AFTER.as_secs()
)]
pub struct Isolated;

impl Metadata {
    /// Whether changes of the metadata reach this node: it hears a leader and a majority. The legacy store has no
    /// leader.
    pub fn reaches_leader(&self) -> bool {
        self.has_majority() && (self.is_legacy() || self.leader().is_some_and(|leader| self.is_up(leader)))
    }

    /// Fails while this node admits no new client, because it has been cut off for [`ISOLATED_AFTER`].
    pub fn check_not_isolated(&self) -> Result<(), Isolated> {
        if self.shared.is_isolated.load(Relaxed) { Err(Isolated) } else { Ok(()) }
    }

    fn set_isolated(&self, is_isolated: bool) {
        match (self.shared.is_isolated.swap(is_isolated, Relaxed), is_isolated) {
            (false, true) => tracing::error!(
                seconds = ISOLATED_AFTER.as_secs(),
                "cut off from the majority; refusing new clients until this node reaches the other nodes again"
            ),
            (true, false) => tracing::info!("admitting new clients again"),
            (false, false) | (true, true) => {}
        }
    }

    /// Admits clients again, after applying the changes that an isolated node has missed. A leader that does not
    /// answer delays that only briefly, since a slow majority is no reason to refuse clients.
    async fn end_isolation(&self) {
        if self.check_not_isolated().is_err() && self.reaches_majority() {
            let _ = self.fence(CATCH_UP_TIMEOUT).await;
        }
        self.set_isolated(false);
    }
}

/// Watches for as long as the node runs.
#[warren_env::boxed]
pub async fn run(metadata: Metadata) {
    loop {
        metadata.end_isolation().await;
        while metadata.reaches_leader() {
            warren_env::tick::sleep(POLL_INTERVAL).await;
        }
        let lost_at = Instant::now();
        let mut warn_at = WARN_AFTER;
        let mut cut_off_at = None;
        while !metadata.reaches_leader() {
            if !metadata.is_cut_off() {
                cut_off_at = None;
                metadata.end_isolation().await;
            } else if cut_off_at.get_or_insert_with(Instant::now).elapsed() >= ISOLATED_AFTER {
                metadata.set_isolated(true);
            }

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
