//! Keys for queues and consumers.

use warren_broker::{MACHINE_VERSIONS, PriorityMode};

use super::{Key, more_than_zero, set};
use crate::config::settings::{LeaderLocator, QueueType};
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[Key] = &[
    ("default_queue_type", "classic", |d, _, v| {
        let choices = [
            ("classic", QueueType::Classic),
            ("rabbit_classic_queue", QueueType::Classic),
            ("quorum", QueueType::Quorum),
            ("rabbit_quorum_queue", QueueType::Quorum),
            ("stream", QueueType::Stream),
            ("rabbit_stream_queue", QueueType::Stream),
        ];
        set(&mut d.settings.queues.default_type, value::word(v, &choices))
    }),
    ("quorum_queue.initial_cluster_size", "3", |d, _, v| {
        set(&mut d.settings.queues.initial_cluster_size, value::integer(v, 1..=99))
    }),
    ("quorum_queue.member_placement_tag", "", |d, _, v| {
        let tag = if v.is_empty() { Err(ValueError::malformed(v, "the name of a node tag")) } else { Ok(v) };
        set(&mut d.settings.queues.member_placement_tag, tag.map(|tag| Some(tag.to_owned())))
    }),
    ("quorum_queue.property_equivalence.relaxed_checks_on_redeclaration", "false", |d, _, v| {
        set(&mut d.settings.queues.relaxed_redeclaration, value::boolean(v))
    }),
    ("quorum_queue.default_priority_mode", "strict", |d, _, v| {
        let choices = [("strict", PriorityMode::Strict), ("fair", PriorityMode::Fair)];
        set(&mut d.settings.queues.default_priority_mode, value::word(v, &choices))
    }),
    ("quorum_queue.commands_soft_limit", "32", |d, _, v| {
        set(&mut d.settings.queues.commands_soft_limit, value::integer(v, 1..=1_000_000))
    }),
    ("consumer_timeout", "30m", |d, _, v| {
        set(
            &mut d.settings.queues.consumer_timeout,
            if v == "infinity" { Ok(value::LONGEST) } else { more_than_zero(v) },
        )
    }),
    ("consumer_disconnected_timeout", "", |d, _, v| {
        set(&mut d.settings.queues.consumer_disconnected_timeout, value::milliseconds(v).map(Some))
    }),
    ("quorum_queue.dead_letter_worker_consumer_prefetch", "32", |d, _, v| {
        set(&mut d.settings.queues.dead_letter_prefetch, value::integer(v, 1..=65_535))
    }),
    ("quorum_queue.dead_letter_worker_publisher_confirm_timeout", "180s", |d, _, v| {
        set(&mut d.settings.queues.dead_letter_retry, more_than_zero(v))
    }),
    ("quorum_queue.machine_version_limit", "", |d, _, v| {
        let oldest = MACHINE_VERSIONS.start().0;
        let newest = MACHINE_VERSIONS.end().0;
        let limit = value::integer(v, oldest.into()..=newest.into())?;
        set(&mut d.settings.queues.machine_version, u16::try_from(limit).map_err(ValueError::rejected))
    }),
    ("stream.data_dir", "", |d, _, v| set(&mut d.settings.stream_data_dir, Ok(Some(v.into())))),
    ("classic_queue.fsync", "false", |d, _, v| set(&mut d.settings.queues.classic_fsync, value::boolean(v))),
    ("quorum_queue.continuous_membership_reconciliation.enabled", "false", |d, _, v| {
        set(&mut d.settings.queues.reconciliation.enabled, value::boolean(v))
    }),
    ("quorum_queue.continuous_membership_reconciliation.auto_remove", "false", |d, _, v| {
        set(&mut d.settings.queues.reconciliation.auto_remove, value::boolean(v))
    }),
    ("quorum_queue.continuous_membership_reconciliation.target_group_size", "", |d, _, v| {
        let size = value::integer(v, 1..=99)?;
        set(
            &mut d.settings.queues.reconciliation.target_size,
            usize::try_from(size).map(Some).map_err(ValueError::rejected),
        )
    }),
    ("quorum_queue.continuous_membership_reconciliation.interval", "1h", |d, _, v| {
        set(&mut d.settings.queues.reconciliation.interval, more_than_zero(v))
    }),
    ("quorum_queue.continuous_membership_reconciliation.trigger_interval", "10s", |d, _, v| {
        set(&mut d.settings.queues.reconciliation.trigger_interval, more_than_zero(v))
    }),
    ("queue_leader_locator", "client-local", |d, _, v| set(&mut d.leader_locator, leader_locator(v).map(Some))),
    ("queue_leader_return.enabled", "true", |d, _, v| set(&mut d.settings.queues.leader_return, value::boolean(v))),
    ("queue_leader_return.delay", "30s", |d, _, v| set(&mut d.settings.queues.leader_return_delay, more_than_zero(v))),
    ("queue_master_locator", "", |d, _, v| set(&mut d.master_locator, leader_locator(v).map(Some))),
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
