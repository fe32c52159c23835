//! Administrative changes to users, permissions, virtual hosts and queues.
//!
//! Each operation takes an [`Actor`](super::Actor), authorises it, validates its input and logs the change.

pub mod arguments;
mod dead_letters;
mod pause;
mod permission;
mod protection;
mod queue;
mod schedule;
mod user;
mod vhost;

use std::sync::Arc;

use warren_auth::Passwords;
use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::metadata::{Metadata, WriteError};
use warren_error::BrokerError;
use warren_metastore::records;

use super::Denied;
use super::rules::Invalid;
use crate::config::NodeConfig;

pub use protection::check_unprotected;
pub(crate) use protection::recheck_unprotected;
pub use queue::DeleteConditions;
pub use user::Password;
pub use vhost::VhostChange;

/// Why an administrative change was not made.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum AdminError {
    #[error("User \"{0}\" does not exist")]
    NoSuchUser(String),
    #[error("User \"{0}\" already exists")]
    UserExists(String),
    #[error("Protected users cannot be modified via the HTTP API")]
    UserProtected,
    #[error("Virtual host '{0}' does not exist")]
    NoSuchVhost(String),
    #[error("cannot create vhost '{name}': vhost limit of {limit} is reached")]
    VhostLimit { name: String, limit: usize },
    #[error("Cannot delete this virtual host: '{0}' is protected from deletion")]
    VhostProtected(String),
    #[error("it has queues")]
    VhostNotEmpty,
    #[error("Queue '{name}' in vhost '{vhost}' does not exist")]
    NoSuchQueue { vhost: String, name: String },
    #[error("Queue '{name}' in vhost '{vhost}' is not empty")]
    QueueNotEmpty { vhost: String, name: String },
    #[error("Queue '{name}' in vhost '{vhost}' is in use")]
    QueueInUse { vhost: String, name: String },
    #[error("'{0}' is being modified concurrently: try again")]
    Contended(String),
    #[error("Queue '{name}' is of type {kind}: only classic and quorum queues can be paused")]
    NotPausable { name: String, kind: &'static str },
    #[error("'{0}' has no schedule ids: they need a quorum queue or a delayed exchange with x-schedule-ids")]
    NoScheduleIds(String),
    #[error("queue '{0}' is unavailable or busy, and may still have its dead letters: try again later")]
    DiscardUnconfirmed(String),
    #[error("{}", warren_proto::message::directives::InvalidScheduleId)]
    InvalidScheduleId,
    #[error("the change is stored, but the queue has not applied it yet: {0}")]
    PausePending(BrokerError),
    #[error("cannot change the arguments of queue '{name}' in vhost '{vhost}': {reason}")]
    ArgumentsRefused { vhost: String, name: String, reason: arguments::Refusal },
    #[error("the change is stored, but queue '{0}' has not applied it yet: it will once it is available")]
    ArgumentsPending(String),
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(transparent)]
    Invalid(#[from] Invalid),
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error(transparent)]
    Record(#[from] records::Invalid),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Changes users, virtual hosts and permissions.
pub struct Accounts {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) metadata: Metadata,
    pub(crate) flags: Arc<FeatureFlags>,
    pub(crate) passwords: Arc<Passwords>,
}
