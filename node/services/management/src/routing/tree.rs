//! Arranges the router's hops as a tree, and follows dead-letter routes from the queues in it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use warren_broker::Broker;
use warren_broker::field_json::encoded;
use warren_broker::policy::merged;
use warren_broker::symptoms::quoted;
use warren_metastore::projections::{Destination, ExchangeView, Hop, QueueTarget, VhostView};
use warren_metastore::records::{DestinationKind, QueueKind};
use warren_metastore::tree::Tree;
use warren_proto::amqp091::PropertiesRef;

use super::bindings::Bindings;
use super::{Explanation, Step, Via};

/// Steps that are shown, which also bounds the depth of the recursion.
const MAX_STEPS: usize = 100;
/// Queues that the summary names.
const MAX_NAMED: usize = 5;

/// One pass through the router.
struct Pass<'k> {
    keys: &'k [&'k [u8]],
    /// The hops, by the exchange that they start from. An exchange's hops are removed once it has been shown.
    hops: BTreeMap<String, Vec<Hop>>,
    shown: BTreeSet<String>,
}

pub(super) struct Builder<'a> {
    broker: &'a Broker,
    vhost: &'a VhostView,
    headers: PropertiesRef<'a>,
    bindings: Bindings<'a>,
    /// The queues whose onward routes are shown already. Dead-letter routes may form a cycle.
    followed: BTreeSet<Arc<str>>,
    found: Explanation,
}

impl<'a> Builder<'a> {
    pub fn new(
        broker: &'a Broker,
        tree: &'a Tree,
        vhost_name: &'a str,
        vhost: &'a VhostView,
        headers: PropertiesRef<'a>,
    ) -> Self {
        let bindings = Bindings::new(tree, vhost_name, headers);
        Builder { broker, vhost, headers, bindings, followed: BTreeSet::new(), found: Explanation::default() }
    }

    pub fn explain(mut self, exchange: &str, keys: &[&[u8]]) -> Explanation {
        let (mut pass, is_repeatable) = self.route(exchange, false, keys);
        let (queues, is_held) = self.final_queues(&pass);
        self.exchange(&mut pass, 0, Via::Publish, format!("publish with key {}", quoted(keys[0])), exchange);

        let mut summary = summary(&queues, is_held);
        if !is_repeatable {
            summary += " An exchange chooses at random, so the next message may go elsewhere.";
        }
        if self.found.truncated {
            summary += &format!(" Only the first {MAX_STEPS} steps are shown.");
        }
        Explanation { summary, routed: !queues.is_empty(), ..self.found }
    }

    /// The queues that have the message once all holding queues have released it, and whether the message passes
    /// through a holding queue.
    fn final_queues(&self, first: &Pass<'_>) -> (BTreeSet<String>, bool) {
        let mut queues = BTreeSet::new();
        let mut holding = BTreeSet::new();
        let mut passes = vec![first.hops.clone()];

        while let Some(pass) = passes.pop() {
            for (exchange, hop) in pass.iter().flat_map(|(from, hops)| hops.iter().map(move |hop| (from, hop))) {
                match hop {
                    Hop::Binding(Destination::Queue(queue)) => _ = queues.insert(queue.name.to_string()),
                    Hop::Held(queue) if holding.insert(queue.group) => {
                        passes.push(self.route(exchange, true, first.keys).0.hops);
                    }
                    _ => {}
                }
            }
        }
        (queues, !holding.is_empty())
    }

    fn route<'k>(&self, exchange: &str, is_released: bool, keys: &'k [&'k [u8]]) -> (Pass<'k>, bool) {
        let mut hops: BTreeMap<String, Vec<Hop>> = BTreeMap::new();
        let mut observe = |from: &str, hop: Hop| hops.entry(from.to_owned()).or_default().push(hop);
        let is_repeatable =
            self.vhost.trace_route(self.broker.me(), exchange, is_released, keys, Some(&self.headers), &mut observe);
        (Pass { keys, hops, shown: BTreeSet::new() }, is_repeatable)
    }

    /// Returns false if there is no room for the step.
    fn add(&mut self, step: Step) -> bool {
        self.found.truncated |= self.found.steps.len() == MAX_STEPS;
        if !self.found.truncated {
            self.found.steps.push(step);
        }
        !self.found.truncated
    }

    fn exchange(&mut self, pass: &mut Pass<'_>, depth: usize, via: Via, how: String, name: &str) {
        let vhost = self.vhost;
        let view: Option<&ExchangeView> = vhost.exchange(name).map(|view| &**view).filter(|_| !name.is_empty());
        let is_new = pass.shown.insert(name.to_owned());
        let hops = pass.hops.remove(name).unwrap_or_default();
        let is_miss = is_new && hops.iter().all(|hop| matches!(hop, Hop::Alternate(_)));

        let note = match view {
            None if !name.is_empty() => Some("it does not exist"),
            _ if !is_new => Some("see above"),
            None if is_miss => Some("no queue has the name of the key"),
            Some(view) if via == Via::Publish && view.record().internal => {
                Some("it is internal, so clients may not publish to it")
            }
            _ if is_miss => Some("no binding matches"),
            _ => None,
        };
        let step = Step { depth, via, kind: "exchange", name: name.to_owned(), how, note: note.map(str::to_owned) };
        if !self.add(step) {
            return;
        }

        if is_miss {
            let nearest = match view {
                Some(view) => self.bindings.nearest(view, pass.keys[0]),
                None if name.is_empty() => self.bindings.nearest_queues(vhost, pass.keys[0]),
                None => Vec::new(),
            };
            for (how, kind, name) in nearest {
                let kind = if kind == DestinationKind::Queue { "queue" } else { "exchange" };
                self.add(Step { depth: depth + 1, via: Via::Miss, kind, name, how, note: None });
            }
        }
        self.follow(pass, depth + 1, name, view, hops);
    }

    fn follow(&mut self, pass: &mut Pass<'_>, depth: usize, name: &str, view: Option<&ExchangeView>, hops: Vec<Hop>) {
        let mut destinations = BTreeSet::new();
        for hop in hops {
            match hop {
                Hop::Binding(destination) => {
                    destinations.insert((destination.kind(), destination.name().to_owned()));
                }
                Hop::Alternate(to) => self.exchange(pass, depth, Via::Alternate, "alternate exchange".to_owned(), &to),
                Hop::Held(queue) => self.hold(pass.keys, depth, name, &queue),
                _ => {}
            }
        }

        let vhost = self.vhost;
        for (kind, to) in destinations {
            if self.found.truncated {
                return;
            }
            let how = match view {
                Some(view) => self.bindings.matching(view, kind, &to, pass.keys),
                None => "queue name".to_owned(),
            };
            match vhost.queue(&to).filter(|_| kind == DestinationKind::Queue) {
                Some(queue) => self.queue(pass.keys, depth, how, queue),
                None => self.exchange(pass, depth, Via::Binding, how, &to),
            }
        }
    }

    fn hold(&mut self, keys: &[&[u8]], depth: usize, exchange: &str, queue: &QueueTarget) {
        let how = "held for its delay or deduplication".to_owned();
        let step = Step { depth, via: Via::Hold, kind: "queue", name: queue.name.to_string(), how, note: None };
        if self.add(step) && self.followed.insert(Arc::clone(&queue.name)) {
            let (mut pass, _) = self.route(exchange, true, keys);
            self.exchange(&mut pass, depth + 1, Via::Release, "once released".to_owned(), exchange);
        }
    }

    fn queue(&mut self, keys: &[&[u8]], depth: usize, how: String, queue: &QueueTarget) {
        let is_new = self.followed.insert(Arc::clone(&queue.name));
        let note = (!is_new).then(|| "see above".to_owned());
        let step = Step { depth, via: Via::Binding, kind: "queue", name: queue.name.to_string(), how, note };
        if !self.add(step) || !is_new || !matches!(queue.kind, QueueKind::Classic | QueueKind::Quorum) {
            return;
        }

        // A queue argument takes precedence over a policy.
        let arguments = encoded(&queue.record().arguments);
        let policy = merged(&self.broker.metadata().queue_policies(&queue.vhost, &queue.name, queue.kind));
        let setting = |key: &str| arguments.get(format!("x-{key}")).or(policy.get(key)).and_then(Value::as_str);
        let Some(exchange) = setting("dead-letter-exchange") else { return };
        let keys: Vec<&[u8]> =
            setting("dead-letter-routing-key").map_or_else(|| keys.to_vec(), |key| vec![key.as_bytes()]);

        let (mut pass, _) = self.route(exchange, false, &keys);
        let how = format!("if dead-lettered, with key {}", quoted(keys[0]));
        self.exchange(&mut pass, depth + 1, Via::DeadLetter, how, exchange);
    }
}

fn summary(queues: &BTreeSet<String>, is_held: bool) -> String {
    let named: Vec<String> = queues.iter().take(MAX_NAMED).map(|name| quoted(name.as_bytes())).collect();
    let named = named.join(", ");
    match queues.len() {
        0 if is_held => {
            "The message reaches no queue. It is held and then dropped, or returned at once if it is mandatory."
                .to_owned()
        }
        0 => "The message reaches no queue. It is dropped, or returned if it is mandatory.".to_owned(),
        1 => format!("The message reaches queue {named}."),
        count @ 2..=MAX_NAMED => format!("The message reaches {count} queues: {named}."),
        count => format!("The message reaches {count} queues, among them {named}."),
    }
}
