//! What a change of a queue's settings would do, whether it comes from policies or from arguments. All functions here
//! are pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;
use serde_json::Value;
use warren_metastore::projections::Applied;
use warren_metastore::records::{Queue, QueueKind};
use warren_proto::table::FieldTable;
use warren_queues::quorum::{Config, Overflow};

use super::merge::delivery_limit;
use super::options::policy_rate;
use super::settings::{Precedence, SETTINGS, Support, Target};
use super::{QuorumSettings, merged, stream_config};
use crate::field_json;

/// The settings that a queue's arguments and policies put in force together.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EffectiveSettings {
    /// By policy key, or by argument for a setting that has no key. Defaults are absent.
    values: BTreeMap<&'static str, Value>,
    limits: Limits,
    is_at_least_once: bool,
}

/// The limits that remove messages which are already in a queue. A TTL is not among them, since a message's expiry is
/// fixed when it arrives. Nor is a length limit that only refuses publishes.
#[derive(Debug, Clone, Default, PartialEq)]
struct Limits {
    length: Option<u64>,
    bytes: Option<u64>,
    retained_bytes: Option<u64>,
    retained_ms: Option<u64>,
    expires_ms: Option<u64>,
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

/// The messages in a queue.
#[derive(Debug, Clone, Copy, Default)]
pub struct Backlog {
    /// The number of those that count towards its length limits: the ready and the delayed ones.
    pub messages: u64,
    /// The size of their bodies.
    pub bytes: u64,
    /// The number of those that consumers hold. They count once they are requeued.
    pub unacked: u64,
    /// The size of their bodies.
    pub unacked_bytes: u64,
    /// The number of at-least-once dead letters that no target has accepted yet.
    pub dead_letters: u64,
}

/// What new settings would remove from a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// All messages would stay.
    Nothing,
    /// This many messages exceed the length limit.
    Exactly(u64),
    /// This many messages of average size exceed the limit in bytes.
    About(u64),
    /// A stricter limit has room for the waiting messages, but not for the unacknowledged ones as well.
    IfRequeued,
    /// A limit gets stricter, and the backlog is not known.
    Unknown,
    /// A stream would delete the whole segments that are beyond its new retention.
    Segments,
    /// The queue would be deleted with its messages once it is unused for long enough.
    QueueIfUnused,
}

impl EffectiveSettings {
    /// The settings of `queue` under the `applied` policies. Either may be a draft.
    pub fn new(queue: &Queue, applied: &Applied) -> Self {
        let arguments = field_json::encoded(&queue.arguments);
        let policies = merged(applied);
        let QuorumSettings { config, options, .. } = QuorumSettings::new(queue, applied, &Config::default());
        let has_policy_rate = options.delivery_rate == policy_rate(&policies);

        let values = SETTINGS.iter().filter_map(|setting| {
            let argument = setting.argument.map(|argument| argument.name);
            let key = setting.key.map(|key| key.name);
            let takes_argument = matches!(setting.support(queue.kind), Support::Yes | Support::Flagged);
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
        EffectiveSettings { values: values.collect(), limits, is_at_least_once }
    }

    /// The value of the setting with this policy key, if an argument or a policy sets it.
    pub fn get(&self, key: &str) -> Option<&Value> {
        self.values.get(key)
    }

    /// The exchange that gets the messages which a length limit removes.
    pub fn dead_letter_exchange(&self) -> Option<&str> {
        self.values.get("dead-letter-exchange")?.as_str()
    }

    /// The settings that differ in `new`, by key.
    pub fn changes_to(&self, new: &Self) -> Vec<SettingChange> {
        let keys: BTreeSet<&'static str> = self.values.keys().chain(new.values.keys()).copied().collect();
        let change = |key| SettingChange { key, from: self.values.get(key).cloned(), to: new.values.get(key).cloned() };
        keys.into_iter().map(change).filter(|change| change.from != change.to).collect()
    }

    /// Whether a change to `new` ends at-least-once dead-lettering while dead letters may be waiting. The queue then
    /// drops those that have no route or whose target is full.
    pub fn endangers_dead_letters(&self, new: &Self, backlog: Option<Backlog>) -> bool {
        self.is_at_least_once && !new.is_at_least_once && backlog.is_none_or(|backlog| backlog.dead_letters > 0)
    }

    /// What a change to `new` would remove from a queue with this backlog, which is `None` if it is not known.
    pub fn loss_under(&self, new: &Self, backlog: Option<Backlog>) -> Loss {
        let tightens = |limit: fn(&Limits) -> Option<u64>| {
            limit(&new.limits).is_some_and(|new| limit(&self.limits).is_none_or(|old| new < old))
        };
        if backlog.is_some_and(|backlog| backlog.messages + backlog.unacked == 0) {
            return Loss::Nothing;
        }

        // A restore can leave a queue above its limits. Any change of them, even a raise, then drops the excess.
        let is_enforced_anew = (self.limits.length, self.limits.bytes) != (new.limits.length, new.limits.bytes);
        let is_shorter = tightens(|limits| limits.length) || tightens(|limits| limits.bytes);
        if let Some(excess) = backlog.filter(|_| is_enforced_anew).and_then(|backlog| new.limits.excess(backlog)) {
            excess
        } else if is_shorter && backlog.is_none() {
            Loss::Unknown
        } else if is_shorter && backlog.is_some_and(|backlog| new.limits.excess(backlog.requeued()).is_some()) {
            Loss::IfRequeued
        } else if tightens(|limits| limits.retained_bytes) || tightens(|limits| limits.retained_ms) {
            Loss::Segments
        } else if tightens(|limits| limits.expires_ms) {
            Loss::QueueIfUnused
        } else {
            Loss::Nothing
        }
    }
}

impl Backlog {
    /// The backlog once all consumers have gone, as they do when a new release is deployed.
    fn requeued(self) -> Self {
        Backlog { messages: self.messages + self.unacked, bytes: self.bytes + self.unacked_bytes, ..Backlog::default() }
    }
}

impl Limits {
    fn excess(&self, Backlog { messages, bytes, .. }: Backlog) -> Option<Loss> {
        let by_length = self.length.map_or(0, |limit| messages.saturating_sub(limit));
        match self.bytes.filter(|limit| bytes > *limit) {
            Some(limit) => {
                let fitting = u128::from(messages) * u128::from(limit) / u128::from(bytes);
                Some(Loss::About(by_length.max(messages - fitting as u64)))
            }
            None => (by_length > 0).then_some(Loss::Exactly(by_length)),
        }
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
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use warren_metastore::records::QueueKind::{Classic, Quorum, Stream};
    use warren_metastore::records::{Policy, Stored};
    use warren_proto::ids::Reference;
    use warren_queues::quorum::MV8;

    use super::*;

    const BACKLOG: Option<Backlog> =
        Some(Backlog { messages: 100, bytes: 1000, unacked: 0, unacked_bytes: 0, dead_letters: 0 });

    fn settings(kind: QueueKind, arguments: Value, policy: Value) -> EffectiveSettings {
        let arguments = field_json::table(&arguments).unwrap().to_bytes()[..].into();
        let queue = Queue { kind, arguments, machine_version: MV8.0, ..Queue::default() };
        let record = Policy { definition: serde_json::from_value(policy).unwrap(), ..Policy::default() };
        let policy = Arc::new(Stored { record, create_revision: Reference(1), mod_revision: Reference(1) });
        EffectiveSettings::new(&queue, &Applied { policy: Some(policy), operator_policy: None })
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
        assert_eq!([BACKLOG, None].map(|backlog| old.loss_under(&new, backlog)), [Loss::Exactly(90), Loss::Unknown]);
    }

    #[test]
    fn only_limits_that_remove_waiting_messages_are_a_loss() {
        let loss =
            |kind, policy| settings(kind, json!({}), json!({})).loss_under(&settings(kind, json!({}), policy), BACKLOG);
        for kind in [Classic, Quorum] {
            assert_eq!(loss(kind, json!({"max-length": 30})), Loss::Exactly(70));
            assert_eq!(loss(kind, json!({"max-length": 30, "max-length-bytes": 105})), Loss::About(90));
            assert_eq!(loss(kind, json!({"max-length": 100, "message-ttl": 1})), Loss::Nothing);
            assert_eq!(loss(kind, json!({"max-length": 1, "overflow": "reject-publish"})), Loss::Nothing);
            assert_eq!(loss(kind, json!({"max-length": 1, "overflow": "reject-publish-dlx"})), Loss::Nothing);
            assert_eq!(loss(kind, json!({"expires": 1})), Loss::QueueIfUnused);
        }
        assert_eq!(loss(Stream, json!({"max-age": "1h"})), Loss::Segments);
    }
}
