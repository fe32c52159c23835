//! What the sessions of a connection share.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

use warren_broker::access::{Permission, Resource};
use warren_broker::{Broker, BrokerError, Connection, EventSender, operations};
use warren_proto::amqp10::condition;

use crate::fault::Fault;
use crate::settings::Settings;

pub struct Context {
    pub broker: Arc<Broker>,
    pub settings: Arc<Settings>,
    pub caller: operations::Context,
    pub connection: Arc<Connection>,
    pub events: EventSender,
    /// The largest frame that is sent.
    pub max_frame_size: u32,
    /// Bytes of messages whose last frame has not arrived.
    pub partial_bytes: AtomicUsize,
    /// Held while a browsing link reads, so that a connection has one page in memory however many links it has.
    pub browsing: tokio::sync::Mutex<()>,
    /// Why a new token was refused. The connection then closes.
    pub refused_token: OnceLock<BrokerError>,
}

impl Context {
    /// Checks a permission that a link uses, after the user's rights have changed.
    pub fn recheck(&self, permission: Permission, resource: Resource<'_>) -> Result<(), Fault> {
        let checked = self.broker.access().recheck(&self.caller.user, &self.caller.vhost, permission, resource);
        checked.map_err(|error| self.fault(error))
    }

    pub fn fault(&self, error: BrokerError) -> Fault {
        let condition = match error {
            BrokerError::AccessRefused(_) => {
                return Fault::new(condition::UNAUTHORIZED_ACCESS, error)
                    .with_scope(self.settings.tuning.unauthorized_scope);
            }
            BrokerError::NotFound(_) => condition::NOT_FOUND,
            BrokerError::ResourceLocked(_) => condition::RESOURCE_LOCKED,
            BrokerError::PreconditionFailed(_) | BrokerError::Deprecated(_) => condition::PRECONDITION_FAILED,
            BrokerError::NotImplemented(_) => condition::NOT_IMPLEMENTED,
            BrokerError::NotAllowed(_) => condition::RESOURCE_LIMIT_EXCEEDED,
            BrokerError::Timeout(_) | BrokerError::Internal(_) => condition::INTERNAL_ERROR,
        };
        Fault::new(condition, error)
    }

    /// Checks that the user may write to an exchange, and that it is not internal. The latter ends only the link.
    pub async fn check_exchange(&self, name: &str) -> Result<(), Fault> {
        let operations::Context { user, vhost, .. } = &self.caller;
        let checked = self.broker.access().check(user, vhost, Permission::Write, Resource::Exchange(name)).await;
        checked.map_err(|error| self.fault(error))?;
        if self.broker.metadata().exchange(vhost, name).is_some_and(|exchange| exchange.internal) {
            let text = format!("cannot publish to internal exchange '{name}' in vhost '{vhost}'");
            return Err(Fault::new(condition::UNAUTHORIZED_ACCESS, text));
        }
        Ok(())
    }
}
