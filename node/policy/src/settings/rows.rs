//! The table of settings.

use warren_metastore::records::Hold;
use warren_queues::quorum::{Config, Options};

use super::Merge::{DeliveryLimit, Least, Most, Operators};
use super::Precedence::{ArgumentFirst, Higher, Lower, LowerRate, PolicyFirst, PolicyUnlessClassic, StricterLimit};
use super::Refusal::{Always, NonPositive, WrongValue};
use super::Target::{Classic, Exchange, Quorum, Stream};
use super::Values::{Age, Any, AtLeast, Between, Boolean, Locator, Name, Offset, OneOf, Pattern, Text};
use super::argument::argument;
use super::key::key;
use super::{Argument, Key, Precedence, Setting, Target, Values};
use crate::{ATOMIC_COMMIT_KEY, INITIAL_OFFSET_ARGUMENT, MAX_DEDUPLICATION_KEYS, MAX_OPTION, PROTECTION_KEY};

/// The longest time that an argument may give a message or a queue, in ms: ten years.
pub const MAX_EXPIRY: i64 = 315_360_000_000;

const ALL_QUEUES: &[Target] = &[Classic, Quorum, Stream];
const EVERYTHING: &[Target] = &[Classic, Quorum, Stream, Exchange];

/// All settings. If a repeated declare differs in several arguments, its error names the argument that is first here.
pub static SETTINGS: &[Setting] = &[
    row(ALL_QUEUES, Any).declared(argument("x-queue-type")),
    // Expiry, dead letters and limits.
    row(&[Classic, Quorum], Between(1, MAX_EXPIRY))
        .declared(argument("x-expires").changeable())
        .policy(key("expires", "queue expiry").values(AtLeast(1)).operator(Least).selective())
        .precedence(Lower),
    row(&[Classic, Quorum], Between(0, MAX_EXPIRY))
        .declared(argument("x-message-ttl").changeable())
        .policy(key("message-ttl", "message TTL").values(AtLeast(0)).operator(Least).selective())
        .precedence(Lower),
    row(&[Classic, Quorum], Text)
        .declared(argument("x-dead-letter-exchange").changeable())
        .policy(key("dead-letter-exchange", "dead letter exchange name").selective())
        .precedence(ArgumentFirst),
    row(&[Classic, Quorum], Text)
        .declared(argument("x-dead-letter-routing-key").changeable())
        .policy(key("dead-letter-routing-key", "dead letter routing key").selective())
        .precedence(ArgumentFirst),
    row(&[Classic, Quorum], OneOf(&["at-most-once", "at-least-once"]))
        .declared(argument("x-dead-letter-strategy").changeable().refusal(WrongValue("invalid_dlx_strategy")))
        .policy(key("dead-letter-strategy", "dead letter strategy").selective())
        .precedence(ArgumentFirst)
        .in_force_if(|config, _| config.at_least_once()),
    row(&[Classic, Quorum], AtLeast(0))
        .declared(argument("x-max-length").changeable())
        .policy(key("max-length", "maximum length").operator(Least).selective())
        .precedence(Lower),
    row(ALL_QUEUES, AtLeast(0))
        .declared(argument("x-max-length-bytes").changeable())
        .policy(key("max-length-bytes", "maximum length in bytes").operator(Least))
        .precedence(Lower),
    row(&[Classic, Quorum], OneOf(&["drop-head", "reject-publish", "reject-publish-dlx"]))
        .declared(argument("x-overflow").changeable().refusal(WrongValue("invalid_overflow")))
        .policy(key("overflow", "overflow value").operator(Operators).selective())
        .precedence(PolicyUnlessClassic),
    // Delivery and placement.
    row(&[Classic], Between(0, 255)).declared(argument("x-max-priority")),
    row(&[Classic, Quorum], Boolean).declared(argument("x-single-active-consumer")),
    row(ALL_QUEUES, Locator)
        .declared(argument("x-queue-leader-locator").refusal(Always("unknown leader locator")))
        .policy(key("queue-leader-locator", "queue leader locator value"))
        .precedence(PolicyFirst),
    row(&[Classic], Locator)
        .declared(argument("x-queue-master-locator").unvalidated())
        .policy(key("queue-master-locator", "queue leader locator value").operator(Operators).selective())
        .precedence(PolicyFirst),
    row(&[Quorum], AtLeast(1)).declared(argument("x-quorum-initial-group-size").refusal(NonPositive)),
    row(&[Quorum], AtLeast(1))
        .declared(argument("x-quorum-target-group-size").changeable().uncompared().unvalidated())
        .policy(key("target-group-size", "target group size").operator(Most).selective())
        .precedence(Higher),
    row(&[Quorum], AtLeast(i64::MIN))
        .declared(argument("x-delivery-limit").changeable().unvalidated())
        .policy(key("delivery-limit", "delivery limit").operator(DeliveryLimit).selective())
        .precedence(StricterLimit),
    row(&[Quorum], OneOf(&["strict", "fair"]))
        .declared(argument("x-priority-mode").refusal(WrongValue("expected 'strict' or 'fair'"))),
    row(&[Quorum, Stream], Name)
        .declared(
            argument("x-member-placement-tag").changeable().refusal(WrongValue("expected the name of a node tag")),
        )
        .policy(key("member-placement-tag", "member placement tag").operator(Operators).also_for(&[Classic]))
        .precedence(PolicyFirst),
    // Retries and timeouts.
    row(&[Quorum], OneOf(&["disabled", "all", "failed", "returned"]))
        .declared(argument("x-delayed-retry-type").changeable().refusal(WrongValue("invalid_delayed_retry_type")))
        .policy(key("delayed-retry-type", "delayed retry type").operator(Operators))
        .precedence(PolicyFirst)
        .in_force_if(|config, _| config.delayed_retry.is_some()),
    row(&[Quorum], AtLeast(1))
        .declared(argument("x-delayed-retry-min").changeable())
        .policy(key("delayed-retry-min", "delayed retry minimum").operator(Most))
        .precedence(Lower),
    row(&[Quorum], AtLeast(1))
        .declared(argument("x-delayed-retry-max").changeable())
        .policy(key("delayed-retry-max", "delayed retry maximum").operator(Least))
        .precedence(Lower),
    row(&[Classic, Quorum], AtLeast(0))
        .declared(argument("x-consumer-timeout").changeable().uncompared().unvalidated())
        .policy(key("consumer-timeout", "consumer timeout").also_for(&[Stream]))
        .precedence(Lower),
    row(&[Quorum], AtLeast(0))
        .declared(argument("x-consumer-disconnected-timeout").changeable())
        .policy(key("consumer-disconnected-timeout", "consumer disconnected timeout"))
        .precedence(Lower),
    // Deduplication. The policy keys that begin with `x-` are those of RabbitMQ's plugin.
    row(&[Classic, Quorum], Boolean)
        .declared(argument("x-message-deduplication").changeable().uncompared())
        .policy(key("message-deduplication", "message-deduplication value"))
        .precedence(ArgumentFirst),
    row(&[Classic, Quorum], Boolean).policy(key("x-message-deduplication", "x-message-deduplication value")),
    row(&[Classic, Quorum, Exchange], Between(1, MAX_DEDUPLICATION_KEYS as i64))
        .declared(argument("x-cache-size").changeable().uncompared())
        .policy(key("cache-size", "cache size").operator(Least))
        .precedence(Lower),
    row(&[Quorum, Exchange], Between(0, MAX_EXPIRY))
        .declared(argument("x-cache-ttl").changeable().uncompared())
        .policy(key("cache-ttl", "cache TTL").values(AtLeast(0)).operator(Least).also_for(&[Classic]))
        .precedence(Lower),
    row(&[Classic, Quorum, Exchange], AtLeast(1)).policy(key("x-cache-size", "cache size")),
    row(&[Classic, Quorum, Exchange], AtLeast(1)).policy(key("x-cache-ttl", "cache TTL")),
    row(&[Classic, Quorum, Exchange], OneOf(&["disk", "memory"]))
        .policy(key("x-cache-persistence", "cache persistence")),
    // Queues of jobs.
    row(&[Quorum], Boolean).declared(argument("x-message-groups")),
    row(&[Quorum], Between(1, 10_000)).declared(argument("x-group-batch-size").refusal(Always("expected 1 to 10000"))),
    row(&[Quorum], Between(0, MAX_OPTION)).declared(argument("x-group-concurrency")),
    row(&[Quorum], Between(1, MAX_OPTION))
        .declared(argument("x-delivery-rate").changeable())
        .policy(key("delivery-rate", "delivery rate").operator(Least))
        .precedence(LowerRate)
        .in_force_if(|_, options| options.delivery_rate.is_some()),
    row(&[Quorum], Between(1, MAX_OPTION))
        .declared(argument("x-delivery-rate-period").changeable())
        .policy(key("delivery-rate-period", "delivery rate period").operator(Most))
        .precedence(LowerRate),
    row(&[Quorum], Boolean).declared(argument(Hold::SCHEDULE_IDS)),
    // The argument comes first, so that no policy takes the guarantee from a program that has asked for it.
    row(&[Quorum], Boolean)
        .declared(argument("x-atomic-commit").changeable())
        .policy(key(ATOMIC_COMMIT_KEY, "atomic-commit value"))
        .precedence(ArgumentFirst)
        .in_force_if(|_, options| options.atomic_commit),
    // Only the broker itself declares holding queues.
    row(&[], Any).declared(argument(Hold::ARGUMENT)),
    // Streams.
    row(&[Stream], Age)
        .declared(argument("x-max-age").changeable().refusal(WrongValue("invalid_max_age")))
        .policy(key("max-age", "max age").selective())
        .precedence(PolicyFirst),
    row(&[Stream], Between(0, 3_000_000_000))
        .declared(argument("x-stream-max-segment-size-bytes").changeable())
        .policy(key("stream-max-segment-size-bytes", "segment size").selective())
        .precedence(PolicyFirst),
    row(&[Stream], Between(16, 255))
        .declared(
            argument("x-stream-filter-size-bytes").changeable().refusal(Always("expected 16 to 255")).uncompared(),
        )
        .policy(key("stream-filter-size-bytes", "filter size. Valid range is 16-255"))
        .precedence(PolicyFirst),
    row(&[Stream], AtLeast(1))
        .declared(argument("x-initial-cluster-size"))
        .policy(key("initial-cluster-size", "cluster size").values(AtLeast(0)).selective())
        .precedence(PolicyFirst),
    // A repeated declare is compared with the offset in the stream's record, and not with its stored argument.
    row(&[Stream], Offset)
        .declared(argument(INITIAL_OFFSET_ARGUMENT).uncompared().refusal(Always("expected 0 to 4611686018427387903"))),
    // Mirroring.
    row(&[Classic], OneOf(&["all", "exactly", "nodes"]))
        .policy(key("ha-mode", "ha-mode value").operator(Operators).selective()),
    row(&[Classic], Any).policy(key("ha-params", "ha-params value").operator(Most).selective()),
    row(&[Classic], OneOf(&["always", "when-synced"]))
        .policy(key("ha-promote-on-failure", "ha-promote-on-failure value").selective()),
    row(&[Classic], OneOf(&["always", "when-synced"]))
        .policy(key("ha-promote-on-shutdown", "ha-promote-on-shutdown value").selective()),
    row(&[Classic], AtLeast(1)).policy(key("ha-sync-batch-size", "ha-sync-batch-size value").selective()),
    row(&[Classic], OneOf(&["automatic", "manual"]))
        .policy(key("ha-sync-mode", "ha-sync-mode value").operator(Operators).selective()),
    // Other keys that only policies have.
    row(ALL_QUEUES, Boolean).policy(key(PROTECTION_KEY, "protected-from-deletion value").operator(Operators)),
    row(&[Exchange], Text).policy(key("alternate-exchange", "alternate exchange name")),
    row(EVERYTHING, Text).policy(key("federation-upstream", "federation upstream name")),
    row(EVERYTHING, Pattern).policy(key("federation-upstream-pattern", "federation upstream pattern")),
    row(EVERYTHING, Text).policy(key("federation-upstream-set", "federation upstream set name")),
    // Settings of older versions of RabbitMQ.
    row(&[Classic], OneOf(&["default", "lazy"]))
        .declared(argument("x-queue-mode").changeable().refusal(Always("unsupported queue mode")))
        .policy(key("queue-mode", "queue-mode value").selective())
        .ignored(),
    row(&[Classic], Between(1, 2))
        .declared(argument("x-queue-version").changeable().refusal(Always("expected 1 or 2")))
        .policy(key("queue-version", "queue version").operator(Operators))
        .ignored(),
    row(&[Quorum], AtLeast(0))
        .declared(argument("x-max-in-memory-length").changeable())
        .policy(key("max-in-memory-length", "maximum memory in bytes").operator(Least).selective())
        .ignored(),
    row(&[Quorum], AtLeast(0))
        .declared(argument("x-max-in-memory-bytes").changeable())
        .policy(key("max-in-memory-bytes", "maximum memory in bytes").operator(Least).selective())
        .ignored(),
];

const fn row(targets: &'static [Target], values: Values) -> Setting {
    Setting { targets, values, argument: None, key: None, precedence: None, is_ignored: false, is_in_force: None }
}

impl Setting {
    const fn declared(self, argument: Argument) -> Self {
        Setting { argument: Some(argument), ..self }
    }

    const fn policy(self, key: Key) -> Self {
        Setting { key: Some(key), ..self }
    }

    const fn precedence(self, precedence: Precedence) -> Self {
        Setting { precedence: Some(precedence), ..self }
    }

    const fn ignored(self) -> Self {
        Setting { is_ignored: true, ..self }
    }

    const fn in_force_if(self, is_in_force: fn(&Config, &Options) -> bool) -> Self {
        Setting { is_in_force: Some(is_in_force), ..self }
    }
}
