//! Fair groups, the delivery rate, schedule ids, atomic commits and `reject-publish-dlx` of quorum queues, from
//! arguments and policies.

use serde_json::Value;
use warren_metastore::projections::Applied;
use warren_metastore::records::{Definition, Hold, Queue, QueueKind};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::PauseEpoch;
use warren_queues::quorum::{ClassicRules, Config, DeliveryRate, Features, Options};

use super::sources::Sources;

/// The policy key that makes commits atomic.
pub const ATOMIC_COMMIT_KEY: &str = "atomic-commit";
/// The policy keys of a delivery rate. They count only as a pair.
pub(super) const RATE_KEYS: [&str; 2] = ["delivery-rate", "delivery-rate-period"];
/// The highest rate, the longest period in ms, and the highest concurrency of a group.
pub const MAX_OPTION: i64 = i32::MAX as i64;
const DEFAULT_PERIOD_MS: u64 = 1_000;
const REJECT_PUBLISH_DLX: &str = "reject-publish-dlx";

/// The settings that a replicated queue's leader must write to its Raft log, all read from one metadata revision.
#[derive(Debug, Clone, Default)]
pub struct QuorumSettings {
    /// Limits, expiry, dead-lettering and retries.
    pub config: Config,
    /// Deduplication, forwarding and the pause.
    pub features: Features,
    /// The rules of a mirrored queue. A quorum queue has none.
    pub classic_rules: Option<ClassicRules>,
    /// Fair groups, the delivery rate, schedule ids, atomic commits and `reject-publish-dlx`.
    pub options: Options,
    /// Whether the strategy is `at-most-once`. This is not written to the log, because only the outbox's worker needs it.
    pub drops_dead_letters: bool,
}

impl QuorumSettings {
    /// The settings of a quorum queue or a mirrored queue. Settings that neither arguments nor policies give come from
    /// `default`.
    pub fn new(queue: &Queue, applied: &Applied, default: &Config) -> Self {
        let arguments = FieldTable::decode_bare(&queue.arguments).unwrap_or_default();
        let policies = super::merged(applied);
        let pause = PauseEpoch(queue.pause().epoch);
        let drops_dead_letters = super::drops_dead_letters(queue.kind, &arguments, &policies);

        if queue.kind == QueueKind::Classic {
            let classic = super::classic_config(&arguments, &policies);
            let deduplication = super::classic_deduplication(&arguments, &policies);
            return QuorumSettings {
                config: Config::mirrored(&classic),
                features: Features { pause, deduplication, ..Features::default() },
                classic_rules: Some(ClassicRules::new(&classic, queue.auto_delete)),
                options: Options::default(),
                drops_dead_letters,
            };
        }

        let config = super::quorum_config(&arguments, &policies, default);
        let features = Features { pause, ..super::quorum_features(&arguments, &policies) };
        let options = quorum_options(&arguments, &policies);
        QuorumSettings { config, features, classic_rules: None, options, drops_dead_letters }
    }
}

/// Whether a quorum queue or a delayed exchange has opted in to schedule ids.
pub fn has_schedule_ids(arguments: &FieldTable) -> bool {
    arguments.get(Hold::SCHEDULE_IDS).and_then(FieldValue::as_bool) == Some(true)
}

/// The options that a quorum queue asks for. `policies` is its [effective definition](super::merged).
pub fn quorum_options(arguments: &FieldTable, policies: &Definition) -> Options {
    let sources = Sources { kind: QueueKind::Quorum, arguments, policies };
    let number = |name: &str| arguments.get(name)?.as_int().and_then(|number| u64::try_from(number).ok());
    let declared_rate = rate(number("x-delivery-rate"), number("x-delivery-rate-period"));
    let concurrency = number("x-group-concurrency").filter(|_| super::has_message_groups(arguments));

    let mut options = Options::default();
    options.group_concurrency = concurrency.and_then(|number| u32::try_from(number).ok()).unwrap_or(1);
    options.delivery_rate =
        declared_rate.into_iter().chain(policy_rate(policies)).max_by_key(|rate| rate.interval_ns());
    options.schedule_ids = has_schedule_ids(arguments);
    options.dead_letters_rejected = sources.text("overflow") == Some(REJECT_PUBLISH_DLX);
    options.atomic_commit = sources.boolean(ATOMIC_COMMIT_KEY) == Some(true);
    options
}

/// The delivery rate that one policy sets.
pub(super) fn policy_rate(definition: &Definition) -> Option<DeliveryRate> {
    let [messages, period_ms] = RATE_KEYS.map(|key| definition.get(key).and_then(Value::as_u64));
    rate(messages, period_ms)
}

fn rate(messages: Option<u64>, period_ms: Option<u64>) -> Option<DeliveryRate> {
    DeliveryRate::new(messages?, period_ms.unwrap_or(DEFAULT_PERIOD_MS))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::BytesMut;
    use serde_json::json;
    use warren_metastore::records::{Policy, Stored};
    use warren_proto::ids::Reference;

    use super::*;

    fn policy(definition: Value) -> Policy {
        Policy { definition: definition.as_object().unwrap().clone(), ..Policy::default() }
    }

    fn settings(machine_version: u16, arguments: &FieldTable, policies: [Option<Policy>; 2]) -> QuorumSettings {
        let mut bare = BytesMut::new();
        arguments.encode_bare(&mut bare);
        let queue = Queue { kind: QueueKind::Quorum, machine_version, arguments: bare[..].into(), ..Queue::default() };
        let stored = |record| Arc::new(Stored { record, create_revision: Reference(1), mod_revision: Reference(1) });
        let [policy, operator_policy] = policies.map(|policy| policy.map(stored));
        QuorumSettings::new(&queue, &Applied { policy, operator_policy }, &Config::default())
    }

    #[test]
    fn the_lowest_rate_wins_with_its_own_period() {
        let declared = FieldTable::new().with("x-delivery-rate", 10_i64);
        let slow = || Some(policy(json!({"delivery-rate": 60, "delivery-rate-period": 60_000})));
        let fast = || Some(policy(json!({"delivery-rate": 20})));
        for (policies, expected) in [
            ([None, None], (10, 1_000)),
            ([fast(), None], (10, 1_000)),
            ([slow(), fast()], (60, 60_000)),
            ([fast(), slow()], (60, 60_000)),
        ] {
            assert_eq!(
                settings(6, &declared, policies).options.delivery_rate,
                DeliveryRate::new(expected.0, expected.1)
            );
        }
    }

    #[test]
    fn the_argument_for_atomic_commits_counts_before_the_policy() {
        let is_atomic = |arguments: &FieldTable, by_policy: bool| {
            settings(8, arguments, [Some(policy(json!({"atomic-commit": by_policy}))), None]).options.atomic_commit
        };
        for wish in [true, false] {
            assert_eq!(is_atomic(&FieldTable::new(), wish), wish);
            assert_eq!(is_atomic(&FieldTable::new().with("x-atomic-commit", wish), !wish), wish);
        }
    }

    #[test]
    fn reject_publish_dlx_holds_in_a_queue_of_any_age() {
        let declared = FieldTable::new().with("x-overflow", REJECT_PUBLISH_DLX);
        let by_policy = Some(policy(json!({"overflow": REJECT_PUBLISH_DLX})));
        for (arguments, policy) in [(declared, None), (FieldTable::new(), by_policy)] {
            assert!(settings(1, &arguments, [policy, None]).options.dead_letters_rejected);
        }
    }
}
