//! One exchange with its routing table.

use std::sync::Arc;

use warren_proto::amqp10::filter::Selector;
use warren_proto::amqp091::TableRef;
use warren_proto::ids::NodeId;
use warren_proto::message::directives::{DEDUPLICATION_KEY, DELAY, SCHEDULE_CANCEL, exchange_delay_ms};

use super::balancer::Balancer;
use super::destinations::{Destination, Destinations};
use super::direct::Direct;
use super::fanout::Fanout;
use super::headers::{HeaderLookup, Headers};
use super::hop_limit;
use super::policies::Policies;
use super::topic::Topic;
use crate::records::{BindingChange, Exchange, ExchangeKind, Hold, Stored};
use crate::tree::Tree;

const ALTERNATE_EXCHANGE: &str = "alternate-exchange";

/// An exchange as publishers see it.
#[derive(Clone, Debug)]
pub struct ExchangeView {
    record: Arc<Stored<Exchange>>,
    alternate: Option<Arc<str>>,
    table: Table,
    /// Why it holds messages, and the name of its holding queue.
    holding: Option<Arc<(Hold, String)>>,
    /// Whether cancellations go to that queue too.
    has_schedule_ids: bool,
}

#[derive(Clone, Debug)]
enum Table {
    Direct(Direct),
    Fanout(Fanout),
    Topic(Topic),
    Headers(Headers),
    Selectors(Headers<Option<Selector>>),
    Balancer(Box<Balancer>),
    /// The exchange has a type that this binary does not know.
    None,
}

impl ExchangeView {
    pub(super) fn new(record: Arc<Stored<Exchange>>, policies: &Policies) -> Self {
        let kind = record.routing_kind();
        let table = match *kind {
            ExchangeKind::Direct => Table::Direct(Direct::default()),
            ExchangeKind::Fanout => Table::Fanout(Fanout::default()),
            ExchangeKind::Topic => Table::Topic(Topic::default()),
            ExchangeKind::Headers => Table::Headers(Headers::default()),
            ExchangeKind::Other(_) => match kind.balancing() {
                Some(balancing) => Table::Balancer(Box::new(Balancer::new(balancing, &record.arguments))),
                None if kind.is_federation_upstream() => Table::Fanout(Fanout::default()),
                None if kind.is_jms_topic() => Table::Selectors(Headers::default()),
                None if kind.is_recent_history() => Table::Fanout(Fanout::default()),
                None => Table::None,
            },
        };
        let holding = record.hold().map(|hold| Arc::new((hold, hold.queue_name(&record.name))));
        let has_schedule_ids = record.has_schedule_ids();
        ExchangeView { alternate: alternate(&record, policies), record, table, holding, has_schedule_ids }
    }

    /// The exchange.
    pub fn record(&self) -> &Arc<Stored<Exchange>> {
        &self.record
    }

    /// Where messages go that it routes nowhere.
    pub fn alternate_exchange(&self) -> Option<&Arc<str>> {
        self.alternate.as_ref()
    }

    /// The name of its holding queue, if its type holds messages.
    pub fn holding_queue(&self) -> Option<&str> {
        self.holding.as_deref().map(|(_, queue)| queue.as_str())
    }

    /// The name of the holding queue, if the exchange holds a message with these headers.
    pub(super) fn holds(&self, headers: Option<&dyn HeaderLookup>) -> Option<&str> {
        let (hold, queue) = self.holding.as_deref()?;
        let is_held = match hold {
            Hold::Delay if self.has_schedule_ids && headers?.has_header(SCHEDULE_CANCEL) => true,
            Hold::Delay => headers?.header(DELAY).and_then(exchange_delay_ms).is_some(),
            Hold::Deduplication => headers?.has_header(DEDUPLICATION_KEY),
        };
        is_held.then_some(queue)
    }

    pub(super) fn set_record(&mut self, record: Arc<Stored<Exchange>>, policies: &Policies) {
        self.alternate = alternate(&record, policies);
        self.record = record;
    }

    /// Whether other policies give it another alternate exchange.
    pub(super) fn is_rerouted_by(&self, policies: &Policies) -> bool {
        self.alternate != alternate(&self.record, policies)
    }

    pub(super) fn set_policies(&mut self, policies: &Policies) {
        self.alternate = alternate(&self.record, policies);
    }

    /// Takes in a change of the bindings of one destination and key. The destination replaces an older one of its name.
    pub(super) fn bind(&mut self, tree: &Tree, destination: Destination, change: &BindingChange) {
        let of = &change.of;
        let key = &change.of.key;
        let was = change.was_bound;
        let is = change.is_bound;
        match &mut self.table {
            Table::Balancer(balancer) => balancer.set(key, destination, of.created(tree).filter(|_| is)),
            Table::Headers(headers) => headers.change(destination, change),
            Table::Selectors(selectors) => selectors.change(destination, change),
            Table::Direct(direct) if is => direct.insert(key, destination),
            Table::Direct(direct) => direct.remove(key, &destination),
            Table::Topic(topic) if is => topic.insert(key, destination),
            Table::Topic(topic) => topic.remove(key, &destination),
            Table::Fanout(fanout) if is => fanout.insert(destination, was),
            Table::Fanout(fanout) if was => fanout.remove(&destination),
            Table::Fanout(_) | Table::None => {}
        }
    }

    /// What a direct exchange has for a key.
    pub(super) fn direct(&self, key: &[u8]) -> Option<&Destinations> {
        match &self.table {
            Table::Direct(direct) => direct.get(key),
            Table::Fanout(_)
            | Table::Topic(_)
            | Table::Headers(_)
            | Table::Selectors(_)
            | Table::Balancer(_)
            | Table::None => None,
        }
    }

    /// Whether equal routing keys and headers always get the same destinations.
    pub(super) fn is_repeatable(&self) -> bool {
        !matches!(&self.table, Table::Balancer(balancer) if !balancer.depends_on_keys_only())
    }

    /// Calls `found` for every destination of the message; the same one may come more than once.
    pub(super) fn for_each_match<'a>(
        &'a self,
        node: Option<NodeId>,
        keys: &[&[u8]],
        headers: Option<&dyn HeaderLookup>,
        found: &mut impl FnMut(&'a Destination),
    ) {
        match &self.table {
            Table::Direct(direct) => {
                keys.iter().filter_map(|key| direct.get(key)).for_each(|there| there.for_each(found));
            }
            Table::Fanout(_)
                if self.record.kind.is_federation_upstream()
                    && !hop_limit::admits(TableRef::new(&self.record.arguments), headers) => {}
            Table::Fanout(fanout) => fanout.iter().for_each(found),
            Table::Topic(topic) => {
                keys.iter().for_each(|key| topic.for_each_match(key, found));
                if let Some(exact_key) = headers.and_then(HeaderLookup::dotted_mqtt_key) {
                    topic.for_each_mqtt_match(exact_key, found);
                }
            }
            Table::Headers(bindings) => bindings.for_each_match(headers, found),
            Table::Selectors(bindings) => bindings.for_each_match(headers, found),
            Table::Balancer(balancer) => balancer.choose(node, keys, headers).into_iter().for_each(found),
            Table::None => {}
        }
    }

    /// Size of the routing table, in units of its own.
    /// Keys of a direct exchange, destinations of a fanout, nodes of a topic exchange's trie.
    pub(super) fn size(&self) -> usize {
        match &self.table {
            Table::Direct(direct) => direct.keys(),
            Table::Fanout(fanout) => fanout.iter().count(),
            Table::Topic(topic) => topic.nodes(),
            Table::Balancer(balancer) => balancer.len(),
            Table::Headers(_) | Table::Selectors(_) | Table::None => 0,
        }
    }
}

/// Its own argument counts before a policy.
fn alternate(record: &Exchange, policies: &Policies) -> Option<Arc<str>> {
    match TableRef::new(&record.arguments).get(ALTERNATE_EXCHANGE) {
        Some(own) => std::str::from_utf8(own.as_long_str()?).ok().map(Arc::from),
        None => policies.alternate_exchange(&record.name),
    }
}
