//! The kinds of events.

/// What an event reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "variants spell their routing keys")]
pub enum EventKind {
    ConnectionCreated,
    ConnectionClosed,
    ChannelCreated,
    ChannelClosed,
    ConsumerCreated,
    ConsumerDeleted,
    QueueCreated,
    QueueDeleted,
    QueuePolicyUpdated,
    QueuePolicyCleared,
    ExchangeCreated,
    ExchangeDeleted,
    BindingCreated,
    BindingDeleted,
    VhostCreated,
    VhostUpdated,
    VhostDeleted,
    VhostLimitsSet,
    VhostLimitsCleared,
    PolicySet,
    PolicyCleared,
    ParameterSet,
    ParameterCleared,
    UserAuthenticationSuccess,
    UserAuthenticationFailure,
    UserCreated,
    UserDeleted,
    UserPasswordChanged,
    UserPasswordCleared,
    UserTagsSet,
    UserLimitsSet,
    UserLimitsCleared,
    PermissionCreated,
    PermissionDeleted,
    TopicPermissionCreated,
    TopicPermissionDeleted,
    AlarmSet,
    AlarmCleared,
    NodeAdded,
    NodeDeleted,
    MaintenanceDraining,
    MaintenanceConnectionsClosed,
    MaintenanceRevived,
    ShovelWorkerStatus,
    ShovelWorkerRemoved,
    FederationLinkStatus,
    FederationLinkRemoved,
}

impl EventKind {
    /// Whether the history keeps events of this kind. It omits routine client activity, and events that follow from
    /// another entry.
    #[inline]
    pub(super) fn is_in_history(self) -> bool {
        !matches!(
            self,
            Self::ConnectionCreated
                | Self::ConnectionClosed
                | Self::ChannelCreated
                | Self::ChannelClosed
                | Self::ConsumerCreated
                | Self::ConsumerDeleted
                | Self::QueuePolicyUpdated
                | Self::QueuePolicyCleared
                | Self::BindingCreated
                | Self::BindingDeleted
                | Self::UserAuthenticationSuccess
                | Self::ShovelWorkerStatus
                | Self::ShovelWorkerRemoved
                | Self::FederationLinkStatus
                | Self::FederationLinkRemoved
        )
    }

    /// Its routing key on the event exchange.
    pub fn routing_key(self) -> &'static str {
        match self {
            Self::ConnectionCreated => "connection.created",
            Self::ConnectionClosed => "connection.closed",
            Self::ChannelCreated => "channel.created",
            Self::ChannelClosed => "channel.closed",
            Self::ConsumerCreated => "consumer.created",
            Self::ConsumerDeleted => "consumer.deleted",
            Self::QueueCreated => "queue.created",
            Self::QueueDeleted => "queue.deleted",
            Self::QueuePolicyUpdated => "queue.policy.updated",
            Self::QueuePolicyCleared => "queue.policy.cleared",
            Self::ExchangeCreated => "exchange.created",
            Self::ExchangeDeleted => "exchange.deleted",
            Self::BindingCreated => "binding.created",
            Self::BindingDeleted => "binding.deleted",
            Self::VhostCreated => "vhost.created",
            Self::VhostUpdated => "vhost.updated",
            Self::VhostDeleted => "vhost.deleted",
            Self::VhostLimitsSet => "vhost.limits.set",
            Self::VhostLimitsCleared => "vhost.limits.cleared",
            Self::PolicySet => "policy.set",
            Self::PolicyCleared => "policy.cleared",
            Self::ParameterSet => "parameter.set",
            Self::ParameterCleared => "parameter.cleared",
            Self::UserAuthenticationSuccess => "user.authentication.success",
            Self::UserAuthenticationFailure => "user.authentication.failure",
            Self::UserCreated => "user.created",
            Self::UserDeleted => "user.deleted",
            Self::UserPasswordChanged => "user.password.changed",
            Self::UserPasswordCleared => "user.password.cleared",
            Self::UserTagsSet => "user.tags.set",
            Self::UserLimitsSet => "user.limits.set",
            Self::UserLimitsCleared => "user.limits.cleared",
            Self::PermissionCreated => "permission.created",
            Self::PermissionDeleted => "permission.deleted",
            Self::TopicPermissionCreated => "topic.permission.created",
            Self::TopicPermissionDeleted => "topic.permission.deleted",
            Self::AlarmSet => "alarm.set",
            Self::AlarmCleared => "alarm.cleared",
            Self::NodeAdded => "node.added",
            Self::NodeDeleted => "node.deleted",
            Self::MaintenanceDraining => "maintenance.draining",
            Self::MaintenanceConnectionsClosed => "maintenance.connections.closed",
            Self::MaintenanceRevived => "maintenance.revived",
            Self::ShovelWorkerStatus => "shovel.worker.status",
            Self::ShovelWorkerRemoved => "shovel.worker.removed",
            Self::FederationLinkStatus => "federation.link.status",
            Self::FederationLinkRemoved => "federation.link.removed",
        }
    }
}
