//! What all protocols share. The entry point is [`Broker`], which [`start`] wires together from a [`NodeConfig`].
//!
//! A frontend logs its client in through [`access`] and registers it in [`connections`]. For each channel it opens a
//! [`Session`], and a [`Publisher`] that authorises and routes what the client publishes. [`operations`] declare, bind
//! and delete, and [`definitions`] export and import all that was declared.
//!
//! The layers below reach from `warren-replication` down to `warren-cluster`. What frontends need of them is
//! re-exported here, so that a frontend depends on one crate.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads"))]

pub mod absent_sessions;
pub mod access;
mod announce;
pub mod browse;
pub mod changes;
mod config;
pub mod connections;
mod decommission;
pub mod definitions;
mod definitions_document;
mod eviction;
pub mod extension;
pub mod forget;
mod interceptors;
pub mod limits;
pub mod maintenance;
pub mod moves;
pub mod node;
pub mod operations;
pub mod plugins;
pub mod publisher;
pub mod queue_usage;
pub mod quota;
mod sampler;
pub mod secret_rotation;
pub mod session_state;
pub mod start;
#[cfg(feature = "test-service")]
pub mod test_service;
pub mod uri_cipher;

pub use announce::log_exchange;
pub use config::loopback::{Exempt, LoopbackPolicy};
pub use config::passwords::{PasswordPolicy, WeakPassword};
pub use config::{DEFAULT_PASSWORD, Defaults, Limits, MetadataSettings, NodeConfig, QueueSettings};
pub use connections::{Channel, ChannelStats, Connection, ConnectionInfo, HoldReason, ProtocolState, Traffic};
pub use interceptors::Interceptors;
pub use node::Broker;
pub use publisher::Publisher;
pub use sampler::open_descriptors;
pub use warren_cluster::tasks::Tasks;
pub use warren_cluster::{alarms, clock, events, feature_flags, identity, legacy_store, membership, metadata};
pub use warren_error as error;
pub use warren_error::BrokerError;
pub use warren_memory::{budget, intake, key_budget, reservations};
pub use warren_metastore::field_json;
pub use warren_policy as policy;
pub use warren_policy::LeaderLocator;
pub use warren_queue_host::capabilities::Capabilities;
pub use warren_queue_host::queue_rpc::protocol::{Attributes, ConsumerStatus, QueuedMessage, Settlement};
pub use warren_queue_host::queue_rpc::restarts::HomeStatus;
pub use warren_queue_host::queue_rpc::router::QueueRouter;
pub use warren_queue_host::route::Route;
pub use warren_queue_host::session::registry::{CloseReason, EventReceiver, EventSender, SessionEvent};
pub use warren_queue_host::session::{ConsumerSpec, Delivered, Output, PublishOptions, Session};
pub use warren_queue_host::{
    dead_letter, direct_reply, mqtt, outbox, queue, queue_rpc, session, stats, stream, symptoms,
};
pub use warren_queues::quorum::{Config as QuorumConfig, OLDEST_SERVED, PriorityMode, SUPPORTED as MACHINE_VERSIONS};
pub use warren_raft::{defect, failpoint, meter};
pub use warren_replication::queue_supervisor::QueueSupervisor;
pub use warren_replication::{mirroring, placement, relocation, repair, replicas};
