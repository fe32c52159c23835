//! What an import writes to: a running node, or the copy of the metadata in a rehearsal.

use std::sync::Arc;

use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::metadata::Metadata;
use warren_error::BrokerError;
use warren_metastore::projections::Policies;
use warren_metastore::records::{Queue, QueueKind};
use warren_proto::ids::GroupId;

use crate::config::NodeConfig;
use crate::node::Broker;
use crate::operations::QueueSpec;
use crate::operations::admin::Accounts;
use crate::operations::exchange::bare;
use crate::operations::policy::Parameters;
use crate::operations::topology_rules::TopologyRules;

/// The parts of a node that an import uses.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub config: &'a NodeConfig,
    pub metadata: &'a Metadata,
    pub flags: &'a FeatureFlags,
    pub accounts: &'a Accounts,
    pub parameters: &'a Parameters,
    /// In a running node's rehearsal, those of the node: a copy does not know which store the cluster uses.
    pub original: &'a Parameters,
    /// `None` in a rehearsal, which places no queue and has no memory budget.
    pub node: Option<&'a Broker>,
}

impl<'a> Target<'a> {
    pub(super) fn of(broker: &'a Broker) -> Self {
        Target { node: Some(broker), ..Self::without_node(&broker.accounts, &broker.parameters) }
    }

    pub(super) fn without_node(accounts: &'a Accounts, parameters: &'a Parameters) -> Self {
        let Parameters { config, metadata, flags, .. } = parameters;
        Target { config, metadata, flags, accounts, parameters, original: parameters, node: None }
    }

    pub(super) fn rules(&self) -> TopologyRules<'a> {
        TopologyRules { config: self.config, metadata: self.metadata, flags: self.flags }
    }

    /// Fails if the node has no memory for another `object`, such as "a queue".
    pub(super) fn check_room(&self, object: &'static str) -> Result<(), BrokerError> {
        self.node.map_or(Ok(()), |node| node.sessions.budget().check_room(object))
    }

    /// The record of a new queue. In a rehearsal the record has no members. `coming` are the policies that the virtual
    /// host gets later in the import, if it gets any.
    pub(super) fn new_queue(
        &self,
        vhost: &str,
        user: &Arc<str>,
        kind: QueueKind,
        spec: &QueueSpec,
        coming: Option<&Policies>,
    ) -> Queue {
        if let Some(node) = self.node {
            return match coming {
                Some(policies) => node.topology.new_queue_under(policies, &vhost.into(), user, kind, spec),
                None => node.topology.new_queue(&vhost.into(), user, kind, spec, None),
            };
        }

        Queue {
            vhost: vhost.into(),
            name: spec.name.as_str().into(),
            kind,
            durable: spec.durable,
            auto_delete: spec.auto_delete,
            arguments: bare(&spec.arguments),
            group: GroupId(warren_env::random::id()),
            ..Queue::default()
        }
    }
}
