//! The settings that a queue has in force, whether they come from policies or from arguments, and how two sets of them
//! differ. All functions here are pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;
use serde_json::Value;
use warren_metastore::field_json;
use warren_metastore::projections::Applied;
use warren_metastore::records::{Queue, QueueKind};
use warren_proto::table::FieldTable;
use warren_queues::quorum::{Config, Overflow};

use super::merge::delivery_limit;
use super::options::policy_rate;
use super::settings::{Precedence, SETTINGS, Support, Target};
use super::{QuorumSettings, merged, stream_config};

/// The settings that a queue's arguments and policies put in force together.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EffectiveSettings {
    /// By policy key, or by argument for a setting that has no key. Defaults are absent.
    values: BTreeMap<&'static str, Value>,
    pub(super) limits: Limits,
    /// The length limits in messages and in bytes, regardless of the `overflow` setting.
    pub(super) capacity: (Option<u64>, Option<u64>),
    is_at_least_once: bool,
    drops_dead_letters: bool,
}

/// The limits that remove messages which are already in a queue. A TTL is not among them, since a message's expiry is
/// fixed when it arrives. Nor is a length limit that only refuses publishes.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Limits {
    pub length: Option<u64>,
    pub bytes: Option<u64>,
    pub deliveries: Option<u64>,
    pub retained_bytes: Option<u64>,
    pub retained_ms: Option<u64>,
    pub expires_ms: Option<u64>,
}

/// One setting that would get another value.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct SettingChange {
    /// The setting's policy key, or its argument if it has no key.
    pub key: &'static str,
    /// The present value; `None` if the setting is not set.
    pub from: Option<Value>,
    /// The new value; `None` if the setting would no longer be set.
    pub to: Option<Value>,
}

impl EffectiveSettings {
    /// The settings of `queue` under the `applied` policies. Either may be a draft.
    pub fn new(queue: &Queue, applied: &Applied) -> Self {
        let arguments = field_json::encoded(&queue.arguments);
        let policies = merged(applied);
        let QuorumSettings { config, options, drops_dead_letters, .. } =
            QuorumSettings::new(queue, applied, &Config::default());
        let has_policy_rate = options.delivery_rate == policy_rate(&policies);

        let values = SETTINGS.iter().filter_map(|setting| {
            let argument = setting.argument.map(|argument| argument.name);
            let key = setting.key.map(|key| key.name);
            let takes_argument = setting.support(queue.kind) == Support::Yes;
            let declared = argument.filter(|_| takes_argument).and_then(|name| arguments.get(name));
            let set = key.filter(|_| setting.key_acts_on(Target::of(queue.kind))).and_then(|name| policies.get(name));
            let value = match setting.precedence_in(queue.kind) {
                Some(Precedence::LowerRate) if has_policy_rate => set,
                Some(Precedence::LowerRate) => declared,
                precedence => choose(precedence, declared, set),
            };
            Some((key.or(argument)?, value?.clone()))
        });

        let limits = match queue.kind {
            QueueKind::Classic | QueueKind::Quorum => {
                let drops_head = config.overflow == Overflow::DropHead && !options.dead_letters_rejected;
                Limits {
                    length: config.max_length.filter(|_| drops_head),
                    bytes: config.max_length_bytes.filter(|_| drops_head),
                    deliveries: config.delivery_limit.map(u64::from),
                    expires_ms: config.expires_ms,
                    ..Limits::default()
                }
            }
            QueueKind::Stream => {
                let config = stream_config(&FieldTable::decode_bare(&queue.arguments).unwrap_or_default(), &policies);
                Limits { retained_bytes: config.max_bytes, retained_ms: config.max_age_ms, ..Limits::default() }
            }
            QueueKind::MqttQos0 => Limits::default(),
        };
        let is_at_least_once = queue.kind == QueueKind::Quorum && config.at_least_once();
        let capacity = match queue.kind {
            QueueKind::Classic | QueueKind::Quorum => (config.max_length, config.max_length_bytes),
            QueueKind::Stream | QueueKind::MqttQos0 => (None, None),
        };
        EffectiveSettings { values: values.collect(), limits, capacity, is_at_least_once, drops_dead_letters }
    }

    /// The value of the setting with this policy key, if an argument or a policy sets it.
    pub fn get(&self, key: &str) -> Option<&Value> {
        self.values.get(key)
    }

    /// The exchange that gets the dead letters.
    pub fn dead_letter_exchange(&self) -> Option<&str> {
        self.values.get("dead-letter-exchange")?.as_str()
    }

    /// The routing key that replaces the dead letters' own.
    pub fn dead_letter_routing_key(&self) -> Option<&str> {
        self.values.get("dead-letter-routing-key")?.as_str()
    }

    /// Whether a dead letter that no target takes is dropped at once, as the strategy `at-most-once` asks.
    pub fn drops_dead_letters(&self) -> bool {
        self.drops_dead_letters
    }

    /// Whether messages become dead letters, and those wait for a target.
    pub fn keeps_dead_letters(&self) -> bool {
        self.dead_letter_exchange().is_some() && !self.drops_dead_letters
    }

    /// Whether waiting dead letters count towards the length limits. They are then kept however much disk they take.
    pub fn is_at_least_once(&self) -> bool {
        self.is_at_least_once
    }

    /// The settings that differ in `new`, by key.
    pub fn changes_to(&self, new: &Self) -> Vec<SettingChange> {
        let keys: BTreeSet<&'static str> = self.values.keys().chain(new.values.keys()).copied().collect();
        let change = |key| SettingChange { key, from: self.values.get(key).cloned(), to: new.values.get(key).cloned() };
        keys.into_iter().map(change).filter(|change| change.from != change.to).collect()
    }
}

/// Chooses between the value of an argument and that of a policy key.
fn choose<'v>(
    precedence: Option<Precedence>,
    argument: Option<&'v Value>,
    policy: Option<&'v Value>,
) -> Option<&'v Value> {
    let numbers = argument.and_then(Value::as_i64).zip(policy.and_then(Value::as_i64));
    let argument_wins = match (precedence, numbers) {
        (Some(Precedence::ArgumentFirst), _) => true,
        (Some(Precedence::Lower), Some((argument, policy))) => (0..policy).contains(&argument),
        (Some(Precedence::Higher), Some((argument, policy))) => argument > policy,
        (Some(Precedence::StricterLimit), Some((argument, policy))) => delivery_limit(argument, policy) == argument,
        _ => false,
    };
    if argument_wins { argument.or(policy) } else { policy.or(argument) }
}

impl fmt::Display for SettingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, to] =
            [&self.from, &self.to].map(|value| value.as_ref().map_or("unset".to_owned(), Value::to_string));
        write!(f, "{}: {from} -> {to}", self.key)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use warren_metastore::records::QueueKind::{Classic, Quorum};
    use warren_metastore::records::{Policy, Stored};
    use warren_proto::ids::Reference;
    use warren_queues::quorum::MV8;

    use super::*;

    pub fn queue(kind: QueueKind, arguments: Value, policy: Value) -> (Queue, Applied) {
        let arguments = field_json::table(&arguments).unwrap().to_bytes()[..].into();
        let queue = Queue { kind, arguments, machine_version: MV8.0, ..Queue::default() };
        let record = Policy { definition: serde_json::from_value(policy).unwrap(), ..Policy::default() };
        let policy = Arc::new(Stored { record, create_revision: Reference(1), mod_revision: Reference(1) });
        (queue, Applied { policy: Some(policy), operator_policy: None })
    }

    pub fn settings(kind: QueueKind, arguments: Value, policy: Value) -> EffectiveSettings {
        let (queue, applied) = queue(kind, arguments, policy);
        EffectiveSettings::new(&queue, &applied)
    }

    fn changes(old: &EffectiveSettings, new: &EffectiveSettings) -> Vec<String> {
        old.changes_to(new).iter().map(SettingChange::to_string).collect()
    }

    #[test]
    fn a_key_that_an_argument_overrides_changes_nothing() {
        let arguments = json!({"x-max-length": 5, "x-overflow": "reject-publish", "x-delivery-rate": 1});
        let policy = json!({"max-length": 9, "overflow": "drop-head", "delivery-rate": 2});
        let under_policy = |kind| {
            changes(&settings(kind, arguments.clone(), json!({})), &settings(kind, arguments.clone(), policy.clone()))
        };
        assert!(under_policy(Classic).is_empty());
        assert_eq!(under_policy(Quorum), [r#"overflow: "reject-publish" -> "drop-head""#]);
    }

    #[test]
    fn changed_arguments_count_like_changed_policies() {
        let old = settings(Quorum, json!({"x-max-length": 10, "x-overflow": "reject-publish"}), json!({}));
        let new = settings(Quorum, json!({"x-max-length": 10}), json!({}));
        assert_eq!(changes(&old, &new), [r#"overflow: "reject-publish" -> unset"#]);
    }
}
