//! A session's subscriptions, and the bindings that store them.

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_metastore::records::{Binding, MqttShare};
use warren_proto::mqtt::topic::{self, Translation};
use warren_proto::mqtt::{Qos, SubscriptionOptions, Version};
use warren_proto::table::{FieldTable, FieldValue};

const OPTIONS: &str = "x-mqtt-subscription-opts";
/// The binding argument for a pattern with a literal `*`, which its binding key cannot tell from `+`.
const PATTERN: &str = "x-mqtt-pattern";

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
        format!("mqtt-subscription-{client_id}qos{}", self as u8)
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
    /// The filter, with dots between its levels.
    pub pattern: Arc<str>,
    pub options: SubscriptionOptions,
    pub id: Option<u32>,
}

impl Subscription {
    pub fn queue(&self) -> SessionQueue {
        if self.options.qos == Qos::Zero { SessionQueue::Qos0 } else { SessionQueue::Qos1 }
    }

    pub fn binding_key(&self) -> String {
        self.pattern.replace('+', "*")
    }

    /// The arguments of its binding, as RabbitMQ writes them.
    pub fn arguments(&self) -> Arc<[u8]> {
        let mut options = FieldTable::new()
            .with("no-local", self.options.no_local)
            .with("qos", FieldValue::U8(self.options.qos as u8))
            .with("retain-as-published", self.options.retain_as_published)
            .with("retain-handling", FieldValue::U8(self.options.retain_handling as u8));
        if let Some(id) = self.id {
            options.push("id", FieldValue::U32(id));
        }
        let mut arguments = FieldTable::new().with("x-binding-key", self.binding_key()).with(OPTIONS, options.sorted());
        if self.pattern.contains('*') {
            arguments.push(PATTERN, &*self.pattern);
        }
        arguments.sorted().to_bytes()[..].into()
    }

    /// Reads a binding to a session's queue. One that was imported may lack the options.
    pub fn of_binding(binding: &Binding, queue: SessionQueue) -> Self {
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
        let pattern = match arguments.get(PATTERN).and_then(FieldValue::as_str) {
            Some(pattern) => pattern.into(),
            None => String::from_utf8_lossy(&binding.key).replace('*', "+").into(),
        };
        Subscription { pattern, options, id: number("id").filter(|id| (1..1 << 28).contains(id)).map(|id| id as u32) }
    }

    pub fn of_share(share: &MqttShare, translation: Translation) -> Self {
        let (_, filter) = share.queue.split_once('/').unwrap_or_default();
        let options = SubscriptionOptions::from_byte(share.options as u8, Version::V5).unwrap_or_default();
        Subscription { pattern: translation.key(filter).into(), options, id: share.id }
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
    /// Those without wildcards and those with, each by pattern.
    lists: [BTreeMap<Arc<str>, Box<Bound>>; 2],
}

fn list_of(pattern: &str) -> usize {
    pattern.contains(['+', '#', '*']).into()
}

impl Subscriptions {
    pub fn is_empty(&self) -> bool {
        self.lists.iter().all(BTreeMap::is_empty)
    }

    pub fn get(&self, pattern: &str) -> Option<&Bound> {
        self.lists[list_of(pattern)].get(pattern).map(Box::as_ref)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Bound> {
        self.lists.iter().flat_map(BTreeMap::values).map(Box::as_ref)
    }

    pub fn insert(&mut self, subscription: Subscription, arguments: Arc<[u8]>) {
        let pattern = Arc::clone(&subscription.pattern);
        self.lists[list_of(&pattern)].insert(pattern, Box::new((subscription, arguments)));
    }

    pub fn remove(&mut self, pattern: &str) {
        self.lists[list_of(pattern)].remove(pattern);
    }

    /// Those whose bindings route `key` to `queue`. Not all of them need to match it by the rules of MQTT.
    pub fn routing(&self, key: &[u8], queue: SessionQueue) -> impl Iterator<Item = &Subscription> + Clone {
        let [exact, wildcards] = &self.lists;
        let exact = std::str::from_utf8(key).ok().and_then(|key| exact.get(key)).map(Box::as_ref);
        let wildcards =
            wildcards.values().map(Box::as_ref).filter(move |(other, _)| topic::routes(&other.pattern, key));
        exact
            .into_iter()
            .chain(wildcards)
            .map(|(subscription, _)| subscription)
            .filter(move |other| other.queue() == queue)
    }
}
