//! The feature flag service that the rest of the broker uses.

mod deprecations;
mod operators;
mod peers;

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use warren_env::random;
use warren_metastore::records;
use warren_proto::ids::NodeId;
use warren_raft::transport::{CallError, CallTarget, Transport};

use super::controller::{Controller, EnableError, Nodes};
use super::deprecated::{self, Permits, WarningLimiter};
use super::file::{Enabled, FileError, FlagFile};
use super::first_start::{self, Forced, StartRefused};
use super::inventory::Inventory;
use super::member::{Description, Host, Member};
use super::registry::{FlagId, Registry};
use super::{Release, catalogue, definitions};
use crate::identity;
use crate::metadata::Metadata;
use crate::peer_calls::ReplyStream;
use deprecations::FeatureIds;
pub use deprecations::{Feature, FeatureDenied};
use peers::Cluster;
pub(crate) use peers::lock_for_join;

/// Attempts of a starting node to agree with the others, and the pause between them.
const START_ATTEMPTS: u32 = 10;
const START_PAUSE: Duration = Duration::from_secs(1);
/// How often a node checks for interrupted changes.
const TICK: Duration = Duration::from_secs(1);
/// Ticks between attempts to save flags after a failed write.
const WRITE_AGAIN: u64 = 10;
/// Ticks between comparisons with the other nodes.
const COMPARE: u64 = 30;

/// What the configuration says of feature flags.
#[derive(Debug, Clone, Default)]
pub struct FlagSettings {
    /// What a new cluster begins with.
    pub forced: Forced,
    /// `deprecated_features.permit.NAME`.
    pub permits: Permits,
    /// `feature_flags.test_definitions`.
    pub definitions: Option<PathBuf>,
    /// Overrides the product version that this node reports. `None` uses the binary's version.
    pub version: Option<String>,
    /// `--recreate-feature-flags`: what was enabled when the file was lost.
    pub recreate: Option<Vec<String>>,
    /// `rabbitmq_compatibility` selects an earlier release, so no flag changes the version that clients see.
    pub keeps_client_version: bool,
}

/// Why a node does not start with its flags.
#[derive(Debug, thiserror::Error)]
pub enum FlagsError {
    /// Its stored or configured flags do not fit this version.
    #[error(transparent)]
    Refused(#[from] StartRefused),
    /// The file cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// The flags of this binary, or of the file that adds some, contradict each other.
    #[error("feature_flags.test_definitions: {0}")]
    Definitions(String),
    /// This node is incompatible with the other nodes.
    #[error("{0}")]
    Incompatible(String),
    /// A running peer of an earlier release cannot work beside this one.
    #[error("the cluster is not ready for this release, so the node's data was left unchanged: {0}")]
    ClusterNotReady(String),
    /// Deprecated features that are denied here and in use.
    #[error("{0}")]
    InUse(EnableError),
    /// This node could not synchronise its flags with the other nodes.
    #[error("failed to synchronize feature flags with the other nodes: {0}")]
    Sync(EnableError),
}

/// Tells which feature flags are enabled on this node, and enables them across the cluster.
#[derive(warren_env::SendSync)]
pub struct FeatureFlags {
    member: Arc<Member>,
    controller: Arc<Controller>,
    cluster: Arc<Cluster>,
    permits: Permits,
    warnings: WarningLimiter,
    /// The flag of each release, in the order of [`Release::ALL`].
    releases: [Option<FlagId>; Release::ALL.len()],
    feature_ids: FeatureIds,
    /// The flag that raises the version for clients, unless the configuration keeps that version.
    raises_client_version: Option<FlagId>,
    /// Flags of a new cluster that wait for their callbacks.
    wanted: Mutex<BTreeSet<String>>,
    /// The open call that keeps the cluster's flags locked while this node joins.
    joining: Mutex<Option<ReplyStream<BTreeSet<String>>>>,
    /// The reason that a peer gave for refusing this node as incompatible.
    refused: Mutex<Option<String>>,
    compare: Notify,
    version: String,
}

/// The error for a feature whose flag is not enabled yet, because nodes of an earlier release could not handle it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{feature} requires the feature flag '{flag}': enable it once all nodes are upgraded")]
pub struct FlagRequired {
    /// What was asked for.
    pub feature: String,
    /// The flag that is off.
    pub flag: &'static str,
}

impl FeatureFlags {
    /// Loads the node's flags. `belongs` says that it is already a cluster member, and `alone` that no other node could
    /// replace a lost file.
    pub fn open(
        node: &str,
        data: &std::path::Path,
        machine_version: u16,
        settings: &FlagSettings,
        belongs: bool,
        alone: bool,
    ) -> Result<Self, FlagsError> {
        let mut entries = catalogue::core();
        let mut providers = Vec::new();
        if let Some(path) = &settings.definitions {
            let added = definitions::read(path, &mut entries);
            providers = added.map_err(|why| FlagsError::Definitions(format!("{}: {why}", path.display())))?;
        }
        let registry = Registry::new(entries, providers).map_err(|error| FlagsError::Definitions(error.to_string()))?;
        let registry = Arc::new(registry);

        // Validated even if this node founds no cluster, so that a mistake in the list shows at once.
        first_start::initial(&registry, &settings.forced, |_| true)?;
        let version = settings.version.clone().unwrap_or_else(|| identity::VERSION.to_owned());
        let description = Description {
            node: node.to_owned(),
            version: version.clone(),
            machine_version,
            denied: deprecated::denied(&registry, &settings.permits),
        };
        let member = Member::new(description, Arc::clone(&registry), FlagFile::in_directory(data));

        if belongs {
            match (member.file().load()?, &settings.recreate) {
                (Some(enabled), _) => {
                    first_start::check(&registry, &enabled)?;
                    member.load(enabled, false);
                }
                (None, Some(names)) => recreate(&member, &registry, names)?,
                (None, None) if alone => return Err(StartRefused::Lost.into()),
                (None, None) => {
                    tracing::warn!("feature_flags.json is missing, adopting the cluster's feature flags");
                    member.joined();
                }
            }
        }

        let member = Arc::new(member);
        let cluster =
            Arc::new(Cluster { member: Arc::clone(&member), transport: OnceLock::new(), metadata: OnceLock::new() });
        let nodes: Arc<dyn Nodes> = Arc::clone(&cluster) as Arc<dyn Nodes>;

        Ok(FeatureFlags {
            controller: Arc::new(Controller::new(Arc::clone(&member), nodes, random::id())),
            releases: Release::ALL.map(|release| registry.id(release.flag())),
            feature_ids: FeatureIds::new(&registry),
            raises_client_version: registry.id(catalogue::RABBITMQ_4_4).filter(|_| !settings.keeps_client_version),
            member,
            cluster,
            permits: settings.permits.clone(),
            warnings: WarningLimiter::default(),
            wanted: Mutex::default(),
            joining: Mutex::default(),
            refused: Mutex::default(),
            compare: Notify::new(),
            version,
        })
    }

    /// This node's flags.
    pub fn member(&self) -> &Arc<Member> {
        &self.member
    }

    /// The controller, which changes the flags of all nodes.
    pub fn controller(&self) -> &Arc<Controller> {
        &self.controller
    }

    /// This node's inventory.
    pub fn inventory(&self) -> Inventory {
        self.member.inventory()
    }

    fn registry(&self) -> &Registry {
        self.member.states().registry()
    }

    fn has_callback(&self, name: &str) -> bool {
        self.registry().get(name).is_some_and(|entry| entry.callback.is_some())
    }

    fn supports(&self, name: &str) -> bool {
        !self.inventory().unsupported.contains(name)
    }

    /// Whether a flag is enabled on this node. Until [`agree`](Self::agree), that is what the previous run has stored.
    pub fn is_enabled(&self, name: &str) -> bool {
        self.registry().id(name).is_some_and(|id| self.member.states().is_on(id))
    }

    /// Whether every node reads the formats and peer messages of `release`. The check is one atomic load.
    pub fn has(&self, release: Release) -> bool {
        self.releases[release as usize].is_some_and(|id| self.member.states().is_on(id))
    }

    /// Refuses `feature` while a node that is older than `release` may be in the cluster.
    pub fn require(&self, release: Release, feature: &str) -> Result<(), FlagRequired> {
        if self.has(release) { Ok(()) } else { Err(FlagRequired { feature: feature.to_owned(), flag: release.flag() }) }
    }

    /// The RabbitMQ version that this node reports, in every protocol and API.
    pub fn client_version(&self) -> &'static str {
        let is_raised = self.raises_client_version.is_some_and(|id| self.member.states().is_on(id));
        if is_raised { identity::CLIENT_VERSION_4_4 } else { identity::CLIENT_VERSION }
    }

    // --- Forming a cluster.

    /// The flags that this node could enable in a new cluster.
    pub fn could_begin_with(&self) -> BTreeSet<String> {
        let known = self.registry().entries().map(|(_, entry)| &entry.properties);
        known.filter(|flag| !flag.is_deprecated() && self.supports(&flag.name)).map(|flag| flag.name.clone()).collect()
    }

    /// Enables all supported flags in memory, without their callbacks. This is for checks that run outside a node.
    pub fn assume_all_enabled(&self) {
        let all = self.could_begin_with().into_iter().map(|name| Enabled { name, provided_by: String::new() });
        self.member.load(all.collect(), false);
    }

    /// Enables the initial flags of a new cluster, as far as all `others` support them.
    pub fn found(&self, forced: &Forced, others: &[BTreeSet<String>]) -> Result<(), FlagsError> {
        let everywhere = |name: &str| self.supports(name) && others.iter().all(|other| other.contains(name));
        let names = first_start::initial(self.registry(), forced, everywhere)?;
        for feature_flag in forced.ineffective(self.registry()) {
            tracing::warn!(feature_flag, "a required feature flag cannot be left disabled");
        }
        self.begin_with(&names)?;
        *self.wanted.lock() = names;
        Ok(())
    }

    /// Enables the flags of the cluster that this node joins. Those with callbacks follow once the callbacks have run
    /// here.
    pub fn adopt(&self, names: &BTreeSet<String>) -> Result<(), FlagsError> {
        self.begin_with(names)
    }

    fn begin_with(&self, names: &BTreeSet<String>) -> Result<(), FlagsError> {
        let at_once = names.iter().map(String::as_str).filter(|name| !self.has_callback(name));
        Ok(self.member.begin_with(at_once)?)
    }

    /// The flags that this node has enabled, deprecated features not among them.
    pub fn enabled(&self) -> BTreeSet<String> {
        let Inventory { enabled, flags, .. } = self.inventory();
        enabled.into_iter().filter(|name| flags.get(name).is_some_and(|flag| !flag.is_deprecated())).collect()
    }

    /// Checks that this node is compatible with the cluster at `target`, and adopts its flags. They stay locked until
    /// [`end_join`](Self::end_join).
    pub async fn begin_join(&self, transport: &Transport, target: CallTarget) -> Result<(), CallError> {
        let (enabled, turn) = lock_for_join(self.inventory(), transport, target).await?;
        self.adopt(&enabled).map_err(|error| CallError::failed("internal", error.to_string()))?;
        *self.joining.lock() = Some(turn);
        Ok(())
    }

    /// Unlocks the cluster's flags after a successful join.
    pub fn end_join(&self) {
        self.joining.lock().take();
    }

    /// Unlocks the cluster's flags after a failed join, and deletes the file of those that were adopted.
    pub fn abandon_join(&self) {
        self.joining.lock().take();
        if let Err(error) = self.member.file().remove() {
            tracing::warn!(%error, "failed to remove feature flags after a failed join");
        }
    }

    /// Why a peer refused this node as incompatible, if one did.
    pub fn incompatibility(&self) -> Option<String> {
        self.refused.lock().clone()
    }

    /// Sets the sources of the node list and of feature usage, which start later than the flags.
    pub fn connect(&self, metadata: Metadata, host: Arc<dyn Host>) {
        let _ = self.cluster.metadata.set(metadata);
        self.member.connect(host);
    }

    /// Sets the transport, which starts later than the flags.
    pub fn set_transport(&self, transport: &Transport) {
        let _ = self.cluster.transport.set(transport.clone());
    }

    /// Brings this node's flags in line with those of the others when it starts.
    #[warren_env::boxed]
    pub async fn agree(&self) -> Result<(), FlagsError> {
        let mut attempt = 0;
        loop {
            let wanted: Vec<String> = self.wanted.lock().iter().cloned().collect();
            let error = match self.controller.sync_at_start(&wanted).await {
                Ok(()) => break,
                Err(error) => error,
            };

            attempt += 1;
            match error {
                EnableError::InUse(names) => {
                    for name in &names {
                        tracing::error!("{}", self.message(name));
                    }
                    return Err(FlagsError::InUse(EnableError::InUse(names)));
                }
                EnableError::Incompatible(why) => return Err(FlagsError::Incompatible(why.to_string())),
                error if attempt == START_ATTEMPTS => return Err(FlagsError::Sync(error)),
                error => tracing::warn!(%error, "failed to synchronize feature flags, retrying"),
            }
            tokio::time::sleep(START_PAUSE).await;
        }

        self.member.joined();
        self.wanted.lock().clear();
        Ok(())
    }

    /// Resolves interrupted changes, retries failed writes and synchronises with the other nodes, for as long as the
    /// node runs.
    pub async fn look_after(self: Arc<Self>) {
        for tick in 1_u64.. {
            let compare = tokio::select! {
                () = warren_env::tick::sleep(TICK) => tick.is_multiple_of(COMPARE),
                () = self.compare.notified() => true,
            };
            self.publish_enabled().await;
            if tick.is_multiple_of(WRITE_AGAIN) {
                self.member.write_again();
            }
            self.controller.reconcile(compare).await;
        }
    }

    /// Copies the enabled flags into the metadata tree, if this node leads it. The copy only informs; each node's file
    /// is the authority.
    async fn publish_enabled(&self) {
        let Some(metadata) = self.cluster.metadata.get() else { return };
        if metadata.leader() != Some(NodeId::of_name(self.member.node())) {
            return;
        }

        let enabled = self.enabled();
        let shown = records::FeatureFlags::get(&metadata.tree());
        if shown.is_ok_and(|shown| shown.is_some_and(|shown| shown.record.enabled == enabled)) {
            return;
        }

        let record = records::FeatureFlags { enabled, ..records::FeatureFlags::default() };
        if let Err(error) = metadata.write(record.put()).await {
            tracing::debug!(%error, "failed to record enabled feature flags in the metadata");
        }
    }

    /// Compares flags soon, since a peer that comes up may have missed a change.
    pub fn peer_up(&self) {
        self.compare.notify_one();
    }

    /// Ends the lease of a peer that went down.
    pub fn peer_down(&self, node: NodeId) {
        if let Some(owner) = self.member.lease_owner()
            && NodeId::of_name(&owner) == node
        {
            self.member.owner_down(&owner);
        }
    }
}

/// Writes a lost file anew, with the flags that the operator names and the hard-required ones.
fn recreate(member: &Member, registry: &Registry, names: &[String]) -> Result<(), FlagsError> {
    if let Some(unknown) = names.iter().find(|name| registry.get(name).is_none()) {
        return Err(StartRefused::Forced(format!("`{unknown}` is not a feature flag of this version")).into());
    }

    let provided_by = |name: &String| registry.get(name).map(|e| e.properties.provided_by.clone()).unwrap_or_default();
    let required =
        registry.entries().map(|(_, entry)| &entry.properties).filter(|flag| flag.is_hard() && !flag.is_deprecated());
    let mut all: BTreeSet<String> = names.iter().cloned().collect();
    all.extend(required.map(|flag| flag.name.clone()));
    let enabled: Vec<Enabled> =
        all.iter().map(|name| Enabled { name: name.clone(), provided_by: provided_by(name) }).collect();

    member.load(enabled, false);
    member.begin_with(all.iter().map(String::as_str))?;
    Ok(())
}

impl fmt::Debug for FeatureFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FeatureFlags").field("node", &self.member.node()).finish_non_exhaustive()
    }
}
