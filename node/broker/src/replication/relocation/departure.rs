//! A node's own part in its decommission: it drains once it is empty, and exits once it is removed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use warren_cluster::abandon::{EXIT_NEEDS_OPERATOR, abandon};
use warren_cluster::membership::removal::ADVICE;
use warren_metastore::records::{Relocation, RelocationState};

use crate::node::Broker;

/// How long a removed node stays, so that a command which watches through it learns the outcome.
const LINGER: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Departure {
    /// The decommission has drained this node, so its cancellation revives it.
    has_drained: bool,
}

impl Departure {
    /// What fails is tried again by the next call.
    #[warren_env::boxed]
    pub async fn follow(&mut self, broker: &Broker, relocation: &Relocation) {
        let maintenance = &broker.maintenance;
        if !relocation.leaving_nodes().contains(&broker.me) || relocation.state() == RelocationState::Moving {
            self.has_drained = self.has_drained && maintenance.end_maintenance().await.is_err();
            return;
        }

        // Ask the peers whether this node has been removed, since a removed node gets no more metadata updates.
        if broker.member.was_removed().await {
            broker.relocations.is_decommissioned.store(true, Ordering::Relaxed);
            tracing::info!("this node was decommissioned");
            tokio::time::sleep(LINGER).await;
            abandon(EXIT_NEEDS_OPERATOR, || tracing::error!("{ADVICE}"));
        }

        if relocation.state() == RelocationState::Draining && !maintenance.is_in_maintenance() {
            self.has_drained = true;
            if let Err(error) = maintenance.begin_maintenance().await {
                tracing::warn!(%error, "failed to drain for the decommission, will retry");
            }
        }
        maintenance.hand_over().await;
    }
}
