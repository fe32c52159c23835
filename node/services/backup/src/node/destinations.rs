//! Finds the queues to which other queues can pass messages. It ignores binding keys, so it may include queues that no
//! message can reach.

use std::collections::{HashMap, HashSet};

use warren_metastore::projections::View;
use warren_metastore::records::{Binding, DestinationKind};

/// The reachable queues and exchanges, by virtual host.
#[derive(Default)]
pub struct Destinations(HashMap<String, Reached>);

#[derive(Default)]
struct Reached {
    exchanges: HashSet<String>,
    queues: HashSet<String>,
    /// Every queue counts as reachable, because dead letters go to the default exchange with their own routing keys, or
    /// because bindings could not be read.
    has_all_queues: bool,
}

impl Destinations {
    /// Adds all queues and exchanges that can be reached from a dead-letter exchange.
    pub fn add(&mut self, view: &View, vhost: &str, exchange: &str, routing_key: Option<&str>) {
        let reached = self.0.entry(vhost.to_owned()).or_default();
        if let ("", Some(queue)) = (exchange, routing_key) {
            reached.queues.insert(queue.to_owned());
            return;
        }

        let mut pending = vec![exchange.to_owned()];
        while let Some(name) = pending.pop() {
            // Visit each exchange once: routes may have cycles, and many queues share an exchange.
            if !reached.exchanges.insert(name.clone()) {
                continue;
            }
            let bindings = Binding::list_from(view.tree(), vhost, &name);
            reached.has_all_queues |= name.is_empty() || bindings.is_err();

            for binding in bindings.unwrap_or_default() {
                if binding.destination_kind == DestinationKind::Queue {
                    reached.queues.insert(binding.destination.to_string());
                } else {
                    pending.push(binding.destination.to_string());
                }
            }
            if let Some(exchange) = view.exchange(vhost, &name) {
                pending.extend(exchange.alternate_exchange().map(ToString::to_string));
            }
        }
    }

    pub fn has(&self, vhost: &str, queue: &str) -> bool {
        self.0.get(vhost).is_some_and(|reached| reached.has_all_queues || reached.queues.contains(queue))
    }
}
