//! Checks that a user may read what a subscription collects.
//!
//! An ordinary binding is checked once, and then belongs to its queue. A subscription of MQTT or STOMP is a binding too,
//! but it stands for a user's access to a topic. Whoever reads its queue must therefore be allowed to make it now.

use std::sync::Arc;

use warren_auth::Decision;
use warren_error::BrokerError;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{ExchangeKind, MqttShare, Queue};
use warren_proto::table::TableRef;

use super::{Access, Permission, Principal, Resource, resource_refused, topic_refused};

const MQTT_PREFIXES: [&str; 2] = ["mqtt-subscription-", MqttShare::QUEUE_PREFIX];
const STOMP_PREFIX: &str = "stomp-subscription-";
/// The queue argument that marks a STOMP subscription's queue whose name has no such prefix.
pub const SUBSCRIPTION_ARGUMENT: &str = "x-stomp-subscription";

/// The HTTP or LDAP backend has neither granted nor refused a permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the authorisation backend did not answer")]
pub struct NoAnswer;

impl Access {
    /// Checks the read permissions on an exchange and on a binding key, as a new subscription does. The outer error
    /// tells an outage from a refusal, for a caller that deletes what is refused.
    pub async fn ask_subscription(
        &self,
        user: &Principal,
        vhost: &str,
        exchange: &str,
        key: &[u8],
    ) -> Result<Result<(), BrokerError>, NoAnswer> {
        let resource = Resource::Exchange(exchange);
        if !user.answer(user.may_use(&self.metadata, vhost, Permission::Read, resource)).await.ok_or(NoAnswer)? {
            return Ok(Err(resource_refused(user, vhost, Permission::Read, resource)));
        }
        if !user.answer(self.may_bind(user, vhost, exchange, key)).await.ok_or(NoAnswer)? {
            return Ok(Err(topic_refused(user, vhost, exchange, Permission::Read, key)));
        }
        Ok(Ok(()))
    }

    /// The outcome of [`ask_subscription`](Self::ask_subscription), if it is known without asking a server.
    pub fn may_subscribe(&self, user: &Principal, vhost: &str, exchange: &str, key: &[u8]) -> Option<bool> {
        let of_exchange = user.may_use(&self.metadata, vhost, Permission::Read, Resource::Exchange(exchange));
        match (of_exchange, self.may_bind(user, vhost, exchange, key)) {
            (Decision::Known(false), _) | (_, Decision::Known(false)) => Some(false),
            (Decision::Known(true), Decision::Known(true)) => Some(true),
            (Decision::Open(_), _) | (_, Decision::Open(_)) => None,
        }
    }

    /// [`recheck`](Self::recheck) for a subscription.
    pub fn recheck_subscription(
        &self,
        user: &Arc<Principal>,
        vhost: &str,
        exchange: &str,
        key: &[u8],
    ) -> Result<(), BrokerError> {
        self.recheck(user, vhost, Permission::Read, Resource::Exchange(exchange))?;
        let allowed = user.recheck(self.may_bind(user, vhost, exchange, key));
        if allowed { Ok(()) } else { Err(topic_refused(user, vhost, exchange, Permission::Read, key)) }
    }

    /// [`recheck`](Self::recheck) for a consumer, with all that was checked when it began.
    pub fn recheck_queue(&self, user: &Arc<Principal>, queue: &QueueTarget) -> Result<(), BrokerError> {
        let vhost = &*queue.vhost;
        self.recheck(user, vhost, Permission::Read, Resource::Queue(&queue.name))?;
        if let Some(exchange) = queue.record().holds_for() {
            self.recheck_subscription(user, vhost, exchange, b"#")?;
        }
        let subscriptions = self.subscriptions_of(&queue.record());
        subscriptions.iter().try_for_each(|(exchange, key)| self.recheck_subscription(user, vhost, exchange, key))
    }

    /// Checks that a user could make the subscriptions that feed a queue. An ordinary queue has none.
    pub(crate) async fn check_subscriptions(&self, user: &Principal, queue: &Queue) -> Result<(), BrokerError> {
        // The queue's MQTT client can add a subscription at any time, which this reader must then be allowed too.
        if is_of_mqtt(&queue.name) {
            user.watch_bindings();
        }
        for (exchange, key) in self.subscriptions_of(queue) {
            self.check(user, &queue.vhost, Permission::Read, Resource::Exchange(&exchange)).await?;
            self.check_binding_key(user, &queue.vhost, &exchange, &key).await?;
        }
        Ok(())
    }

    /// The exchange and the key of each binding from a topic exchange, if the queue belongs to a subscriber.
    fn subscriptions_of(&self, queue: &Queue) -> Vec<(String, Vec<u8>)> {
        if !(is_of_mqtt(&queue.name) || is_stomp_subscription(queue)) {
            return Vec::new();
        }
        let view = self.metadata.projections().peek();
        let Some(vhost) = view.vhost(&queue.vhost) else { return Vec::new() };
        let is_topic = |name: &str| vhost.exchange(name).is_some_and(|it| it.record().kind == ExchangeKind::Topic);
        let bindings = vhost.bindings_of_queue(&queue.name).filter(|(exchange, _)| is_topic(exchange));
        bindings.map(|(exchange, key)| (exchange.to_owned(), key.to_vec())).collect()
    }
}

/// Whether a STOMP client has declared the queue for its subscription.
pub fn is_stomp_subscription(queue: &Queue) -> bool {
    queue.name.starts_with(STOMP_PREFIX) || TableRef::new(&queue.arguments).get(SUBSCRIPTION_ARGUMENT).is_some()
}

fn is_of_mqtt(queue: &str) -> bool {
    MQTT_PREFIXES.iter().any(|prefix| queue.starts_with(prefix))
}
