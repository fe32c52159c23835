//! What relies on a queue or an exchange, and would be affected by its deletion.

use std::collections::{HashMap, HashSet};

use serde_json::json;
use warren_broker::policy::EffectiveSettings;
use warren_metastore::projections::{VhostView, topic_matches};
use warren_metastore::records::{Binding, DestinationKind, ExchangeKind};
use warren_metastore::tree::Tree;

use super::{exchanges, queues};
use crate::Role::{Management, Monitoring, Policymaker};
use crate::{Call, Result, Route};

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /queues/{vhost}/{queue}/dependents", Management, "List what relies on a queue", of_queue)
            .paged(),
        Route::new(
            "GET /exchanges/{vhost}/{exchange}/dependents",
            Management,
            "List what relies on an exchange",
            of_exchange,
        )
        .paged(),
    ]
}

async fn of_queue(call: Call) -> Result {
    queues::existing(&call).await?;
    list(&call, DestinationKind::Queue, call.param("queue")).await
}

async fn of_exchange(call: Call) -> Result {
    exchanges::require(&call, call.param("exchange")).await?;
    list(&call, DestinationKind::Exchange, call.param("exchange")).await
}

async fn list(call: &Call, kind: DestinationKind, name: &str) -> Result {
    let vhost = call.param("vhost");
    let (shovels, routes) = warren_env::blocking::in_place(|| {
        let view = call.broker.metadata().projections().load();
        let routes = view.vhost(vhost).map(|vhost| Target::new(view.tree(), vhost, kind, name).dependents());
        (warren_shovel::shovels_using(&call.broker, vhost, kind, name), routes.unwrap_or_default())
    });

    let mut items = Vec::new();
    for shovel in shovels {
        // A user who cannot list the shovel learns only that there is one.
        let is_visible = match &shovel.vhost {
            _ if call.has(Monitoring) => true,
            Some(own) => call.has(Policymaker) && call.sees_vhost(own).await,
            None => false,
        };
        items.push(json!({
            "kind": "shovel",
            "vhost": shovel.vhost.filter(|_| is_visible),
            "name": is_visible.then_some(shovel.name),
            "uses_as": if shovel.is_source { "source" } else { "destination" },
        }));
    }
    for (kind, name, uses_as) in routes {
        items.push(json!({"kind": kind, "vhost": vhost, "name": name, "uses_as": uses_as}));
    }
    call.list(items)
}

/// The queue or exchange whose dependents are looked for.
struct Target<'a> {
    tree: &'a Tree,
    vhost: &'a VhostView,
    kind: DestinationKind,
    name: &'a str,
    /// For each alternate exchange, the exchanges that name it.
    primaries: HashMap<&'a str, Vec<String>>,
}

impl<'a> Target<'a> {
    fn new(tree: &'a Tree, vhost: &'a VhostView, kind: DestinationKind, name: &'a str) -> Self {
        let mut primaries: HashMap<&str, Vec<String>> = HashMap::new();
        for exchange in vhost.exchanges() {
            if let Some(alternate) = exchange.alternate_exchange() {
                primaries.entry(&**alternate).or_default().push(exchange.record().name.to_string());
            }
        }
        Target { tree, vhost, kind, name, primaries }
    }

    /// The kind, name and use of each queue that dead-letters to the target, and of each exchange whose alternate it is.
    fn dependents(&self) -> Vec<(&'static str, String, &'static str)> {
        let mut found = Vec::new();
        let mut sources_by_key: HashMap<Option<String>, HashSet<String>> = HashMap::new();
        for queue in self.vhost.queues() {
            let policies = self.vhost.policies().of_queue(&queue.name, queue.kind);
            let settings = EffectiveSettings::new(&queue.record(), &policies);
            let Some(exchange) = settings.dead_letter_exchange() else { continue };
            let key = settings.dead_letter_routing_key();
            let sources = sources_by_key.entry(key.map(str::to_owned)).or_insert_with(|| self.sources(key));
            let is_target = self.kind == DestinationKind::Queue && *queue.name == *self.name;
            if sources.contains(exchange) && !is_target {
                found.push(("queue", queue.name.to_string(), "dead_letter_route"));
            }
        }

        let primaries = self.primaries.get(self.name).filter(|_| self.kind == DestinationKind::Exchange);
        found.extend(primaries.into_iter().flatten().map(|name| ("exchange", name.clone(), "alternate_exchange")));
        found.sort_unstable();
        found
    }

    /// The exchanges from which a message with this routing key can reach the target. `None` stands for any key.
    fn sources(&self, key: Option<&str>) -> HashSet<String> {
        let mut found = HashSet::new();
        let mut pending = match self.kind {
            DestinationKind::Exchange => vec![self.name.to_owned()],
            DestinationKind::Queue => self.bound_to(DestinationKind::Queue, self.name, key),
        };
        if self.kind == DestinationKind::Queue && key == Some(self.name) {
            // The default exchange routes by queue name.
            found.insert(String::new());
        }

        while let Some(exchange) = pending.pop() {
            // Bindings and alternate exchanges can form cycles.
            if found.insert(exchange.clone()) {
                pending.extend(self.bound_to(DestinationKind::Exchange, &exchange, key));
                pending.extend(self.primaries.get(exchange.as_str()).into_iter().flatten().cloned());
            }
        }
        found
    }

    /// The sources of the bindings to a destination that `key` can match.
    fn bound_to(&self, kind: DestinationKind, name: &str, key: Option<&str>) -> Vec<String> {
        let can_match = |binding: &Binding| {
            let Some((source, key)) = self.vhost.exchange(&binding.source).zip(key) else { return true };
            match *source.record().routing_kind() {
                ExchangeKind::Direct => *binding.key == *key.as_bytes(),
                ExchangeKind::Topic => topic_matches(&binding.key, key.as_bytes()),
                _ => true,
            }
        };
        let bindings = self.vhost.bindings_to(self.tree, kind, name).unwrap_or_default();
        bindings.into_iter().filter(can_match).map(|binding| binding.source.to_string()).collect()
    }
}
