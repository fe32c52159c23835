//! Which policies apply to which queues and exchanges.

use std::sync::Arc;

use serde_json::Value;
use warren_proto::ids::Reference;

use super::permission::ResourcePattern;
use crate::records::{ApplyTo, Definition, Hold, OperatorPolicy, Policy, QueueKind, Stored};

const ALTERNATE_EXCHANGE: &str = "alternate-exchange";

const DEAD_LETTER_EXCHANGE: &str = "dead-letter-exchange";
const DEAD_LETTER_STRATEGY: &str = "dead-letter-strategy";

/// Keys that classic queues do not support. A policy with one of them does not apply to any.
const NOT_FOR_CLASSIC: &[&str] = &[
    "max-age",
    "stream-max-segment-size-bytes",
    "initial-cluster-size",
    "delivery-limit",
    "max-in-memory-length",
    "max-in-memory-bytes",
    "target-group-size",
];
/// Keys that quorum queues do not support, besides all that begin with `ha-`.
const NOT_FOR_QUORUM: &[&str] = &[
    "max-priority",
    "queue-mode",
    "queue-master-locator",
    "max-age",
    "stream-max-segment-size-bytes",
    "initial-cluster-size",
];
/// Keys that streams do not support.
const NOT_FOR_STREAMS: &[&str] = &[
    "expires",
    "message-ttl",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-strategy",
    "delivery-limit",
    "max-length",
    "max-in-memory-length",
    "max-in-memory-bytes",
    "max-priority",
    "overflow",
    "queue-mode",
    "queue-master-locator",
    "target-group-size",
];
/// All that holding queues support. A limit or an expiry that was meant for all queues must not drop delayed messages.
const FOR_HOLDING_QUEUES: &[&str] = &["member-placement-tag", "queue-leader-locator", "target-group-size"];

/// The policies and operator policies of a vhost, with their expressions compiled. Never changes: a change makes
/// another.
#[derive(Clone, Debug, Default)]
pub struct Policies {
    policies: Vec<Arc<PolicyView>>,
    operators: Vec<Arc<PolicyView>>,
}

/// A policy and its expression.
#[derive(Debug)]
struct PolicyView {
    record: Arc<Stored<Policy>>,
    /// The record with only the keys of its dead-letter route, if it has one.
    route: Option<Arc<Stored<Policy>>>,
    pattern: ResourcePattern,
    classic: bool,
    quorum: bool,
    stream: bool,
    exchanges: bool,
}

/// What applies to one queue or exchange: at most one of each.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Applied {
    /// The policy.
    pub policy: Option<Arc<Stored<Policy>>>,
    /// The operator policy.
    pub operator_policy: Option<Arc<Stored<Policy>>>,
}

impl Applied {
    /// The names of the policy and the operator policy.
    pub fn names(&self) -> [Option<&str>; 2] {
        [&self.policy, &self.operator_policy].map(|policy| policy.as_ref().map(|policy| &*policy.name))
    }

    /// What the policy sets.
    pub fn definition(&self) -> Option<&Definition> {
        self.policy.as_ref().map(|policy| &policy.definition)
    }

    /// What the operator policy sets.
    pub fn operator_definition(&self) -> Option<&Definition> {
        self.operator_policy.as_ref().map(|policy| &policy.definition)
    }
}

impl PolicyView {
    fn new(record: Stored<Policy>) -> Self {
        let has = |keys: &[&str]| record.definition.keys().any(|key| keys.contains(&key.as_str()));
        let mirrors = record.definition.keys().any(|key| key.starts_with("ha-"));
        // As in RabbitMQ, a policy with `at-least-once` is for quorum queues. Its length limit and overflow must not reach
        // the classic queues that its pattern matches.
        let is_at_least_once = record.definition.get(DEAD_LETTER_STRATEGY).is_some_and(|to| to == "at-least-once");
        let (classic, quorum, exchanges) = match record.apply_to {
            ApplyTo::All => (true, true, true),
            ApplyTo::Queues => (true, true, false),
            ApplyTo::ClassicQueues => (true, false, false),
            ApplyTo::QuorumQueues => (false, true, false),
            ApplyTo::Exchanges => (false, false, true),
            ApplyTo::Streams | ApplyTo::Qos0Queues | ApplyTo::Other(_) => (false, false, false),
        };
        let route = record.definition.get(DEAD_LETTER_EXCHANGE).is_some_and(Value::is_string).then(|| {
            let mut route = record.clone();
            route.record.definition.retain(|key, _| match key.as_str() {
                DEAD_LETTER_STRATEGY => !is_at_least_once,
                key => [DEAD_LETTER_EXCHANGE, "dead-letter-routing-key"].contains(&key),
            });
            Arc::new(route)
        });
        PolicyView {
            route,
            // Unlike in permissions, an empty expression is one that matches everything.
            pattern: match record.pattern.as_str() {
                "" => ResourcePattern::Everything,
                pattern => ResourcePattern::new(pattern),
            },
            classic: classic && !has(NOT_FOR_CLASSIC) && !is_at_least_once,
            quorum: quorum && !has(NOT_FOR_QUORUM) && !mirrors,
            stream: matches!(record.apply_to, ApplyTo::All | ApplyTo::Queues | ApplyTo::Streams)
                && !has(NOT_FOR_STREAMS)
                && !mirrors,
            exchanges,
            record: Arc::new(record),
        }
    }

    /// Whether its `apply-to` includes this type of queue, and the type has dead letters.
    fn names_type(&self, kind: QueueKind) -> bool {
        matches!(
            (kind, &self.record.apply_to),
            (QueueKind::Classic, ApplyTo::All | ApplyTo::Queues | ApplyTo::ClassicQueues)
                | (QueueKind::Quorum, ApplyTo::All | ApplyTo::Queues | ApplyTo::QuorumQueues)
        )
    }

    fn is_for(&self, name: &str, kind: QueueKind) -> bool {
        match kind {
            QueueKind::Quorum if Hold::of_queue(name, kind).is_some() => {
                self.quorum && self.record.definition.keys().all(|key| FOR_HOLDING_QUEUES.contains(&key.as_str()))
            }
            QueueKind::MqttQos0 => self.record.apply_to == ApplyTo::Qos0Queues,
            QueueKind::Classic => self.classic,
            QueueKind::Quorum => self.quorum,
            QueueKind::Stream => self.stream,
        }
    }
}

impl Policies {
    /// What applies to a queue: of the policies that match its name and type, and that its type supports as a whole,
    /// the one of the highest priority; of several such, the first by name. If its type supports none of them, it still
    /// gets the dead-letter route of the first, since it would drop its rejected messages otherwise.
    pub fn of_queue(&self, name: &str, kind: QueueKind) -> Applied {
        let find = |all| first(all, name, |view| view.is_for(name, kind));
        let policy = find(&self.policies).or_else(|| self.first_unsupported(name, kind)?.route.clone());
        Applied { policy, operator_policy: find(&self.operators) }
    }

    /// The first policy that matches a classic or quorum queue, if the queue's type supports none of those that do.
    pub fn unsupported_by_queue(&self, name: &str, kind: QueueKind) -> Option<&Policy> {
        let is_supported = first(&self.policies, name, |view| view.is_for(name, kind)).is_some();
        self.first_unsupported(name, kind).filter(|_| !is_supported).map(|view| &view.record.record)
    }

    fn first_unsupported(&self, name: &str, kind: QueueKind) -> Option<&Arc<PolicyView>> {
        let mut unsupported = self.policies.iter().filter(|view| view.names_type(kind) && !view.is_for(name, kind));
        unsupported.find(|view| view.pattern.matches(name)).filter(|_| Hold::of_queue(name, kind).is_none())
    }

    /// The policy of this name. It is no operator policy.
    pub fn get(&self, name: &str) -> Option<&Policy> {
        self.policies.iter().map(|view| &view.record.record).find(|policy| *policy.name == *name)
    }

    /// What applies to an exchange.
    pub fn of_exchange(&self, name: &str) -> Applied {
        let find = |all| first(all, name, |view| view.exchanges);
        Applied { policy: find(&self.policies), operator_policy: find(&self.operators) }
    }

    /// All policies that match a queue. The first one applies.
    pub fn matching_queue(&self, name: &str, kind: QueueKind) -> Vec<Arc<Stored<Policy>>> {
        self.matching(name, |view| view.is_for(name, kind))
    }

    /// All policies that match an exchange. The first one applies.
    pub fn matching_exchange(&self, name: &str) -> Vec<Arc<Stored<Policy>>> {
        self.matching(name, |view| view.exchanges)
    }

    fn matching(&self, name: &str, fits: impl Fn(&PolicyView) -> bool) -> Vec<Arc<Stored<Policy>>> {
        let matching = self.policies.iter().filter(|view| fits(view) && view.pattern.matches(name));
        matching.map(|view| Arc::clone(&view.record)).collect()
    }

    /// The alternate exchange that a policy gives to an exchange.
    pub(super) fn alternate_exchange(&self, name: &str) -> Option<Arc<str>> {
        let policy = first(&self.policies, name, |view| view.exchanges)?;
        policy.definition.get(ALTERNATE_EXCHANGE).and_then(Value::as_str).map(Arc::from)
    }

    /// Whether any exchange gets its alternate exchange, or none, by a policy.
    pub(super) fn route(&self) -> bool {
        self.policies.iter().any(|view| view.exchanges && view.record.definition.contains_key(ALTERNATE_EXCHANGE))
    }

    /// The definitions of either kind that apply to classic queues and have an `ha-mode`.
    pub fn with_ha_mode(&self) -> impl Iterator<Item = &Definition> {
        let classic = self.policies.iter().chain(&self.operators).filter(|view| view.classic);
        classic.map(|view| &view.record.definition).filter(|definition| definition.contains_key("ha-mode"))
    }

    /// Whether there are none of either kind.
    pub fn is_empty(&self) -> bool {
        self.policies.is_empty() && self.operators.is_empty()
    }

    /// The policies as they would be if `draft` were set.
    pub fn with_draft(&self, draft: Policy) -> Self {
        Policies { policies: with_unstored(&self.policies, draft), operators: self.operators.clone() }
    }

    /// The policies as they would be if `draft` were set as an operator policy.
    pub fn with_operator_draft(&self, draft: Policy) -> Self {
        Policies { policies: self.policies.clone(), operators: with_unstored(&self.operators, draft) }
    }

    /// The policies as they would be if the policy `name` were removed.
    pub fn without(&self, name: &str) -> Self {
        self.with_policy(name, None)
    }

    /// The policies as they would be if the operator policy `name` were removed.
    pub fn without_operator(&self, name: &str) -> Self {
        self.with_operator_policy(name, None)
    }

    /// A copy in which the policy `name` is set, or removed if `policy` is `None`.
    pub(super) fn with_policy(&self, name: &str, policy: Option<Stored<Policy>>) -> Self {
        Policies { policies: with(&self.policies, name, policy), operators: self.operators.clone() }
    }

    /// A copy in which the operator policy `name` is set, or removed if `policy` is `None`.
    pub(super) fn with_operator_policy(&self, name: &str, policy: Option<Stored<OperatorPolicy>>) -> Self {
        let policy = policy.map(|stored| Stored {
            record: stored.record.0,
            create_revision: stored.create_revision,
            mod_revision: stored.mod_revision,
        });
        Policies { policies: self.policies.clone(), operators: with(&self.operators, name, policy) }
    }
}

fn first(all: &[Arc<PolicyView>], name: &str, fits: impl Fn(&PolicyView) -> bool) -> Option<Arc<Stored<Policy>>> {
    all.iter().find(|view| fits(view) && view.pattern.matches(name)).map(|view| Arc::clone(&view.record))
}

fn with_unstored(all: &[Arc<PolicyView>], record: Policy) -> Vec<Arc<PolicyView>> {
    let name = Arc::clone(&record.name);
    with(all, &name, Some(Stored { record, create_revision: Reference(0), mod_revision: Reference(0) }))
}

/// The list with the policy of this name replaced: highest priority first, equal ones by name.
fn with(all: &[Arc<PolicyView>], name: &str, policy: Option<Stored<Policy>>) -> Vec<Arc<PolicyView>> {
    let mut list: Vec<_> = all.iter().filter(|view| &*view.record.name != name).cloned().collect();
    if let Some(policy) = policy {
        let view = Arc::new(PolicyView::new(policy));
        let rank = |view: &PolicyView| (std::cmp::Reverse(view.record.priority), view.record.name.clone());
        let place = list.partition_point(|other| rank(other) < rank(&view));
        list.insert(place, view);
    }
    list
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn policy(name: &str, pattern: &str, apply_to: &str, priority: i64, definition: Value) -> Policy {
        let Value::Object(definition) = definition else { panic!("a definition is an object") };
        Policy {
            vhost: "/".into(),
            name: name.into(),
            pattern: pattern.into(),
            apply_to: ApplyTo::from_name(apply_to),
            priority,
            definition,
            ..Policy::default()
        }
    }

    fn set(policies: &[Policy]) -> Policies {
        policies.iter().fold(Policies::default(), |all, policy| {
            let create_revision = Reference(1);
            let mod_revision = Reference(1);
            all.with_policy(&policy.name, Some(Stored { record: policy.clone(), create_revision, mod_revision }))
        })
    }

    fn name(applied: Applied) -> Option<String> {
        applied.policy.map(|policy| policy.name.to_string())
    }

    fn quorum(policies: &Policies, queue: &str) -> Option<String> {
        name(policies.of_queue(queue, QueueKind::Quorum))
    }

    #[test]
    fn the_highest_priority_wins_and_ties_go_by_name() {
        let length = || json!({"max-length": 1});
        let all = set(&[
            policy("b", "^a", "all", 1, length()),
            policy("low", ".*", "all", -3, length()),
            policy("a", "^a", "all", 1, length()),
            policy("high", "^ab", "all", 2, length()),
        ]);
        assert_eq!(quorum(&all, "abc").as_deref(), Some("high"));
        assert_eq!(quorum(&all, "ac").as_deref(), Some("a"));
        assert_eq!(quorum(&all, "x").as_deref(), Some("low"));
        let all = all.with_policy("a", None);
        assert_eq!(quorum(&all, "ac").as_deref(), Some("b"));
        assert_eq!(quorum(&all.with_policy("low", None), "x"), None);
    }

    #[test]
    fn patterns_match_anywhere_look_ahead_included_and_the_empty_one_everywhere() {
        let one = |pattern: &str| set(&[policy("p", pattern, "all", 0, json!({"max-length": 1}))]);
        for (pattern, queue, matches) in [
            ("b", "abc", true),
            ("^b", "abc", false),
            ("", "abc", true),
            ("", "", true),
            ("^(?!amq\\.)", "amq.gen-1", false),
            ("^(?!amq\\.)", "orders", true),
            ("(", "(", false),
        ] {
            assert_eq!(quorum(&one(pattern), queue).is_some(), matches, "{pattern} {queue}");
        }
        // Beyond its budget of steps a pattern matches nothing.
        assert_eq!(quorum(&one("^(a|a|aa)+(?=b)$"), &"a".repeat(200)), None);
    }

    #[test]
    fn a_policy_applies_to_what_it_is_meant_for() {
        let kinds = |apply_to: &str| {
            let all = set(&[policy("p", ".*", apply_to, 0, json!({"max-length": 1}))]);
            let queue = |kind| all.of_queue("q", kind).policy.is_some();
            (queue(QueueKind::Classic), queue(QueueKind::Quorum), all.of_exchange("q").policy.is_some())
        };
        for (apply_to, expected) in [
            ("all", (true, true, true)),
            ("queues", (true, true, false)),
            ("classic_queues", (true, false, false)),
            ("quorum_queues", (false, true, false)),
            ("streams", (false, false, false)),
            ("qos0_queues", (false, false, false)),
            ("exchanges", (false, false, true)),
            ("of_the_future", (false, false, false)),
        ] {
            assert_eq!(kinds(apply_to), expected, "{apply_to}");
        }
    }

    #[test]
    fn a_queue_that_supports_none_of_its_policies_gets_the_route_of_the_first() {
        let keys = json!({"dead-letter-exchange": "dead", "max-length": 1, "delivery-limit": 3});
        let all = set(&[policy("work", "^work", "queues", 9, keys.clone())]);
        let definition = |all: &Policies, kind| all.of_queue("work", kind).definition().cloned().map(Value::Object);
        assert_eq!(definition(&all, QueueKind::Quorum), Some(keys.clone()));
        assert_eq!(definition(&all, QueueKind::Classic), Some(json!({"dead-letter-exchange": "dead"})));
        assert_eq!(definition(&all, QueueKind::Stream), None);
        assert_eq!(definition(&set(&[policy("work", "^work", "quorum_queues", 9, keys)]), QueueKind::Classic), None);

        let all = all.with_draft(policy("low", ".*", "queues", 0, json!({"message-ttl": 7})));
        assert_eq!(definition(&all, QueueKind::Classic), Some(json!({"message-ttl": 7})));
        assert!(all.unsupported_by_queue("work", QueueKind::Classic).is_none());
    }

    #[test]
    fn one_unsupported_key_excludes_the_whole_policy_and_the_next_one_applies() {
        for key in NOT_FOR_QUORUM.iter().copied().chain(["ha-mode"]) {
            let mut wide = json!({"message-ttl": 5});
            wide[key] = json!(1);
            let all = set(&[
                policy("wide", ".*", "all", 9, wide),
                policy("narrow", ".*", "all", 0, json!({"message-ttl": 7})),
            ]);
            assert_eq!(quorum(&all, "q").as_deref(), Some("narrow"), "{key}");
        }
        let all = set(&[
            policy("quorum", ".*", "queues", 9, json!({"message-ttl": 5, "delivery-limit": 3})),
            policy("any", ".*", "queues", 0, json!({"message-ttl": 7})),
        ]);
        assert_eq!(quorum(&all, "q").as_deref(), Some("quorum"));
        assert_eq!(name(all.of_queue("q", QueueKind::Classic)).as_deref(), Some("any"));
    }
}
