//! The lease that lets one controller in the cluster work at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::{Controller, EnableError, Nodes, REPLY_TIMEOUT};
use crate::feature_flags::inventory::Inventory;
use crate::feature_flags::member::{Ask, AskError, Behind, Lease};

/// How often leases are renewed.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// A lease that was not renewed for this long counts as lost. It is shorter than the lease, so the controller stops
/// before another can begin.
const LEASE_LOST_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before a controller tries again for a lease that another one holds.
const LEASE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A lease and the nodes that granted it. Dropping it releases the lease, so a cancelled task does too.
pub(super) struct LeaseGuard<'c> {
    pub lease: Lease,
    pub nodes: Vec<String>,
    own: MutexGuard<'c, u64>,
    others: Arc<dyn Nodes>,
}

impl LeaseGuard<'_> {
    /// Releases the lease without waiting for the replies. A node that has not seen the release yet still grants this
    /// controller's next lease.
    fn release(&mut self) {
        let ask = |node: String| self.others.ask(&node, Ask::Release(self.lease.clone()), REPLY_TIMEOUT);
        let asked: Vec<_> = std::mem::take(&mut self.nodes).into_iter().map(ask).collect();
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(join_all(asked));
        }
    }
}

impl Drop for LeaseGuard<'_> {
    fn drop(&mut self) {
        self.release();
    }
}

/// Whether all nodes of the cluster have to take part.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    All,
    Running,
}

impl Controller {
    /// Runs `work` under the lease, so that no flag changes meanwhile.
    pub async fn hold<W>(&self, work: impl FnOnce(Vec<Inventory>) -> W) -> Result<(), EnableError>
    where
        W: Future<Output = ()>,
    {
        let guard = self.acquire_lease(Need::Running).await?;
        let held = async {
            let inventories = self.inventories(&guard).await?;
            work(inventories).await;
            Ok(())
        };
        self.with_lease(&guard, held).await
    }

    /// Waits until this node holds the lease on all running nodes.
    pub(super) async fn acquire_lease(&self, need: Need) -> Result<LeaseGuard<'_>, EnableError> {
        let own = self.term.lock().await;
        let lease = Lease { owner: self.member.node().to_owned(), start: self.start, term: 0 };
        let mut guard = LeaseGuard { lease, nodes: Vec::new(), own, others: Arc::clone(&self.nodes) };

        loop {
            *guard.own += 1;
            guard.lease.term = *guard.own;
            if need == Need::All {
                self.all_running(&[]).await?;
            }

            // All controllers ask the nodes in the same order, so one of two rivals gets every lease.
            let mut busy = None;
            for node in self.running() {
                match self.nodes.ask(&node, Ask::Take(guard.lease.clone()), REPLY_TIMEOUT).await {
                    Ok(_) => guard.nodes.push(node),
                    Err(AskError::Busy(owner)) => {
                        busy = Some(owner);
                        break;
                    }
                    Err(_) if need == Need::Running => {}
                    Err(why) => {
                        return Err(match why {
                            // The call failed before the failure detector noticed that the node is down.
                            AskError::Unreachable(_) => {
                                EnableError::MissingNodes { nodes: vec![node], behind: Behind::default() }
                            }
                            why => EnableError::NoReply { node, why },
                        });
                    }
                }
            }

            let Some(owner) = busy else { return Ok(guard) };
            tracing::debug!(owner, "waiting for the feature flag lease");
            guard.release();
            tokio::time::sleep(LEASE_RETRY_INTERVAL).await;
        }
    }

    /// Runs `work` while renewing the lease, and cancels it if the lease is lost.
    pub(super) async fn with_lease<T>(
        &self,
        guard: &LeaseGuard<'_>,
        work: impl Future<Output = Result<T, EnableError>>,
    ) -> Result<T, EnableError> {
        let outcome = tokio::select! {
            biased;
            outcome = work => outcome,
            lost = self.renew(guard) => Err(lost),
        };
        *self.progress.lock() = None;

        if let Err(EnableError::LeaseLost(_) | EnableError::Unsure { .. }) = &outcome {
            // Tries to resolve the interrupted change here. If that fails, the other nodes do so once the lease
            // expires.
            let settled = tokio::time::timeout(REPLY_TIMEOUT, self.settle(guard)).await;
            if !matches!(settled, Ok(Ok(()))) {
                tracing::warn!("feature flag change interrupted; the nodes will resolve it");
            }
        }
        outcome
    }

    /// Renews the leases until one is lost.
    async fn renew(&self, guard: &LeaseGuard<'_>) -> EnableError {
        let mut heard: BTreeMap<&String, Instant> = guard.nodes.iter().map(|node| (node, Instant::now())).collect();
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;

            let asked = Instant::now();
            let renewals =
                guard.nodes.iter().map(|node| self.nodes.ask(node, Ask::Renew(guard.lease.clone()), RENEW_INTERVAL));
            for (node, reply) in guard.nodes.iter().zip(join_all(renewals).await) {
                match reply {
                    Ok(_) => {
                        heard.insert(node, asked);
                    }
                    Err(AskError::Unreachable(_)) => {}
                    Err(_) => return EnableError::LeaseLost(node.clone()),
                }
            }

            if let Some((node, _)) = heard.iter().find(|(_, at)| at.elapsed() >= LEASE_LOST_TIMEOUT) {
                return EnableError::LeaseLost((*node).clone());
            }
        }
    }
}
