//! Checks that a queue's dead letters have a route, before a tool gives the queue messages that rely on it.

use std::collections::BTreeSet;

use warren_metastore::projections::{QueueTarget, Routed};
use warren_metastore::reachability::{Hop, find_route};
use warren_metastore::records::Binding;

use super::queue_config;
use crate::Broker;

/// Where a queue's dead letters would be dropped.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant's text says what it is")]
pub enum MissingRoute {
    #[error("the queue has no dead-letter exchange")]
    NotSet,
    #[error("there is no exchange '{0}'")]
    Exchange(String),
    #[error("there is no queue '{0}'")]
    Queue(String),
    #[error("exchange '{0}' has no binding for them")]
    Binding(String),
    #[error("exchange '{exchange}' has no binding with the key '{key}'")]
    Key { exchange: String, key: String },
}

/// Fails unless the dead-letter exchange or an alternate of it has a binding for the dead letters, with one of
/// `binding_keys` if any are given. The exchange itself also needs a binding with each of `required_keys`.
pub fn check_dead_letter_route(
    broker: &Broker,
    queue: &QueueTarget,
    binding_keys: &[&str],
    required_keys: &[&str],
) -> Result<(), MissingRoute> {
    let to = queue_config(broker, queue).dead_letter.ok_or(MissingRoute::NotSet)?;
    if to.exchange.is_empty() {
        let missing = to.routing_key.filter(|name| broker.metadata().queue_target(&queue.vhost, name).is_none());
        return missing.map_or(Ok(()), |name| Err(MissingRoute::Queue(name)));
    }

    let view = broker.metadata().projections().load();
    let Some((vhost, exchange)) = view.vhost(&queue.vhost).zip(view.exchange(&queue.vhost, &to.exchange)) else {
        return Err(MissingRoute::Exchange(to.exchange));
    };

    // Try routing the dead-letter key first, which is cheaper than reading all bindings. Thousands of queues can share
    // an exchange, each with a key of its own.
    let has_wanted_keys = !binding_keys.is_empty() || !required_keys.is_empty();
    if let Some(key) = to.routing_key.as_ref().filter(|_| !has_wanted_keys)
        && matches!(exchange.record().kind.name(), "direct" | "topic")
    {
        let mut routed = Routed::new();
        vhost.route_into(&to.exchange, &[key.as_bytes()], None, &mut routed);
        if !routed.is_empty() {
            return Ok(());
        }
    }

    let needs_keys = to.routing_key.is_some() || has_wanted_keys;
    let limit = if needs_keys { usize::MAX } else { 1 };

    let route = find_route(&to.exchange, to.routing_key.as_deref(), |name| {
        let Some(exchange) = view.exchange(&queue.vhost, name) else { return Ok(None) };
        let bindings = Binding::first_from(view.tree(), &queue.vhost, name, limit);
        let mut keys: BTreeSet<String> =
            bindings.iter().map(|binding| String::from_utf8_lossy(&binding.key).into_owned()).collect();
        if name == to.exchange
            && let Some(key) = required_keys.iter().find(|key| !keys.contains(**key))
        {
            return Err(MissingRoute::Key { exchange: name.to_owned(), key: (*key).to_owned() });
        }

        keys.retain(|key| binding_keys.is_empty() || binding_keys.contains(&key.as_str()));
        Ok(Some(Hop {
            kind: exchange.record().kind.name().to_owned(),
            keys: keys.into_iter().collect(),
            alternate: exchange.alternate_exchange().map(ToString::to_string),
        }))
    })?;
    route.map(drop).ok_or(MissingRoute::Binding(to.exchange))
}
