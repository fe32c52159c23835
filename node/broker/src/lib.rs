//! The broker: what every protocol shares.
//!
//! [`Broker`](node::Broker) is one node's broker. A frontend authenticates a client, opens a connection, and one
//! [`Session`](session::Session) per channel; [`operations`] declares, binds and deletes; [`session`] publishes and
//! consumes. [`alarms`] says when nothing may be published. [`policy`] says what operators' settings make of queues, [`definitions`] writes and reads everything that was declared
//! and set. [`metadata`] is the replicated tree, [`queue`] the way to queues, [`cluster`] how nodes find each other.

mod abandon;
pub mod access;
pub mod alarms;
mod announce;
pub mod budget;
mod capabilities;
pub mod clock;
pub mod cluster;
mod config;
pub mod connections;
pub mod dead_letter;
pub mod definitions;
mod definitions_document;
pub mod direct_reply;
pub mod error;
pub mod events;
pub mod extension;
mod fault_injection;
pub mod feature_flags;
pub mod field_json;
pub mod identity;
pub mod intake;
#[cfg(test)]
mod layering;
pub mod legacy_store;
pub mod limits;
pub mod metadata;
pub mod node;
pub mod operations;
mod peer_calls;
pub mod plugins;
pub mod policy;
pub mod publisher;
pub mod queue;
pub mod queue_rpc;
mod queue_supervisor;
mod route;
mod sampler;
pub mod session;
pub mod session_state;
pub mod start;
pub mod stats;
pub mod stream;
mod tasks;
#[cfg(feature = "test-service")]
pub mod test_service;
pub mod uri_cipher;

pub use capabilities::Capabilities;
pub use config::passwords::{PasswordPolicy, WeakPassword};
pub use config::{Limits, NodeConfig};
pub use connections::{Channel, ChannelFigures, Connection, ConnectionInfo, Hold, MqttState, Traffic};
pub use error::BrokerError;
pub use fault_injection::{Fault, FaultInjection};
pub use node::Broker;
pub use policy::LeaderLocator;
pub use publisher::Publisher;
pub use queue::protocol::{ConsumerStatus, QueuedMessage, Settlement, Traits};
pub use queue_rpc::router::QueueRouter;
pub use route::Route;
pub use session::registry::{CloseReason, EventReceiver, EventSender, SessionEvent};
pub use session::{ConsumerSpec, Delivered, Output, PublishOptions, Session};
pub use tasks::Tasks;
pub use warren_queues::quorum::SUPPORTED as MACHINE_VERSIONS;
