//! Whether this node permits a deprecated feature, and what it logs about its use.

use super::FeatureFlags;
use crate::feature_flags::registry::{FlagId, Registry};
use crate::feature_flags::{catalogue, deprecated};

/// A deprecated feature that code of this node depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// `transient_nonexcl_queues`.
    TransientNonexclQueues,
    /// `global_qos`.
    GlobalQos,
    /// `queue_master_locator`.
    QueueMasterLocator,
    /// `amqp_address_v1`.
    AmqpAddressV1,
    /// `amqp_filter_set_bug`.
    AmqpFilterSetBug,
}

impl Feature {
    fn name(self) -> &'static str {
        match self {
            Feature::TransientNonexclQueues => catalogue::features::TRANSIENT_NONEXCL_QUEUES,
            Feature::GlobalQos => catalogue::features::GLOBAL_QOS,
            Feature::QueueMasterLocator => catalogue::features::QUEUE_MASTER_LOCATOR,
            Feature::AmqpAddressV1 => catalogue::features::AMQP_ADDRESS_V1,
            Feature::AmqpFilterSetBug => "amqp_filter_set_bug",
        }
    }
}

/// A deprecated feature that is denied here.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{explanation}")]
pub struct FeatureDenied {
    /// The deprecated feature.
    pub feature: Feature,
    /// Its phase of deprecation, and how to permit it if that is possible.
    pub explanation: String,
}

/// The registry's ids of the [`Feature`]s, which spare each use a look-up by name.
pub(super) struct FeatureIds {
    transient: Option<FlagId>,
    global_qos: Option<FlagId>,
    master_locator: Option<FlagId>,
    address_v1: Option<FlagId>,
    filter_set_bug: Option<FlagId>,
}

impl FeatureIds {
    pub fn new(registry: &Registry) -> Self {
        FeatureIds {
            transient: registry.id(Feature::TransientNonexclQueues.name()),
            global_qos: registry.id(Feature::GlobalQos.name()),
            master_locator: registry.id(Feature::QueueMasterLocator.name()),
            address_v1: registry.id(Feature::AmqpAddressV1.name()),
            filter_set_bug: registry.id(Feature::AmqpFilterSetBug.name()),
        }
    }
}

impl FeatureFlags {
    fn denies(&self, feature: Feature) -> bool {
        let id = match feature {
            Feature::TransientNonexclQueues => self.feature_ids.transient,
            Feature::GlobalQos => self.feature_ids.global_qos,
            Feature::QueueMasterLocator => self.feature_ids.master_locator,
            Feature::AmqpAddressV1 => self.feature_ids.address_v1,
            Feature::AmqpFilterSetBug => self.feature_ids.filter_set_bug,
        };
        id.is_some_and(|id| self.member.states().is_on(id))
    }

    /// Call before each use of a deprecated feature. Its use or denial is logged once a day.
    pub fn permits(&self, feature: Feature) -> Result<(), FeatureDenied> {
        let denied = self.denies(feature);
        if self.warnings.is_due(feature.name()) {
            let text = self.message(feature.name());
            if denied { tracing::error!("{text}") } else { tracing::warn!("{text}") }
        }
        if denied { Err(FeatureDenied { feature, explanation: self.message(feature.name()) }) } else { Ok(()) }
    }

    /// Whether this node's configuration lets `ha-mode` policies mirror queues. The flag `classic_queue_mirroring`
    /// cannot tell, because every cluster has it permanently enabled.
    pub fn permits_mirroring(&self) -> bool {
        self.permits.get(catalogue::features::CLASSIC_QUEUE_MIRRORING) != Some(&false)
    }

    pub(super) fn message(&self, name: &str) -> String {
        let phase = self.registry().get(name).and_then(|entry| entry.properties.phase);
        let denied = self.registry().id(name).is_some_and(|id| self.member.states().is_on(id));
        match phase {
            Some(phase) => deprecated::message(name, phase, self.permits.get(name).copied(), denied),
            None => format!("there is no deprecated feature `{name}`"),
        }
    }

    /// Deprecated features that are in use.
    pub fn used_features(&self) -> Vec<String> {
        let deprecated = self.registry().entries().filter(|(_, entry)| entry.properties.is_deprecated());
        let names: Vec<String> = deprecated.map(|(_, entry)| entry.properties.name.clone()).collect();
        self.member.used(&names)
    }
}
