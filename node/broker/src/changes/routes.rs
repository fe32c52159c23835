//! Follows a queue's dead-letter exchange through the bindings, without knowing its messages.

use std::sync::Arc;

use warren_metastore::projections::{Destination, Hop, QueueTarget, View};
use warren_metastore::records::{Binding, ExchangeKind, Queue};
use warren_policy::{DeadLetterRoute, EffectiveSettings};
use warren_proto::ids::{GroupId, NodeId};

/// Two routing keys that differ in their words and in their number of words. Bindings that route both keys, such as `#`
/// or those of a fanout exchange, are assumed to route every key.
const PROBES: [&[u8]; 2] = [b"\0", b"\x01.\x02.\x03"];

/// The queues that a queue's dead letters reach.
pub(super) enum Reach {
    Nowhere,
    /// The targets depend on each message's routing keys or headers.
    Uncertain,
    Queues(Vec<Arc<QueueTarget>>),
}

impl Reach {
    pub fn of(view: &View, me: NodeId, source: &Queue, settings: &EffectiveSettings) -> Self {
        let Some(name) = settings.dead_letter_exchange() else { return Reach::Nowhere };
        let Some(vhost) = view.vhost(&source.vhost) else { return Reach::Nowhere };

        let mut passes_other_exchanges = false;
        let mut trace = |key: &[u8]| {
            let mut queues = Vec::new();
            vhost.trace_route(me, name, false, &[key], None, &mut |_, hop| match hop {
                Hop::Binding(Destination::Queue(queue)) | Hop::Held(queue) => queues.push(queue),
                _ => passes_other_exchanges = true,
            });
            // The source is no target: a message that overflows or expires back into its own queue is dropped as a
            // cycle.
            queues.retain(|queue| queue.group != source.group);
            queues
        };
        let key = settings.dead_letter_routing_key();
        let queues = match key {
            Some(key) => trace(key.as_bytes()),
            None if trace(PROBES[0]).is_empty() => Vec::new(),
            None => trace(PROBES[1]),
        };
        if !queues.is_empty() {
            return Reach::Queues(queues);
        }

        let is_dead_end = match vhost.exchange(name) {
            _ if name.is_empty() => key.is_some(),
            None => true,
            Some(_) if passes_other_exchanges => false,
            Some(exchange) => match *exchange.record().routing_kind() {
                ExchangeKind::Fanout => true,
                ExchangeKind::Direct | ExchangeKind::Topic if key.is_some() => true,
                _ => Binding::first_from(view.tree(), &source.vhost, name, 1).is_empty(),
            },
        };
        if is_dead_end { Reach::Nowhere } else { Reach::Uncertain }
    }

    pub fn queues(&self) -> &[Arc<QueueTarget>] {
        match self {
            Reach::Queues(queues) => queues,
            Reach::Nowhere | Reach::Uncertain => &[],
        }
    }

    /// The route, given each target's `room`. A dead letter survives if one target takes it.
    pub fn route(&self, room: impl Fn(GroupId) -> u64) -> DeadLetterRoute {
        match self {
            Reach::Nowhere => DeadLetterRoute::Nowhere,
            Reach::Uncertain => DeadLetterRoute::Uncertain,
            Reach::Queues(queues) => {
                DeadLetterRoute::Open { room: queues.iter().map(|queue| room(queue.group)).max().unwrap_or(0) }
            }
        }
    }
}
