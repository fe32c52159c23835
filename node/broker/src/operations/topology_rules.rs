//! The rules for new queues, exchanges and bindings that need no running node.

use warren_cluster::feature_flags::{Feature, FeatureFlags};
use warren_cluster::metadata::Metadata;
use warren_error::{BrokerError, Precondition};
use warren_metastore::machine::Write;
use warren_metastore::records::{Binding, QueueKind};

use super::{QueueSpec, Topology};
use crate::config::NodeConfig;

/// Decides what may be declared. Clients' declarations, imports and rehearsals of imports all ask this type.
#[derive(Clone, Copy)]
pub(crate) struct TopologyRules<'a> {
    pub config: &'a NodeConfig,
    pub metadata: &'a Metadata,
    pub flags: &'a FeatureFlags,
}

impl Topology {
    pub(crate) fn rules(&self) -> TopologyRules<'_> {
        TopologyRules { config: &self.config, metadata: &self.metadata, flags: &self.flags }
    }

    /// The type that a queue gets if it is declared without one.
    pub fn default_kind(&self, vhost: &str, spec: &QueueSpec) -> QueueKind {
        self.rules().default_kind(vhost, spec)
    }
}

impl TopologyRules<'_> {
    /// The type of a queue that is declared without one.
    pub(crate) fn default_kind(&self, vhost: &str, spec: &QueueSpec) -> QueueKind {
        let of_vhost = self.metadata.vhost(vhost).and_then(|v| {
            v.default_queue_type.as_deref().and_then(|name| match name {
                "classic" => Some(QueueKind::Classic),
                "quorum" => Some(QueueKind::Quorum),
                "stream" => Some(QueueKind::Stream),
                _ => None,
            })
        });
        let kind = of_vhost.unwrap_or(self.config.queues.default_type);

        // Only a classic queue can be temporary or server-named.
        let fits = spec.durable && !spec.exclusive && !spec.auto_delete && !spec.name.is_empty();
        if fits { kind } else { QueueKind::Classic }
    }

    /// Refuses what uses a deprecated feature that is denied.
    pub(crate) fn check_deprecated(&self, spec: &QueueSpec) -> Result<(), BrokerError> {
        if !spec.durable && !spec.exclusive {
            self.flags.permits(Feature::TransientNonexclQueues)?;
        }
        if spec.arguments.get("x-queue-master-locator").is_some() {
            self.flags.permits(Feature::QueueMasterLocator)?;
        }
        Ok(())
    }

    /// Fails if `queue_types.TYPE.enabled` is false.
    pub(crate) fn check_type_enabled(&self, kind: QueueKind) -> Result<(), BrokerError> {
        match self.config.disabled_queue_types.iter().find(|name| *name == kind.name()) {
            Some(name) => Err(Precondition::QueueTypeDisabled { kind: name.to_string() }.into()),
            None => Ok(()),
        }
    }

    /// Fails if the virtual host or the cluster may have no further queue.
    pub(super) fn check_queue_limit(&self, vhost: &str, name: &str) -> Result<(), BrokerError> {
        let queues = self.metadata.projections().peek().vhost(vhost).map_or(0, |vhost| vhost.queue_count());
        match self.queue_limit(vhost, name) {
            Some((limit, error)) if queues >= limit => Err(error),
            _ => Ok(()),
        }
    }

    /// The most queues that the virtual host may have, and the error for exceeding that. It is the lower of the virtual
    /// host's own limit and the part of the cluster's limit that other virtual hosts have not used.
    pub(super) fn queue_limit(&self, vhost: &str, name: &str) -> Option<(usize, BrokerError)> {
        let view = self.metadata.projections().peek();
        let own = view.vhost(vhost)?;
        let of_vhost = own.record()?.max_queues.and_then(|limit| usize::try_from(limit).ok()).map(|limit| {
            (limit, Precondition::VhostQueueLimit { queue: name.to_owned(), vhost: vhost.to_owned(), limit }.into())
        });
        let of_cluster = self.config.limits.queues.map(|limit| {
            let left = limit.saturating_sub(view.queue_count() - own.queue_count());
            (left, Precondition::ClusterQueueLimit { queue: name.to_owned(), limit }.into())
        });
        of_vhost.into_iter().chain(of_cluster).min_by_key(|(limit, _)| *limit)
    }

    /// The write that adds a binding.
    pub(crate) fn put_binding(&self, binding: &Binding) -> Write {
        // An existing binding keeps its storage format: moving it to a leaf would copy the set that holds it.
        if binding.exists(&self.metadata.tree()) == Ok(false) { binding.put_in_leaf() } else { binding.put() }
    }
}
