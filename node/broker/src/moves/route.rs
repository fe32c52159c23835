//! Whether a queue has a way out for its dead letters, before a tool gives it messages that rely on one.

use std::collections::BTreeSet;

use warren_metastore::projections::QueueTarget;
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

/// Fails unless the dead-letter exchange has a binding with one of `binding_keys`, or any binding if none is given. It
/// also needs a binding with each of `required_keys`.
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

    if broker.metadata().exchange(&queue.vhost, &to.exchange).is_none() {
        return Err(MissingRoute::Exchange(to.exchange));
    }
    let limit = if binding_keys.is_empty() && required_keys.is_empty() { 1 } else { usize::MAX };
    let bindings = Binding::first_from(&broker.metadata().tree(), &queue.vhost, &to.exchange, limit);
    let bound: BTreeSet<&[u8]> = bindings.iter().map(|binding| &*binding.key).collect();
    if let Some(key) = required_keys.iter().find(|key| !bound.contains(key.as_bytes())) {
        return Err(MissingRoute::Key { exchange: to.exchange, key: (*key).to_owned() });
    }

    let is_wanted = |key: &[u8]| binding_keys.is_empty() || binding_keys.iter().any(|wanted| wanted.as_bytes() == key);
    if bindings.iter().any(|binding| is_wanted(&binding.key)) {
        Ok(())
    } else {
        Err(MissingRoute::Binding(to.exchange))
    }
}
