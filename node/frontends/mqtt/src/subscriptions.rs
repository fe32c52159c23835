//! A session's subscriptions, and the bindings that store them.

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_metastore::records::{Binding, MqttSession, MqttShare};
use warren_proto::mqtt::topic::{self, Translation};
use warren_proto::mqtt::{Qos, SubscriptionOptions, Version};
use warren_proto::table::{FieldTable, FieldValue};

use crate::filter::{Filter, Keys};

const OPTIONS: &str = "x-mqtt-subscription-opts";
/// The binding argument for a pattern with a literal `*`, which its binding key cannot tell from `+`.
const PATTERN: &str = "x-mqtt-pattern";
/// The binding argument for a subscription's exact pattern. A session with exact filters stores it only for a filter
/// with a dot.
const EXACT_PATTERN: &str = "x-mqtt-exact-pattern";

/// One of the two queues of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionQueue {
    Qos0,
    /// For subscriptions with QoS 1 or 2.
    Qos1,
}

impl SessionQueue {
    pub const BOTH: [Self; 2] = [Self::Qos0, Self::Qos1];

    pub fn name(self, client_id: &str) -> String {
        format!("{}{client_id}qos{}", MqttSession::QUEUE_PREFIX, self as u8)
    }

    pub fn consumer_tag(self) -> &'static str {
        ["mqtt-qos0", "mqtt-qos1"][self as usize]
    }

    /// The QoS of a message that reached the queue without a subscription's options.
    pub fn default_qos(self) -> Qos {
        [Qos::Zero, Qos::One][self as usize]
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    pub filter: Filter,
    pub options: SubscriptionOptions,
    pub id: Option<u32>,
}

impl Subscription {
    pub fn queue(&self) -> SessionQueue {
        if self.options.qos == Qos::Zero { SessionQueue::Qos0 } else { SessionQueue::Qos1 }
    }

    pub fn binding_key(&self) -> String {
        self.filter.pattern.replace('+', "*")
    }

    /// The arguments of its binding. In a session that `has_exact_filters`, those of an ordinary filter are as RabbitMQ
    /// writes them.
    pub fn arguments(&self, has_exact_filters: bool) -> Arc<[u8]> {
        let mut options = FieldTable::new()
            .with("no-local", self.options.no_local)
            .with("qos", FieldValue::U8(self.options.qos as u8))
            .with("retain-as-published", self.options.retain_as_published)
            .with("retain-handling", FieldValue::U8(self.options.retain_handling as u8));
        if let Some(id) = self.id {
            options.push("id", FieldValue::U32(id));
        }
        let mut arguments = FieldTable::new().with("x-binding-key", self.binding_key()).with(OPTIONS, options.sorted());
        if self.filter.pattern.contains('*') {
            arguments.push(PATTERN, &*self.filter.pattern);
        }
        if let Some(exact) = if has_exact_filters { self.filter.dotted() } else { self.filter.exact.as_deref() } {
            arguments.push(EXACT_PATTERN, exact);
        }
        arguments.sorted().to_bytes()[..].into()
    }

    /// Reads a binding to a session's queue. One that was imported may lack the options.
    pub fn of_binding(binding: &Binding, queue: SessionQueue, has_exact_filters: bool) -> Self {
        let arguments = FieldTable::decode_bare(&binding.arguments).unwrap_or_default();
        let option = |name| arguments.get(OPTIONS)?.as_table()?.get(name);
        let flag = |name| option(name).and_then(FieldValue::as_bool) == Some(true);
        let number = |name| option(name).and_then(FieldValue::as_int);
        let handling = SubscriptionOptions::from_byte((number("retain-handling").unwrap_or(0) as u8) << 4, Version::V5);
        let options = SubscriptionOptions {
            qos: if queue == SessionQueue::Qos1 && number("qos") == Some(2) { Qos::Two } else { queue.default_qos() },
            no_local: flag("no-local"),
            retain_as_published: flag("retain-as-published"),
            ..handling.unwrap_or_default()
        };
        let pattern: Arc<str> = match arguments.get(PATTERN).and_then(FieldValue::as_str) {
            Some(pattern) => pattern.into(),
            None => String::from_utf8_lossy(&binding.key).replace('*', "+").into(),
        };
        let exact = match arguments.get(EXACT_PATTERN).and_then(FieldValue::as_str) {
            Some(exact) => Some(exact.into()),
            None => (has_exact_filters && arguments.get(OPTIONS).is_some()).then(|| Arc::clone(&pattern)),
        };
        let id = number("id").filter(|id| (1..1 << 28).contains(id)).map(|id| id as u32);
        Subscription { filter: Filter { pattern, exact }, options, id }
    }

    pub fn of_share(share: &MqttShare, translation: Translation) -> Self {
        let (_, filter) = share.queue.split_once('/').unwrap_or_default();
        let options = SubscriptionOptions::from_byte(share.options as u8, Version::V5).unwrap_or_default();
        Subscription { filter: Filter::new(filter, translation, share.is_exact), options, id: share.id }
    }
}

/// The queue of the shared subscription `$share/NAME/FILTER`, if that is valid.
pub fn shared_queue(filter: &str) -> Option<String> {
    let (name, filter) = filter.strip_prefix(topic::SHARE)?.split_once('/')?;
    (topic::is_name(name) && topic::is_filter(filter)).then(|| format!("{}{name}/{filter}", MqttShare::QUEUE_PREFIX))
}

/// A subscription with the stored arguments of its binding.
type Bound = (Subscription, Arc<[u8]>);

/// The unshared subscriptions of a session.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// Those without wildcards and those with, each by pattern. Filters that differ only in dots and slashes share one.
    lists: [BTreeMap<Arc<str>, Vec<Bound>>; 2],
}

fn list_of(pattern: &str) -> usize {
    pattern.contains(['+', '#', '*']).into()
}

impl Subscriptions {
    pub fn is_empty(&self) -> bool {
        self.lists.iter().all(BTreeMap::is_empty)
    }

    /// The subscription with this filter, or else one from an earlier release that may have had it.
    pub fn get(&self, filter: &Filter) -> Option<&Bound> {
        let alike = self.lists[list_of(&filter.pattern)].get(&filter.pattern)?;
        let with = |exact: &Option<Arc<str>>| alike.iter().find(|(other, _)| other.filter.exact == *exact);
        with(&filter.exact).or_else(|| with(&None))
    }

    pub fn iter(&self) -> impl Iterator<Item = &Bound> {
        self.lists.iter().flat_map(BTreeMap::values).flatten()
    }

    pub fn insert(&mut self, subscription: Subscription, arguments: Arc<[u8]>) {
        self.remove(&subscription.filter);
        let pattern = Arc::clone(&subscription.filter.pattern);
        let alike = self.lists[list_of(&pattern)].entry(pattern).or_default();
        alike.reserve_exact(1);
        alike.push((subscription, arguments));
    }

    /// Removes the subscription with exactly this filter.
    pub fn remove(&mut self, filter: &Filter) {
        let list = &mut self.lists[list_of(&filter.pattern)];
        let Some(alike) = list.get_mut(&filter.pattern) else { return };
        alike.retain(|(other, _)| other.filter != *filter);
        if alike.is_empty() {
            list.remove(&filter.pattern);
        }
    }

    /// Those whose bindings route a message to `queue`. Not all of them need to match it by the rules of MQTT.
    pub fn routing(&self, keys: Keys<'_>, queue: SessionQueue) -> impl Iterator<Item = &Subscription> + Clone {
        let [literal, wildcards] = &self.lists;
        let literal = std::str::from_utf8(keys.routing).ok().and_then(|key| literal.get(key));
        let wildcards = wildcards.values().flatten().filter(move |(other, _)| other.filter.routes(keys));
        literal
            .into_iter()
            .flatten()
            .chain(wildcards)
            .map(|(subscription, _)| subscription)
            .filter(move |other| other.queue() == queue)
    }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records::DestinationKind;

    use super::*;

    fn subscription(filter: &str, is_exact: bool) -> Subscription {
        let filter = Filter::new(filter, Translation::Plain, is_exact);
        Subscription { filter, options: SubscriptionOptions::default(), id: None }
    }

    #[test]
    fn a_binding_keeps_what_is_known_of_its_filter() {
        // Only a session without exact filters can have a subscription of an earlier release.
        for (is_exact, has_exact_filters) in [(true, true), (true, false), (false, false)] {
            for stored in ["a/1.5/+", "a/1/5/+", "a.b/*"].map(|filter| subscription(filter, is_exact)) {
                let binding = Binding {
                    vhost: "/".into(),
                    source: "amq.topic".into(),
                    destination_kind: DestinationKind::Queue,
                    destination: "q".into(),
                    key: stored.binding_key().into_bytes().into(),
                    arguments: stored.arguments(has_exact_filters),
                };
                assert_eq!(Subscription::of_binding(&binding, SessionQueue::Qos0, has_exact_filters), stored);
            }
        }
    }

    #[test]
    fn a_filter_finds_its_own_subscription_or_an_earlier_one_with_its_key() {
        let [dotted, plain, earlier] = [("a/1.5", true), ("a/1/5", true), ("a/1.5", false)]
            .map(|(filter, is_exact)| subscription(filter, is_exact));
        let mut all = Subscriptions::default();
        all.insert(plain.clone(), Arc::default());
        assert_eq!(all.get(&dotted.filter), None);
        all.insert(earlier.clone(), Arc::default());
        assert_eq!([&dotted, &plain].map(|wanted| &all.get(&wanted.filter).unwrap().0), [&earlier, &plain]);
    }
}
