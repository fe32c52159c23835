//! What clients declare, bind and delete. Every operation checks names and permissions itself; a frontend only
//! translates.

mod actor;
pub mod admin;
pub(crate) mod arguments;
pub(crate) mod binding;
pub(crate) mod exchange;
pub(crate) mod expiry;
pub(crate) mod holding;
pub mod legacy;
pub(crate) mod orphans;
mod parameter;
pub(crate) mod parameter_limits;
pub mod policy;
pub(crate) mod queue;
mod replay;
pub mod reply_address;
pub mod rules;
mod seal;
mod standby;
pub mod stream;
pub(crate) mod topology_rules;
pub(crate) mod uri_encryption;
pub mod vhost;

use std::collections::HashMap;
use std::sync::Arc;

use warren_cluster::alarms::Alarms;
use warren_cluster::events::{Attributed, Requester};
use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::metadata::{Metadata, WriteError, in_line_of};
use warren_error::{BrokerError, Failure, Restriction, Unavailable};
use warren_metastore::tree::MetaError;
use warren_proto::ids::NodeId;
use warren_queue_host::queue::classic::ClassicHost;
use warren_queue_host::queue::exclusive::OwnQueues;
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue_rpc::queue_transport::QueueTransport;
use warren_queue_host::queue_rpc::router::QueueRouter;
use warren_queue_host::session::registry::Sessions;
use warren_queue_host::stats::Stats;
use warren_replication::placement::Placer;

use crate::access::{Access, Principal};
use crate::config::NodeConfig;
use crate::connections::Connections;
use crate::operations::admin::Accounts;

pub use actor::{Actor, Denied};
pub use binding::BindingSpec;
pub use exchange::{ExchangeSpec, check_type as check_exchange_type};
pub use queue::{QueueDeclared, QueueSpec};

/// Begins the name of a STOMP topic's queue that is exclusive although its subscriber has not asked for that.
pub const TOPIC_SUBSCRIPTION_PREFIX: &str = "stomp-subscription-topic-";

/// On whose behalf an operation runs.
#[derive(Debug, Clone)]
pub struct Context {
    /// The user.
    pub user: Arc<Principal>,
    /// The virtual host.
    pub vhost: Arc<str>,
    /// The connection, owner of the exclusive queues that it declares.
    pub connection: u64,
}

impl Context {
    /// The `connection` of a caller that has none, such as a request of the HTTP API.
    pub const NO_CONNECTION: u64 = 0;

    /// Attributes the metadata writes of `work` to the user. Those of a connection wait in their virtual host's line.
    fn on_behalf<F: Future>(&self, work: F) -> impl Future<Output = F::Output> {
        let vhost = (self.connection != Context::NO_CONNECTION).then(|| Arc::clone(&self.vhost));
        in_line_of(vhost, work.by(&self.user.name))
    }
}

/// A metadata write that failed, as the client of an operation on `object` sees it.
fn write_failed(error: WriteError, what: &'static str, object: &str) -> BrokerError {
    match error {
        WriteError::Timeout => {
            BrokerError::from(Unavailable::WriteTimedOut { operation: what, object: object.to_string() })
        }
        WriteError::Slow => Unavailable::WriteTooSlow { operation: what, object: object.to_string() }.into(),
        WriteError::NoQuorum => BrokerError::from(Unavailable::WriteFailed {
            operation: what,
            object: object.to_string(),
            cause: error.to_string(),
        }),
        WriteError::Standby => Restriction::StandbyWrite { operation: what, object: object.to_string() }.into(),
        WriteError::Refused(error) => refused(&error, what, object),
    }
}

fn refused(error: &MetaError, what: &'static str, object: &str) -> BrokerError {
    BrokerError::from(Failure::WriteRefused { operation: what, object: object.to_string(), cause: error.to_string() })
}

/// Declares, binds and deletes queues, streams and exchanges.
pub struct Topology {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) me: NodeId,
    pub(crate) metadata: Metadata,
    pub(crate) flags: Arc<FeatureFlags>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) queue_transport: Arc<QueueTransport>,
    pub(crate) router: Arc<QueueRouter>,
    pub(crate) hosts: Arc<QueueHosts>,
    pub(crate) classic: Arc<ClassicHost>,
    pub(crate) stats: Arc<Stats>,
    /// Exclusive queues by the connection of this node that owns them.
    pub(crate) exclusive: parking_lot::Mutex<HashMap<u64, OwnQueues>>,
    pub(crate) access: Arc<Access>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) placer: Arc<Placer>,
}

impl Topology {
    /// The client behind `cx`, for the history. An HTTP request has no connection, and its task names the client.
    fn requester(&self, cx: &Context) -> Option<Requester> {
        let Some(connection) = self.connections.get(cx.connection) else { return Requester::current() };
        Some(Requester { peer: connection.info.peer, connection_name: connection.info.given_name().map(str::to_owned) })
    }
}

/// Names lose their carriage returns and line feeds in declare, delete, bind and unbind.
fn clean_name(name: &str) -> String {
    name.chars().filter(|c| !matches!(c, '\r' | '\n')).collect()
}
