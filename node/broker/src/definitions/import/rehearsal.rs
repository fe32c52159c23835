//! Runs imports and commands on a copy of the metadata in memory, to find out whether the real ones would fail.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use warren_cluster::feature_flags::{FeatureFlags, FlagSettings, FlagsError};
use warren_cluster::metadata::{Metadata, WriteError};
use warren_metastore::machine::Write;
use warren_metastore::projections::View;
use warren_metastore::records::{User, Vhost};
use warren_metastore::tree::Tree;
use warren_proto::ids::NodeId;

use super::{Count, Document, Failure, ImportError, Imported, Patches, Run, Target, name, vhost_of};
use crate::changes::Mode;
use crate::config::NodeConfig;
use crate::node::Broker;
use crate::operations::Actor;
use crate::operations::admin::Accounts;
use crate::operations::policy::Parameters;
use crate::uri_cipher::UriCipher;

/// Why a rehearsal cannot begin.
#[derive(Debug, thiserror::Error)]
pub enum RehearsalError {
    /// The node's stored or configured feature flags do not fit this release.
    #[error(transparent)]
    Flags(#[from] FlagsError),
    /// A write that copies the cluster's metadata was refused.
    #[error("failed to copy the metadata: {0}")]
    Copy(#[from] WriteError),
}

/// Imports documents as a node with a given configuration would, without changing any file or cluster. Each document
/// sees the objects of the documents before it.
pub struct Rehearsal {
    accounts: Accounts,
    parameters: Parameters,
    /// Those of the running node whose metadata was copied.
    original: Option<Arc<Parameters>>,
    /// Whether the metadata began as a copy of the cluster's. Otherwise it began empty.
    pub(in crate::definitions) knows_cluster: bool,
}

impl Rehearsal {
    /// Rehearses for a cluster member. The writes of `contents` rebuild the cluster's metadata, and the feature flags
    /// are read from the member's directory.
    pub async fn of_member(config: NodeConfig, contents: Vec<Write>) -> Result<Self, RehearsalError> {
        let rehearsal = Self::new(config, true)?;
        for write in contents {
            rehearsal.parameters.metadata.write(write).await?;
        }
        Ok(rehearsal)
    }

    /// Rehearses for a cluster whose contents are unknown. Assumes that all feature flags are enabled, and that the
    /// cluster has the users and virtual hosts that a document refers to.
    pub fn of_unknown_cluster(config: NodeConfig) -> Result<Self, RehearsalError> {
        let rehearsal = Self::new(config, false)?;
        rehearsal.parameters.flags.assume_all_enabled();
        Ok(rehearsal)
    }

    /// Rehearses for a running node, on a copy of its metadata. Blocks while it makes that copy.
    pub(super) fn of_node(broker: &Broker) -> Self {
        let Parameters { config, flags, uri_cipher, .. } = &**broker.parameters();
        let metadata = broker.metadata.fork();
        let mut rehearsal = Self::on(metadata, Arc::clone(config), Arc::clone(flags), Arc::clone(uri_cipher), true);
        // Share the node's bound on the threads that hash.
        rehearsal.accounts.passwords = Arc::clone(&broker.accounts.passwords);
        rehearsal.original = Some(Arc::clone(broker.parameters()));
        rehearsal
    }

    fn new(config: NodeConfig, knows_cluster: bool) -> Result<Self, FlagsError> {
        // Recreating lost flags would write their file.
        let settings = FlagSettings { recreate: None, ..config.flags.clone() };
        let version = config.queues.machine_version.0;
        let flags = Arc::new(FeatureFlags::open(&config.name, &config.data, version, &settings, knows_cluster, false)?);

        let metadata = Metadata::detached(NodeId::of_name(&config.name));
        let uri_cipher = Arc::new(UriCipher::new(&config.secret, config.previous_secret.as_deref()));
        Ok(Self::on(metadata, Arc::new(config), flags, uri_cipher, knows_cluster))
    }

    fn on(
        metadata: Metadata,
        config: Arc<NodeConfig>,
        flags: Arc<FeatureFlags>,
        uri_cipher: Arc<UriCipher>,
        knows_cluster: bool,
    ) -> Self {
        Rehearsal {
            accounts: Accounts {
                config: Arc::clone(&config),
                metadata: metadata.clone(),
                flags: Arc::clone(&flags),
                passwords: Arc::default(),
            },
            parameters: Parameters { config, metadata, flags, uri_cipher, extension: OnceLock::new() },
            original: None,
            knows_cluster,
        }
    }

    /// The users, permissions and virtual hosts of the copy.
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// The parameters and limits of the copy.
    pub fn parameters(&self) -> &Parameters {
        &self.parameters
    }

    /// The projections of the copy.
    pub(in crate::definitions) fn view(&self) -> Arc<View> {
        self.parameters.metadata.projections().load()
    }

    /// The copy of the metadata, with the documents that were imported so far.
    pub fn tree(&self) -> Tree {
        self.parameters.metadata.tree()
    }

    /// Imports `document` into the copy. Queues and bindings are included even where a node would defer them.
    pub async fn import(&self, document: &Document) -> Result<Imported, ImportError> {
        self.import_as(&Actor::Operator, document).await
    }

    #[warren_env::boxed]
    pub(super) async fn import_as(&self, actor: &Actor, document: &Document) -> Result<Imported, ImportError> {
        if !self.knows_cluster {
            let assumed = self.create_referenced(document).await;
            assumed.map_err(|error| Failure::from(error).of("users and virtual hosts".to_owned()))?;
        }
        let original = self.original.as_deref().unwrap_or(&self.parameters);
        let target = Target { original, ..Target::without_node(&self.accounts, &self.parameters) };
        Run::new(target, actor, &Count::default(), Mode::Safe).import(document, Patches::new()).await
    }

    /// Creates the users and virtual hosts that the objects of `document` belong to. An invalid name is skipped, since
    /// no cluster has it.
    async fn create_referenced(&self, document: &Document) -> Result<(), WriteError> {
        let grants = document.permissions.iter().map(|of| (of.user.as_str(), of.vhost.as_str()));
        let topic_grants = document.topic_permissions.iter().map(|of| (of.user.as_str(), of.vhost.as_str()));
        let (users, mut vhosts): (BTreeSet<&str>, BTreeSet<&str>) = grants.chain(topic_grants).unzip();
        vhosts.extend(document.parameters.iter().map(|of| of.vhost.as_str()));
        vhosts.extend(document.policies.iter().map(|of| of.vhost.as_str()));
        vhosts.extend(document.exchanges.iter().map(|of| vhost_of(&of.vhost)));
        vhosts.extend(document.queues.iter().map(|of| vhost_of(&of.vhost)));

        let metadata = &self.parameters.metadata;
        for user in users {
            if name(user).is_ok() {
                metadata.write(User { name: user.into(), ..User::default() }.create_if_absent()).await?;
            }
        }
        for vhost in vhosts {
            if name(vhost).is_ok() && metadata.vhost(vhost).is_none() {
                metadata.write(Vhost::named(vhost).create(None)).await?;
            }
        }
        Ok(())
    }
}
