//! The dead-letter routes that a cluster had. They are read from the definitions, which every release's backup has.

use std::collections::HashMap;

use serde_json::Value;
use warren_metastore::projections::{Applied, Policies};
use warren_metastore::reachability::{Hop, find_route};
use warren_metastore::records::{ApplyTo, Policy, QueueKind};

use crate::definitions::Definitions;
use crate::format::manifest::QueueEntry;

/// An index of the definitions, by virtual host.
pub struct Routes<'a>(HashMap<&'a str, Topology<'a>>);

#[derive(Default)]
struct Topology<'a> {
    policies: Policies,
    queues: HashMap<&'a str, &'a Value>,
    exchanges: HashMap<&'a str, &'a Value>,
    /// By their source exchange.
    binding_keys: HashMap<&'a str, Vec<String>>,
}

struct DeadLetter {
    exchange: String,
    routing_key: Option<String>,
}

impl<'a> Routes<'a> {
    pub fn new(definitions: &'a Definitions) -> Self {
        let mut routes = Routes(HashMap::new());
        for queue in definitions.list("queues") {
            routes.vhost_of(queue).queues.insert(text(queue, "name"), queue);
        }
        for exchange in definitions.list("exchanges") {
            routes.vhost_of(exchange).exchanges.insert(text(exchange, "name"), exchange);
        }
        for binding in definitions.list("bindings") {
            let keys = routes.vhost_of(binding).binding_keys.entry(text(binding, "source")).or_default();
            keys.push(text(binding, "routing_key").to_owned());
        }

        // Operator policies set no routes.
        for policy in definitions.list("policies") {
            let vhost = routes.vhost_of(policy);
            vhost.policies = vhost.policies.with_draft(Policy {
                name: text(policy, "name").into(),
                pattern: text(policy, "pattern").to_owned(),
                apply_to: ApplyTo::from_name(text(policy, "apply-to")),
                priority: policy["priority"].as_i64().unwrap_or(0),
                definition: policy["definition"].as_object().cloned().unwrap_or_default(),
                ..Policy::default()
            });
        }
        routes
    }

    /// Whether the queue named a dead-letter exchange.
    pub fn had_exchange(&self, queue: &QueueEntry) -> bool {
        self.0.get(queue.vhost.as_str()).is_some_and(|vhost| vhost.dead_letter(queue).is_some())
    }

    /// Whether the queue's dead-letter exchange had a route to any queue.
    pub fn had_route(&self, queue: &QueueEntry) -> bool {
        let Some(vhost) = self.0.get(queue.vhost.as_str()) else { return false };
        let Some(DeadLetter { exchange, routing_key }) = vhost.dead_letter(queue) else { return false };
        if exchange.is_empty() {
            return routing_key.is_none_or(|name| vhost.queues.contains_key(name.as_str()));
        }
        let Ok(route) = find_route::<!>(&exchange, routing_key.as_deref(), |name| Ok(vhost.hop(name)));
        route.is_some()
    }

    fn vhost_of(&mut self, object: &'a Value) -> &mut Topology<'a> {
        self.0.entry(text(object, "vhost")).or_default()
    }
}

impl Topology<'_> {
    fn dead_letter(&self, entry: &QueueEntry) -> Option<DeadLetter> {
        if let Some(exchange) = &entry.holds_for {
            return Some(DeadLetter { exchange: exchange.clone(), routing_key: None });
        }

        let kind = [QueueKind::Classic, QueueKind::Quorum].into_iter().find(|kind| kind.name() == entry.kind)?;
        let arguments = &self.queues.get(entry.name.as_str())?["arguments"];
        let policies = self.policies.of_queue(&entry.name, kind);
        Some(DeadLetter {
            exchange: setting(&arguments["x-dead-letter-exchange"], &policies, "dead-letter-exchange")?,
            routing_key: setting(&arguments["x-dead-letter-routing-key"], &policies, "dead-letter-routing-key"),
        })
    }

    fn hop(&self, name: &str) -> Option<Hop> {
        let (kind, argument) = match self.exchanges.get(name) {
            Some(exchange) => (text(exchange, "type"), &exchange["arguments"]["alternate-exchange"]),
            // Definitions lack the predeclared exchanges, which are named after their types.
            None => (name.strip_prefix("amq.")?, &Value::Null),
        };
        Some(Hop {
            kind: kind.to_owned(),
            keys: self.binding_keys.get(name).cloned().unwrap_or_default(),
            alternate: setting(argument, &self.policies.of_exchange(name), "alternate-exchange"),
        })
    }
}

/// The value of an argument or, if it is not set, of the policy's `key`.
fn setting(argument: &Value, policies: &Applied, key: &str) -> Option<String> {
    argument.as_str().or_else(|| policies.definition()?.get(key)?.as_str()).map(str::to_owned)
}

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}
