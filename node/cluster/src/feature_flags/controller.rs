//! Enabling flags on all nodes.
//!
//! One controller in the cluster works at a time, by holding a lease on every running node. It first marks a flag as
//! *changing* on every node that has it disabled, and runs its callbacks there concurrently. It then enables the flag
//! on one node, which is the commit point. If the controller dies, the next one completes the change if any node has
//! the flag enabled, and rolls it back otherwise.

mod plan;
mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;
use warren_raft::defect::Defect;

use super::inventory::{Inventory, check_compatible, is_hard_of_plugin, merged};
use super::member::{Ask, AskError, AskReply, Behind, Lease, Member};
use super::registry::{Properties, Stability};

pub use plan::Planned;
use selection::stable;
pub use selection::{Skipped, skipped};

/// How long a node may take to reply to a request that needs no waiting.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// In effect unlimited, since a callback may migrate data. The call still fails as soon as its node goes down.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(7 * 86_400);
/// How often leases are renewed.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// A lease that was not renewed for this long counts as lost. It is shorter than the lease, so the controller stops
/// before another can begin.
const LEASE_LOST_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before a controller tries again for a lease that another one holds.
const LEASE_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for queues to reach a machine version that all their members support.
const VERSION_WAIT: Duration = Duration::from_secs(30);
const VERSION_PAUSE: Duration = Duration::from_millis(500);

/// The other nodes, as a controller reaches them.
pub trait Nodes: Send + Sync {
    /// All nodes of the cluster, this one included, by name.
    fn members(&self) -> Vec<String>;
    /// Whether a node runs.
    fn is_running(&self, node: &str) -> bool;
    /// Asks a node, which may be this one.
    fn ask(&self, node: &str, ask: Ask, time: Duration) -> BoxFuture<'static, Result<AskReply, AskError>>;
}

/// Why a flag was not enabled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnableError {
    /// Some nodes have the flag's provider, but do not know the flag.
    #[error("unsupported: feature flag '{name}' is not supported by {}", list(.nodes))]
    Unsupported {
        /// The flag.
        name: String,
        /// The nodes that do not know it.
        nodes: Vec<String>,
    },
    /// Not all nodes run.
    #[error("missing_clustered_nodes: all nodes of the cluster must be running; these are not: {}{}", list(.nodes), describe_behind(.behind))]
    MissingNodes {
        /// The nodes that are down.
        nodes: Vec<String>,
        /// The queues and nodes whose machine version would also block the flag.
        behind: Behind,
    },
    /// The flag is experimental, and the operator did not opt in.
    #[error("feature flag '{0}' is experimental: it is enabled only with --opt-in")]
    Experimental(String),
    /// Deprecated features that are in use.
    #[error("failed_to_deny_deprecated_features: these are in use: {}", list(.0))]
    InUse(Vec<String>),
    /// Quorum queues or nodes are below the machine version that the flag requires.
    #[error("feature flag '{name}' needs machine version {version} of quorum queues{}", describe_behind(.behind))]
    MachineVersion {
        /// The flag.
        name: String,
        /// The machine version that the flag requires.
        version: u16,
        /// The queues and nodes below that version.
        behind: Behind,
    },
    /// A dependency of the flag could not be enabled.
    #[error("feature flag '{name}' depends on '{dependency}': {why}")]
    Dependency {
        /// The flag.
        name: String,
        /// The name of the dependency.
        dependency: String,
        /// Why the dependency could not be enabled.
        why: Box<EnableError>,
    },
    /// A step failed on a node.
    #[error("feature flag '{name}' was not enabled: {step} on {node}: {why}")]
    Node {
        /// The flag.
        name: String,
        /// The step that failed.
        step: &'static str,
        /// The node.
        node: String,
        /// Its reply.
        why: AskError,
    },
    /// A node could not be asked.
    #[error("node {node} is unreachable: {why}")]
    NoReply {
        /// The node.
        node: String,
        /// Why the call failed.
        why: AskError,
    },
    /// The controller lost its lease on this node.
    #[error("feature flag lease expired: {0} did not renew it; the nodes will resolve the affected flags")]
    LeaseLost(String),
    /// It is not known whether a flag is enabled on a node that fell silent.
    #[error(
        "feature flag '{name}': {node} became unreachable while enabling it ({why}); the nodes will resolve its state"
    )]
    Unsure {
        /// The flag.
        name: String,
        /// The node.
        node: String,
        /// What happened.
        why: AskError,
    },
    /// Two nodes cannot be one cluster.
    #[error("{0}")]
    Incompatible(super::inventory::Incompatible),
}

fn list(names: &[String]) -> String {
    names.join(", ")
}

/// Lists the nodes and queues below a machine version, to be appended to an error message.
fn describe_behind(behind: &Behind) -> String {
    let mut text = String::new();
    if !behind.nodes.is_empty() {
        let nodes: Vec<&str> = behind.nodes.iter().map(String::as_str).collect();
        text += &format!("; nodes that do not support it: {}", nodes.join(", "));
    }

    for (queue, holders) in behind.queues.iter().take(MAX_QUEUES_SHOWN) {
        let holders: Vec<&str> = holders.iter().map(String::as_str).collect();
        let held =
            if holders.is_empty() { "on its way".to_owned() } else { format!("held back by {}", holders.join(", ")) };
        text += &format!("; {queue} is below, {held}");
    }

    if behind.queues.len() > MAX_QUEUES_SHOWN {
        text += &format!("; and {} more queues", behind.queues.len() - MAX_QUEUES_SHOWN);
    }
    text
}

/// The most queues that an error message names.
const MAX_QUEUES_SHOWN: usize = 100;

/// The current step of a change that this node controls.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// The flag.
    pub flag: String,
    /// The step.
    pub step: &'static str,
    /// The nodes that the step concerns.
    pub nodes: Vec<String>,
}

/// One node's controller.
pub struct Controller {
    member: Arc<Member>,
    nodes: Arc<dyn Nodes>,
    start: u64,
    /// The term of this node's latest lease. It is locked while a task holds or awaits the lease.
    term: Mutex<u64>,
    progress: parking_lot::Mutex<Option<Progress>>,
}

/// A lease and the nodes that granted it. Dropping it releases the lease, so a cancelled task does too.
struct LeaseGuard<'c> {
    lease: Lease,
    nodes: Vec<String>,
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
enum Need {
    All,
    Running,
}

impl Controller {
    /// `start` identifies this process among the node's restarts.
    pub fn new(member: Arc<Member>, nodes: Arc<dyn Nodes>, start: u64) -> Self {
        Controller { member, nodes, start, term: Mutex::new(0), progress: parking_lot::Mutex::default() }
    }

    /// What is under way on this node.
    pub fn progress(&self) -> Option<Progress> {
        self.progress.lock().clone()
    }

    /// Waits until no task of this node runs.
    pub async fn idle(&self) {
        drop(self.term.lock().await);
    }

    /// Enables flags one after the other on all nodes; the first failure ends it, and what was enabled before stays so.
    #[warren_env::boxed]
    pub async fn enable(&self, names: &[String]) -> Result<(), EnableError> {
        // Checked before the wait for the lease too, so that the operator learns of a stopped node at once.
        self.all_running(names).await?;
        let guard = self.acquire_lease(Need::All).await?;
        self.with_lease(&guard, self.enable_names(&guard, names)).await
    }

    async fn enable_names(&self, guard: &LeaseGuard<'_>, names: &[String]) -> Result<(), EnableError> {
        for name in names {
            self.enable_one(guard, name).await?;
        }
        Ok(())
    }

    /// Enables all flags that are stable or required, on all nodes. Returns those that it [`skipped`].
    #[warren_env::boxed]
    pub async fn enable_all(&self) -> Result<Vec<Skipped>, EnableError> {
        self.all_running(&[]).await?;
        let guard = self.acquire_lease(Need::All).await?;
        self.with_lease(&guard, self.enable_stable(&guard)).await
    }

    async fn enable_stable(&self, guard: &LeaseGuard<'_>) -> Result<Vec<Skipped>, EnableError> {
        let inventories = self.inventories(guard).await?;
        self.enable_names(guard, &stable(&inventories)).await?;
        let skipped = skipped(&inventories);
        for Skipped { flag, nodes } in &skipped {
            tracing::warn!(feature_flag = flag, ?nodes, "feature flag skipped: not supported by all nodes");
        }
        Ok(skipped)
    }

    /// Enables every flag that is required, or enabled on any running node, on all running nodes.
    #[warren_env::boxed]
    pub async fn sync(&self) -> Result<(), EnableError> {
        self.agree(false, &[]).await
    }

    /// Like [`sync`](Self::sync), for a starting node. It also fails if a feature that the node denies is in use,
    /// permits the deprecated features that no node denies any more, and enables the `wanted` flags of a new cluster.
    pub async fn sync_at_start(&self, wanted: &[String]) -> Result<(), EnableError> {
        self.agree(true, wanted).await
    }

    async fn agree(&self, starts: bool, wanted: &[String]) -> Result<(), EnableError> {
        if Defect::NoFlagSync.is_injected() {
            return Ok(());
        }
        let guard = self.acquire_lease(Need::Running).await?;
        self.with_lease(&guard, self.synchronize(&guard, starts, wanted)).await
    }

    async fn synchronize(&self, guard: &LeaseGuard<'_>, starts: bool, wanted: &[String]) -> Result<(), EnableError> {
        let inventories = self.inventories(guard).await?;
        let own = self.member.inventory();
        let others: Vec<Inventory> = inventories.iter().filter(|i| i.node != own.node).cloned().collect();
        check_compatible(&own, &others).map_err(EnableError::Incompatible)?;

        if starts {
            let denied: Vec<String> = own.denied.iter().cloned().collect();
            let used = self.member.used(&denied);
            if !used.is_empty() {
                return Err(EnableError::InUse(used));
            }
            self.permit_again(guard, &inventories).await?;
        }

        for name in differing(&self.inventories(guard).await?) {
            self.enable_one(guard, &name).await?;
        }
        self.enable_names(guard, wanted).await
    }

    /// Whether the running nodes differ in what they have enabled, or one lacks what is required.
    pub async fn is_out_of_sync(&self) -> bool {
        let running: Vec<String> = self.running();
        let asked = running.iter().map(|node| self.nodes.ask(node, Ask::Inventory, REPLY_TIMEOUT));
        let inventories: Vec<Inventory> = join_all(asked).await.into_iter().filter_map(inventory).collect();
        !differing(&inventories).is_empty()
    }

    /// Resolves interrupted changes. With `compare` it also synchronises nodes whose flags differ.
    pub async fn reconcile(&self, compare: bool) {
        if self.member.is_unresolved()
            && let Err(error) = self.resolve().await
        {
            tracing::warn!(%error, "failed to resolve interrupted feature flag change, will retry");
        }
        if compare
            && self.is_out_of_sync().await
            && let Err(error) = self.sync().await
        {
            tracing::warn!(%error, "failed to synchronize feature flags, will retry");
        }
    }

    /// Finishes the changes of a controller that died: a flag is enabled if any node has it enabled, and otherwise
    /// rolled back.
    #[warren_env::boxed]
    pub async fn resolve(&self) -> Result<(), EnableError> {
        if Defect::NoFlagResolver.is_injected() {
            return Ok(());
        }
        let guard = self.acquire_lease(Need::Running).await?;
        self.with_lease(&guard, self.settle(&guard)).await
    }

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

    fn running(&self) -> Vec<String> {
        let mut nodes = self.nodes.members();
        nodes.sort();
        nodes.dedup();
        nodes.retain(|node| self.nodes.is_running(node));
        nodes
    }

    async fn all_running(&self, names: &[String]) -> Result<(), EnableError> {
        let mut nodes = self.nodes.members();
        nodes.sort();
        nodes.retain(|node| !self.nodes.is_running(node));
        if nodes.is_empty() {
            return Ok(());
        }
        Err(self.missing(nodes, names).await)
    }

    /// The error for nodes that are down. It also names queues that would block the flags, so that the operator can
    /// mend both at once.
    async fn missing(&self, nodes: Vec<String>, names: &[String]) -> EnableError {
        let own = self.member.inventory();
        let needed = names.iter().filter_map(|name| own.flags.get(name)?.machine_version).max();
        let behind = match needed {
            Some(version) => self.behind(&self.running(), version).await.unwrap_or_default(),
            None => Behind::default(),
        };
        EnableError::MissingNodes { nodes, behind }
    }

    /// Waits until this node holds the lease on all running nodes.
    async fn acquire_lease(&self, need: Need) -> Result<LeaseGuard<'_>, EnableError> {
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
    async fn with_lease<T>(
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

    async fn inventories(&self, guard: &LeaseGuard<'_>) -> Result<Vec<Inventory>, EnableError> {
        self.inventories_of(&guard.nodes).await
    }

    async fn inventories_of(&self, nodes: &[String]) -> Result<Vec<Inventory>, EnableError> {
        let asked = nodes.iter().map(|node| self.nodes.ask(node, Ask::Inventory, REPLY_TIMEOUT));
        let mut inventories = Vec::new();
        for (node, reply) in nodes.iter().zip(join_all(asked).await) {
            match reply {
                Ok(AskReply::Inventory(inventory)) => inventories.push(*inventory),
                Ok(_) => {
                    let why = AskError::Failed("unexpected reply".to_owned());
                    return Err(EnableError::NoReply { node: node.clone(), why });
                }
                Err(why) => return Err(EnableError::NoReply { node: node.clone(), why }),
            }
        }
        Ok(inventories)
    }

    /// Sends a step to all the given nodes at once, and returns the first failure.
    async fn step(
        &self,
        name: &str,
        step: &'static str,
        nodes: &[String],
        time: Duration,
        ask: impl Fn() -> Ask,
    ) -> Result<(), EnableError> {
        *self.progress.lock() = Some(Progress { flag: name.to_owned(), step, nodes: nodes.to_vec() });
        let replies = join_all(nodes.iter().map(|node| self.nodes.ask(node, ask(), time))).await;
        for (node, reply) in nodes.iter().zip(replies) {
            if let Err(why) = reply {
                return Err(EnableError::Node { name: name.to_owned(), step, node: node.clone(), why });
            }
        }
        Ok(())
    }

    /// Enables one flag, after its dependencies.
    fn enable_one<'a>(&'a self, guard: &'a LeaseGuard<'_>, name: &'a str) -> BoxFuture<'a, Result<(), EnableError>> {
        Box::pin(async move {
            let inventories = self.inventories(guard).await?;
            let nodes = lacking(name, &inventories);
            let Some(flag) = merged(name, &inventories).filter(|_| nodes.is_empty()) else {
                return Err(EnableError::Unsupported { name: name.to_owned(), nodes });
            };

            let off: Vec<String> = inventories.iter().filter(|i| i.has_off(name)).map(|i| i.node.clone()).collect();
            if off.is_empty() {
                return Ok(());
            }

            if flag.is_deprecated() {
                self.check_unused(&guard.nodes, name).await?;
            }
            if is_only_marked(&flag, &inventories) {
                return self.step(name, "enable", &off, REPLY_TIMEOUT, || self.finish(guard, name, true)).await;
            }

            let enabled_somewhere = inventories.iter().any(|i| i.enabled.contains(name));
            if let Some(version) = flag.machine_version.filter(|_| !enabled_somewhere) {
                self.wait_for_machine_version(guard, name, version).await?;
            }
            self.decide(guard, &flag, &off).await
        })
    }

    /// Takes a flag from off to on, or back to off where a step fails.
    async fn decide(&self, guard: &LeaseGuard<'_>, flag: &Properties, off: &[String]) -> Result<(), EnableError> {
        let name = flag.name.as_str();
        let steps = async {
            let begin = || Ask::Begin(guard.lease.clone(), name.to_owned());
            self.step(name, "begin", off, REPLY_TIMEOUT, begin).await?;
            for dependency in flag.depends_on.iter().filter(|_| !Defect::SkipFlagDependency.is_injected()) {
                self.enable_one(guard, dependency).await.map_err(|why| EnableError::Dependency {
                    name: name.to_owned(),
                    dependency: dependency.clone(),
                    why: Box::new(why),
                })?;
            }
            if !Defect::SkipFlagCallback.is_injected() {
                let run = || Ask::Run(guard.lease.clone(), name.to_owned(), off.to_vec());
                self.step(name, "callback", off, CALLBACK_TIMEOUT, run).await?;
            }
            // Detects a node that died after its callback, while the change can still be rolled back.
            let alive = || Ask::Renew(guard.lease.clone());
            self.step(name, "check", &guard.nodes, REPLY_TIMEOUT, alive).await
        };
        if let Err(error) = steps.await {
            if !Defect::NoFlagRollback.is_injected() {
                self.roll_back(guard, name, off).await;
            }
            return Err(error);
        }

        self.commit(guard, name, off).await?;

        let post = || Ask::PostEnable(guard.lease.clone(), name.to_owned(), off.to_vec(), true);
        if let Err(error) = self.step(name, "post_enable", off, CALLBACK_TIMEOUT, post).await {
            tracing::warn!(%error, "feature flag enabled, but post_enable failed on a node");
        }
        Ok(())
    }

    /// Enables the flag on the nodes in `off`. The first node is the commit point: once it has the flag, the others
    /// follow even if this controller dies.
    async fn commit(&self, guard: &LeaseGuard<'_>, name: &str, off: &[String]) -> Result<(), EnableError> {
        // Commits on this node if it can, since a local call cannot end with an unknown outcome.
        debug_assert!(!off.is_empty(), "a flag that is enabled everywhere needs no commit");
        let me = self.member.node();
        let first = off.iter().find(|node| *node == me).unwrap_or(&off[0]);
        match self.nodes.ask(first, self.finish(guard, name, true), REPLY_TIMEOUT).await {
            Ok(_) => {}
            Err(why @ AskError::Unreachable(_)) => {
                return Err(EnableError::Unsure { name: name.to_owned(), node: first.clone(), why });
            }
            Err(why) => {
                self.roll_back(guard, name, off).await;
                return Err(EnableError::Node { name: name.to_owned(), step: "enable", node: first.clone(), why });
            }
        }

        let others: Vec<String> = off.iter().filter(|node| *node != first).cloned().collect();
        if let Err(error) = self.step(name, "enable", &others, REPLY_TIMEOUT, || self.finish(guard, name, true)).await {
            tracing::warn!(%error, "feature flag enabled, but a node has not acknowledged it");
        }
        Ok(())
    }

    fn finish(&self, guard: &LeaseGuard<'_>, name: &str, enabled: bool) -> Ask {
        Ask::Finish(guard.lease.clone(), name.to_owned(), enabled)
    }

    /// Disables a changing flag again. Nodes that miss the request do so themselves once the lease has expired.
    async fn roll_back(&self, guard: &LeaseGuard<'_>, name: &str, off: &[String]) {
        let post = || Ask::PostEnable(guard.lease.clone(), name.to_owned(), off.to_vec(), false);
        let steps = [
            self.step(name, "post_enable", off, CALLBACK_TIMEOUT, post).await,
            self.step(name, "disable", off, REPLY_TIMEOUT, || self.finish(guard, name, false)).await,
        ];
        for error in steps.into_iter().filter_map(Result::err) {
            tracing::warn!(%error, "feature flag rolled back, but a node has not acknowledged it");
        }
    }

    async fn check_unused(&self, nodes: &[String], name: &str) -> Result<(), EnableError> {
        let asked = nodes.iter().map(|node| self.nodes.ask(node, Ask::Used(vec![name.to_owned()]), REPLY_TIMEOUT));
        for (node, reply) in nodes.iter().zip(join_all(asked).await) {
            match reply {
                Ok(AskReply::Used(used)) if !used.is_empty() => return Err(EnableError::InUse(used)),
                Ok(_) => {}
                Err(why) => return Err(EnableError::NoReply { node: node.clone(), why }),
            }
        }
        Ok(())
    }

    async fn behind(&self, nodes: &[String], version: u16) -> Result<Behind, EnableError> {
        let asked = nodes.iter().map(|node| self.nodes.ask(node, Ask::Behind(version), REPLY_TIMEOUT));
        let mut behind = Behind::default();
        for (node, reply) in nodes.iter().zip(join_all(asked).await) {
            match reply {
                Ok(AskReply::Behind(more)) => behind.merge(more),
                Ok(_) => {}
                Err(why) => return Err(EnableError::NoReply { node: node.clone(), why }),
            }
        }
        Ok(behind)
    }

    /// Waits until all quorum queues have the machine version that a flag requires.
    async fn wait_for_machine_version(
        &self,
        guard: &LeaseGuard<'_>,
        name: &str,
        version: u16,
    ) -> Result<(), EnableError> {
        let deadline = Instant::now() + VERSION_WAIT;
        loop {
            let behind = self.behind(&guard.nodes, version).await?;
            if behind.is_empty() {
                return Ok(());
            }
            // Waiting helps only queues whose members all support the version.
            if behind.is_held_back() || Instant::now() >= deadline {
                return Err(EnableError::MachineVersion { name: name.to_owned(), version, behind });
            }
            tokio::time::sleep(VERSION_PAUSE).await;
        }
    }

    /// Permits a denied deprecated feature again if no node's configuration denies it and no enabled flag depends on
    /// its denial.
    async fn permit_again(&self, guard: &LeaseGuard<'_>, inventories: &[Inventory]) -> Result<(), EnableError> {
        let needed = needed_by_enabled(inventories);
        for name in names(inventories) {
            let Some(flag) = merged(&name, inventories).filter(|flag| flag.is_deprecated() && !flag.is_hard()) else {
                continue;
            };
            let somewhere = inventories.iter().any(|i| i.enabled.contains(&name));
            let wanted = inventories.iter().any(|i| i.denied.contains(&name));
            if somewhere && !wanted && !needed.contains(&name) {
                let nodes: Vec<String> =
                    inventories.iter().filter(|i| i.enabled.contains(&name)).map(|i| i.node.clone()).collect();
                self.step(&flag.name, "permit", &nodes, REPLY_TIMEOUT, || self.finish(guard, &name, false)).await?;
            }
        }
        Ok(())
    }

    /// See [`resolve`](Self::resolve).
    async fn settle(&self, guard: &LeaseGuard<'_>) -> Result<(), EnableError> {
        let inventories = self.inventories(guard).await?;
        let undecided: BTreeSet<String> = inventories.iter().flat_map(|i| i.changing.iter().cloned()).collect();

        for name in undecided {
            let nodes: Vec<String> =
                inventories.iter().filter(|i| i.changing.contains(&name)).map(|i| i.node.clone()).collect();
            let enabled = inventories.iter().any(|i| i.enabled.contains(&name));
            tracing::warn!(feature_flag = name, enabled, ?nodes, "interrupted feature flag change resolved");

            let begin = || Ask::Begin(guard.lease.clone(), name.clone());
            self.step(&name, "begin", &nodes, REPLY_TIMEOUT, begin).await?;
            if !enabled {
                self.roll_back(guard, &name, &nodes).await;
                continue;
            }

            let run = || Ask::Run(guard.lease.clone(), name.clone(), nodes.clone());
            if let Err(error) = self.step(&name, "callback", &nodes, CALLBACK_TIMEOUT, run).await {
                self.roll_back(guard, &name, &nodes).await;
                return Err(error);
            }
            self.step(&name, "enable", &nodes, REPLY_TIMEOUT, || self.finish(guard, &name, true)).await?;
            let post = || Ask::PostEnable(guard.lease.clone(), name.clone(), nodes.clone(), true);
            let _ = self.step(&name, "post_enable", &nodes, CALLBACK_TIMEOUT, post).await;
        }
        Ok(())
    }
}

fn inventory(reply: Result<AskReply, AskError>) -> Option<Inventory> {
    match reply {
        Ok(AskReply::Inventory(inventory)) => Some(*inventory),
        _ => None,
    }
}

fn names(inventories: &[Inventory]) -> BTreeSet<String> {
    inventories.iter().flat_map(|inventory| inventory.flags.keys().cloned()).collect()
}

/// The nodes that do not know a flag and have its provider.
pub(super) fn lacking(name: &str, inventories: &[Inventory]) -> Vec<String> {
    let provider = merged(name, inventories).map(|flag| flag.provided_by);
    let lacks = |i: &&Inventory| {
        !i.flags.contains_key(name) && provider.as_ref().is_none_or(|provider| i.providers.contains(provider))
    };
    inventories.iter().filter(lacks).map(|i| i.node.clone()).collect()
}

/// Whether a flag is enabled without callbacks or dependencies. That holds for a hard-required flag of a plugin, and
/// for one of the core if the nodes that lack it are new and so have no data to migrate.
fn is_only_marked(flag: &Properties, inventories: &[Inventory]) -> bool {
    let all_virgin = inventories.iter().filter(|i| i.has_off(&flag.name)).all(|i| i.virgin);
    flag.is_hard() && flag.is_core() && !flag.is_deprecated() && all_virgin || is_hard_of_plugin(flag)
}

/// Flags that are on at some and off at other nodes, and required ones that are off anywhere.
fn differing(inventories: &[Inventory]) -> Vec<String> {
    let differs = |name: &String| {
        let off = inventories.iter().any(|i| i.has_off(name));
        let on = inventories.iter().any(|i| i.enabled.contains(name));
        let required = merged(name, inventories).is_some_and(|flag| flag.stability == Stability::Required);
        off && (on || required)
    };
    names(inventories).into_iter().filter(differs).collect()
}

/// Deprecated features that enabled flags need denied, directly or not.
fn needed_by_enabled(inventories: &[Inventory]) -> BTreeSet<String> {
    let mut needed = BTreeSet::new();
    let enabled = inventories.iter().flat_map(|i| i.enabled.iter());
    let mut next: Vec<String> = enabled
        .filter(|name| merged(name, inventories).is_some_and(|flag| !flag.is_deprecated()))
        .flat_map(|name| merged(name, inventories).map(|flag| flag.depends_on).unwrap_or_default())
        .collect();
    while let Some(name) = next.pop() {
        if let Some(flag) = merged(&name, inventories)
            && needed.insert(name)
        {
            next.extend(flag.depends_on);
        }
    }
    needed
}
