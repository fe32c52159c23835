//! The times that a replicated queue's state lacks: when its oldest message arrived, and when some deliveries were
//! made.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_cluster::clock::{from_wall, now_ms};
use warren_env::time::Instant;
use warren_proto::ids::GroupId;
use warren_proto::stream::OffsetSpec;
use warren_queues::ConsumerKey;

use super::heads::READ_BUDGET;
use super::hosts::QueueHosts;
use super::protocol::QueueStats;
use crate::stream::Reader;

/// When each delivery, by consumer and id, was first seen.
type FirstSeen = BTreeMap<(ConsumerKey, u64), u64>;

#[derive(Default)]
pub(super) struct AgeCache {
    /// The position and time of each queue's entry or chunk that was last read.
    entries: Mutex<FxHashMap<GroupId, (u64, u64)>>,
    deliveries: Mutex<FxHashMap<GroupId, FirstSeen>>,
}

impl QueueHosts {
    /// The cluster time of one log entry of each queue, as far as they can be read soon.
    #[warren_env::boxed]
    pub async fn entry_times(self: Arc<Self>, indexes: Vec<(GroupId, u64)>) -> Vec<(GroupId, u64)> {
        let read = move || {
            let view = self.metadata.projections().load();
            let cache = &self.heads.ages.entries;
            cache.lock().retain(|group, _| view.queue_of_group(*group).is_some());
            let entries = self.entry_reader();
            let deadline = Instant::now() + READ_BUDGET;

            let time = |(group, index)| {
                if let Some((_, at_ms)) = cache.lock().get(&group).filter(|(known, _)| *known == index) {
                    return Some((group, *at_ms));
                }
                if Instant::now() > deadline {
                    return None;
                }
                let at_ms = entries.read(group, &[index]).ok()?.pop()??.ts_ms();
                cache.lock().insert(group, (index, at_ms));
                Some((group, at_ms))
            };
            indexes.into_iter().filter_map(time).collect()
        };
        warren_env::blocking::spawn(read).await.unwrap_or_default()
    }

    /// The time of the chunk at one offset of each stream, as far as it is cached or can be read soon.
    #[warren_env::boxed]
    pub async fn chunk_times(&self, offsets: Vec<(GroupId, u64)>) -> Vec<(GroupId, u64)> {
        let mut times = Vec::new();
        let cache = &self.heads.ages.entries;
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

    /// Dates the deliveries that have no time by when they were first seen here. The sampler looks every few seconds.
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
