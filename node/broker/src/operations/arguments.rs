//! The arguments of queues.
//!
//! An argument that some node would not act on is refused, never ignored: a queue that quietly lacks its limit or
//! its dead letters loses messages later. What RabbitMQ stores without looking at it is accepted with a warning,
//! because programs and exported definitions contain it.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::metadata::now_ms;
use warren_cluster::policy::{MAX_DEDUPLICATION_KEYS, MAX_OPTION, has_message_groups, locator};
use warren_metastore::records::{Hold, QueueKind};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queue_host::capabilities::Capabilities;
use warren_queue_host::error::{BrokerError, Precondition};
use warren_queues::quorum::{MV3, MV4, MV6, PriorityMode};

use crate::placement::ZONE_ARGUMENT;

/// How a queue type takes an argument.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Support {
    /// The argument takes effect, and is compared when the queue is declared again.
    Yes,
    /// Like `Yes`, once the feature flag `warren_0.2.0` says that every node acts on it.
    Flagged,
    /// It is accepted and does nothing, as in RabbitMQ.
    Ignored,
    /// It belongs to other queue types.
    No,
}

/// Each argument's name, its support in classic queues, and its support in quorum queues. Other arguments are stored
/// and have no effect.
const ARGUMENTS: &[(&str, Support, Support)] = {
    use Support::{Flagged, Ignored, No, Yes};
    &[
        ("x-queue-type", Yes, Yes),
        ("x-expires", Flagged, Yes),
        ("x-message-ttl", Flagged, Yes),
        ("x-dead-letter-exchange", Flagged, Yes),
        ("x-dead-letter-routing-key", Flagged, Yes),
        ("x-dead-letter-strategy", No, Yes),
        ("x-max-length", Flagged, Yes),
        ("x-max-length-bytes", Flagged, Yes),
        ("x-overflow", Flagged, Yes),
        ("x-max-priority", Flagged, No),
        ("x-single-active-consumer", Flagged, Yes),
        ("x-queue-mode", Ignored, No),
        ("x-queue-version", Ignored, No),
        ("x-queue-leader-locator", Yes, Yes),
        ("x-queue-master-locator", Yes, No),
        ("x-quorum-initial-group-size", No, Yes),
        ("x-quorum-target-group-size", No, Yes),
        ("x-delivery-limit", No, Yes),
        ("x-priority-mode", No, Yes),
        (ZONE_ARGUMENT, No, Yes),
        ("x-delayed-retry-type", No, Yes),
        ("x-delayed-retry-min", No, Yes),
        ("x-delayed-retry-max", No, Yes),
        ("x-consumer-timeout", Flagged, Yes),
        ("x-consumer-disconnected-timeout", No, Yes),
        ("x-message-deduplication", Yes, Yes),
        ("x-cache-size", Yes, Yes),
        ("x-cache-ttl", No, Yes),
        ("x-message-groups", No, Yes),
        ("x-group-batch-size", No, Yes),
        ("x-group-concurrency", No, Yes),
        ("x-delivery-rate", No, Yes),
        ("x-delivery-rate-period", No, Yes),
        (Hold::SCHEDULE_IDS, No, Yes),
        (Hold::ARGUMENT, No, No),
        ("x-max-in-memory-length", No, Ignored),
        ("x-max-in-memory-bytes", No, Ignored),
        ("x-max-age", No, No),
        ("x-stream-max-segment-size-bytes", No, No),
        ("x-stream-filter-size-bytes", No, No),
        ("x-initial-cluster-size", No, No),
    ]
};

/// The arguments that streams support.
const STREAM_ARGUMENTS: &[&str] = &[
    "x-queue-type",
    "x-queue-leader-locator",
    "x-max-length-bytes",
    "x-max-age",
    "x-stream-max-segment-size-bytes",
    "x-stream-filter-size-bytes",
    "x-initial-cluster-size",
    ZONE_ARGUMENT,
];

/// Arguments that RabbitMQ accepts for every queue type, and does not compare when a queue is declared again.
const UNCOMPARED: &[&str] = &[
    "x-consumer-timeout",
    "x-quorum-target-group-size",
    "x-stream-filter-size-bytes",
    "x-message-deduplication",
    "x-cache-size",
    "x-cache-ttl",
];
/// Arguments of which RabbitMQ stores any value.
const UNVALIDATED: &[&str] =
    &["x-consumer-timeout", "x-quorum-target-group-size", "x-delivery-limit", "x-queue-master-locator"];

/// Interval between warnings about repeated declares: frameworks declare a queue with each publish.
const REDECLARE_WARNING_INTERVAL_MS: u64 = 60_000;

/// A queue's name, for error texts.
#[derive(Clone, Copy)]
pub(crate) struct Named<'a> {
    pub vhost: &'a str,
    pub name: &'a str,
}

fn support(kind: QueueKind, name: &str) -> Option<Support> {
    ARGUMENTS.iter().find(|(argument, ..)| *argument == name).map(|(_, classic, quorum)| match kind {
        QueueKind::Classic | QueueKind::MqttQos0 => *classic,
        QueueKind::Quorum => *quorum,
        QueueKind::Stream if STREAM_ARGUMENTS.contains(&name) => Support::Flagged,
        QueueKind::Stream => Support::No,
    })
}

fn invalid(name: &str, queue: Named<'_>, why: &str) -> BrokerError {
    BrokerError::from(Precondition::InvalidArgument {
        argument: name.to_string(),
        queue: queue.name.to_string(),
        vhost: queue.vhost.to_string(),
        reason: why.to_string(),
    })
}

/// Removes an `x-queue-type` of `undefined`, which is how RabbitMQ lists a missing default type and which tools send
/// back.
pub(crate) fn drop_undefined_type(arguments: &mut FieldTable) {
    if arguments.get("x-queue-type").and_then(FieldValue::as_str) == Some("undefined") {
        arguments.remove("x-queue-type");
    }
}

/// The queue type that the arguments name.
pub(crate) fn queue_kind(arguments: &FieldTable, queue: Named<'_>) -> Result<Option<QueueKind>, BrokerError> {
    let Some(value) = arguments.get("x-queue-type") else { return Ok(None) };
    match value.as_str() {
        Some("classic") => Ok(Some(QueueKind::Classic)),
        Some("quorum") => Ok(Some(QueueKind::Quorum)),
        Some("stream") => Ok(Some(QueueKind::Stream)),
        Some(other) => Err(invalid("x-queue-type", queue, &format!("unsupported queue type '{other}'"))),
        None => Err(invalid("x-queue-type", queue, "not a string")),
    }
}

/// Checks every argument of a new queue.
pub(crate) fn check(kind: QueueKind, arguments: &FieldTable, queue: Named<'_>) -> Result<(), BrokerError> {
    for (name, value) in arguments.iter() {
        match support(kind, name) {
            None => {}
            Some(Support::No) if UNCOMPARED.contains(&name) => {}
            // Do not validate these arguments on a classic queue: programs written for RabbitMQ's deduplication plugin
            // pass values of any type.
            Some(Support::Yes) if kind == QueueKind::Classic && UNCOMPARED.contains(&name) => {}
            Some(Support::Yes | Support::Flagged) if UNVALIDATED.contains(&name) => {}
            Some(Support::Yes | Support::Flagged | Support::Ignored) => check_value(name, value, arguments, queue)?,
            Some(Support::No) => {
                return Err(Precondition::ArgumentOfOtherType {
                    argument: name.to_string(),
                    queue: queue.name.to_string(),
                    vhost: queue.vhost.to_string(),
                    kind: kind.name(),
                }
                .into());
            }
        }
    }
    Ok(())
}

/// Refuses arguments that the queue's node might ignore because it is not upgraded yet.
pub(crate) fn check_flags(kind: QueueKind, arguments: &FieldTable, flags: &FeatureFlags) -> Result<(), BrokerError> {
    if arguments.get("x-delivery-limit").is_some_and(|limit| limit.as_int().is_none()) {
        flags.require_warren_0_3("an 'x-delivery-limit' that is not an integer")?;
    }
    if arguments.get(ZONE_ARGUMENT).is_some() && Capabilities::of(kind).replicated {
        flags.require_warren_0_3(&format!("arg '{}'", ZONE_ARGUMENT))?;
    }
    if let Some(name) = first_option(arguments).filter(|_| kind == QueueKind::Quorum) {
        flags.require_warren_0_5(&format!("arg '{name}'"))?;
    }

    let mut flagged = arguments.iter().filter(|(name, _)| support(kind, name) == Some(Support::Flagged));
    Ok(flagged
        .try_for_each(|(name, _)| flags.require_warren_0_2(&format!("arg '{name}' of {} queues", kind.name())))?)
}

/// The first argument that asks for something that only machine version 6 does.
fn first_option(arguments: &FieldTable) -> Option<&'static str> {
    let options = warren_cluster::policy::quorum_options(arguments, &Default::default());
    let asked = [
        ("x-group-concurrency", options.is_fair()),
        ("x-delivery-rate", options.delivery_rate.is_some()),
        (Hold::SCHEDULE_IDS, options.schedule_ids),
    ];
    asked.into_iter().find_map(|(name, is_asked)| is_asked.then_some(name))
}

/// The longest time that a message or queue may be given, in ms: ten years.
const MAX_EXPIRY: i64 = 315_360_000_000;

fn check_value(name: &str, value: &FieldValue, arguments: &FieldTable, queue: Named<'_>) -> Result<(), BrokerError> {
    let wrong = |why: &str| Err(invalid(name, queue, why));
    match name {
        "x-delivery-limit" => integer(name, value, queue, i64::MIN..=i64::MAX),
        "x-max-length"
        | "x-max-length-bytes"
        | "x-max-in-memory-length"
        | "x-max-in-memory-bytes"
        | "x-consumer-timeout"
        | "x-consumer-disconnected-timeout" => integer(name, value, queue, 0..=i64::MAX),
        "x-initial-cluster-size" => integer(name, value, queue, 1..=i64::MAX),
        "x-stream-max-segment-size-bytes" => integer(name, value, queue, 0..=3_000_000_000),
        "x-stream-filter-size-bytes" => match value.as_int() {
            Some(16..=255) => Ok(()),
            _ => wrong("expected 16 to 255"),
        },
        "x-max-age" => match warren_proto::stream::parse_age(text(name, value, queue)?) {
            Some(1..) => Ok(()),
            _ => wrong("invalid_max_age"),
        },
        "x-max-priority" => integer(name, value, queue, 0..=u8::MAX.into()),
        "x-cache-size" => integer(name, value, queue, 1..=MAX_DEDUPLICATION_KEYS as i64),
        "x-message-ttl" | "x-cache-ttl" => integer(name, value, queue, 0..=MAX_EXPIRY),
        "x-expires" => integer(name, value, queue, 1..=MAX_EXPIRY),
        "x-delayed-retry-min" | "x-delayed-retry-max" => integer(name, value, queue, 1..=i64::MAX),
        "x-quorum-initial-group-size" | "x-quorum-target-group-size" => match value.as_int() {
            Some(n) if n < 1 => wrong(&format!("{{value_non_positive,{n}}}")),
            _ => integer(name, value, queue, 1..=i64::MAX),
        },
        ZONE_ARGUMENT => match text(name, value, queue)? {
            "" => wrong("expected the name of a node tag"),
            _ => Ok(()),
        },
        "x-dead-letter-exchange" => text(name, value, queue).map(drop),
        "x-dead-letter-routing-key" => {
            text(name, value, queue)?;
            if arguments.get("x-dead-letter-exchange").is_none() {
                return wrong("routing_key_but_no_dlx_defined");
            }
            Ok(())
        }
        "x-dead-letter-strategy" => match text(name, value, queue)? {
            "at-most-once" | "at-least-once" => Ok(()),
            _ => wrong("invalid_dlx_strategy"),
        },
        "x-overflow" => match text(name, value, queue)? {
            "drop-head" | "reject-publish" | "reject-publish-dlx" => Ok(()),
            _ => wrong("invalid_overflow"),
        },
        "x-priority-mode" => match text(name, value, queue)? {
            "strict" | "fair" => Ok(()),
            _ => wrong("expected 'strict' or 'fair'"),
        },
        "x-delayed-retry-type" => match text(name, value, queue)? {
            "disabled" | "all" | "failed" | "returned" => Ok(()),
            _ => wrong("invalid_delayed_retry_type"),
        },
        "x-single-active-consumer" | "x-message-deduplication" | "x-message-groups" | Hold::SCHEDULE_IDS => {
            match value.as_bool() {
                Some(_) => Ok(()),
                None => Err(unacceptable(name, value, queue)),
            }
        }
        "x-group-batch-size" => match value.as_int() {
            _ if !has_message_groups(arguments) => wrong("it needs x-message-groups"),
            _ if arguments.get("x-group-concurrency").and_then(FieldValue::as_int).is_some_and(|n| n != 1) => {
                wrong("it needs an x-group-concurrency of 1")
            }
            Some(1..=10_000) => Ok(()),
            _ => wrong("expected 1 to 10000"),
        },
        "x-group-concurrency" if !has_message_groups(arguments) => wrong("it needs x-message-groups"),
        "x-group-concurrency" => integer(name, value, queue, 0..=MAX_OPTION),
        "x-delivery-rate-period" if arguments.get("x-delivery-rate").is_none() => wrong("it needs x-delivery-rate"),
        "x-delivery-rate" | "x-delivery-rate-period" => integer(name, value, queue, 1..=MAX_OPTION),
        "x-queue-mode" => match value.as_str() {
            Some("lazy" | "default") => Ok(()),
            _ => wrong("unsupported queue mode"),
        },
        "x-queue-version" => match value.as_int() {
            Some(1 | 2) => Ok(()),
            _ => wrong("expected 1 or 2"),
        },
        "x-queue-leader-locator" | "x-queue-master-locator" => match value.as_str() {
            Some(text) if locator(text).is_some() => Ok(()),
            _ => wrong("unknown leader locator"),
        },
        _ => Ok(()),
    }
}

fn unacceptable(name: &str, value: &FieldValue, queue: Named<'_>) -> BrokerError {
    invalid(name, queue, &format!("{{unacceptable_type,{}}}", value.type_name()))
}

fn integer(name: &str, value: &FieldValue, queue: Named<'_>, range: RangeInclusive<i64>) -> Result<(), BrokerError> {
    let Some(n) = value.as_int() else { return Err(unacceptable(name, value, queue)) };
    let why = match n {
        _ if range.contains(&n) => return Ok(()),
        0 => "value_zero",
        ..0 => "value_negative",
        1.. => "value_too_big",
    };
    Err(invalid(name, queue, &format!("{{{why},{n}}}")))
}

/// A text; exchanges and routing keys that are not UTF-8 cannot be named.
fn text<'v>(name: &str, value: &'v FieldValue, queue: Named<'_>) -> Result<&'v str, BrokerError> {
    match value {
        FieldValue::LongStr(_) => value.as_str().ok_or_else(|| invalid(name, queue, "not UTF-8")),
        _ => Err(unacceptable(name, value, queue)),
    }
}

/// Why some arguments of a new queue, which [`check`] accepted, do not do what they say.
pub(crate) fn unusable(kind: QueueKind, arguments: &FieldTable, queue: Named<'_>) -> Vec<String> {
    let reason = |(name, value): (&str, &FieldValue)| match support(kind, name)? {
        Support::No => Some(format!("{name} has no effect on {} queues", kind.name())),
        _ if check_value(name, value, arguments, queue).is_ok() => None,
        _ if name == "x-delivery-limit" => Some(format!("{name} is not an integer, so there is no limit")),
        _ => Some(format!("{name} has no effect with {}", show(Some(value)))),
    };
    arguments.iter().filter_map(reason).collect()
}

/// What an operator should know about the arguments of a new queue, though they are accepted.
pub(super) fn warn(kind: QueueKind, arguments: &FieldTable, queue: Named<'_>) {
    let Named { vhost, name } = queue;
    for reason in unusable(kind, arguments, queue) {
        tracing::warn!(queue = name, vhost, reason, "unusable queue argument");
    }
}

/// How many members a quorum queue's arguments ask for.
pub(crate) fn initial_group_size(arguments: &FieldTable) -> Option<usize> {
    size(arguments, "x-quorum-initial-group-size")
}

fn size(arguments: &FieldTable, name: &str) -> Option<usize> {
    arguments.get(name)?.as_int().and_then(|n| usize::try_from(n).ok())
}

/// Refuses a new queue whose members are too old for its arguments.
pub(crate) fn check_version(arguments: &FieldTable, machine_version: u16, queue: Named<'_>) -> Result<(), BrokerError> {
    if warren_cluster::policy::priority_mode(arguments) == Some(PriorityMode::Fair) && machine_version < MV3.0 {
        return Err(invalid("x-priority-mode", queue, "'fair' needs machine version 3 on all of the queue's nodes"));
    }

    if let Some(name) = first_option(arguments).filter(|_| machine_version < MV6.0) {
        return Err(invalid(name, queue, "it needs machine version 6 on all of the queue's nodes"));
    }

    let is_old_quorum = machine_version < MV4.0 && matches!(queue_kind(arguments, queue), Ok(Some(QueueKind::Quorum)));
    let is_on = |name: &&str| arguments.get(name).and_then(FieldValue::as_bool) == Some(true);
    match ["x-message-deduplication", "x-message-groups"].into_iter().find(is_on) {
        Some(name) if is_old_quorum => {
            Err(invalid(name, queue, "it needs machine version 4 on all of the queue's nodes"))
        }
        _ => Ok(()),
    }
}

/// Compares the arguments that the queue's type knows with those that it was declared with.
pub(super) fn equivalent(
    kind: QueueKind,
    existing: &FieldTable,
    wanted: &FieldTable,
    queue: Named<'_>,
) -> Result<(), BrokerError> {
    for (name, ..) in ARGUMENTS.iter().filter(|(name, ..)| is_compared(kind, name)) {
        let current = existing.get(name);
        let received = wanted.get(name);
        let same = match (current, received) {
            (None, None) => true,
            (Some(a), Some(b)) => a.equivalent(b),

            // An absent argument equals its default.
            (None, Some(value)) | (Some(value), None) => matches!(
                (*name, value.as_str()),
                ("x-queue-type", Some("classic")) | ("x-priority-mode", Some("strict"))
            ),
        };
        if !same {
            return Err(Precondition::InequivalentArgument {
                argument: name.to_string(),
                kind: "queue",
                name: queue.name.to_string(),
                vhost: queue.vhost.to_string(),
                received: show(received),
                current: show(current),
            }
            .into());
        }
    }

    // Ignored arguments are not compared, but still have to be valid.
    wanted.iter().try_for_each(|(name, value)| match support(kind, name) {
        Some(Support::Ignored) => check_value(name, value, wanted, queue),
        Some(Support::Yes | Support::Flagged | Support::No) | None => Ok(()),
    })
}

/// The relaxed comparison, for a quorum queue that is declared as a classic one.
pub(super) fn equivalent_across_types(
    existing: &FieldTable,
    wanted: &FieldTable,
    queue: Named<'_>,
) -> Result<(), BrokerError> {
    const COMPARED: [&str; 7] = [
        "x-dead-letter-exchange",
        "x-dead-letter-routing-key",
        "x-expires",
        "x-max-length",
        "x-max-length-bytes",
        "x-message-ttl",
        "x-single-active-consumer",
    ];
    let compared = |all: &FieldTable| {
        let kept = all.iter().filter(|(name, _)| COMPARED.contains(name));
        kept.fold(FieldTable::new(), |table, (name, value)| table.with(name, value.clone()))
    };
    equivalent(QueueKind::Quorum, &compared(existing), &compared(wanted), queue)
}

fn is_compared(kind: QueueKind, name: &str) -> bool {
    matches!(support(kind, name), Some(Support::Yes | Support::Flagged)) && !UNCOMPARED.contains(&name)
}

/// The arguments of an [`equivalent`] declare that ask for something that the queue does not have.
fn unapplied<'a>(kind: QueueKind, existing: &FieldTable, wanted: &'a FieldTable) -> Vec<&'a str> {
    let meaningful = |name: &str| !matches!(support(kind, name), None | Some(Support::Ignored));
    let differing = wanted.iter().filter(|(name, value)| !existing.get(name).is_some_and(|has| has.equivalent(value)));
    differing.map(|(name, _)| name).filter(|name| meaningful(name) && !is_compared(kind, name)).collect()
}

/// Tells operators that an [`equivalent`] declare left the queue without some of its arguments.
pub(super) fn warn_of_unapplied(kind: QueueKind, existing: &FieldTable, wanted: &FieldTable, queue: Named<'_>) {
    static LAST_MS: AtomicU64 = AtomicU64::new(0);
    let arguments = unapplied(kind, existing, wanted);
    if arguments.is_empty() || now_ms().abs_diff(LAST_MS.load(Ordering::Relaxed)) < REDECLARE_WARNING_INTERVAL_MS {
        return;
    }
    LAST_MS.store(now_ms(), Ordering::Relaxed);
    tracing::warn!(queue = queue.name, vhost = queue.vhost, ?arguments, "arguments ignored: the queue already exists");
}

/// Describes an argument's value for an error message.
pub(super) fn show(value: Option<&FieldValue>) -> String {
    let Some(value) = value else { return "none".to_owned() };
    let kind = value.type_name();
    match (value.as_str(), value.as_int()) {
        (Some(text), _) => format!("the value '{text}' of type '{kind}'"),
        (_, Some(n)) => format!("the value '{n}' of type '{kind}'"),
        _ => format!("a value of type '{kind}'"),
    }
}

/// Whether a queue of this type stores `x-queue-type` even if it was declared without it.
pub(crate) fn needs_type_argument(kind: QueueKind) -> bool {
    match kind {
        QueueKind::Classic | QueueKind::MqttQos0 => false,
        QueueKind::Quorum | QueueKind::Stream => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: Named<'_> = Named { vhost: "/", name: "q" };

    fn error(kind: QueueKind, table: &FieldTable) -> String {
        check(kind, table, QUEUE).unwrap_err().to_string()
    }

    #[test]
    fn an_argument_of_another_type_is_named() {
        let text = error(QueueKind::Quorum, &FieldTable::new().with("x-max-priority", FieldValue::I64(5)));
        assert_eq!(text, "invalid arg 'x-max-priority' for queue 'q' in vhost '/' of queue type rabbit_quorum_queue");
    }

    #[test]
    fn only_replicated_queues_take_a_placement_tag() {
        let tag = |name: &str| FieldTable::new().with(ZONE_ARGUMENT, FieldValue::text(name));
        for kind in [QueueKind::Quorum, QueueKind::Stream] {
            assert_eq!(check(kind, &tag("az"), QUEUE), Ok(()));
            assert!(error(kind, &tag("")).ends_with("expected the name of a node tag"));
        }
        assert!(error(QueueKind::Classic, &tag("az")).ends_with("of queue type rabbit_classic_queue"));
    }

    #[test]
    fn a_quorum_queues_arguments_are_checked_for_type_and_range() {
        let why = |name: &str, value: FieldValue| {
            let table = FieldTable::new().with(name, value);
            match check(QueueKind::Quorum, &table, QUEUE) {
                Ok(()) => String::new(),
                Err(error) => {
                    let text = error.to_string();
                    let start = format!("invalid arg '{name}' for queue 'q' in vhost '/': ");
                    text.strip_prefix(&start).expect("the argument is named").to_owned()
                }
            }
        };
        for name in ["x-max-length", "x-max-length-bytes", "x-message-ttl"] {
            assert_eq!(why(name, FieldValue::U8(0)), "", "{name}");
            assert_eq!(why(name, FieldValue::I64(-5)), "{value_negative,-5}", "{name}");
            assert_eq!(why(name, FieldValue::text("5")), "{unacceptable_type,longstr}", "{name}");
        }
        assert_eq!(why("x-expires", FieldValue::I64(0)), "{value_zero,0}");
        assert_eq!(why("x-expires", FieldValue::I64(1)), "");
        assert_eq!(why("x-message-ttl", FieldValue::I64(MAX_EXPIRY + 1)), "{value_too_big,315360000001}");
        assert_eq!(why("x-delayed-retry-min", FieldValue::I64(0)), "{value_zero,0}");
        assert_eq!(why("x-delivery-limit", FieldValue::I64(-1)), "");
        assert_eq!(why("x-overflow", FieldValue::text("reject-publish-dlx")), "");
        assert_eq!(why("x-overflow", FieldValue::text("drop-tail")), "invalid_overflow");
        assert_eq!(why("x-overflow", FieldValue::I64(1)), "{unacceptable_type,long}");
        assert_eq!(why("x-dead-letter-exchange", FieldValue::text("")), "");
        assert_eq!(why("x-dead-letter-exchange", FieldValue::I64(1)), "{unacceptable_type,long}");
        assert_eq!(why("x-dead-letter-strategy", FieldValue::text("at-least-once")), "");
        assert_eq!(why("x-dead-letter-strategy", FieldValue::text("often")), "invalid_dlx_strategy");
        assert_eq!(why("x-delayed-retry-type", FieldValue::text("failed")), "");
        assert_eq!(why("x-delayed-retry-type", FieldValue::text("some")), "invalid_delayed_retry_type");
        assert_eq!(why("x-single-active-consumer", FieldValue::Bool(true)), "");
        assert_eq!(why("x-single-active-consumer", FieldValue::text("true")), "{unacceptable_type,longstr}");
        assert_eq!(why("x-quorum-initial-group-size", FieldValue::I64(0)), "{value_non_positive,0}");
    }

    #[test]
    fn what_rabbitmq_stores_unchecked_is_accepted_with_a_warning() {
        for (kind, name, value) in [
            (QueueKind::Classic, "x-consumer-timeout", FieldValue::text("60000")),
            (QueueKind::Classic, "x-queue-master-locator", FieldValue::text("nearest")),
            (QueueKind::Classic, "x-quorum-target-group-size", FieldValue::I64(3)),
            (QueueKind::Quorum, "x-quorum-target-group-size", FieldValue::I64(0)),
            (QueueKind::Quorum, "x-delivery-limit", FieldValue::text("5")),
            (QueueKind::Quorum, "x-stream-filter-size-bytes", FieldValue::I64(16)),
            (QueueKind::Stream, "x-consumer-timeout", FieldValue::I64(60_000)),
        ] {
            let table = FieldTable::new().with(name, value);
            assert_eq!(check(kind, &table, QUEUE), Ok(()));
            assert_eq!(equivalent(kind, &table, &table, QUEUE), Ok(()));
            assert!(matches!(&unusable(kind, &table, QUEUE)[..], [reason] if reason.starts_with(name)), "{name}");
        }
        for (kind, name, value) in [
            (QueueKind::Classic, "x-queue-version", 1),
            (QueueKind::Quorum, "x-consumer-timeout", 60_000),
            (QueueKind::Stream, "x-stream-max-segment-size-bytes", 0),
        ] {
            let table = FieldTable::new().with(name, FieldValue::I64(value));
            assert_eq!((check(kind, &table, QUEUE), unusable(kind, &table, QUEUE)), (Ok(()), Vec::new()));
        }
    }

    #[test]
    fn a_repeated_declare_is_compared_only_in_the_arguments_that_rabbitmq_compares() {
        let none = FieldTable::new();
        for (kind, name) in [
            (QueueKind::Classic, "x-consumer-timeout"),
            (QueueKind::Classic, "x-delivery-limit"),
            (QueueKind::Quorum, "x-consumer-timeout"),
            (QueueKind::Quorum, "x-quorum-target-group-size"),
            (QueueKind::Quorum, "x-max-priority"),
            (QueueKind::Stream, "x-stream-filter-size-bytes"),
            (QueueKind::Stream, "x-message-ttl"),
        ] {
            let with = FieldTable::new().with(name, FieldValue::I64(16));
            assert_eq!(equivalent(kind, &none, &with, QUEUE), Ok(()));
            assert_eq!(equivalent(kind, &with, &none, QUEUE), Ok(()));
            assert_eq!((unapplied(kind, &none, &with), unapplied(kind, &with, &with)), (vec![name], Vec::new()));
        }
        let version = |n: i64| FieldTable::new().with("x-queue-version", n);
        assert_eq!(equivalent(QueueKind::Classic, &version(2), &version(1), QUEUE), Ok(()));
        assert!(equivalent(QueueKind::Classic, &version(2), &version(3), QUEUE).is_err());
    }

    #[test]
    fn a_dead_letter_routing_key_needs_an_exchange() {
        let key = FieldTable::new().with("x-dead-letter-routing-key", FieldValue::text("k"));
        assert_eq!(
            error(QueueKind::Quorum, &key),
            "invalid arg 'x-dead-letter-routing-key' for queue 'q' in vhost '/': routing_key_but_no_dlx_defined"
        );
        let both = key.with("x-dead-letter-exchange", FieldValue::text("d"));
        assert_eq!(check(QueueKind::Quorum, &both, QUEUE), Ok(()));
    }

    #[test]
    fn the_options_of_quorum_queues_are_refused_with_a_reason() {
        let none = FieldTable::new;
        let groups = || none().with("x-message-groups", true);
        for (table, reason) in [
            (none().with("x-group-concurrency", 0_i64), "it needs x-message-groups"),
            (groups().with("x-group-concurrency", -1_i64), "{value_negative,-1}"),
            (groups().with("x-group-concurrency", 2_i64).with("x-group-batch-size", 1_i64), "x-group-concurrency of 1"),
            (none().with("x-delivery-rate", 0_i64), "{value_zero,0}"),
            (none().with("x-delivery-rate", "5"), "{unacceptable_type,longstr}"),
            (none().with("x-delivery-rate-period", 5_i64), "it needs x-delivery-rate"),
            (none().with("x-schedule-ids", "yes"), "{unacceptable_type,longstr}"),
        ] {
            assert!(error(QueueKind::Quorum, &table).ends_with(reason), "{table:?}");
        }

        for table in [
            groups().with("x-group-concurrency", 0_i64),
            none().with("x-delivery-rate", 5_i64).with("x-delivery-rate-period", 60_000_i64),
            none().with("x-schedule-ids", true),
        ] {
            assert_eq!((check(QueueKind::Quorum, &table, QUEUE), check_version(&table, 6, QUEUE)), (Ok(()), Ok(())));
            assert!(check_version(&table, 5, QUEUE).unwrap_err().to_string().contains("machine version 6"));
            for kind in [QueueKind::Classic, QueueKind::Stream] {
                assert!(error(kind, &table).contains("of queue type"));
            }
        }
    }

    #[test]
    fn unknown_arguments_are_accepted() {
        assert_eq!(check(QueueKind::Quorum, &FieldTable::new().with("x-foo", FieldValue::I64(1)), QUEUE), Ok(()));
    }

    #[test]
    fn an_argument_without_effect_must_be_a_valid_one_all_the_same() {
        let mode = |value: FieldValue| check(QueueKind::Classic, &FieldTable::new().with("x-queue-mode", value), QUEUE);
        assert_eq!(mode(FieldValue::text("lazy")), Ok(()));
        assert!(mode(FieldValue::text("busy")).is_err());
        assert!(mode(FieldValue::I64(1)).is_err());
        for name in ["x-max-in-memory-length", "x-max-in-memory-bytes"] {
            let limit = |value: FieldValue| check(QueueKind::Quorum, &FieldTable::new().with(name, value), QUEUE);
            assert_eq!(limit(FieldValue::I32(0)), Ok(()));
            assert!(limit(FieldValue::I32(-1)).is_err());
            assert!(limit(FieldValue::text("5")).is_err());
        }
    }

    #[test]
    fn a_difference_is_told_with_both_values_and_their_types() {
        let five = FieldTable::new().with("x-delivery-limit", FieldValue::I32(5));
        let error = equivalent(QueueKind::Quorum, &FieldTable::new(), &five, QUEUE).unwrap_err().to_string();
        assert_eq!(
            error,
            "inequivalent arg 'x-delivery-limit' for queue 'q' in vhost '/': received the value '5' of type 'signedint' \
             but current is none"
        );
    }

    #[test]
    fn a_missing_queue_type_equals_classic_only() {
        let none = FieldTable::new();
        let classic = FieldTable::new().with("x-queue-type", FieldValue::text("classic"));
        assert_eq!(equivalent(QueueKind::Classic, &none, &classic, QUEUE), Ok(()));
        let limited = FieldTable::new().with("x-delivery-limit", FieldValue::I64(5));
        assert!(equivalent(QueueKind::Quorum, &none, &limited, QUEUE).is_err());
    }
}
