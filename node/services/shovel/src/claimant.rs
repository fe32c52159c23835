//! A node's part in [placement](crate::placement): it requests leases for its jobs, and grants the requests of all
//! nodes while it is the coordinator.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use warren_broker::Broker;
use warren_proto::ids::NodeId;

use crate::job::JobId;
use crate::lease::Lease;
use crate::placement::{Coordinator, LeaseRequest, Nodes};
use crate::rpc::{self, Call};

const FENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// The jobs that are placed on this node.
pub struct Grant {
    pub jobs: HashSet<JobId>,
    pub lease: Arc<Lease>,
}

pub struct Claimant {
    broker: Arc<Broker>,
    coordinator: Mutex<Coordinator>,
}

impl Claimant {
    pub fn new(broker: Arc<Broker>) -> Self {
        Claimant { broker, coordinator: Mutex::default() }
    }

    /// One round. `claim.holds` counts only if the lease is valid from before the claim until after the reply.
    #[warren_env::boxed]
    pub async fn renew(&self, grant: Option<Grant>, mut claim: LeaseRequest) -> Option<Grant> {
        let asked = Instant::now();
        let grant = grant.filter(|grant| grant.lease.is_valid());
        match &grant {
            Some(grant) => claim.holds.extend(&grant.jobs),
            None => claim.holds.clear(),
        }
        let Some(jobs) = self.claim(claim).await else { return grant.filter(|_| !self.is_rejected()) };
        let lease = grant.map_or_else(|| Arc::new(Lease::new(asked)), |grant| grant.lease);
        lease.renew(asked);
        Some(Grant { jobs, lease })
    }

    /// Frees this node's jobs, so that their next nodes need not wait for the lease.
    #[warren_env::boxed]
    pub async fn release(&self) {
        self.claim(LeaseRequest::default()).await;
    }

    /// Replies to a claim. `None` unless this node coordinates.
    pub fn grant(&self, node: NodeId, claim: LeaseRequest) -> Option<HashSet<JobId>> {
        (self.coordinating_node()? == self.broker.me())
            .then(|| self.coordinator.lock().grant(node, claim, &self.nodes(), Instant::now()))
    }

    async fn claim(&self, claim: LeaseRequest) -> Option<HashSet<JobId>> {
        let coordinator = self.coordinating_node();
        let metadata = self.broker.metadata();
        let jobs = if coordinator == Some(self.broker.me()) {
            self.grant(self.broker.me(), claim)?
        } else {
            *self.coordinator.lock() = Coordinator::default();
            rpc::call(&self.broker, coordinator?, Call::Claim { node: self.broker.name().into(), claim }).await?
        };
        // Confirm with a majority that the coordinator still leads. A leader that was paused or cut off may not know
        // that it has been replaced.
        if !jobs.is_empty() && !metadata.is_legacy() {
            metadata.fence(FENCE_TIMEOUT).await.ok()?;
        }
        (self.coordinating_node() == coordinator).then_some(jobs)
    }

    fn coordinating_node(&self) -> Option<NodeId> {
        let metadata = self.broker.metadata();
        if metadata.is_legacy() {
            let Nodes { up, silent } = self.nodes();
            up.iter().copied().min().filter(|_| up.len() > silent.len())
        } else {
            metadata.leader().filter(|_| metadata.has_majority())
        }
    }

    fn nodes(&self) -> Nodes {
        let members = self.broker.metadata().nodes();
        let alive = members.iter().map(|node| node.id).filter(|node| !self.broker.transport().has_exited(*node));
        let (up, silent) = alive.partition(|node| self.broker.queue_transport().is_up(*node));
        Nodes { up, silent }
    }

    /// Whether most nodes seem to have exited. If the cause is a firewall that rejects connections, they think the
    /// same of this one, and do not wait for its lease.
    fn is_rejected(&self) -> bool {
        let Nodes { up, silent } = self.nodes();
        2 * (up.len() + silent.len()) < self.broker.metadata().nodes().len()
    }
}
