//! Checks and compares the arguments of queues, by the rows of [`SETTINGS`].
//!
//! An argument that the queue would not act on is refused, never ignored: a queue that quietly lacks its limit or
//! its dead letters loses messages later. What RabbitMQ stores without looking at it is accepted with a warning,
//! because programs and exported definitions contain it.

use std::sync::atomic::{AtomicU64, Ordering};

use warren_cluster::metadata::now_ms;
use warren_error::{BrokerError, Precondition};
use warren_metastore::projections::ResourcePattern;
use warren_metastore::records::{Queue, QueueKind};
use warren_policy::settings::{Argument, Refusal, SETTINGS, Setting, Support, Values};
use warren_policy::{INITIAL_OFFSET_ARGUMENT, has_message_groups, locator, parse_offset};
use warren_proto::table::{FieldTable, FieldValue};

/// Interval between warnings about repeated declares: frameworks declare a queue with each publish.
const REDECLARE_WARNING_INTERVAL_MS: u64 = 60_000;

/// A queue's name, for error texts.
#[derive(Clone, Copy)]
pub(crate) struct Named<'a> {
    pub vhost: &'a str,
    pub name: &'a str,
}

fn support(kind: QueueKind, name: &str) -> Option<Support> {
    Setting::of_argument(name).map(|setting| setting.support(kind))
}

fn argument(name: &str) -> Option<Argument> {
    Setting::of_argument(name)?.argument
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
        let Some(Argument { is_compared, is_validated, .. }) = argument(name) else { continue };
        match support(kind, name) {
            None => {}
            Some(Support::No) if !is_compared => {}
            // Do not validate these arguments on a classic queue: programs written for RabbitMQ's deduplication plugin
            // pass values of any type.
            Some(Support::Yes) if kind == QueueKind::Classic && !is_compared => {}
            Some(Support::Yes) if !is_validated => {}
            Some(Support::Yes | Support::Ignored) => check_value(name, value, arguments, queue)?,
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

/// Like [`check`], for a queue in a definitions document.
///
/// Earlier releases stored the two arguments below with any value and for any queue type. Their backups and exports must
/// still import, so these are left for [`unusable`] to report.
pub(crate) fn check_imported(kind: QueueKind, arguments: &FieldTable, queue: Named<'_>) -> Result<(), BrokerError> {
    let mut checked = arguments.clone();
    checked.remove("x-atomic-commit");
    checked.remove(INITIAL_OFFSET_ARGUMENT);
    check(kind, &checked, queue)
}

fn check_value(name: &str, value: &FieldValue, arguments: &FieldTable, queue: Named<'_>) -> Result<(), BrokerError> {
    let Some(Setting { values, argument: Some(argument), .. }) = Setting::of_argument(name) else { return Ok(()) };
    if let Some(reason) = missing_prerequisite(name, value, arguments) {
        return Err(invalid(name, queue, reason));
    }

    let reason = match (is_among(*values, value), argument.refusal) {
        (Some(true), _) => return Ok(()),
        (_, Refusal::Always(reason)) | (Some(false), Refusal::WrongValue(reason)) => reason.to_owned(),
        (Some(false), refusal) => match value.as_int() {
            Some(n @ ..=0) if refusal == Refusal::NonPositive => format!("{{value_non_positive,{n}}}"),
            Some(n @ ..0) => format!("{{value_negative,{n}}}"),
            Some(0) => "{value_zero,0}".to_owned(),
            Some(n) => format!("{{value_too_big,{n}}}"),
            None => "unknown value".to_owned(),
        },
        (None, _) => wrong_type(*values, value),
    };
    Err(invalid(name, queue, &reason))
}

/// Whether `value` is one of `values`, or `None` if it has the wrong type.
fn is_among(values: Values, value: &FieldValue) -> Option<bool> {
    let text = value.as_str();
    match values {
        Values::Any => Some(true),
        Values::AtLeast(least) => value.as_int().map(|n| n >= least),
        Values::Between(least, most) => value.as_int().map(|n| (least..=most).contains(&n)),
        Values::Boolean => value.as_bool().map(|_| true),
        Values::Text => text.map(|_| true),
        Values::Name => text.map(|text| !text.is_empty()),
        Values::Pattern => text.map(|text| ResourcePattern::fault(text).is_none()),
        Values::OneOf(words) => text.map(|text| words.contains(&text)),
        Values::Locator => text.map(|text| locator(text).is_some()),
        Values::Age => text.map(|text| matches!(warren_proto::stream::parse_age(text), Some(1..))),
        Values::Offset => Some(parse_offset(value).is_some()),
    }
}

/// The reason for refusing a value that [`is_among`] could not read.
fn wrong_type(values: Values, value: &FieldValue) -> String {
    let expects_text = !matches!(values, Values::AtLeast(_) | Values::Between(..) | Values::Boolean);
    match value {
        // Exchanges and routing keys that are not UTF-8 cannot be named.
        FieldValue::LongStr(_) if expects_text => "not UTF-8".to_owned(),
        _ => format!("{{unacceptable_type,{}}}", value.type_name()),
    }
}

/// The reason for refusing an argument that works only together with another one.
fn missing_prerequisite(name: &str, value: &FieldValue, arguments: &FieldTable) -> Option<&'static str> {
    let lacks = |other: &str| arguments.get(other).is_none();
    let concurrency = arguments.get("x-group-concurrency").and_then(FieldValue::as_int).unwrap_or(1);
    match name {
        // RabbitMQ reports a routing key of the wrong type before it looks for the exchange.
        "x-dead-letter-routing-key" if value.as_str().is_some() && lacks("x-dead-letter-exchange") => {
            Some("routing_key_but_no_dlx_defined")
        }
        "x-group-batch-size" | "x-group-concurrency" if !has_message_groups(arguments) => {
            Some("it needs x-message-groups")
        }
        "x-group-batch-size" if concurrency != 1 => Some("it needs an x-group-concurrency of 1"),
        "x-delivery-rate-period" if lacks("x-delivery-rate") => Some("it needs x-delivery-rate"),
        _ => None,
    }
}

/// Why some arguments of a new queue, which were accepted, do not do what they say.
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

/// Compares the arguments that the queue's type knows with those that it was declared with.
pub(super) fn equivalent(
    kind: QueueKind,
    existing: &FieldTable,
    wanted: &FieldTable,
    queue: Named<'_>,
) -> Result<(), BrokerError> {
    for name in SETTINGS.iter().filter_map(|setting| compared_argument(kind, setting)) {
        let current = existing.get(name);
        let received = wanted.get(name);
        let same = match (current, received) {
            (None, None) => true,
            (Some(a), Some(b)) => a.equivalent(b) || (name == "x-max-age" && is_same_age(a, b)),

            // An absent argument equals its default.
            (None, Some(value)) | (Some(value), None) => matches!(
                (name, value.as_str()),
                ("x-queue-type", Some("classic")) | ("x-priority-mode", Some("strict"))
            ),
        };
        if !same {
            return Err(inequivalent(name, received, current, queue));
        }
    }

    // Ignored arguments are not compared, but still have to be valid.
    wanted.iter().try_for_each(|(name, value)| match support(kind, name) {
        Some(Support::Ignored) => check_value(name, value, wanted, queue),
        Some(Support::Yes | Support::No) | None => Ok(()),
    })
}

/// Whether two ages are equally long, like `24h` and `1D`.
fn is_same_age(a: &FieldValue, b: &FieldValue) -> bool {
    let age = |value: &FieldValue| value.as_str().and_then(warren_proto::stream::parse_age);
    age(a).is_some() && age(a) == age(b)
}

fn inequivalent(
    name: &str,
    received: Option<&FieldValue>,
    current: Option<&FieldValue>,
    queue: Named<'_>,
) -> BrokerError {
    BrokerError::from(Precondition::InequivalentArgument {
        argument: name.to_string(),
        kind: "queue",
        name: queue.name.to_string(),
        vhost: queue.vhost.to_string(),
        received: show(received),
        current: show(current),
    })
}

/// Compares the initial offset of a repeated declare with the one that the stream began at.
///
/// A declare may leave the argument out. A stream of Warren 0.8 accepts any value, as it did then, with a warning.
pub(super) fn same_initial_offset(stream: &Queue, wanted: &FieldTable, queue: Named<'_>) -> Result<(), BrokerError> {
    let Some(received) = wanted.get(INITIAL_OFFSET_ARGUMENT) else { return Ok(()) };
    match stream.initial_offset() {
        current if parse_offset(received) == Some(current.unwrap_or(0)) => Ok(()),
        Some(current) => {
            let current = FieldValue::I64(current.cast_signed());
            Err(inequivalent(INITIAL_OFFSET_ARGUMENT, Some(received), Some(&current), queue))
        }
        None => {
            warn_of_ignored(&[INITIAL_OFFSET_ARGUMENT], queue);
            Ok(())
        }
    }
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

/// The name of the setting's argument, if a repeated declare of such a queue must have the same value for it.
fn compared_argument(kind: QueueKind, setting: &Setting) -> Option<&'static str> {
    let argument = setting.argument.filter(|argument| argument.is_compared)?;
    (setting.support(kind) == Support::Yes).then_some(argument.name)
}

fn is_compared(kind: QueueKind, name: &str) -> bool {
    Setting::of_argument(name).and_then(|setting| compared_argument(kind, setting)).is_some()
}

/// The arguments of an [`equivalent`] declare that ask for something that the queue does not have.
fn unapplied<'a>(kind: QueueKind, existing: &FieldTable, wanted: &'a FieldTable) -> Vec<&'a str> {
    let meaningful = |name: &str| !matches!(support(kind, name), None | Some(Support::Ignored));
    let differing = wanted.iter().filter(|(name, value)| !existing.get(name).is_some_and(|has| has.equivalent(value)));
    let is_checked =
        |name: &str| is_compared(kind, name) || (kind == QueueKind::Stream && name == INITIAL_OFFSET_ARGUMENT);
    differing.map(|(name, _)| name).filter(|name| meaningful(name) && !is_checked(name)).collect()
}

/// Tells operators that an [`equivalent`] declare left the queue without some of its arguments.
pub(super) fn warn_of_unapplied(kind: QueueKind, existing: &FieldTable, wanted: &FieldTable, queue: Named<'_>) {
    warn_of_ignored(&unapplied(kind, existing, wanted), queue);
}

fn warn_of_ignored(arguments: &[&str], queue: Named<'_>) {
    static LAST_MS: AtomicU64 = AtomicU64::new(0);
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
    use warren_policy::settings::MAX_EXPIRY;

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
        let tag = |name: &str| FieldTable::new().with("x-member-placement-tag", FieldValue::text(name));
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
    fn an_initial_offset_is_checked_and_compared_with_the_one_in_force() {
        let offset = |value: FieldValue| FieldTable::new().with(INITIAL_OFFSET_ARGUMENT, value);
        for valid in [FieldValue::U8(0), FieldValue::I64((1 << 62) - 1), FieldValue::text("1000")] {
            assert_eq!(check(QueueKind::Stream, &offset(valid), QUEUE), Ok(()));
        }
        for wrong in [FieldValue::I64(-1), FieldValue::I64(1 << 62), FieldValue::text("next"), FieldValue::Bool(true)] {
            assert!(error(QueueKind::Stream, &offset(wrong.clone())).ends_with("expected 0 to 4611686018427387903"));
            assert_eq!(check_imported(QueueKind::Stream, &offset(wrong), QUEUE), Ok(()));
        }

        let mut stream = Queue { kind: QueueKind::Stream, ..Queue::default() };
        assert_eq!(same_initial_offset(&stream, &offset(FieldValue::I64(7)), QUEUE), Ok(()));
        stream.set_initial_offset(1000);
        assert!(same_initial_offset(&stream, &offset(FieldValue::I64(7)), QUEUE).is_err());
        for same in [FieldTable::new(), offset(FieldValue::I32(1000)), offset(FieldValue::text("1000"))] {
            assert_eq!(same_initial_offset(&stream, &same, QUEUE), Ok(()));
        }
    }

    #[test]
    fn ages_are_compared_as_durations() {
        let age = |text: &str| FieldTable::new().with("x-max-age", text);
        assert_eq!(equivalent(QueueKind::Stream, &age("24h"), &age("1D"), QUEUE), Ok(()));
        assert!(equivalent(QueueKind::Stream, &age("24h"), &age("2D"), QUEUE).is_err());
        assert!(equivalent(QueueKind::Stream, &age("24h"), &age("a day"), QUEUE).is_err());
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
            assert_eq!(check(QueueKind::Quorum, &table, QUEUE), Ok(()));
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
