//! What the tasks of an open connection share.

use std::sync::Arc;

use warren_broker::access::{Permission, Resource};
use warren_broker::stream::{ClientInfo, ClientRole, ListedClient};
use warren_broker::{Broker, BrokerError, operations};
use warren_metastore::projections::QueueTarget;
use warren_proto::stream::Code;

use crate::Settings;

/// Bytes of the name of a publisher, a consumer group or a stored offset.
pub const MAX_REFERENCE: usize = 255;

pub struct Context {
    pub broker: Arc<Broker>,
    pub settings: Arc<Settings>,
    pub caller: operations::Context,
    pub connection: Arc<warren_broker::Connection>,
}

impl Context {
    pub async fn check(&self, permission: Permission, stream: &str) -> Result<(), BrokerError> {
        self.broker.access().check(&self.caller.user, &self.caller.vhost, permission, Resource::Queue(stream)).await
    }

    pub async fn stream(&self, permission: Permission, name: &str) -> Result<Arc<QueueTarget>, Code> {
        self.check(permission, name).await.map_err(code)?;
        let stream = self.broker.topology().stream(&self.caller.vhost, name).await.map_err(code)?;
        // The stream may be the queue of a STOMP subscriber, which needs more than the permission on its name.
        if permission == Permission::Read {
            self.broker.topology().check_read(&self.caller.user, &stream.record()).await.map_err(code)?;
        }
        Ok(stream)
    }

    pub fn list(&self, stream: &str, role: ClientRole) -> ListedClient {
        let info = &self.connection.info;
        self.broker.router().streams().clients.add(ClientInfo {
            node: self.broker.name().to_owned(),
            connection_name: self.connection.name(),
            peer_host: info.peer.ip().to_canonical().to_string(),
            peer_port: info.peer.port(),
            user: info.user.clone(),
            vhost: info.vhost.clone(),
            stream: stream.to_owned(),
            role,
        })
    }
}

/// The code of an error. Responses carry no text, so the reason is logged.
pub fn code(error: BrokerError) -> Code {
    let code = match error {
        BrokerError::NotFound(_) => return Code::StreamDoesNotExist,
        BrokerError::AccessRefused(_) => Code::AccessRefused,
        BrokerError::Timeout(_) => Code::StreamNotAvailable,
        BrokerError::Internal(_) => Code::InternalError,
        _ => Code::PreconditionFailed,
    };
    tracing::warn!(error = error.to_string(), "stream request refused");
    code
}
