//! Runs the cluster's relocation, with the steps of a decommission that need the whole broker: a leaving node drains
//! once it is empty, the metadata's leader removes it, and it then exits.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use warren_cluster::abandon::{EXIT_NEEDS_OPERATOR, abandon};
use warren_cluster::membership::ForgetError;
use warren_cluster::membership::removal::ADVICE;
use warren_metastore::records::{Queue, Relocation, RelocationState, Stored};
use warren_replication::relocation::{RelocationDriver, RemoveNodes};

use crate::forget::NodeRemoval;
use crate::node::Broker;

/// How long a removed node stays, so that a command which watches through it learns the outcome.
const LINGER: Duration = Duration::from_secs(3);

/// Runs until the broker is gone.
pub(crate) async fn run(broker: Weak<Broker>) {
    let mut driver = RelocationDriver::default();
    let mut departure = Departure::default();
    loop {
        driver.wait().await;
        let Some(broker) = broker.upgrade() else { return };
        let Some(relocation) = broker.relocations.relocation() else { continue };
        departure.follow(&broker, &relocation).await;
        driver.step(&broker.relocations, &*broker.node_removal, &relocation).await;
    }
}

impl RemoveNodes for NodeRemoval {
    fn remove_emptied<'a>(
        &'a self,
        names: &'a [&'a str],
        remaining: &'a [Arc<Stored<Queue>>],
    ) -> BoxFuture<'a, Result<(), ForgetError>> {
        Box::pin(NodeRemoval::remove_emptied(self, names, remaining))
    }
}

/// This node's own part in its decommission.
#[derive(Default)]
struct Departure {
    /// The decommission has drained this node, so its cancellation revives it.
    has_drained: bool,
}

impl Departure {
    /// What fails is tried again by the next call.
    #[warren_env::boxed]
    async fn follow(&mut self, broker: &Broker, relocation: &Relocation) {
        let maintenance = &broker.maintenance;
        if !relocation.leaving_nodes().contains(&broker.me) || relocation.state() == RelocationState::Moving {
            self.has_drained = self.has_drained && maintenance.end_maintenance().await.is_err();
            return;
        }

        // Ask the peers whether this node has been removed, since a removed node gets no more metadata updates.
        if broker.member.was_removed().await {
            broker.relocations.mark_decommissioned();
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
