//! What a host reports of itself, for metrics and the memory breakdown.

use std::sync::atomic::Ordering;

use tokio::sync::oneshot;

use super::Host;
use super::shard::Mail;
use crate::driver::{Counters, DriverStats};
use crate::histogram::Histogram;
use crate::machine::StateMachine;

/// Counters since the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HostStats {
    /// Synced writes of the log.
    pub syncs: u64,
    /// Log entries in them.
    pub entries: u64,
    /// Shards' batches in them.
    pub batches: u64,
    /// Bytes in them, before the database's own framing.
    pub bytes: u64,
}

/// What a host holds and has under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RuntimeStats {
    /// The sums over all groups.
    pub groups: DriverStats,
    /// Bytes of recent entries in memory.
    pub cache_bytes: u64,
    /// The limit of `cache_bytes`.
    pub cache_limit: u64,
    /// Bytes that wait for the disk.
    pub backlog_bytes: u64,
    /// See [`Host::disk_is_slow`].
    pub disk_is_slow: bool,
    /// Mail that waits for the shards.
    pub waiting_mail: u64,
    /// Batches of writes that wait for the log's writer.
    pub waiting_writes: u64,
    /// Counters of the log's writer.
    pub written: HostStats,
    /// Microseconds that each synced write took.
    pub sync_us: Histogram,
    /// Bytes in each synced write.
    pub sync_bytes: Histogram,
    /// `None` if a shard was too busy to reply: a partial sum would look like a restart.
    pub counters: Option<Counters>,
}

impl<M: StateMachine> Host<M> {
    /// Counters since the start.
    pub fn stats(&self) -> HostStats {
        HostStats {
            syncs: self.inner.stats.syncs.load(Ordering::Relaxed),
            entries: self.inner.stats.entries.load(Ordering::Relaxed),
            batches: self.inner.stats.batches.load(Ordering::Relaxed),
            bytes: self.inner.stats.bytes.load(Ordering::Relaxed),
        }
    }

    /// What the host holds now. Every shard looks at each of its groups.
    pub async fn runtime_stats(&self) -> RuntimeStats {
        let mut groups = DriverStats::default();
        let mut counters = Counters::default();
        let mut replies = 0;
        let waiting_mail = self.inner.mailboxes.iter().map(|m| m.len() as u64).sum();
        for mailbox in &self.inner.mailboxes {
            let (send, receive) = oneshot::channel();
            // Skip a shard whose mailbox is full, instead of waiting for it.
            if mailbox.try_send(Mail::Stats(send)).is_ok()
                && let Ok((stats, counted)) = receive.await
            {
                groups += stats;
                counters += counted;
                replies += 1;
            }
        }

        let (cache_bytes, cache_limit) = self.inner.cache.bytes();
        RuntimeStats {
            groups,
            cache_bytes: cache_bytes as u64,
            cache_limit: cache_limit as u64,
            backlog_bytes: self.inner.backlog.meter.used() as u64,
            disk_is_slow: self.disk_is_slow(),
            waiting_mail,
            waiting_writes: self.inner.stats.waiting.load(Ordering::Relaxed),
            written: self.stats(),
            sync_us: *self.inner.stats.sync_us.lock(),
            sync_bytes: *self.inner.stats.sync_bytes.lock(),
            counters: (replies == self.inner.mailboxes.len()).then_some(counters),
        }
    }
}
