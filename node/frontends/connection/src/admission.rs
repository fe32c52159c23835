//! Whether a user who has logged in may open one more connection.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use warren_broker::access::{BackendLag, Principal};
use warren_broker::limits::Admission;
use warren_broker::metadata::leader_watch::Isolated;
use warren_broker::{Broker, BrokerError};

/// Why a client is not admitted.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// The node has as many connections as it may, of all protocols together.
    #[error("node connection limit ({limit}) is reached")]
    NodeLimit {
        /// That number.
        limit: usize,
    },
    /// The virtual host does not exist, or the user has no access to it.
    #[error(transparent)]
    VhostAccess(BrokerError),
    /// The virtual host is a warm standby.
    #[error(transparent)]
    Standby(BrokerError),
    /// The node has been cut off for so long that the user may have been deleted.
    #[error(transparent)]
    Isolated(#[from] Isolated),
    /// One of the frontend's own [`Slots`] is full.
    #[error("node connection limit is reached")]
    NoSlot,
    /// The user or the virtual host has as many connections as it may, in the whole cluster.
    #[error(transparent)]
    ClusterLimit(BrokerError),
}

/// A frontend's limit on its own connections. Only clients that have logged in take a slot, so others cannot crowd
/// them out.
#[derive(Debug)]
pub struct Slots(Arc<Semaphore>);

impl Slots {
    /// Room for `limit` connections.
    pub fn new(limit: usize) -> Self {
        Slots(Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS))))
    }

    /// Whether a client would be refused now. Reserves nothing.
    pub fn is_full(&self) -> bool {
        self.0.available_permits() == 0
    }
}

/// The slots that one connection holds: the frontend's, and that of its kind of listener.
pub(crate) type HeldSlots = [Option<OwnedSemaphorePermit>; 2];

/// Takes all of the slots or none.
fn take_slots(slots: [Option<&Slots>; 2]) -> Result<HeldSlots, Refusal> {
    let take = |slots: &Slots| Arc::clone(&slots.0).try_acquire_owned().map_err(|_| Refusal::NoSlot);
    Ok([slots[0].map(take).transpose()?, slots[1].map(take).transpose()?])
}

/// A connection that counts against the limits, and has yet to [register](Self::register).
#[derive(Debug)]
pub struct Admitted {
    pub(crate) admission: Admission,
    pub(crate) slots: HeldSlots,
    pub(crate) backend_lag: Option<Arc<BackendLag>>,
}

/// Checks, in this order: the limit on the node's connections, access to the virtual host, and what [`reserve`] does.
#[warren_env::boxed]
pub async fn admit(
    broker: &Broker,
    user: &Principal,
    vhost: &str,
    node_limit: Option<usize>,
    slots: Option<&Slots>,
) -> Result<Admitted, Refusal> {
    // A client that reconnects at once may find its place taken by its former connection.
    let reached_limit = || node_limit.filter(|limit| broker.connections().len() >= *limit);
    if reached_limit().is_some() {
        broker.router().await_closes_on(broker.router().me()).await;
    }
    if let Some(limit) = reached_limit() {
        return Err(Refusal::NodeLimit { limit });
    }
    broker.access().check_vhost_login(user, vhost).await.map_err(Refusal::VhostAccess)?;
    reserve(broker, user, vhost, [slots, None]).await
}

/// Takes the frontend's slots, then a place within the limits of the user and the virtual host. This alone is for a
/// protocol in which access to the virtual host is part of the login.
pub async fn reserve(
    broker: &Broker,
    user: &Principal,
    vhost: &str,
    slots: [Option<&Slots>; 2],
) -> Result<Admitted, Refusal> {
    broker.metadata().check_not_isolated()?;
    broker.check_not_standby(vhost).map_err(Refusal::Standby)?;

    // Check this node's limits first, because checking the cluster-wide limits may ask every node.
    let slots = take_slots(slots)?;
    let admission = match broker.admit_connection(&user.name, vhost).await {
        Ok(admission) => admission,
        Err(_) => {
            broker.router().await_closes().await;
            broker.admit_connection(&user.name, vhost).await.map_err(Refusal::ClusterLimit)?
        }
    };
    Ok(Admitted { admission, slots, backend_lag: user.backend_lag() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_client_holds_no_slot_and_a_closed_one_frees_its_own() {
        let all = Slots::new(2);
        let websockets = Slots::new(1);
        let first = take_slots([Some(&all), Some(&websockets)]).unwrap();
        assert!(matches!(take_slots([Some(&all), Some(&websockets)]), Err(Refusal::NoSlot)));
        assert!(websockets.is_full() && !all.is_full());
        drop(first);
        assert!(!websockets.is_full());
    }
}
