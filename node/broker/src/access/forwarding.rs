//! Checks the author of a rule by which the broker forwards messages: a dead-letter exchange, an alternate exchange, a
//! binding between exchanges, a shovel or a federation link.
//!
//! The broker follows such a rule with its own rights, whoever has published the message. So the author must be allowed
//! to read all that the rule takes, and to publish all that it sends. That is checked once, when the rule is written.
//!
//! Only the internal database shows its expressions. A token or a server is instead asked about the key [`ANY_KEY`] in
//! place of all keys, and about a prefix with [`ANY_SUFFIX`] in place of all names that begin with the prefix.

use std::sync::Arc;

use serde_json::Value;
use warren_auth::{Authority, Decision, permission_name};
use warren_env::blocking::in_place;
use warren_error::{BrokerError, Refusal};
use warren_metastore::projections::TopicPermissionView;
use warren_metastore::records::{ApplyTo, Exchange, ExchangeKind, MqttSession, MqttShare, Policy, Queue, Stored};
use warren_proto::table::{FieldTable, FieldValue};

use super::names::{Bound, Names};
use super::subscriber_queues::STOMP_PREFIX;
use super::{Access, Permission, Principal, Resource, is_stomp_subscription, topic_refused};
use crate::extension::UPSTREAM;

const ANY_KEY: &str = "#";
const ANY_SUFFIX: &str = "*";

/// Begins the names of the exchanges for events, log lines and traces, whose readers trust that the broker wrote them.
const BROKER_EXCHANGES: &str = "amq.rabbitmq.";
const TRACE_EXCHANGE: &str = "amq.rabbitmq.trace";
/// What the names of the queues of MQTT and STOMP subscribers begin with.
const SUBSCRIBER_QUEUES: [&str; 3] = [MqttSession::QUEUE_PREFIX, MqttShare::QUEUE_PREFIX, STOMP_PREFIX];

/// Whether a queue of this name may be a subscriber's.
pub fn is_subscriber_name(queue: &str) -> bool {
    SUBSCRIBER_QUEUES.iter().any(|prefix| queue.starts_with(prefix))
}

impl Names {
    /// Whether a subscriber's queue may have one of these names.
    pub fn may_be_of_subscribers(&self) -> bool {
        SUBSCRIBER_QUEUES.iter().any(|prefix| self.may_begin_with(prefix))
    }
}

impl Access {
    /// Checks that the user may have messages forwarded to an exchange. `key` is `None` if they keep their own routing
    /// keys, which can be any: a publisher adds keys with `CC`.
    #[warren_env::boxed]
    pub async fn check_target(
        &self,
        user: &Principal,
        vhost: &str,
        exchange: &str,
        key: Option<&str>,
    ) -> Result<(), BrokerError> {
        self.check(user, vhost, Permission::Write, Resource::Exchange(exchange)).await?;
        if exchange.starts_with(BROKER_EXCHANGES) && user.is_revocable() {
            return Err(Refusal::InternalExchange { exchange: exchange.to_owned(), vhost: vhost.to_owned() }.into());
        }
        let Some(exchange) = self.exchange_to_check(user, vhost, exchange) else { return Ok(()) };
        self.check_topics(user, &exchange, Permission::Write, key).await
    }

    /// Checks that the user may have the messages with a binding key taken from an exchange.
    #[warren_env::boxed]
    pub async fn check_source(
        &self,
        user: &Principal,
        vhost: &str,
        exchange: &str,
        key: &str,
    ) -> Result<(), BrokerError> {
        self.check(user, vhost, Permission::Read, Resource::Exchange(exchange)).await?;
        let Some(exchange) = self.exchange_to_check(user, vhost, exchange) else { return Ok(()) };
        self.check_topics(user, &exchange, Permission::Read, Some(key)).await
    }

    /// Checks that the user may send dead letters where a queue's arguments say.
    #[warren_env::boxed]
    pub async fn check_dead_letter_target(
        &self,
        user: &Principal,
        vhost: &str,
        arguments: &FieldTable,
    ) -> Result<(), BrokerError> {
        let (Some(exchange), key) = dead_letter_route(arguments) else { return Ok(()) };
        self.check_target(user, vhost, exchange, key).await
    }

    /// Checks that the user may give a new exchange an alternate, which gets its unroutable messages of all topics.
    pub(crate) async fn check_alternate(
        &self,
        user: &Principal,
        exchange: &Exchange,
        alternate: &str,
    ) -> Result<(), BrokerError> {
        self.check(user, &exchange.vhost, Permission::Read, Resource::Exchange(&exchange.name)).await?;
        self.check_topics(user, exchange, Permission::Read, None).await?;
        self.check_target(user, &exchange.vhost, alternate, None).await
    }

    /// Keeps a user who may read only some topics from reading the others as traces. A topic permission on the trace
    /// exchange says which traces the user may read all the same.
    pub(crate) fn check_traces(&self, user: &Principal, vhost: &str, exchange: &str) -> Result<(), BrokerError> {
        if exchange != TRACE_EXCHANGE {
            return Ok(());
        }
        let limits = self.topic_permissions(user, vhost);
        if limits.iter().any(|limit| *limit.record().exchange == *TRACE_EXCHANGE)
            || limits.iter().all(|limit| limit.allows(Permission::Read, ANY_KEY.as_bytes()))
        {
            return Ok(());
        }
        Err(Refusal::Traces { vhost: vhost.to_owned(), user: user.name.to_string() }.into())
    }

    /// Checks the dead-letter route, the alternate exchange and the federation that a policy asks for.
    #[warren_env::boxed]
    pub(crate) async fn check_policy(&self, user: &Principal, policy: &Policy) -> Result<(), BrokerError> {
        let vhost = &*policy.vhost;
        let names = Names::matching(&policy.pattern);
        let text = |key| policy.definition.get(key).and_then(Value::as_str);

        let exchange = text("dead-letter-exchange");
        let key = text("dead-letter-routing-key");
        if exchange.or(key).is_some() && is_for_queues(policy) {
            self.check_queues(user, vhost, Permission::Read, &names).await?;
            if let Some(exchange) = exchange {
                self.check_target(user, vhost, exchange, key).await?;
            }
            // A queue's own exchange outranks the policy's, and gets the policy's key unless the queue has a key too.
            for queue in key.map(|_| self.queues_among(vhost, &names)).unwrap_or_default() {
                let arguments = FieldTable::decode_bare(&queue.arguments).unwrap_or_default();
                if let (Some(own), None) = dead_letter_route(&arguments)
                    && queue.holds_for().is_none()
                {
                    self.check_target(user, vhost, own, key).await?;
                }
            }
        }

        if let Some(alternate) = text("alternate-exchange").filter(|_| is_for_exchanges(policy)) {
            self.check_exchanges(user, vhost, Permission::Read, &names).await?;
            self.check_target(user, vhost, alternate, None).await?;
        }
        if asks_for_federation(policy) {
            self.check_federated(user, policy).await?;
        }
        Ok(())
    }

    /// Checks that the user may publish to all queues and exchanges that a policy federates.
    #[warren_env::boxed]
    pub async fn check_federated(&self, user: &Principal, policy: &Policy) -> Result<(), BrokerError> {
        if is_for_queues(policy) {
            self.check(user, &policy.vhost, Permission::Write, Resource::Exchange("")).await?;
        }
        if is_for_exchanges(policy) {
            self.check_exchanges(user, &policy.vhost, Permission::Write, &Names::matching(&policy.pattern)).await?;
        }
        Ok(())
    }

    /// Checks a permission on all queues with these names, present and future.
    #[warren_env::boxed]
    pub async fn check_queues(
        &self,
        user: &Principal,
        vhost: &str,
        permission: Permission,
        names: &Names,
    ) -> Result<(), BrokerError> {
        self.check_bound(user, vhost, permission, names, |name| Resource::Queue(name)).await?;
        let queues = self.queues_among(vhost, names);
        for queue in &queues {
            self.check(user, vhost, permission, Resource::Queue(&queue.name)).await?;
        }

        // A subscriber's queue can hold any topic, and the permission on its name does not cover those topics.
        let has_subscribers = names.may_be_of_subscribers() || queues.iter().any(|queue| is_stomp_subscription(queue));
        if permission == Permission::Read && has_subscribers {
            for exchange in self.exchanges_among(vhost, &Names::all()) {
                if exchange.kind == ExchangeKind::Topic && !exchange.internal {
                    self.check(user, vhost, permission, Resource::Exchange(&exchange.name)).await?;
                    self.check_topics(user, &exchange, permission, None).await?;
                }
            }
        }
        Ok(())
    }

    /// Checks a permission on all exchanges with these names, present and future, and on all their topics.
    #[warren_env::boxed]
    pub async fn check_exchanges(
        &self,
        user: &Principal,
        vhost: &str,
        permission: Permission,
        names: &Names,
    ) -> Result<(), BrokerError> {
        self.check_bound(user, vhost, permission, names, |name| Resource::Exchange(name)).await?;
        for exchange in self.exchanges_among(vhost, names) {
            self.check(user, vhost, permission, Resource::Exchange(&exchange.name)).await?;
            self.check_topics(user, &exchange, permission, None).await?;
        }

        // A topic permission can be older than its exchange.
        for limit in self.topic_permissions(user, vhost) {
            let name = &*limit.record().exchange;
            if names.contains(name) && self.metadata.exchange(vhost, name).is_none() {
                self.check_topics(user, &Exchange::named(vhost, name, ExchangeKind::Topic), permission, None).await?;
            }
        }
        Ok(())
    }

    /// Checks a permission on every name that a pattern could match.
    async fn check_bound(
        &self,
        user: &Principal,
        vhost: &str,
        permission: Permission,
        names: &Names,
        resource: fn(&str) -> Resource<'_>,
    ) -> Result<(), BrokerError> {
        let prefix = match &names.bound {
            Bound::Name(name) => return self.check(user, vhost, permission, resource(name)).await,
            Bound::Prefix(prefix) => prefix,
        };

        let any_name = format!("{prefix}{ANY_SUFFIX}");
        let decision = if matches!(user.authority, Authority::Internal) {
            let view = self.metadata.projections().peek();
            let granted = view.permission(vhost, &user.name);
            Decision::Known(granted.is_some_and(|granted| granted.allows_all_from(permission, prefix)))
        } else {
            user.may_use(&self.metadata, vhost, permission, resource(&any_name))
        };
        if user.resolve(decision).await {
            return Ok(());
        }
        Err(Refusal::AllNames {
            permission: permission_name(permission),
            kind: resource(&any_name).kind(),
            pattern: names.expression.clone(),
            vhost: vhost.to_owned(),
            user: user.name.to_string(),
        }
        .into())
    }

    /// Checks the topic permission on one key, or on all keys if `key` is `None`. Other exchange types allow all keys.
    async fn check_topics(
        &self,
        user: &Principal,
        exchange: &Exchange,
        permission: Permission,
        key: Option<&str>,
    ) -> Result<(), BrokerError> {
        if exchange.kind != ExchangeKind::Topic || permission == Permission::Configure {
            return Ok(());
        }
        if permission == Permission::Read {
            self.check_traces(user, &exchange.vhost, &exchange.name)?;
        }
        if user.resolve(self.may_use_topics(user, exchange, permission, key)).await {
            return Ok(());
        }

        let Exchange { vhost, name, .. } = exchange;
        Err(match (permission, key) {
            (Permission::Write, None) => {
                Refusal::AllTopics { exchange: name.to_string(), vhost: vhost.to_string(), user: user.name.to_string() }
                    .into()
            }
            _ => topic_refused(user, vhost, name, permission, key.unwrap_or(ANY_KEY).as_bytes()),
        })
    }

    fn may_use_topics(
        &self,
        user: &Principal,
        exchange: &Exchange,
        permission: Permission,
        key: Option<&str>,
    ) -> Decision {
        let view = self.metadata.projections().peek();
        let Some(vhost) = view.vhost(&exchange.vhost) else { return Decision::Known(false) };
        // As a binding key, `#` does stand for all topics. As a routing key it is only one of them.
        if permission == Permission::Write && key.is_none() && matches!(user.authority, Authority::Internal) {
            let limit = vhost.topic_permission(&user.name, &exchange.name);
            return Decision::Known(limit.is_none_or(|limit| limit.allows_all_routing_keys()));
        }
        user.may_use_topic(vhost, exchange, permission, key.unwrap_or(ANY_KEY).as_bytes())
    }

    /// The exchange that a rule names. If there is none yet, an internal user's topic permission shows that a topic
    /// exchange is expected. Other authorities are not asked, since they would refuse keys for any type of exchange.
    fn exchange_to_check(&self, user: &Principal, vhost: &str, name: &str) -> Option<Exchange> {
        match self.metadata.exchange(vhost, name) {
            Some(exchange) => Some(exchange.record.clone()),
            None => {
                matches!(user.authority, Authority::Internal).then(|| Exchange::named(vhost, name, ExchangeKind::Topic))
            }
        }
    }

    /// The user's topic permissions in the internal database. Empty if a token or a server decides the user's rights.
    fn topic_permissions(&self, user: &Principal, vhost: &str) -> Vec<Arc<TopicPermissionView>> {
        let view = self.metadata.projections().peek();
        let vhost = view.vhost(vhost).filter(|_| matches!(user.authority, Authority::Internal));
        vhost.into_iter().flat_map(|vhost| vhost.topic_permissions_of(&user.name)).cloned().collect()
    }

    fn queues_among(&self, vhost: &str, names: &Names) -> Vec<Arc<Stored<Queue>>> {
        let view = self.metadata.projections().load();
        let Some(vhost) = view.vhost(vhost) else { return Vec::new() };
        in_place(|| vhost.queues().filter(|queue| names.contains(&queue.name)).map(|queue| queue.record()).collect())
    }

    fn exchanges_among(&self, vhost: &str, names: &Names) -> Vec<Arc<Stored<Exchange>>> {
        let view = self.metadata.projections().load();
        let Some(vhost) = view.vhost(vhost) else { return Vec::new() };
        in_place(|| {
            let exchanges = vhost.exchanges().map(|exchange| exchange.record());
            exchanges.filter(|exchange| !exchange.name.is_empty() && names.contains(&exchange.name)).cloned().collect()
        })
    }
}

/// The exchange and the routing key that a queue's arguments give to its dead letters.
fn dead_letter_route(arguments: &FieldTable) -> (Option<&str>, Option<&str>) {
    let text = |name| arguments.get(name).and_then(FieldValue::as_str);
    (text("x-dead-letter-exchange"), text("x-dead-letter-routing-key"))
}

/// Whether a policy selects upstreams: by name, by set or by pattern.
pub(crate) fn asks_for_federation(policy: &Policy) -> bool {
    policy.definition.keys().any(|key| key.starts_with(UPSTREAM))
}

/// Whether a policy applies to the types of queues that have dead letters and federation links.
fn is_for_queues(policy: &Policy) -> bool {
    matches!(policy.apply_to, ApplyTo::All | ApplyTo::Queues | ApplyTo::ClassicQueues | ApplyTo::QuorumQueues)
}

fn is_for_exchanges(policy: &Policy) -> bool {
    matches!(policy.apply_to, ApplyTo::All | ApplyTo::Exchanges)
}
