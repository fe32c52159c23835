//! Keys for queues and consumers.

use serde_json::json;
use warren_amqp091::TimeoutResponse;
use warren_broker::{MACHINE_VERSIONS, OLDEST_SERVED, PriorityMode, QuorumConfig};
use warren_metastore::records::QueueKind;
use warren_proto::ids::MachineVersion;

use super::{Key, key, millis, more_than_zero, set};
use crate::config::settings::LeaderLocator;
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[Key] = &[
    key("default_queue_type", "classic", "or `quorum` or `stream`; used if neither client nor virtual host names one")
        .parsed(|d, _, v| {
            let choices = [
                ("classic", QueueKind::Classic),
                ("rabbit_classic_queue", QueueKind::Classic),
                ("quorum", QueueKind::Quorum),
                ("rabbit_quorum_queue", QueueKind::Quorum),
                ("stream", QueueKind::Stream),
                ("rabbit_stream_queue", QueueKind::Stream),
            ];
            set(&mut d.settings.queues.default_type, value::word(v, &choices))
        })
        .shown(|s| s.queues.default_type.name().into()),
    key("queue_leader_locator", "client-local", "or `balanced`")
        .parsed(|d, _, v| set(&mut d.leader_locator, leader_locator(v).map(Some)))
        .shown(|s| match s.queues.leader_locator {
            LeaderLocator::ClientLocal => json!("client-local"),
            LeaderLocator::Balanced => json!("balanced"),
        }),
    key("queue_master_locator", "", "the deprecated name of `queue_leader_locator`")
        .parsed(|d, _, v| set(&mut d.master_locator, leader_locator(v).map(Some))),
    key(
        "queue_leader_return.enabled",
        "true",
        "whether this node [gives leaderships back](../guides/replicas.md#leaders-return) to the nodes that lost them",
    )
    .boolean(|s| &mut s.queues.leader_return),
    key("queue_leader_return.delay", "30s", "how long such a node has to be steady first")
        .interval(|s| &mut s.queues.leader_return_delay),
    key("consumer_timeout", "30m", "how long a delivery may stay unacknowledged, or `infinity`")
        .parsed(|d, _, v| {
            set(
                &mut d.settings.queues.consumer_timeout,
                if v == "infinity" { Ok(value::LONGEST) } else { more_than_zero(v) },
            )
        })
        .shown(|s| millis(s.queues.consumer_timeout)),
    key(
        "consumer_timeout_response",
        "",
        "how AMQP 0-9-1 clients are told of a timeout: `notify_consumer` cancels the consumer, and `close_channel` \
         closes its channel with 406",
    )
    .parsed(|d, _, v| {
        let choices =
            [("notify_consumer", TimeoutResponse::NotifyConsumer), ("close_channel", TimeoutResponse::CloseChannel)];
        set(&mut d.settings.handshake.timeout_response, value::word(v, &choices).map(Some))
    })
    .lenient()
    .unset("by `rabbitmq_compatibility`"),
    key(
        "consumer_disconnected_timeout",
        "",
        "wait before a quorum queue requeues the deliveries of an unreachable node; unless it is set, the wait \
         also ends when the node is [gone](../guides/clustering.md#paused-and-lost-nodes)",
    )
    .parsed(|d, _, v| set(&mut d.settings.queues.consumer_disconnected_timeout, value::milliseconds(v).map(Some)))
    .unset("60 seconds")
    .shown(|s| {
        let default = QuorumConfig::default().consumer_disconnected_timeout_ms;
        s.queues.consumer_disconnected_timeout.map_or(default.into(), millis)
    }),
    key(
        "classic_queue.default_replicas",
        "3",
        "replicas of a new durable [classic queue](../guides/classic-queues.md) on three or more nodes; with `1` it stays on one node",
    )
    .parsed(|d, _, v| {
        let replicas = match value::integer(v, 1..=99)? {
            2 => Err(ValueError::Must { rule: "be 1, or 3 or more, because two replicas survive no failure" }),
            replicas => Ok(replicas as usize),
        };
        set(&mut d.settings.queues.classic_replicas, replicas)
    })
    .shown(|s| s.queues.classic_replicas.into()),
    key(
        "classic_queue.fsync",
        "true",
        "with `false`, a power loss can take messages that a [classic queue](../guides/classic-queues.md#durability) has confirmed",
    )
    .boolean(|s| &mut s.queues.classic_fsync)
    .shown_parsed(),
    key(
        "quorum_queue.default_priority_mode",
        "strict",
        "the [order of priorities](../guides/priorities.md) in queues without `x-priority-mode`; or `fair`",
    )
    .parsed(|d, _, v| {
        let choices = [("strict", PriorityMode::Strict), ("fair", PriorityMode::Fair)];
        set(&mut d.settings.queues.default_priority_mode, value::word(v, &choices))
    }),
    key("quorum_queue.initial_cluster_size", "3", "replicas of a new queue")
        .parsed(|d, _, v| {
            set(&mut d.settings.queues.initial_cluster_size, value::integer(v, 1..=99).map(|n| n as usize))
        })
        .shown(|s| s.queues.initial_cluster_size.into()),
    key(
        "quorum_queue.member_placement_tag",
        "",
        "the node tag over whose values the replicas of queues and streams are [spread](../guides/replicas.md#zones)",
    )
    .parsed(|d, _, v| {
        let tag = if v.is_empty() { Err(ValueError::malformed(v, "the name of a node tag")) } else { Ok(v) };
        set(&mut d.settings.queues.member_placement_tag, tag.map(|tag| Some(tag.to_owned())))
    })
    .shown(|s| json!(s.queues.member_placement_tag)),
    key(
        "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration",
        "false",
        "lets clients [declare a quorum queue as a classic \
         one](../guides/mirrored-queues.md#converting-to-a-quorum-queue)",
    )
    .boolean(|s| &mut s.queues.relaxed_redeclaration)
    .shown_parsed(),
    key(
        "quorum_queue.machine_version_limit",
        "",
        "highest [machine version](../guides/upgrades.md#machine-versions) that the node offers",
    )
    .parsed(|d, _, v| {
        let oldest = MACHINE_VERSIONS.start().0;
        let newest = MACHINE_VERSIONS.end().0;
        let limit = MachineVersion(value::integer(v, oldest.into()..=newest.into())? as u16);
        d.caution = (limit < OLDEST_SERVED).then_some("is read as 9, since no queue serves at a lower machine version");
        set(&mut d.settings.queues.machine_version, Ok(limit.max(OLDEST_SERVED)))
    })
    .unset("the newest")
    .shown(|s| s.queues.machine_version.0.into()),
    key(
        "quorum_queue.dead_letter_worker_consumer_prefetch",
        "32",
        "dead letters in flight from a queue to each target, with `at-least-once` or if the target rejects publishes",
    )
    .parsed(|d, _, v| {
        set(&mut d.settings.queues.dead_letter_prefetch, value::integer(v, 1..=65_535).map(|n| n as u32))
    }),
    key(
        "quorum_queue.dead_letter_worker_publisher_confirm_timeout",
        "180s",
        "longest pause before a full target that has reported no room is tried again; it doubles from 500 ms",
    )
    .interval(|s| &mut s.queues.dead_letter_retry),
    key(
        "dead_letters.unroutable_limit",
        "",
        "bytes of expired and evicted dead letters that [wait for a route](limits.md#dead-letters) on this node; \
         further ones are dropped",
    )
    .parsed(|d, _, v| set(&mut d.settings.queues.unroutable_limit, value::bytes(v).map(Some)))
    .unset("5% of the disk")
    .shown(|s| json!(s.queues.unroutable_limit)),
    key("quorum_queue.commands_soft_limit", "32", "no effect; logs a warning")
        .parsed(|d, _, v| set(&mut d.settings.commands_soft_limit, value::integer(v, 1..=1_000_000)))
        .warns("is read but has no effect in this version")
        .shown(|s| s.commands_soft_limit.into()),
    key(
        "quorum_queue.continuous_membership_reconciliation.enabled",
        "false",
        "[adds missing replicas](../guides/replicas.md#automatic-reconciliation)",
    )
    .boolean(|s| &mut s.queues.reconciliation.enabled)
    .shown_parsed(),
    key("quorum_queue.continuous_membership_reconciliation.target_group_size", "", "the number to reach")
        .parsed(|d, _, v| {
            let size = value::integer(v, 1..=99)?;
            set(
                &mut d.settings.queues.reconciliation.target_size,
                usize::try_from(size).map(Some).map_err(ValueError::rejected),
            )
        })
        .shown(|s| json!(s.queues.reconciliation.target_size)),
    key(
        "quorum_queue.continuous_membership_reconciliation.auto_remove",
        "false",
        "removes replicas of nodes that left the cluster",
    )
    .boolean(|s| &mut s.queues.reconciliation.auto_remove)
    .shown_parsed(),
    key("quorum_queue.continuous_membership_reconciliation.interval", "1h", "time between passes")
        .interval(|s| &mut s.queues.reconciliation.interval)
        .shown_parsed(),
    key(
        "quorum_queue.continuous_membership_reconciliation.trigger_interval",
        "10s",
        "delay after a node or queue is added",
    )
    .interval(|s| &mut s.queues.reconciliation.trigger_interval)
    .shown_parsed(),
];

/// The names of older RabbitMQ versions spread leaders, so they mean `balanced` here.
fn leader_locator(text: &str) -> Result<LeaderLocator, ValueError> {
    value::word(
        text,
        &[
            ("client-local", LeaderLocator::ClientLocal),
            ("balanced", LeaderLocator::Balanced),
            ("min-masters", LeaderLocator::Balanced),
            ("random", LeaderLocator::Balanced),
            ("least-leaders", LeaderLocator::Balanced),
        ],
    )
}
