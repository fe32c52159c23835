//! Checks that a user may read what a subscription collects.
//!
//! An ordinary binding is checked once, and then belongs to its queue. A subscription of MQTT or STOMP is a binding too,
//! but it stands for a user's access to a topic. Whoever reads its queue must therefore be allowed to make it now. A
//! [private](super::subscriber_queues) queue is moreover closed to all but its subscriber and administrators.

use std::sync::Arc;

use warren_auth::Decision;
use warren_error::{BrokerError, Refusal};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{ExchangeKind, Queue};

use super::subscriber_queues::{is_private_queue, is_private_to_mqtt, is_stomp_subscription};
use super::{Access, Permission, Principal, Resource, Standing, resource_refused, topic_refused};

/// The HTTP or LDAP backend has neither granted nor refused a permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the authorisation backend did not answer")]
pub struct NoAnswer;

impl Access {
    /// Checks the read permissions on an exchange and on a binding key, as a new subscription does. The outer error
    /// tells an outage from a refusal, for a caller that discards the messages that are refused.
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

    /// [`review`](Self::review) for a subscription.
    pub fn review_subscription(
        &self,
        user: &Arc<Principal>,
        vhost: &str,
        exchange: &str,
        key: &[u8],
        standing: Standing,
    ) -> Result<(), BrokerError> {
        self.review(user, vhost, Permission::Read, Resource::Exchange(exchange), standing)?;
        let allowed = user.recheck(self.may_bind(user, vhost, exchange, key), standing);
        if allowed { Ok(()) } else { Err(topic_refused(user, vhost, exchange, Permission::Read, key)) }
    }

    /// [`recheck`](Self::recheck) for a consumer, with all that was checked when it began.
    pub fn recheck_queue(&self, user: &Arc<Principal>, queue: &QueueTarget) -> Result<(), BrokerError> {
        self.check_not_private(user, &queue.record())?;
        self.recheck_own_queue(user, queue)
    }

    /// [`recheck_queue`](Self::recheck_queue) for the subscriber that the queue belongs to.
    pub fn recheck_own_queue(&self, user: &Arc<Principal>, queue: &QueueTarget) -> Result<(), BrokerError> {
        let vhost = &*queue.vhost;
        let recheck =
            |exchange: &str, key: &[u8]| self.review_subscription(user, vhost, exchange, key, Standing::InUse);
        self.recheck(user, vhost, Permission::Read, Resource::Queue(&queue.name))?;
        if let Some(exchange) = queue.record().holds_for() {
            recheck(exchange, b"#")?;
        }
        self.subscriptions_of(&queue.record()).iter().try_for_each(|(exchange, key)| recheck(exchange, key))
    }

    /// Fails for a private queue, unless the user is an administrator. The queue's own subscriber skips this check.
    pub(crate) fn check_not_private(&self, user: &Principal, queue: &Queue) -> Result<(), BrokerError> {
        if !is_private_queue(queue) {
            return Ok(());
        }

        // The reader may lose its tag at any time, and the subscriber may add a subscription that the reader lacks.
        user.watch_bindings();
        self.require_administrator(user, &queue.vhost, &queue.name)
    }

    /// Fails if an MQTT session would take a new queue of this name for its own, unless the user is an administrator.
    /// Whoever declares that queue with a dead-letter exchange would get the session's messages.
    pub(crate) fn check_not_for_mqtt(&self, user: &Principal, vhost: &str, name: &str) -> Result<(), BrokerError> {
        if is_private_to_mqtt(name) { self.require_administrator(user, vhost, name) } else { Ok(()) }
    }

    fn require_administrator(&self, user: &Principal, vhost: &str, queue: &str) -> Result<(), BrokerError> {
        if user.has_current_tag(&self.metadata, "administrator") {
            return Ok(());
        }
        Err(Refusal::SubscriberQueue { queue: queue.to_owned(), vhost: vhost.to_owned(), user: user.name.to_string() }
            .into())
    }

    /// Checks that a user could make the subscriptions that feed a queue. An ordinary queue has none.
    pub(crate) async fn check_subscriptions(&self, user: &Principal, queue: &Queue) -> Result<(), BrokerError> {
        for (exchange, key) in self.subscriptions_of(queue) {
            self.check(user, &queue.vhost, Permission::Read, Resource::Exchange(&exchange)).await?;
            self.check_binding_key(user, &queue.vhost, &exchange, &key).await?;
        }
        Ok(())
    }

    /// The exchange and the key of each binding from a topic exchange, if the queue belongs to a subscriber.
    fn subscriptions_of(&self, queue: &Queue) -> Vec<(String, Vec<u8>)> {
        if !(is_private_to_mqtt(&queue.name) || is_stomp_subscription(queue)) {
            return Vec::new();
        }
        let view = self.metadata.projections().peek();
        let Some(vhost) = view.vhost(&queue.vhost) else { return Vec::new() };
        let is_topic = |name: &str| vhost.exchange(name).is_some_and(|it| it.record().kind == ExchangeKind::Topic);
        let bindings = vhost.bindings_of_queue(&queue.name).filter(|(exchange, _)| is_topic(exchange));
        bindings.map(|(exchange, key)| (exchange.to_owned(), key.to_vec())).collect()
    }
}
