//! What the tree holds, as types: each record knows its path, its encoding, and the commands that write it.
//!
//! Reads take a [`Tree`] handle; writes give a [`Write`](crate::machine::Write) to propose. A read returns
//! `Err(Invalid)` for stored bytes that this binary cannot read: never "not there".

mod admissions;
mod arguments;
mod backup_schedule;
mod binding;
mod cluster;
mod conversion;
mod default_replicas;
mod event;
mod exchange;
mod feature_flags;
mod fields;
mod hold;
mod import;
mod initial_offset;
mod job;
mod layout;
mod legacy;
mod link_name;
mod location;
mod maintenance;
mod mark;
mod mqtt_assignment;
mod mqtt_retained;
mod mqtt_session;
mod mqtt_takeover;
mod mqtt_will;
mod node;
mod parameter;
mod pause;
mod permission;
mod placement;
mod policy;
mod portable;
mod queue;
mod readable;
mod relocation;
mod replica_move;
mod restore;
mod seal;
mod settings_version;
mod shovel_position;
mod standby;
mod standby_drill;
mod standby_followed;
mod standby_heartbeat;
mod standby_origin;
mod stored;
#[cfg(test)]
mod tests;
mod topic_permission;
mod upstream_queue;
mod user;
mod vhost;

pub use backup_schedule::{BackupRun, BackupSchedule};
pub use binding::{Binding, BindingNode, DestinationKind};
pub use cluster::Cluster;
pub use conversion::{Conversion, Handover, Shortage};
pub use event::{
    BindingChange, Delta, RecordChange, binding_changes, object_changes, record_changes, record_differences,
};
pub use exchange::{Balancing, DeleteExchange, Exchange, ExchangeKind};
pub use feature_flags::FeatureFlags;
pub use fields::{Fields, described};
pub(crate) use fields::{fields_match, patched};
pub use hold::Hold;
pub use import::ImportProgress;
pub use job::LatestJob;
pub(crate) use layout::{Place, SCHEMA_WORDS};
pub use legacy::{Legacy, LegacyKey, LegacyTable};
pub use link_name::LinkName;
pub use location::Location;
pub use maintenance::{MaintenanceStatus, NodeMaintenance};
pub use mark::{DropCounts, QueueMark};
pub use mqtt_assignment::MqttAssignment;
pub use mqtt_retained::{MqttRetained, RetainedUsage};
pub use mqtt_session::{MqttSession, MqttShare};
pub use mqtt_takeover::MqttTakeover;
pub use mqtt_will::MqttWill;
pub use node::Node;
pub use parameter::{GlobalParameter, Parameter};
pub use pause::Pause;
pub use permission::Permission;
pub use policy::{ApplyTo, Definition, OperatorPolicy, Policy};
pub use portable::Portable;
pub use queue::{Member, Queue, QueueKind, SessionOwner};
pub use readable::{TableToJson, readable_fields, record_name};
pub use relocation::{Relocation, RelocationState};
pub use replica_move::{MoveStage, ReplicaMove};
pub use restore::RestoreProgress;
pub use settings_version::advance_settings_version;
pub use shovel_position::ShovelPosition;
pub use standby::{Claim, QueueBehind, Standby, StandbyRole, Switchover};
pub use standby_drill::StandbyDrill;
pub use standby_followed::Followed;
pub use standby_heartbeat::StandbyHeartbeat;
pub use standby_origin::StandbyOrigin;
pub use stored::{CreateOrGet, Invalid, Record, Stored, Unknown};
pub use topic_permission::TopicPermission;
pub use upstream_queue::UpstreamQueue;
pub use user::{HashingAlgorithm, User};
pub use vhost::{DEFAULT_EXCHANGES, Vhost};

use crate::tree::{Changes, Tree};

/// All that lies in a vhost, the vhost included, as if one command had just created it.
pub(crate) fn vhost_content(tree: &Tree, vhost: &str) -> Changes {
    tree.changes_beneath(&layout::vhost(vhost))
}
