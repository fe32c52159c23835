//! Names, before an upgrade, the queues, exchanges and shovels whose messages this release treats differently.
//!
//! It reads the running node's exported definitions. So it misses exclusive queues, and cannot know what clients do.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Deserialize;
use serde_json::{Map, Value};
use warren_broker::extension::SHOVEL;
use warren_broker::start::{LossyPolicy, gained_policies};
use warren_management::wire::Request;
use warren_metastore::projections::{Applied, Policies};
use warren_metastore::records::{ApplyTo, MqttSession, Policy, QueueKind};

use super::readiness::NotReady;
use super::running_node::{QueryError, RunningNode};
use crate::config::Configuration;

/// Objects that one warning names. The running node reads only a limited output.
const MAX_NAMED: usize = 5;
const STRATEGY: &str = "dead-letter-strategy";

/// A changed default. Warnings are printed in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    DeadLettersWithoutRoute,
    DeadLettersForFullQueue,
    PolicyForClassicQueues,
    RouteOfUnfitPolicy,
    PoisonMessages,
    Replicas,
    Sync,
    Mandatory,
    ShovelToExchange,
    ShovelFromExchange,
    MqttSessions,
    MqttDots,
}

impl Change {
    /// What happens after the upgrade, and the remedy.
    fn describe(self) -> &'static str {
        match self {
            Change::DeadLettersWithoutRoute => {
                "dead letters without a route stay on disk; bind a queue for them, or once all nodes are upgraded, set \
                 `dead-letter-strategy` to `at-most-once` in a policy, with `--force` if some already wait"
            }
            Change::DeadLettersForFullQueue => {
                "dead letters stay on disk, without a limit, while their target is full; consume them, or once all \
                 nodes are upgraded, set `dead-letter-strategy` to `at-most-once` in a policy, with `--force` if some \
                 already wait"
            }
            Change::PolicyForClassicQueues => {
                "a policy with the `dead-letter-strategy` `at-most-once` applies to classic queues; to prevent that, \
                 set it again with `--apply-to quorum_queues`"
            }
            Change::RouteOfUnfitPolicy => {
                "a queue that supports none of its policies gets the dead-letter exchange of the first; to prevent \
                 that, narrow the policy's `--apply-to`"
            }
            Change::PoisonMessages => {
                "with warren_0.10.0, a quorum queue without a dead-letter exchange keeps a message that always fails; \
                 to drop it, set `delivery-limit` to 20 in a policy"
            }
            Change::Replicas => {
                "with warren_0.10.0 and khepri_db, a durable classic queue is copied to three nodes and needs two of \
                 them; each needs disk space for its largest backlog, or blocks all publishers; to keep one copy, set `classic_queue.default_replicas = 1`"
            }
            Change::Sync => {
                "a durable classic queue syncs before it confirms, and keeps messages without a delivery mode, but not \
                 those that 0.9 has taken, so consume them first; for the previous speed, set `classic_queue.fsync = false`"
            }
            Change::Mandatory => {
                "an exchange that delays or deduplicates returns a mandatory message that has no route yet; bind the \
                 queue before you publish"
            }
            Change::ShovelToExchange => {
                "with warren_0.10.0, a shovel leaves messages that its destination cannot route in its source; to drop \
                 them, set its `dest-unroutable` to `drop` after enabling that flag"
            }
            Change::ShovelFromExchange => {
                "with warren_0.10.0, a shovel reads an exchange through a durable queue, which grows while the shovel \
                 is down; give the source's user all three permissions for `^shovel: `"
            }
            Change::MqttSessions => {
                "MQTT sessions no longer expire after a day; for that limit, set \
                 `mqtt.max_session_expiry_interval_seconds = 86400`"
            }
            Change::MqttDots => {
                "with warren_0.10.0, the MQTT topics `a.b` and `a/b` differ; if the clients of these sessions mix them, change them to \
                 slashes"
            }
        }
    }

    /// Whether the configuration takes the place of the new default.
    fn is_overridden(self, Configuration { settings, in_force, .. }: &Configuration) -> bool {
        match self {
            Change::Replicas => settings.queues.classic_replicas == 1,
            Change::Sync => !settings.queues.classic_fsync,
            Change::MqttSessions => in_force.contains_key("mqtt.max_session_expiry_interval_seconds"),
            _ => false,
        }
    }
}

/// The parts of exported definitions that decide what becomes of messages.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Objects {
    queues: Vec<Queue>,
    exchanges: Vec<Exchange>,
    bindings: Vec<Binding>,
    policies: Vec<Value>,
    parameters: Vec<Parameter>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Queue {
    vhost: String,
    name: String,
    r#type: String,
    durable: bool,
    auto_delete: bool,
    arguments: Map<String, Value>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Exchange {
    vhost: String,
    name: String,
    r#type: String,
    arguments: Map<String, Value>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Binding {
    vhost: String,
    source: String,
    destination: String,
    routing_key: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Parameter {
    vhost: String,
    component: String,
    name: String,
    value: Value,
}

/// A classic or quorum queue with the policies that it has in this release.
struct Configured<'a> {
    queue: &'a Queue,
    kind: QueueKind,
    policies: Applied,
    /// Whether its type supports none of the policies that match it.
    lacks_fit_policy: bool,
}

impl Configured<'_> {
    fn policies(&self) -> impl Iterator<Item = &Policy> {
        [&self.policies.policy, &self.policies.operator_policy].into_iter().flatten().map(|stored| &stored.record)
    }

    /// The value of a policy key, or of the argument with that name.
    fn setting(&self, key: &str) -> Option<&Value> {
        let argument = self.queue.arguments.get(&format!("x-{key}"));
        argument.or_else(|| self.policies().find_map(|policy| policy.definition.get(key)))
    }

    fn text(&self, key: &str) -> Option<&str> {
        self.setting(key)?.as_str()
    }
}

/// Indexes for following dead letters to their targets, by virtual host and name.
struct Routes<'a> {
    queues: HashMap<(&'a str, &'a str), &'a Configured<'a>>,
    exchanges: HashMap<(&'a str, &'a str), &'a Exchange>,
    bindings: HashMap<(&'a str, &'a str), Vec<&'a Binding>>,
    /// All queues, including streams.
    existing: BTreeSet<(&'a str, &'a str)>,
    /// The virtual hosts in which a policy gives exchanges an alternate exchange.
    with_alternates: BTreeSet<&'a str>,
}

impl<'a> Routes<'a> {
    fn new(objects: &'a Objects, queues: &'a [Configured<'a>]) -> Self {
        let mut bindings: HashMap<_, Vec<_>> = HashMap::new();
        for binding in &objects.bindings {
            bindings.entry((&*binding.vhost, &*binding.source)).or_default().push(binding);
        }
        let alternates =
            objects.policies.iter().filter(|policy| policy["definition"]["alternate-exchange"].is_string());
        Routes {
            queues: queues.iter().map(|of| ((&*of.queue.vhost, &*of.queue.name), of)).collect(),
            exchanges: objects.exchanges.iter().map(|of| ((&*of.vhost, &*of.name), of)).collect(),
            bindings,
            existing: objects.queues.iter().map(|of| (&*of.vhost, &*of.name)).collect(),
            with_alternates: alternates.filter_map(|policy| policy["vhost"].as_str()).collect(),
        }
    }

    /// What would keep the dead letters of `source` waiting. A binding counts as a route unless a direct exchange's
    /// key rules it out, because the keys and headers of messages are unknown.
    fn obstacle(&self, source: &'a Configured<'a>) -> Option<Change> {
        let vhost = &*source.queue.vhost;
        let exchange = source.text("dead-letter-exchange").filter(|_| source.setting(STRATEGY).is_none())?;
        let key = source.text("dead-letter-routing-key");
        let record = self.exchanges.get(&(vhost, exchange));

        let targets: Vec<&str> = if exchange.is_empty() {
            vec![key?].into_iter().filter(|name| self.existing.contains(&(vhost, *name))).collect()
        } else {
            let is_direct = exchange == "amq.direct" || record.is_some_and(|record| record.r#type == "direct");
            let may_route = |binding: &&&Binding| !is_direct || key.is_none_or(|key| key == binding.routing_key);
            let bindings = self.bindings.get(&(vhost, exchange)).into_iter().flatten();
            bindings.filter(may_route).map(|binding| &*binding.destination).collect()
        };

        if targets.is_empty() {
            let has_alternate = record.is_some_and(|record| {
                record.arguments.contains_key("alternate-exchange") || self.with_alternates.contains(vhost)
            });
            return (!has_alternate).then_some(Change::DeadLettersWithoutRoute);
        }
        let mut overflows = targets.iter().filter_map(|name| self.queues.get(&(vhost, *name))?.text("overflow"));
        overflows.any(|overflow| overflow.starts_with("reject-publish")).then_some(Change::DeadLettersForFullQueue)
    }
}

impl Objects {
    /// Asks the running node for those of its cluster.
    pub async fn of(node: &RunningNode) -> Result<Self, QueryError> {
        let reply = node.ask("export_definitions", Request::default()).await?;
        Ok(serde_json::from_str(&reply.text)?)
    }

    /// Fails if a policy would begin to remove the messages of a classic queue as its node starts.
    pub fn check_policies(&self) -> Result<(), NotReady> {
        for configured in self.configured_queues() {
            let Configured { queue, kind, policies, .. } = &configured;
            LossyPolicy::check(&queue.vhost, &queue.name, *kind, policies)?;
        }
        Ok(())
    }

    /// One warning for each changed default that affects some objects of a cluster with this many `nodes`.
    pub fn warnings(&self, configuration: &Configuration, nodes: usize) -> Vec<String> {
        let mut affected: BTreeMap<Change, Vec<String>> = BTreeMap::new();
        let mut add = |changes: Vec<Change>, label: String| {
            for change in changes {
                affected.entry(change).or_default().push(label.clone());
            }
        };

        let queues = self.configured_queues();
        let routes = Routes::new(self, &queues);
        for configured in &queues {
            let mut changes = of_queue(configured, nodes);
            changes.extend(routes.obstacle(configured));
            add(changes, label(&configured.queue.vhost, &configured.queue.name));
        }
        for exchange in &self.exchanges {
            if matches!(&*exchange.r#type, "x-delayed-message" | "x-message-deduplication") {
                add(vec![Change::Mandatory], label(&exchange.vhost, &exchange.name));
            }
        }
        for shovel in self.parameters.iter().filter(|parameter| parameter.component == SHOVEL) {
            add(shovel.value.as_object().map(of_shovel).unwrap_or_default(), label(&shovel.vhost, &shovel.name));
        }
        for (name, definition) in configuration.settings.shovel.static_definitions() {
            add(of_shovel(definition), format!("static '{name}'"));
        }

        affected.retain(|change, _| !change.is_overridden(configuration));
        affected.iter().map(|(change, labels)| warning(*change, labels)).collect()
    }

    fn configured_queues(&self) -> Vec<Configured<'_>> {
        let mut by_vhost: HashMap<&str, Policies> = HashMap::new();
        for policy in &self.policies {
            let policies = by_vhost.entry(text(policy, "vhost")).or_default();
            *policies = policies.with_draft(draft(text(policy, "name"), policy));
        }
        for parameter in self.parameters.iter().filter(|parameter| parameter.component == "operator_policy") {
            let policies = by_vhost.entry(&parameter.vhost).or_default();
            *policies = policies.with_operator_draft(draft(&parameter.name, &parameter.value));
        }

        let mut queues = Vec::new();
        for queue in &self.queues {
            let kind = match &*queue.r#type {
                "classic" => QueueKind::Classic,
                "quorum" => QueueKind::Quorum,
                _ => continue,
            };
            let policies = by_vhost.entry(&queue.vhost).or_default();
            let lacks_fit_policy = policies.unsupported_by_queue(&queue.name, kind).is_some();
            queues.push(Configured { queue, kind, policies: policies.of_queue(&queue.name, kind), lacks_fit_policy });
        }
        queues
    }
}

fn of_queue(configured: &Configured<'_>, nodes: usize) -> Vec<Change> {
    let Configured { queue, kind, policies, lacks_fit_policy } = configured;
    let is_unset = |key: &str| configured.setting(key).is_none();
    let is_durable_classic = *kind == QueueKind::Classic && queue.durable;
    let is_of_session = queue.name.starts_with(MqttSession::QUEUE_PREFIX);
    let takes_replicas = is_durable_classic && !queue.auto_delete && !is_of_session && is_unset("ha-mode");
    let has_default_limit = *kind == QueueKind::Quorum && is_unset("delivery-limit");
    selected([
        (Change::PolicyForClassicQueues, gained_policies(configured.kind, &configured.policies).next().is_some()),
        (Change::RouteOfUnfitPolicy, *lacks_fit_policy && policies.policy.is_some()),
        (Change::PoisonMessages, has_default_limit && is_unset("dead-letter-exchange")),
        (Change::Replicas, takes_replicas && nodes >= 3),
        (Change::Sync, is_durable_classic),
        (Change::MqttSessions, is_of_session),
        (Change::MqttDots, is_of_session),
    ])
}

fn of_shovel(definition: &Map<String, Value>) -> Vec<Change> {
    let has = |key: &str| definition.contains_key(key);
    let address = definition.get("dest-address").and_then(Value::as_str);
    // A shovel that names no destination publishes to each message's own exchange.
    let publishes_to_exchange = !has("dest-queue") && address.is_none_or(|address| address.starts_with("/exchange"));
    let waits_for_confirms = definition.get("ack-mode").is_none_or(|mode| mode == "on-confirm");
    selected([
        (Change::ShovelToExchange, publishes_to_exchange && waits_for_confirms && !has("dest-unroutable")),
        (Change::ShovelFromExchange, has("src-exchange")),
    ])
}

fn selected(candidates: impl IntoIterator<Item = (Change, bool)>) -> Vec<Change> {
    candidates.into_iter().filter_map(|(change, applies)| applies.then_some(change)).collect()
}

fn warning(change: Change, labels: &[String]) -> String {
    let (named, others) = labels.split_at(labels.len().min(MAX_NAMED));
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    format!("{}. Affected: {}{more}", change.describe(), named.join(", "))
}

fn label(vhost: &str, name: &str) -> String {
    format!("'{name}' in vhost '{vhost}'")
}

fn draft(name: &str, policy: &Value) -> Policy {
    Policy {
        name: name.into(),
        pattern: text(policy, "pattern").to_owned(),
        apply_to: ApplyTo::from_name(text(policy, "apply-to")),
        priority: policy["priority"].as_i64().unwrap_or_default(),
        definition: policy["definition"].as_object().cloned().unwrap_or_default(),
        ..Policy::default()
    }
}

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::tests::load_text;

    fn queue(name: &str, kind: &str, arguments: Value) -> Value {
        json!({"vhost": "/", "name": name, "type": kind, "durable": true, "arguments": arguments})
    }

    /// The names in the warning about `change`, on a node with these `lines` in a cluster of three.
    fn named(definitions: &Value, lines: &str, change: Change) -> Vec<String> {
        let warnings = Objects::deserialize(definitions).unwrap().warnings(&load_text(lines, &[]).unwrap(), 3);
        let labels = warnings.iter().find_map(|warning| warning.strip_prefix(change.describe())).unwrap_or_default();
        labels.split(", ").filter_map(|label| Some(label.split('\'').nth(1)?.to_owned())).collect()
    }

    #[test]
    fn queues_whose_dead_letters_would_pile_up_are_named() {
        let route =
            |exchange: &str, key: &str| json!({"x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": key});
        let definitions = json!({
            "queues": [
                queue("no-exchange", "classic", route("missing", "k")),
                queue("no-binding", "quorum", route("amq.direct", "other")),
                queue("no-queue", "classic", route("", "missing")),
                queue("routed", "classic", route("", "log")),
                queue("chosen", "quorum", json!({"x-dead-letter-exchange": "missing", "x-dead-letter-strategy": "at-most-once"})),
                queue("blocked", "classic", route("amq.direct", "k")),
                queue("bounded", "classic", json!({"x-max-length": 9, "x-overflow": "reject-publish"})),
                queue("log", "stream", json!({})),
            ],
            "bindings": [{"vhost": "/", "source": "amq.direct", "destination": "bounded", "routing_key": "k"}],
        });
        assert_eq!(named(&definitions, "", Change::DeadLettersWithoutRoute), ["no-exchange", "no-binding", "no-queue"]);
        assert_eq!(named(&definitions, "", Change::DeadLettersForFullQueue), ["blocked"]);
    }

    #[test]
    fn a_limit_that_would_reach_a_classic_queue_holds_the_upgrade_up() {
        let definitions = |apply_to: &str, keys: Value| {
            let policy = json!({"vhost": "/", "name": "p", "pattern": "", "apply-to": apply_to, "definition": keys});
            json!({"queues": [queue("a", "classic", json!({})), queue("b", "quorum", json!({}))], "policies": [policy]})
        };
        let check = |definitions: Value| Objects::deserialize(definitions).unwrap().check_policies();

        let limited = json!({STRATEGY: "at-most-once", "max-length": 5});
        let error = check(definitions("queues", limited.clone())).unwrap_err().to_string();
        assert!(error.contains("max-length") && error.contains("'a'") && error.contains("quorum_queues"), "{error}");
        assert_eq!(check(definitions("quorum_queues", limited)), Ok(()));
        assert_eq!(check(definitions("queues", json!({"max-length": 5}))), Ok(()));
        assert_eq!(check(definitions("queues", json!({STRATEGY: "at-least-once", "max-length": 5}))), Ok(()));

        let harmless = definitions("queues", json!({STRATEGY: "at-most-once"}));
        assert_eq!(named(&harmless, "", Change::PolicyForClassicQueues), ["a"]);
        assert_eq!(check(harmless), Ok(()));
    }

    #[test]
    fn a_default_is_not_named_where_the_operator_has_chosen() {
        let definitions = json!({"queues": [
            queue("plain", "classic", json!({})),
            queue("mqtt-subscription-aqos1", "classic", json!({})),
            queue("unlimited", "quorum", json!({})),
            queue("limited", "quorum", json!({"x-delivery-limit": 20})),
        ]});
        assert_eq!(named(&definitions, "", Change::PoisonMessages), ["unlimited"]);
        assert_eq!(named(&definitions, "", Change::Replicas), ["plain"]);
        assert_eq!(named(&definitions, "", Change::MqttSessions), ["mqtt-subscription-aqos1"]);
        assert!(named(&definitions, "classic_queue.default_replicas = 1", Change::Replicas).is_empty());
        assert!(named(&definitions, "mqtt.max_session_expiry_interval_seconds = 60", Change::MqttSessions).is_empty());
        assert!(Objects::default().warnings(&load_text("", &[]).unwrap(), 3).is_empty());
    }

    #[test]
    fn dynamic_and_static_shovels_with_an_exchange_are_named() {
        let shovel =
            |name: &str, value: Value| json!({"vhost": "/", "component": SHOVEL, "name": name, "value": value});
        let definitions = json!({"parameters": [
            shovel("queues", json!({"src-queue": "a", "dest-queue": "b"})),
            shovel("filter", json!({"src-queue": "a", "dest-exchange": "x"})),
        ]});
        let lines = "shovel.static.s.source.uris.1 = amqp://\nshovel.static.s.source.exchange = amq.fanout\n\
                     shovel.static.s.destination.uris.1 = amqp://\nshovel.static.s.destination.queue = out";
        assert_eq!(named(&definitions, lines, Change::ShovelToExchange), ["filter"]);
        assert_eq!(named(&definitions, lines, Change::ShovelFromExchange), ["s"]);
    }
}
