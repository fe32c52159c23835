//! Combines a queue's arguments and policies into its settings. All functions here are pure.

use serde_json::Value;
use warren_metastore::records::{Definition, QueueKind};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::classic;
use warren_queues::quorum::{Config, DeadLetter, DeadLetterStrategy, DelayedRetry, MV9, Overflow, RetryOn};

use super::LeaderLocator;
use super::merge::delivery_limit;
use super::sources::Sources;

/// The `consumer-disconnected-timeout` that a quorum queue's arguments or policies set.
pub fn disconnected_timeout_ms(arguments: &FieldTable, policies: &Definition) -> Option<u64> {
    Sources { kind: QueueKind::Quorum, arguments, policies }.number("consumer-disconnected-timeout")
}

/// The configuration of a quorum queue's machine. `policies` is its [effective definition](super::merged); settings
/// that neither the arguments nor the policies give come from `default`.
pub fn quorum_config(arguments: &FieldTable, policies: &Definition, default: &Config) -> Config {
    let sources = Sources { kind: QueueKind::Quorum, arguments, policies };
    let declared_limit = arguments.get("x-delivery-limit");
    let policy_limit = policies.get("delivery-limit").and_then(Value::as_i64);
    let dead_letter = dead_letter(&sources);
    // The default limit applies only where it moves a message, and never where it would drop one.
    let keeps_poison = declared_limit.is_none() && policy_limit.is_none() && dead_letter.is_none();

    Config {
        keeps_poison,
        delivery_limit: match (declared_limit.and_then(FieldValue::as_int), policy_limit) {
            // RabbitMQ treats a limit that is not a number as no limit.
            (None, None) if declared_limit.is_some() || keeps_poison => None,
            (None, None) => default.delivery_limit,
            (Some(argument), Some(policy)) => u32::try_from(delivery_limit(argument, policy)).ok(),
            (Some(limit), None) | (None, Some(limit)) => u32::try_from(limit).ok(),
        },
        consumer_disconnected_timeout_ms: disconnected_timeout_ms(arguments, policies)
            .unwrap_or(default.consumer_disconnected_timeout_ms),
        consumer_timeout_ms: sources.number("consumer-timeout"),
        max_length: sources.number("max-length"),
        max_length_bytes: sources.number("max-length-bytes"),
        overflow: match sources.text("overflow") {
            Some("reject-publish") => Overflow::RejectPublish,
            // `reject-publish-dlx` ends up here too. It is handled separately, by `quorum_options`.
            _ => Overflow::DropHead,
        },
        message_ttl_ms: sources.number("message-ttl"),
        expires_ms: sources.number("expires").filter(|_| !super::protection::protects(policies)),
        single_active: arguments.get("x-single-active-consumer").and_then(FieldValue::as_bool).unwrap_or_default(),
        dead_letter,
        delayed_retry: delayed_retry(&sources),
    }
}

/// The configuration with which a replica begins, before its log has set any. Every release must derive the same one
/// from the arguments, so it has the defaults of machine version 9.
pub fn founding_config(arguments: &FieldTable) -> Config {
    quorum_config(arguments, &Definition::new(), &Config::default()).at_version(MV9)
}

/// The configuration of a classic queue's machine. `policies` is its [effective definition](super::merged).
pub fn classic_config(arguments: &FieldTable, policies: &Definition) -> classic::Config {
    let sources = Sources { kind: QueueKind::Classic, arguments, policies };
    let shared = quorum_config(arguments, policies, &Config::default());
    classic::Config {
        max_length: shared.max_length,
        max_length_bytes: shared.max_length_bytes,
        overflow: match sources.text("overflow") {
            Some("reject-publish") => classic::Overflow::RejectPublish,
            Some("reject-publish-dlx") => classic::Overflow::RejectPublishDlx,
            _ => classic::Overflow::DropHead,
        },
        message_ttl_ms: shared.message_ttl_ms,
        expires_ms: shared.expires_ms,
        dead_letter: shared.dead_letter,
        max_priority: arguments.get("x-max-priority").and_then(|n| u8::try_from(n.as_int()?).ok()).unwrap_or(0),
        single_active: shared.single_active,
        consumer_timeout_ms: shared.consumer_timeout_ms,
    }
}

/// Whether a queue's owner has written the strategy `at-most-once`. Any other queue's dead letters wait for a target.
pub fn drops_dead_letters(kind: QueueKind, arguments: &FieldTable, policies: &Definition) -> bool {
    Sources { kind, arguments, policies }.text("dead-letter-strategy") == Some("at-most-once")
}

fn dead_letter(sources: &Sources<'_>) -> Option<DeadLetter> {
    Some(DeadLetter {
        exchange: sources.text("dead-letter-exchange")?.to_owned(),
        routing_key: sources.text("dead-letter-routing-key").map(str::to_owned),
        strategy: match sources.text("dead-letter-strategy") {
            Some("at-least-once") => DeadLetterStrategy::AtLeastOnce,
            _ => DeadLetterStrategy::AtMostOnce,
        },
    })
}

fn delayed_retry(sources: &Sources<'_>) -> Option<DelayedRetry> {
    let on = match sources.text("delayed-retry-type")? {
        "all" => RetryOn::All,
        "failed" => RetryOn::Failed,
        "returned" => RetryOn::Returned,
        _ => return None,
    };
    let min_ms = sources.number("delayed-retry-min").filter(|min| *min > 0)?;
    // Raise the maximum to the minimum if needed. One can come from an argument and the other from a policy, and those
    // are validated separately.
    let max_ms = sources.number("delayed-retry-max").unwrap_or(min_ms).max(min_ms);
    Some(DelayedRetry { on, min_ms, max_ms })
}

/// How many members a quorum queue's arguments ask for.
pub fn initial_group_size(arguments: &FieldTable) -> Option<usize> {
    arguments.get("x-quorum-initial-group-size")?.as_int().and_then(|size| usize::try_from(size).ok())
}

/// The members that a quorum queue is to have.
pub fn target_group_size(arguments: &FieldTable, policies: &Definition) -> Option<usize> {
    let size = Sources { kind: QueueKind::Quorum, arguments, policies }.number("target-group-size")?;
    usize::try_from(size).ok().filter(|size| *size > 0)
}

/// Where a new queue's arguments and policies want its leader, or a classic queue its home.
pub fn leader_locator(arguments: &FieldTable, policies: &Definition) -> Option<LeaderLocator> {
    let policy = policies.get("queue-leader-locator").or_else(|| policies.get("queue-master-locator"));
    let argument = arguments.get("x-queue-leader-locator").or_else(|| arguments.get("x-queue-master-locator"));
    let argument = argument.and_then(FieldValue::as_str);
    policy.and_then(Value::as_str).and_then(locator).or_else(|| argument.and_then(locator))
}

/// The locator of a name. The names of older RabbitMQ versions spread leaders, so they mean `balanced`.
pub fn locator(name: &str) -> Option<LeaderLocator> {
    match name {
        "client-local" => Some(LeaderLocator::ClientLocal),
        "balanced" | "random" | "least-leaders" | "min-masters" => Some(LeaderLocator::Balanced),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn table(arguments: &Value) -> FieldTable {
        let fields = arguments.as_object().expect("an object").iter().map(|(key, value)| {
            let value = match value {
                Value::Bool(flag) => FieldValue::Bool(*flag),
                Value::Number(number) => FieldValue::I64(number.as_i64().expect("an integer")),
                Value::String(text) => FieldValue::text(text.clone()),
                other => panic!("{other}"),
            };
            (format!("x-{key}"), value)
        });
        fields.fold(FieldTable::new(), |table, (name, value)| table.with(&name, value))
    }

    fn definition(policies: &Value) -> Definition {
        policies.as_object().expect("an object").clone()
    }

    fn config(arguments: Value, policies: Value) -> Config {
        quorum_config(&table(&arguments), &definition(&policies), &Config::default())
    }

    /// What argument alone, policy alone, and both in either order make of a number.
    fn numbers(key: &str, of: impl Fn(&Config) -> Option<u64>) -> [Option<u64>; 4] {
        let both = |argument: i64, policy: i64| config(json!({key: argument}), json!({key: policy}));
        [config(json!({key: 7}), json!({})), config(json!({}), json!({key: 8})), both(7, 8), both(8, 7)].map(|c| of(&c))
    }

    #[test]
    fn without_arguments_and_policies_a_queue_has_the_defaults() {
        let default = Config { delivery_limit: None, keeps_poison: true, ..Config::default() };
        assert_eq!(config(json!({}), json!({})), default);
        assert_eq!(config(json!({"foo": 1, "max-priority": 5}), json!({"max-in-memory-length": 5})), default);
    }

    #[test]
    fn of_lengths_times_and_timeouts_the_least_counts() {
        let least = [Some(7), Some(8), Some(7), Some(7)];
        assert_eq!(numbers("max-length", |c| c.max_length), least);
        assert_eq!(numbers("max-length-bytes", |c| c.max_length_bytes), least);
        assert_eq!(numbers("message-ttl", |c| c.message_ttl_ms), least);
        assert_eq!(numbers("expires", |c| c.expires_ms), least);
        assert_eq!(numbers("consumer-timeout", |c| c.consumer_timeout_ms), least);
        assert_eq!(numbers("consumer-disconnected-timeout", |c| Some(c.consumer_disconnected_timeout_ms)), least);
    }

    #[test]
    fn the_default_delivery_limit_applies_only_with_a_dead_letter_exchange() {
        let limit = |config: Config| (config.delivery_limit, config.keeps_poison);
        assert_eq!(limit(config(json!({}), json!({}))), (None, true));
        assert_eq!(limit(config(json!({"dead-letter-exchange": ""}), json!({}))), (Some(20), false));
        assert_eq!(limit(config(json!({}), json!({"dead-letter-exchange": "failed"}))), (Some(20), false));
        assert_eq!(limit(config(json!({"delivery-limit": 20}), json!({}))), (Some(20), false));
        assert_eq!(limit(config(json!({}), json!({"delivery-limit": -1}))), (None, false));
        assert_eq!(limit(founding_config(&FieldTable::new())), (Some(20), false));
    }

    #[test]
    fn the_lower_delivery_limit_counts_and_a_negative_one_gives_way() {
        let limit = |argument: i64, policy: i64| {
            config(json!({"delivery-limit": argument}), json!({"delivery-limit": policy})).delivery_limit
        };
        assert_eq!(limit(5, 3), Some(3));
        assert_eq!(limit(3, 5), Some(3));
        assert_eq!(limit(0, 5), Some(0));
        assert_eq!(limit(-1, 5), Some(5));
        assert_eq!(limit(5, -1), Some(5));
        assert_eq!(limit(-1, -2), None);
        assert_eq!(config(json!({"delivery-limit": -1}), json!({})).delivery_limit, None);
        assert_eq!(config(json!({"delivery-limit": "50"}), json!({})).delivery_limit, None);
        assert_eq!(config(json!({}), json!({"delivery-limit": 50})).delivery_limit, Some(50));
    }

    #[test]
    fn a_policys_overflow_counts_before_the_argument() {
        let overflow =
            |argument: &str, policy: &str| config(json!({"overflow": argument}), json!({"overflow": policy})).overflow;
        assert_eq!(overflow("drop-head", "reject-publish"), Overflow::RejectPublish);
        assert_eq!(overflow("reject-publish", "drop-head"), Overflow::DropHead);
        assert_eq!(config(json!({"overflow": "reject-publish"}), json!({})).overflow, Overflow::RejectPublish);
        assert_eq!(config(json!({"overflow": "reject-publish-dlx"}), json!({})).overflow, Overflow::DropHead);
    }

    #[test]
    fn dead_letter_arguments_count_before_policies_each_by_itself() {
        assert_eq!(config(json!({}), json!({"dead-letter-routing-key": "k"})).dead_letter, None);
        let mixed = config(
            json!({"dead-letter-exchange": "own"}),
            json!({"dead-letter-exchange": "d", "dead-letter-routing-key": "k", "dead-letter-strategy": "at-least-once"}),
        );
        let expected = DeadLetter {
            exchange: "own".to_owned(),
            routing_key: Some("k".to_owned()),
            strategy: DeadLetterStrategy::AtLeastOnce,
        };
        assert_eq!(mixed.dead_letter, Some(expected));
        let own = config(
            json!({"dead-letter-exchange": "", "dead-letter-strategy": "at-most-once", "dead-letter-routing-key": "o"}),
            json!({"dead-letter-routing-key": "k", "dead-letter-strategy": "at-least-once"}),
        );
        let expected = DeadLetter {
            exchange: String::new(),
            routing_key: Some("o".to_owned()),
            strategy: DeadLetterStrategy::AtMostOnce,
        };
        assert_eq!(own.dead_letter, Some(expected));
    }

    #[test]
    fn a_single_active_consumer_comes_by_argument_only() {
        assert!(config(json!({"single-active-consumer": true}), json!({})).single_active);
        assert!(!config(json!({"single-active-consumer": false}), json!({})).single_active);
        assert!(!config(json!({}), json!({"single-active-consumer": true})).single_active);
    }

    #[test]
    fn of_delayed_retry_the_type_is_the_policys_and_of_the_times_the_least_counts() {
        let retry = |arguments, policies| config(arguments, policies).delayed_retry;
        let expected = |on, min_ms, max_ms| Some(DelayedRetry { on, min_ms, max_ms });
        assert_eq!(retry(json!({"delayed-retry-type": "all"}), json!({})), None);
        assert_eq!(
            retry(json!({"delayed-retry-type": "all", "delayed-retry-min": 5}), json!({})),
            expected(RetryOn::All, 5, 5)
        );
        assert_eq!(
            retry(
                json!({"delayed-retry-type": "all", "delayed-retry-min": 5, "delayed-retry-max": 90}),
                json!({"delayed-retry-type": "failed", "delayed-retry-min": 3, "delayed-retry-max": 80})
            ),
            expected(RetryOn::Failed, 3, 80)
        );
        assert_eq!(
            retry(
                json!({"delayed-retry-type": "returned", "delayed-retry-min": 5}),
                json!({"delayed-retry-type": "disabled"})
            ),
            None
        );
        let apart = json!({"delayed-retry-max": 2});
        assert_eq!(
            retry(json!({"delayed-retry-type": "returned", "delayed-retry-min": 5}), apart),
            expected(RetryOn::Returned, 5, 5)
        );
    }

    #[test]
    fn the_larger_group_is_the_target() {
        let target = |argument: Option<i64>, policy: Value| {
            let arguments = argument.map_or_else(FieldTable::new, |n| {
                FieldTable::new().with("x-quorum-target-group-size", FieldValue::I64(n))
            });
            target_group_size(&arguments, &definition(&policy))
        };
        assert_eq!(target(None, json!({})), None);
        assert_eq!(target(Some(0), json!({})), None);
        assert_eq!(target(Some(3), json!({})), Some(3));
        assert_eq!(target(Some(3), json!({"target-group-size": 5})), Some(5));
        assert_eq!(target(Some(7), json!({"target-group-size": 5})), Some(7));
    }

    #[test]
    fn a_policys_locator_counts_before_the_argument() {
        let locator = |arguments: Value, policies: Value| leader_locator(&table(&arguments), &definition(&policies));
        assert_eq!(locator(json!({}), json!({})), None);
        let own = json!({"queue-leader-locator": "client-local"});
        assert_eq!(locator(own.clone(), json!({})), Some(LeaderLocator::ClientLocal));
        let policy = json!({"queue-leader-locator": "least-leaders"});
        assert_eq!(locator(own, policy), Some(LeaderLocator::Balanced));
    }
}
