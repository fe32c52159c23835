//! Whether a queue has a way out for its dead letters, before a tool gives it messages that rely on one.

use std::collections::BTreeSet;

use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Binding, ExchangeKind};
use warren_proto::mqtt::topic;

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
    let Some(first) = view.exchange(&queue.vhost, &to.exchange) else {
        return Err(MissingRoute::Exchange(to.exchange));
    };
    let needs_keys = to.routing_key.is_some() || !binding_keys.is_empty() || !required_keys.is_empty();
    let limit = if needs_keys { usize::MAX } else { 1 };
    let bindings_from = |exchange: &str| Binding::first_from(view.tree(), &queue.vhost, exchange, limit);

    let bindings = bindings_from(&to.exchange);
    let bound: BTreeSet<&[u8]> = bindings.iter().map(|binding| &*binding.key).collect();
    if let Some(key) = required_keys.iter().find(|key| !bound.contains(key.as_bytes())) {
        return Err(MissingRoute::Key { exchange: to.exchange, key: (*key).to_owned() });
    }

    let is_wanted = |key: &[u8]| binding_keys.is_empty() || binding_keys.iter().any(|wanted| wanted.as_bytes() == key);
    let mut seen = BTreeSet::new();
    let mut next = Some(first);
    // Alternate exchanges can form a cycle.
    while let Some(exchange) = next.filter(|exchange| seen.insert(exchange.record().name.clone())) {
        let record = exchange.record();
        let takes = |key: &[u8]| is_wanted(key) && may_match(&record.kind, key, to.routing_key.as_deref());
        if bindings_from(&record.name).iter().any(|binding| takes(&binding.key)) {
            return Ok(());
        }
        next = exchange.alternate_exchange().and_then(|name| view.exchange(&queue.vhost, name));
    }
    Err(MissingRoute::Binding(to.exchange))
}

/// False only if the keys rule the binding out. Without a `routing_key`, each dead letter keeps its own.
fn may_match(kind: &ExchangeKind, binding_key: &[u8], routing_key: Option<&str>) -> bool {
    match (kind, routing_key) {
        (ExchangeKind::Direct, Some(key)) => binding_key == key.as_bytes(),
        (ExchangeKind::Topic, Some(key)) => topic::routes(&String::from_utf8_lossy(binding_key), key.as_bytes()),
        _ => true,
    }
}
