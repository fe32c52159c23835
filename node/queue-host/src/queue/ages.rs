//! Works out two times that a replicated queue's state does not record: when its oldest message arrived, and when
//! undated deliveries were made.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_cluster::clock::{from_wall, now_ms};
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, Reference};
use warren_proto::stream::OffsetSpec;
use warren_queues::ConsumerKey;
use warren_queues::quorum::stored_due_time;

use super::heads::READ_BUDGET;
use super::hosts::QueueHosts;
use crate::queue_rpc::protocol::QueueStats;
use crate::stream::Reader;

/// When each delivery, by consumer and id, was first seen.
type FirstSeen = BTreeMap<(ConsumerKey, u64), u64>;

/// Since when a message waits for a consumer.
#[derive(Clone, Copy)]
struct Wait {
    reference: Reference,
    since_ms: u64,
    was_delayed: bool,
}

#[derive(Default)]
pub(super) struct AgeCache {
    /// For each queue, the waiting times that were last read from its log.
    waits: Mutex<FxHashMap<GroupId, Vec<Wait>>>,
    /// The offset and time of each stream's chunk that was last read.
    chunks: Mutex<FxHashMap<GroupId, (u64, u64)>>,
    deliveries: Mutex<FxHashMap<GroupId, FirstSeen>>,
}

impl QueueHosts {
    /// For each queue, the earliest cluster time at which one of these messages arrived or, if it was delayed, was
    /// due. Queues whose log entries cannot be read soon are left out.
    #[warren_env::boxed]
    pub async fn waiting_since(self: Arc<Self>, queues: Vec<(GroupId, Vec<Reference>)>) -> Vec<(GroupId, u64)> {
        let read = move || {
            let view = self.metadata.projections().load();
            let cache = &self.heads.ages;
            cache.waits.lock().retain(|group, _| view.queue_of_group(*group).is_some());
            cache.chunks.lock().retain(|group, _| view.queue_of_group(*group).is_some());

            let deadline = Instant::now() + READ_BUDGET;
            let time = |(group, messages): (GroupId, Vec<Reference>)| {
                Some((group, self.earliest_wait(group, &messages, deadline)?))
            };
            queues.into_iter().filter_map(time).collect()
        };
        warren_env::blocking::spawn(read).await.unwrap_or_default()
    }

    /// The earliest time since which one of `messages` has waited. They must be in log order.
    fn earliest_wait(&self, group: GroupId, messages: &[Reference], deadline: Instant) -> Option<u64> {
        let cache = &self.heads.ages.waits;
        let known = cache.lock().get(&group).cloned().unwrap_or_default();

        let mut waits = Vec::new();
        for &reference in messages {
            let cached = known.iter().find(|wait| wait.reference == reference).copied();
            let Some(wait) = cached.or_else(|| self.read_wait(group, reference, deadline)) else { break };
            waits.push(wait);
            // Stop at the first message without a delay. The remaining ones arrived later, so they cannot have waited
            // longer.
            if !wait.was_delayed {
                break;
            }
        }

        let earliest = waits.iter().map(|wait| wait.since_ms).min();
        cache.lock().insert(group, waits);
        earliest
    }

    fn read_wait(&self, group: GroupId, reference: Reference, deadline: Instant) -> Option<Wait> {
        if Instant::now() > deadline {
            return None;
        }
        let entry = self.entry_reader().read(group, &[reference.index()]).ok()?.pop()??;
        let due_ms = entry.get(reference.position().into()).and_then(|command| stored_due_time(&command));
        Some(Wait { reference, since_ms: entry.ts_ms().max(due_ms.unwrap_or(0)), was_delayed: due_ms.is_some() })
    }

    /// The time of the chunk at one offset of each stream, as far as it is cached or can be read soon.
    #[warren_env::boxed]
    pub async fn chunk_times(&self, offsets: Vec<(GroupId, u64)>) -> Vec<(GroupId, u64)> {
        let mut times = Vec::new();
        let cache = &self.heads.ages.chunks;
        let deadline = Instant::now() + READ_BUDGET;
        for (group, offset) in offsets {
            let cached = cache.lock().get(&group).filter(|(known, _)| *known == offset).map(|(_, at_ms)| *at_ms);
            let at_ms = if cached.is_none() && Instant::now() < deadline {
                self.chunk_time(group, offset).await
            } else {
                cached
            };
            if let Some(at_ms) = at_ms {
                cache.lock().insert(group, (offset, at_ms));
                times.push((group, at_ms));
            }
        }
        times
    }

    async fn chunk_time(&self, group: GroupId, offset: u64) -> Option<u64> {
        let extent = self.streams.local_status(group)?.extent?;
        let mut reader = Reader::new(&self.streams, group, OffsetSpec::Offset(offset).resolve(&extent));
        tokio::time::timeout(READ_BUDGET, reader.fill()).await.ok()?.ok()?;
        Some(from_wall(reader.pop()?.timestamp_ms()))
    }

    /// Gives each delivery without a recorded time the time at which this function first saw it. The statistics sampler
    /// calls it every few seconds.
    pub(super) fn date_deliveries(&self, queues: &mut [(GroupId, QueueStats)]) {
        let view = self.metadata.projections().load();
        let mut all = self.heads.ages.deliveries.lock();
        all.retain(|group, _| view.queue_of_group(*group).is_some());

        for (group, stats) in queues {
            let before = all.remove(group).unwrap_or_default();
            let deliveries = stats.consumers.iter_mut().filter_map(|consumer| consumer.oldest_delivery.as_mut());
            for delivery in deliveries.filter(|delivery| delivery.at_ms.is_none()) {
                let key = (delivery.consumer, delivery.msg_id);
                let at_ms = before.get(&key).copied().unwrap_or_else(now_ms);
                all.entry(*group).or_default().insert(key, at_ms);
                delivery.at_ms = Some(at_ms);
            }
        }
    }
}
