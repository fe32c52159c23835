//! Where the letters of a queue can go, by the standby's metadata.

use std::collections::BTreeSet;

use warren_broker::Broker;
use warren_broker::moves::queue_config;
use warren_metastore::records::{Binding, DestinationKind, ExchangeKind};
use warren_proto::ids::GroupId;

/// The replicated queues that a queue can dead-letter to. `None` unless its exchange leads straight to known queues.
pub fn possible_targets(broker: &Broker, group: GroupId) -> Option<BTreeSet<GroupId>> {
    let view = broker.metadata().projections().load();
    let source = view.queue_of_group(group)?;
    let Some(address) = queue_config(broker, source).dead_letter else { return Some(BTreeSet::new()) };
    let vhost = view.vhost(&source.vhost)?;

    let mut targets = Vec::new();
    if address.exchange.is_empty() {
        targets.push(vhost.queue(address.routing_key.as_deref()?)?);
    } else {
        let exchange = vhost.exchange(&address.exchange)?;
        if exchange.alternate_exchange().is_some() || exchange.holding_queue().is_some() {
            return None;
        }

        let key = address.routing_key.as_deref().filter(|_| exchange.record().kind == ExchangeKind::Direct);
        let bindings = Binding::list_from(view.tree(), &source.vhost, &address.exchange).ok()?;
        for binding in bindings.iter().filter(|binding| key.is_none_or(|key| *key.as_bytes() == *binding.key)) {
            if binding.destination_kind != DestinationKind::Queue {
                return None;
            }
            targets.push(vhost.queue(&binding.destination)?);
        }
    }
    Some(targets.into_iter().filter(|queue| queue.is_replicated()).map(|queue| queue.group).collect())
}
