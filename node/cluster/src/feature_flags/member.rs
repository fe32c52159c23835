//! A node's side of the protocol: it stores its flags, and obeys the controller that holds the lease.
//!
//! Every request that changes a flag names its lease, and is refused unless that is the one in force here. A flag whose
//! lease expired while it was changing is left to [`Controller::resolve`](super::controller::Controller::resolve).

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;
use warren_raft::defect::Defect;

use super::file::{Enabled, FlagFile};
use super::inventory::Inventory;
use super::registry::{Callback, FlagId, Properties, Registry, Run};
use super::states::{State, States};

/// How long a lease lasts that is not renewed.
pub const LEASE: Duration = Duration::from_secs(30);
/// How often a running callback checks whether its lease has expired. A replaced lease wakes it at once.
const LEASE_CHECK: Duration = Duration::from_millis(500);
/// The interval between log lines about a file that cannot be written.
const WRITE_ERROR_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Identifies one period in which a controller may change flags.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lease {
    /// The controller's node.
    pub owner: String,
    /// Identifies the controller's process among its node's restarts.
    pub start: u64,
    /// Counts the leases of that process.
    pub term: u64,
}

/// What a controller asks of a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ask {
    /// Returns the node's flags.
    Inventory,
    /// Grants this lease, unless another controller's is in force.
    Take(Lease),
    /// Extends this lease if it is still in force.
    Renew(Lease),
    /// Ends this lease.
    Release(Lease),
    /// Marks the named flag as changing.
    Begin(Lease, String),
    /// Runs the named flag's `enable` callback. The list has all nodes that run it.
    Run(Lease, String, Vec<String>),
    /// Ends the change of the named flag: `true` enables it, and `false` rolls it back.
    Finish(Lease, String, bool),
    /// Runs the named flag's `post_enable` callback, with the nodes that run it and whether the flag was enabled.
    PostEnable(Lease, String, Vec<String>, bool),
    /// Which of these deprecated features are in use.
    Used(Vec<String>),
    /// Returns the nodes, and the quorum queues with a member on the asked node, that are below this machine version.
    Behind(u16),
}

/// What a node replies.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AskReply {
    /// It is done.
    Done,
    /// Its flags.
    Inventory(Box<Inventory>),
    /// Deprecated features in use.
    Used(Vec<String>),
    /// What is below the machine version.
    Behind(Behind),
}

/// The queues and nodes that are below a machine version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Behind {
    /// The quorum queues below the version, by display name, each with the nodes whose members hold it back.
    pub queues: BTreeMap<String, BTreeSet<String>>,
    /// Nodes whose binaries do not support the version.
    pub nodes: BTreeSet<String>,
}

impl Behind {
    /// Whether all queues and nodes have the version.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.nodes.is_empty()
    }

    /// Whether waiting does not help: somebody has to upgrade or remove something.
    pub fn is_held_back(&self) -> bool {
        !self.nodes.is_empty() || self.queues.values().any(|holders| !holders.is_empty())
    }

    /// Takes in what another node says.
    pub fn merge(&mut self, other: Behind) {
        self.nodes.extend(other.nodes);
        for (queue, holders) in other.queues {
            self.queues.entry(queue).or_default().extend(holders);
        }
    }
}

/// Why a node did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// Another controller holds the lease, which is the exclusive right to change flags.
    #[error("the lease is held by {0}")]
    Busy(String),
    /// The lease is not in force any more.
    #[error("the controller's lease has expired")]
    LeaseLost,
    /// The node does not know the flag.
    #[error("the feature flag is not known")]
    Unknown,
    /// A callback failed.
    #[error("{0}")]
    Failed(String),
    /// No reply.
    #[error("{0}")]
    Unreachable(String),
}

/// What a node knows beyond its flags.
pub trait Host: Send + Sync {
    /// Whether a deprecated feature is in use in the cluster, as far as this node knows.
    fn uses(&self, feature: &str) -> bool;
    /// What is below a machine version.
    fn behind(&self, version: u16) -> Behind;
}

/// The facts in a node's inventory that do not change while it runs.
#[derive(Debug, Clone, Default)]
pub struct Description {
    /// `name@host`.
    pub node: String,
    /// Its product version.
    pub version: String,
    /// Newest machine version of quorum queues that it supports.
    pub machine_version: u16,
    /// Deprecated features that its phases and configuration deny.
    pub denied: BTreeSet<String>,
}

/// This node's feature flags, and its side of the protocol that enables them.
pub struct Member {
    description: Description,
    states: Arc<States>,
    file: FlagFile,
    host: OnceLock<Arc<dyn Host>>,
    coordinator_callback: OnceLock<(&'static str, Arc<dyn Callback>)>,
    inner: Mutex<Inner>,
    /// Notified when the lease is replaced or released.
    lease_changed: Notify,
}

struct Inner {
    lease: Option<(Lease, Instant)>,
    /// Flags that are changing, each with the lease under which its change began.
    changing: BTreeMap<FlagId, Lease>,
    /// Flags of plugins that this node does not have: they stay in the file.
    kept: Vec<Enabled>,
    virgin: bool,
    /// Set while an enabled flag could not be written to the file. The value is when that failure was last logged.
    unwritten: Option<Instant>,
}

impl Member {
    /// Creates a member with all flags disabled, except the flags that stand for denied deprecated features.
    pub fn new(description: Description, registry: Arc<Registry>, file: FlagFile) -> Self {
        let states = States::new(Arc::clone(&registry));
        for name in &description.denied {
            if let Some(id) = registry.id(name) {
                states.set(id, State::Enabled);
            }
        }
        let inner = Inner { lease: None, changing: BTreeMap::new(), kept: Vec::new(), virgin: true, unwritten: None };
        Member {
            description,
            states: Arc::new(states),
            file,
            host: OnceLock::new(),
            coordinator_callback: OnceLock::new(),
            inner: Mutex::new(inner),
            lease_changed: Notify::new(),
        }
    }

    /// The node's name.
    pub fn node(&self) -> &str {
        &self.description.node
    }

    /// The states of its flags.
    pub fn states(&self) -> &Arc<States> {
        &self.states
    }

    /// Its file.
    pub fn file(&self) -> &FlagFile {
        &self.file
    }

    /// Whether all enabled flags are saved.
    pub fn is_written(&self) -> bool {
        self.inner.lock().unwritten.is_none()
    }

    /// Sets the source of feature usage and machine versions, which starts later than the flags.
    pub fn connect(&self, host: Arc<dyn Host>) {
        let _ = self.host.set(host);
    }

    /// Enables the flags that were read from the file. Names that this binary does not know are kept, and written back
    /// with the file.
    pub fn load(&self, enabled: Vec<Enabled>, virgin: bool) {
        let mut inner = self.inner.lock();
        inner.virgin = virgin;
        for flag in enabled {
            match self.registry().id(&flag.name) {
                Some(id) => self.states.set(id, State::Enabled),
                None => inner.kept.push(flag),
            }
        }
    }

    /// Enables flags without their callbacks, and writes the file. For a node's first start.
    pub fn begin_with<'n>(&self, names: impl IntoIterator<Item = &'n str>) -> Result<(), super::file::FileError> {
        let inner = self.inner.lock();
        names
            .into_iter()
            .filter_map(|name| self.registry().id(name))
            .for_each(|id| self.states.set(id, State::Enabled));
        self.file.store(self.enabled(&inner))
    }

    /// The node belongs to a cluster from now on.
    pub fn joined(&self) {
        self.inner.lock().virgin = false;
    }

    /// Gives a flag an `enable` callback that runs once, on the node that holds the lease.
    pub(crate) fn set_coordinator_callback(&self, name: &'static str, callback: Arc<dyn Callback>) {
        let _ = self.coordinator_callback.set((name, callback));
    }

    /// Enables a flag whose commit point lies outside the controller's protocol.
    pub(crate) fn mark_enabled(&self, name: &str) {
        let Some(id) = self.registry().id(name) else { return };
        let mut inner = self.inner.lock();
        inner.changing.remove(&id);
        self.states.set(id, State::Enabled);
        // Only update an existing file. A joining node has none until it adopts the cluster's flags, and a file without
        // the required flags would keep it from restarting.
        if self.file.load().is_ok_and(|file| file.is_some()) {
            self.write(&mut inner);
        }
    }

    fn registry(&self) -> &Registry {
        self.states.registry()
    }

    /// The flags that belong in the file.
    fn enabled(&self, inner: &Inner) -> Vec<Enabled> {
        let on =
            self.registry().entries().filter(|(id, entry)| self.states.is_on(*id) && !entry.properties.is_deprecated());
        let named = |(_, entry): (FlagId, &super::registry::Entry)| Enabled {
            name: entry.properties.name.clone(),
            provided_by: entry.properties.provided_by.clone(),
        };
        on.map(named).chain(inner.kept.iter().cloned()).collect()
    }

    /// Its flags.
    pub fn inventory(&self) -> Inventory {
        let inner = self.inner.lock();
        let mut inventory = Inventory {
            node: self.description.node.clone(),
            version: self.description.version.clone(),
            virgin: inner.virgin,
            providers: self.registry().providers().clone(),
            denied: self.description.denied.clone(),
            ..Inventory::default()
        };

        for (id, entry) in self.registry().entries() {
            let Properties { name, machine_version, .. } = &entry.properties;
            match self.states.get(id) {
                State::Enabled => inventory.enabled.insert(name.clone()),
                State::Changing => inventory.changing.insert(name.clone()),
                State::Disabled => false,
            };
            if machine_version.is_some_and(|needed| needed > self.description.machine_version) {
                inventory.unsupported.insert(name.clone());
            }
            inventory.flags.insert(name.clone(), entry.properties.clone());
        }
        inventory
    }

    /// Which of these deprecated features are in use.
    pub fn used(&self, features: &[String]) -> Vec<String> {
        let host = self.host.get();
        features.iter().filter(|feature| host.is_some_and(|host| host.uses(feature))).cloned().collect()
    }

    /// Ends the lease of a node that is down, without waiting for it to expire.
    pub fn owner_down(&self, node: &str) {
        let mut inner = self.inner.lock();
        if inner.lease.as_ref().is_some_and(|(lease, _)| lease.owner == node) {
            inner.lease = None;
            self.lease_changed.notify_waiters();
        }
    }

    /// Whether a flag is still changing under a lease that has ended.
    pub fn is_unresolved(&self) -> bool {
        let inner = self.inner.lock();
        let held = held(&inner);
        inner.changing.values().any(|lease| held != Some(lease))
    }

    /// Tries again to write the file, if it lacks something.
    pub fn write_again(&self) {
        let mut inner = self.inner.lock();
        if inner.unwritten.is_some() {
            self.write(&mut inner);
        }
    }

    fn write(&self, inner: &mut Inner) {
        match self.file.store(self.enabled(inner)) {
            Ok(()) => {
                if inner.unwritten.take().is_some() {
                    tracing::info!("feature flags saved after an earlier failure");
                }
            }
            Err(error) => {
                if inner.unwritten.is_none_or(|told| told.elapsed() >= WRITE_ERROR_LOG_INTERVAL) {
                    tracing::error!(%error, "failed to save feature flags; they remain enabled");
                    inner.unwritten = Some(Instant::now());
                }
            }
        }
    }

    /// Does what a controller asks.
    pub async fn reply(&self, ask: Ask) -> Result<AskReply, AskError> {
        match ask {
            Ask::Inventory => Ok(AskReply::Inventory(Box::new(self.inventory()))),
            Ask::Take(lease) => self.take(lease),
            Ask::Renew(lease) => {
                let mut inner = self.inner.lock();
                check(&inner, &lease)?;
                inner.lease = Some((lease, Instant::now() + LEASE));
                Ok(AskReply::Done)
            }
            Ask::Release(lease) => {
                let mut inner = self.inner.lock();
                if inner.lease.as_ref().is_some_and(|(held, _)| *held == lease) {
                    inner.lease = None;
                    self.lease_changed.notify_waiters();
                }
                Ok(AskReply::Done)
            }
            Ask::Begin(lease, name) => {
                let mut inner = self.inner.lock();
                check(&inner, &lease)?;
                let id = self.registry().id(&name).ok_or(AskError::Unknown)?;
                if self.states.get(id) != State::Enabled {
                    inner.changing.insert(id, lease);
                    self.states.set(id, State::Changing);
                    if Defect::FlagSavedEarly.is_injected() {
                        self.states.set(id, State::Enabled);
                        self.write(&mut inner);
                        self.states.set(id, State::Changing);
                    }
                }
                Ok(AskReply::Done)
            }
            Ask::Run(lease, name, nodes) => self.run(lease, &name, nodes).await,
            Ask::Finish(lease, name, enabled) => self.finish(&lease, &name, enabled),
            Ask::PostEnable(lease, name, nodes, enabled) => {
                check(&self.inner.lock(), &lease)?;
                self.post_enable(&name, nodes, enabled).await
            }
            Ask::Used(features) => Ok(AskReply::Used(self.used(&features))),
            Ask::Behind(version) => {
                Ok(AskReply::Behind(self.host.get().map(|h| h.behind(version)).unwrap_or_default()))
            }
        }
    }

    fn take(&self, lease: Lease) -> Result<AskReply, AskError> {
        let mut inner = self.inner.lock();
        match held(&inner) {
            // A controller may replace its own lease, since it does not wait for a release to arrive.
            Some(other) if other.owner != lease.owner && !Defect::FlagLeasesOverlap.is_injected() => {
                return Err(AskError::Busy(other.owner.clone()));
            }
            _ => inner.lease = Some((lease, Instant::now() + LEASE)),
        }
        self.lease_changed.notify_waiters();
        Ok(AskReply::Done)
    }

    async fn run(&self, lease: Lease, name: &str, nodes: Vec<String>) -> Result<AskReply, AskError> {
        check(&self.inner.lock(), &lease)?;
        let entry = self.registry().get(name).ok_or(AskError::Unknown)?;
        let once = self.coordinator_callback.get().filter(|(flag, _)| *flag == name && lease.owner == self.node());
        let Some(callback) = once.map(|(_, callback)| callback).or(entry.callback.as_ref()) else {
            return Ok(AskReply::Done);
        };

        let run = Run { node: self.description.node.clone(), flag: entry.properties.clone(), nodes };
        let running = AssertUnwindSafe(callback.enable(&run)).catch_unwind();
        let lost = async {
            loop {
                // Subscribes before the check, so that a change in between is not missed.
                let changed = self.lease_changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                if check(&self.inner.lock(), &lease).is_err() {
                    return;
                }
                tokio::select! {
                    biased;
                    () = changed => {}
                    () = tokio::time::sleep(LEASE_CHECK) => {}
                }
            }
        };

        tracing::info!(feature_flag = name, "feature flag callback running: enable");
        let outcome = tokio::select! {
            biased;
            outcome = running => match outcome {
                Ok(outcome) => outcome.map_err(|error| AskError::Failed(error.to_string())),
                Err(_) => Err(AskError::Failed("the callback panicked".to_owned())),
            },
            () = lost => Err(AskError::LeaseLost),
        };

        match &outcome {
            Ok(()) => tracing::info!(feature_flag = name, "feature flag callback finished: enable"),
            Err(error) => tracing::error!(feature_flag = name, %error, "feature flag callback failed: enable"),
        }
        outcome.map(|()| AskReply::Done)
    }

    async fn post_enable(&self, name: &str, nodes: Vec<String>, enabled: bool) -> Result<AskReply, AskError> {
        let entry = self.registry().get(name).ok_or(AskError::Unknown)?;
        let Some(callback) = &entry.callback else { return Ok(AskReply::Done) };
        let run = Run { node: self.description.node.clone(), flag: entry.properties.clone(), nodes };
        tracing::info!(feature_flag = name, enabled, "feature flag callback running: post_enable");
        let outcome = AssertUnwindSafe(callback.post_enable(&run, enabled)).catch_unwind().await;
        let error = match outcome {
            Ok(Ok(())) => return Ok(AskReply::Done),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the callback panicked".to_owned(),
        };
        // The flag's outcome is final, so the failure is only logged.
        tracing::warn!(feature_flag = name, %error, "feature flag callback failed: post_enable");
        Ok(AskReply::Done)
    }

    fn finish(&self, lease: &Lease, name: &str, enabled: bool) -> Result<AskReply, AskError> {
        if enabled {
            warren_raft::failpoint!("ff.enable", Err(AskError::Failed("failpoint ff.enable".to_owned())));
        }

        let mut inner = self.inner.lock();
        check(&inner, lease)?;
        let id = self.registry().id(name).ok_or(AskError::Unknown)?;
        inner.changing.remove(&id);

        let was = self.states.get(id);
        let deprecated = self.registry().get(name).is_some_and(|entry| entry.properties.is_deprecated());
        if enabled && was != State::Enabled {
            if !deprecated {
                self.write_with(&mut inner, id, name);
            }
            self.states.set(id, State::Enabled);
            tracing::info!(
                feature_flag = name,
                "{}",
                if deprecated { "deprecated feature denied" } else { "feature flag enabled" }
            );
        } else if !enabled && (was == State::Changing || deprecated) {
            self.states.set(id, State::Disabled);
        }
        Ok(AskReply::Done)
    }

    /// Saves a flag before it takes effect in memory. The file is small and rarely written, so this blocks under the
    /// lock. If the write fails the flag is enabled anyway, since other nodes may already have it.
    fn write_with(&self, inner: &mut Inner, id: FlagId, name: &str) {
        let mut list = self.enabled(inner);
        let provided_by = self.registry().get(name).map_or_else(String::new, |e| e.properties.provided_by.clone());
        list.push(Enabled { name: name.to_owned(), provided_by });
        if let Err(error) = self.file.store(list) {
            if inner.unwritten.is_none() {
                inner.unwritten = Some(Instant::now());
            }
            tracing::error!(
                feature_flag = name, %error,
                "failed to save feature flag, will retry; it remains enabled"
            );
            self.states.set(id, State::Enabled);
        }
    }

    /// The node whose controller holds the lease.
    pub fn lease_owner(&self) -> Option<String> {
        held(&self.inner.lock()).map(|lease| lease.owner.clone())
    }
}

/// The lease in force.
fn held(inner: &Inner) -> Option<&Lease> {
    inner.lease.as_ref().filter(|(_, until)| Instant::now() < *until).map(|(lease, _)| lease)
}

fn check(inner: &Inner, lease: &Lease) -> Result<(), AskError> {
    match held(inner) == Some(lease) || Defect::FlagLeaseNotChecked.is_injected() {
        true => Ok(()),
        false => Err(AskError::LeaseLost),
    }
}
