//! Ends long-absent sessions beyond their share of the node.
//!
//! By default a session has no expiry, so a fleet with random client identifiers would fill the disk or the memory, or
//! use up the limit on queues. Sessions that have been away for longer than their retention therefore share a part of
//! each. Every node measures its own queues. An eviction is conditional on the record that was read, so it does no harm
//! if the client returns meanwhile, or if two nodes choose the same session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use warren_broker::absent_sessions::AbsentSessions;
use warren_broker::queue_usage::QueueUsage;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{MqttSession, Stored};
use warren_proto::ids::GroupId;

use crate::expiry::Expiry;
use crate::service::Mqtt;
use crate::sessions;
use crate::stats::MqttStats;

/// The time between two checks, unless the retention is shorter.
const INTERVAL_SECONDS: u32 = 60;
/// Evictions in flight. They take their turns with the sessions that expire.
const CONCURRENCY: usize = 32;

/// Long-absent sessions may take this fraction of the memory watermark, and of the disk space that is free or theirs.
const SPACE_DIVISOR: u64 = 4;
/// They may take this fraction of a limit on queues.
const QUEUES_DIVISOR: u64 = 2;
/// They leave this fraction of such a limit free, for the clients that arrive before the next check.
const HEADROOM_DIVISOR: u64 = 10;

/// An estimate for a session's record and two bindings, from the sizes in `docs/reference/memory-use.md`.
const SESSION_MEMORY: u64 = 4_000;

/// A session that has been away for longer than the retention.
struct Absent {
    record: Stored<MqttSession>,
    away_ms: u64,
    /// Its own queues, and those of its shared subscriptions that have only long-absent members. Each member is charged
    /// for the whole of such a queue, because the queue goes only with the last of them.
    queues: Vec<GroupId>,
}

/// A session to evict.
struct Excess {
    session: Absent,
    /// The resource or limit whose share it does not fit into.
    resource: &'static str,
}

/// Checks the shares of sessions that have been away for more than `retention` seconds, until the frontend is dropped.
pub async fn run(mqtt: Weak<Mqtt>, retention: u32) {
    let interval = Duration::from_secs(retention.clamp(1, INTERVAL_SECONDS).into());
    loop {
        warren_env::tick::sleep(interval).await;
        let Some(mqtt) = mqtt.upgrade() else { return };
        if !mqtt.broker.metadata().has_majority() {
            continue;
        }

        let absent = mqtt.long_absent(u64::from(retention) * 1000).await;
        let excess = mqtt.beyond_shares(absent).await;
        futures_util::stream::iter(excess).map(|excess| mqtt.evict(excess)).buffer_unordered(CONCURRENCY).count().await;
    }
}

/// Removes and returns the sessions that do not fit into `share`. Earlier sessions get their room first. One that does
/// not fit leaves the room to later ones, so that a single large session does not take all older ones with it.
fn take_excess<T>(sessions: &mut Vec<T>, mut share: u64, cost: impl Fn(&T) -> u64) -> Vec<T> {
    let is_excess = |session: &mut T| {
        let left = share.checked_sub(cost(session));
        share = left.unwrap_or(share);
        left.is_none()
    };
    sessions.extract_if(.., is_excess).collect()
}

/// How much of a `limit` on queues the long-absent sessions may take, while all other queues take `others`. The share
/// shrinks near the limit, so that sessions which may never be resumed make room for new clients.
fn queue_share(limit: u64, others: u64) -> u64 {
    (limit / QUEUES_DIVISOR).min(limit.saturating_sub(others + limit.div_ceil(HEADROOM_DIVISOR)))
}

impl Mqtt {
    /// The sessions that have been away for more than `retention_ms`, the most recently seen first.
    async fn long_absent(&self, retention_ms: u64) -> Vec<Absent> {
        let metadata = self.broker.metadata();
        let expiry = Expiry::new(&self.broker);

        let mut absent = Vec::new();
        for vhost in self.served_vhosts() {
            let tree = metadata.tree();
            let mut records = Vec::new();
            let mut attended_shares = BTreeSet::new();
            for record in MqttSession::list(&tree, &vhost) {
                tokio::task::consume_budget().await;
                // A session does not end before its will is published.
                match expiry.away_ms(&record).filter(|ms| *ms > retention_ms && record.will_due_ms.is_none()) {
                    Some(away_ms) => records.push((record, away_ms)),
                    None => attended_shares.extend(record.shares.iter().map(|share| share.queue.clone())),
                }
            }

            for (record, away_ms) in records {
                tokio::task::consume_budget().await;
                let shares = record.shares.iter().filter(|share| !attended_shares.contains(&share.queue));
                let shared = shares.map(|share| metadata.queue_target(&vhost, &share.queue));
                let all = self.queues_of(&vhost, &record.client_id).into_iter().chain(shared).flatten();
                let queues = all.map(|queue| queue.group).collect();
                absent.push(Absent { record, away_ms, queues });
            }
        }
        absent.sort_by_key(|session| session.away_ms);
        absent
    }

    /// The sessions that do not fit into one of the shares. Also reports how full each share is.
    async fn beyond_shares(&self, mut absent: Vec<Absent>) -> Vec<Excess> {
        let groups: BTreeSet<GroupId> = absent.iter().flat_map(|session| session.queues.iter().copied()).collect();
        let usage = self.broker.queue_usage(&Vec::from_iter(groups.iter().copied())).await;
        let sum = |session: &Absent, part: fn(&QueueUsage) -> u64| -> u64 {
            session.queues.iter().filter_map(|group| usage.get(group)).map(part).sum()
        };

        // Each session is charged for whole bodies, although the queues of a broadcast share them. So the stores' size
        // bounds what the sessions take together.
        let theirs: u64 = usage.values().map(|queue| queue.disk).sum();
        let stored = if theirs > 0 { self.broker.stored_queue_bytes().await } else { 0 };

        // Count before `apply` removes sessions from `absent`, or their queues would count among the other queues.
        let view = self.broker.metadata().projections().load();
        let all_others = view.queue_count().saturating_sub(groups.len()) as u64;
        let limits: Vec<(&str, u64)> = view
            .vhosts()
            .filter_map(|vhost| {
                let limit = u64::try_from(vhost.max_queues?).ok()?;
                let here = absent.iter().filter(|session| session.record.vhost == *vhost.name);
                let sessions = MqttSession::count(view.tree(), &vhost.name).saturating_sub(here.count());
                let queues = view.vhost(&vhost.name)?.queues().filter(|queue| !groups.contains(&queue.group)).count();
                Some((&*vhost.name, queue_share(limit, sessions.max(queues) as u64)))
            })
            .collect();

        let mut excess = Vec::new();
        let mut percentages = BTreeMap::new();
        let mut apply = |resource: &'static str, share: u64, at_most: u64, cost: &dyn Fn(&Absent) -> u64| {
            let taken = absent.iter().map(cost).sum::<u64>().min(at_most);
            let percent: &mut u64 = percentages.entry(resource).or_default();
            *percent = (*percent).max(taken.saturating_mul(100) / share.max(1));
            if taken > share {
                excess.extend(
                    take_excess(&mut absent, share, cost).into_iter().map(|session| Excess { session, resource }),
                );
            }
        };

        // The share follows the free space and not the volume's size, or other files could leave too little for it.
        let resources = self.broker.alarms().stats();
        if let Some(free) = resources.disk_free {
            let share = free.saturating_add(theirs.min(stored)) / SPACE_DIVISOR;
            apply("disk", share, stored, &|session| sum(session, |queue| queue.disk));
        }
        let memory = |session: &Absent| SESSION_MEMORY + sum(session, |queue| queue.memory);
        apply("memory", resources.memory_limit / SPACE_DIVISOR, u64::MAX, &memory);

        // A virtual host's limit also bounds the number of its sessions, so a session without queues counts as one.
        for (vhost, share) in limits {
            let queues =
                |session: &Absent| if session.record.vhost == vhost { session.queues.len().max(1) as u64 } else { 0 };
            apply("max-queues", share, u64::MAX, &queues);
        }
        if let Some(limit) = self.broker.config().limits.queues {
            apply("cluster_queue_limit", queue_share(limit as u64, all_others), u64::MAX, &|session| {
                session.queues.len() as u64
            });
        }
        self.broker.service::<AbsentSessions>().measured(percentages);
        excess
    }

    /// Deletes a session with its queues, unless its record has changed. After a failure, the next check tries again.
    async fn evict(&self, Excess { session, resource }: Excess) {
        let Absent { record, away_ms, .. } = session;
        let vhost = record.vhost.as_str();
        let client_id = record.client_id.as_str();
        let lines = self.writes_of(vhost);
        let Some(_turn) = lines.expiring.turn_with_majority(self).await else { return };

        let queues: Vec<Arc<QueueTarget>> = self.queues_of(vhost, client_id).into_iter().flatten().collect();
        let mut writes = vec![record.require_unchanged(record.mod_revision), sessions::delete_record(&record)];
        writes.extend(queues.iter().map(sessions::delete_queue));
        match self.write(vhost, writes).await {
            Ok(()) => {
                self.broker.stats().totals::<MqttStats>().evicted_sessions.fetch_add(1, Relaxed);
                self.broker.service::<AbsentSessions>().evicted(resource);
                let away_seconds = away_ms / 1000;
                tracing::warn!(vhost, client_id, away_seconds, resource, "evicted a long-absent MQTT session");
            }
            Err(fault) => tracing::debug!(vhost, client_id, reason = fault.text, "MQTT session not evicted"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_of_a_limit_gives_way_to_other_queues() {
        assert_eq!([0, 40, 60, 90, 120].map(|others| queue_share(100, others)), [50, 50, 30, 0, 0]);
    }

    #[test]
    fn the_oldest_sessions_go_first_but_not_for_one_that_is_too_large_or_if_they_cost_nothing() {
        let mut newest_first = vec![4, 50, 3, 3, 1, 0, 2];
        assert_eq!(take_excess(&mut newest_first, 10, |cost| *cost), [50, 1, 2]);
        assert_eq!(newest_first, [4, 3, 3, 0]);
    }
}
