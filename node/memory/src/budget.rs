//! The node's memory budget: one size, fixed at boot, of which each cache and buffer gets a share.
//!
//! The shares are fixed so that no part can starve another that it depends on: publishes complete only while
//! replication and the log make progress. A cache that is full evicts, and a buffer that is full makes its source wait.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::Semaphore;
use warren_cluster::alarms::Exhaustion;
use warren_error::{BrokerError, Precondition, Restriction};
use warren_raft::meter::Meter;
use warren_raft::transport::BASE_WINDOW;

use crate::intake::Intake;
use crate::key_budget::KeyBudget;
use crate::reservations::Reservations;

/// The smallest budget. Below it batches are too small to be of use.
pub const MIN_BYTES: u64 = 48 << 20;
/// The smallest account for bursts.
const MIN_BURST_BYTES: usize = 12 << 20;
/// The default budget grows with the Raft shards that can use it, counting at least two.
const BYTES_PER_SHARD: u64 = 384 << 20;
/// The budget at which every part has enough to work well. Most of any surplus goes to the log's caches, for consumers
/// that lag.
const BASE_BYTES: usize = 192 << 20;
/// Raft shards that even the smallest budget allows.
const SHARDS_OF_ANY_BUDGET: usize = 8;
/// The sum of all parts' weights.
const WEIGHTS: usize = 48;
/// The largest receive window for a peer's lane. It equals the widest window of a session.
const MAX_RECEIVE_WINDOW: usize = 32 << 20;
/// The largest dead-letter pool. It keeps a pool's size within the number of permits that a semaphore can grant in one
/// call.
const MAX_POOL: usize = 256 << 20;

/// Channels of a connection, or consumers or links of a channel, that are never refused for lack of memory: a client
/// needs a few to drain a queue.
const ALLOWANCE: usize = 16;
/// Connections of a node that are never refused for lack of memory, so that consumers can still connect.
const CONNECTION_ALLOWANCE: usize = 128;
/// The capacity, in entries, up to which [`shrink`] leaves a buffer alone.
const KEPT_CAPACITY: usize = 32;

/// Gives back the memory of a buffer that has become mostly empty. The cost is constant per entry, like that of
/// growing.
#[inline]
pub fn shrink<T>(buffer: &mut VecDeque<T>) {
    if buffer.capacity() > KEPT_CAPACITY.max(4 * buffer.len()) {
        buffer.shrink_to(2 * buffer.len());
    }
}

/// A cache or buffer that gets a fixed share of the budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The memtables and block cache of the queues' Raft log.
    LogStore,
    /// Messages of classic queues.
    ClassicCache,
    /// Committed entries, for deliveries.
    EntryCache,
    /// Recent entries, for followers that are a little behind.
    LogTails,
    /// Publishes that were sent to a queue and have no outcome, counted once per queue.
    Publishes,
    /// Entries and snapshots that were read from disk for followers.
    Transfers,
    /// Entries that wait for the disk.
    LogWrites,
    /// Deliveries that wait for client connections.
    Deliveries,
}

impl Part {
    /// All of them.
    pub const ALL: [Part; 8] = [
        Part::LogStore,
        Part::ClassicCache,
        Part::EntryCache,
        Part::LogTails,
        Part::Publishes,
        Part::Transfers,
        Part::LogWrites,
        Part::Deliveries,
    ];

    /// The name that operators see.
    pub const fn name(self) -> &'static str {
        match self {
            Part::LogStore => "log_store",
            Part::ClassicCache => "classic_cache",
            Part::EntryCache => "entry_cache",
            Part::LogTails => "log_tails",
            Part::Publishes => "publishes",
            Part::Transfers => "transfers",
            Part::LogWrites => "log_writes",
            Part::Deliveries => "deliveries",
        }
    }

    /// The part's weights in the first [`BASE_BYTES`] of the budget, and in the remainder.
    const fn weights(self) -> (usize, usize) {
        match self {
            Part::LogStore => (19, 31),
            Part::ClassicCache => (8, 1),
            Part::EntryCache => (4, 10),
            Part::LogTails => (4, 2),
            Part::Publishes | Part::Transfers => (4, 1),
            Part::LogWrites => (3, 1),
            Part::Deliveries => (2, 1),
        }
    }

    fn share_of(self, total: usize) -> usize {
        let base = total.min(BASE_BYTES);
        let (in_base, in_surplus) = self.weights();
        base / WEIGHTS * in_base + (total - base) / WEIGHTS * in_surplus
    }
}

/// The node's memory for small and for large dead letters. A permit is a byte; clones share them.
#[derive(Debug, Clone)]
pub struct Pools {
    /// The pool for small dead letters.
    pub small: Arc<Semaphore>,
    /// The pool for large dead letters, which therefore never hold up small ones.
    pub large: Arc<Semaphore>,
    /// The size of either pool.
    pub each: usize,
}

impl Pools {
    /// Empty, with room for `limit` bytes.
    pub fn new(limit: usize) -> Self {
        let each = (limit / 2).min(MAX_POOL);
        Pools { small: Arc::new(Semaphore::new(each)), large: Arc::new(Semaphore::new(each)), each }
    }

    /// Bytes in use.
    pub fn used(&self) -> usize {
        self.limit() - self.small.available_permits() - self.large.available_permits()
    }

    /// The limit in bytes. A message that is larger than its pool takes all of it.
    pub fn limit(&self) -> usize {
        2 * self.each
    }
}

/// A kind of account for bursts.
trait BurstAccount {
    /// An empty account with room for `limit` bytes.
    fn with_limit(limit: usize) -> Self;
}

impl BurstAccount for Meter {
    fn with_limit(limit: usize) -> Self {
        Meter::new(limit)
    }
}

impl BurstAccount for Pools {
    fn with_limit(limit: usize) -> Self {
        Pools::new(limit)
    }
}

impl BurstAccount for Reservations {
    fn with_limit(limit: usize) -> Self {
        Reservations::new(limit)
    }
}

impl BurstAccount for Arc<Intake> {
    fn with_limit(limit: usize) -> Self {
        Intake::new(limit)
    }
}

impl BurstAccount for Arc<KeyBudget> {
    fn with_limit(limit: usize) -> Self {
        KeyBudget::new(limit)
    }
}

/// Declares [`Budget`] from the table of accounts for bursts. A row reads `name: kind = share of the watermark`.
macro_rules! burst_accounts {
    ($($(#[$doc:meta])* $name:ident: $kind:ty = 1 / $parts:literal,)*) => {
        /// The budget of a node.
        #[derive(Debug)]
        pub struct Budget {
            total: usize,
            watermark: usize,
            /// What [`Part::Publishes`] uses.
            pub publishes: Meter,
            /// What [`Part::Deliveries`] uses.
            pub deliveries: Meter,
            /// Set while the process as a whole nears the end of its memory.
            pub exhaustion: Exhaustion,
            $($(#[$doc])* pub $name: $kind,)*
        }

        impl Budget {
            /// Divides `total` bytes among the parts. Each account for bursts has `total` as its limit, until
            /// [`Self::with_watermark`] sizes it.
            pub fn new(total: u64) -> Self {
                let total = usize::try_from(total).unwrap_or(usize::MAX);
                let meter = |part: Part| Meter::new(part.share_of(total));
                Budget {
                    total,
                    watermark: total.saturating_mul(2),
                    publishes: meter(Part::Publishes),
                    deliveries: meter(Part::Deliveries),
                    exhaustion: Exhaustion::default(),
                    $($name: BurstAccount::with_limit(total),)*
                }
            }

            /// Sizes the accounts for bursts as fractions of the memory watermark. They are empty most of the time, so
            /// they take no share from the caches.
            pub fn with_watermark(self, watermark: u64) -> Self {
                let watermark = usize::try_from(watermark.max(2 * MIN_BYTES)).unwrap_or(usize::MAX);
                let share = |parts: usize| (watermark / parts).max(MIN_BURST_BYTES);
                Budget { watermark, $($name: BurstAccount::with_limit(share($parts)),)* ..self }
            }

            /// The name of each account for bursts, with the bytes in use and its limit.
            pub fn bursts(&self) -> Vec<(&'static str, usize, usize)> {
                vec![$((stringify!($name), self.$name.used(), self.$name.limit())),*]
            }
        }
    };
}

// Operators see these names, in this order, in `memory_breakdown`.
//
// The accounts are separate so that no waiter starves another: some are held while their owner waits for a second.
//
// Full accounts add up towards the memory alarm, which blocks every publisher of the cluster. So an account is small if
// its source only waits while it is full. It is large if a full one drops or repeats messages, or holds up the clients of
// other queues.
burst_accounts! {
    /// What connections hold, and large messages until their queues have replied.
    intake: Arc<Intake> = 1 / 8,
    /// Publishes that wait for a suspected node or for a leader, counted once per queue.
    held_publishes: Meter = 1 / 8,
    /// Publishes that wait for an absent node after their channel has closed. Like open transactions, they go to disk
    /// once they have no room.
    closed_channels: Arc<Intake> = 1 / 8,
    /// Direct replies that the connections of their requesters have yet to write.
    direct_replies: Meter = 1 / 32,
    /// Direct replies for which their requester's connection has no room. They go to disk once this has none either.
    reply_backlogs: Arc<Intake> = 1 / 32,
    /// The results of atomic commits that are under way.
    commits: Meter = 1 / 32,
    /// Dead letters on their way to their targets.
    dead_letters: Pools = 1 / 32,
    /// The references to dead letters in the outboxes of unreplicated queues.
    classic_outboxes: Meter = 1 / 8,
    /// Messages that shovels and federation links have read and not yet handed over.
    forwarding: Meter = 1 / 32,
    /// The records of which queues have refused a message that a shovel or federation link will retry.
    refusals: Meter = 1 / 8,
    /// The records of deliveries that clients have not settled.
    unacknowledged: Meter = 1 / 4,
    /// The memory for converting queues: their buffers, and the second message index that each has meanwhile.
    conversions: Reservations = 1 / 32,
    /// The deduplication keys of all queues.
    deduplication: Arc<KeyBudget> = 1 / 8,
    /// The lists of messages that exports and backups have yet to read.
    scans: Meter = 1 / 32,
    /// Pages that exports have read, and their clients have not taken.
    exports: Meter = 1 / 32,
    /// Listings that are being built.
    listings: Reservations = 1 / 32,
    /// Finished listings that their clients have not taken.
    replies: Meter = 1 / 32,
}

impl Budget {
    /// Fails if the node has no memory for another `object`, such as "a queue".
    pub fn check_room(&self, object: &'static str) -> Result<(), BrokerError> {
        if self.exhaustion.is_near() { Err(Precondition::MemoryExhausted { object }.into()) } else { Ok(()) }
    }

    /// Like [`Self::check_room`], for channels, consumers and links: the first few are always allowed, since a client
    /// needs them to drain a queue. `has` is the number that the connection or channel has already.
    pub fn check_room_beyond_allowance(&self, object: &'static str, has: usize) -> Result<(), BrokerError> {
        if has < ALLOWANCE { Ok(()) } else { self.check_room(object) }
    }

    /// Fails if memory is nearly exhausted, unless the node has only a few connections. `has` is their number.
    pub fn check_room_for_connection(&self, has: usize) -> Result<(), BrokerError> {
        let is_refused = has >= CONNECTION_ALLOWANCE && self.exhaustion.is_near();
        if is_refused { Err(Restriction::MemoryExhausted.into()) } else { Ok(()) }
    }

    /// The default size of the budget: at most half the watermark. The rest is for what grows with use: queues,
    /// connections, the index of messages.
    pub fn default_size(watermark: u64, shards: usize) -> u64 {
        (watermark / 2).clamp(MIN_BYTES, BYTES_PER_SHARD * shards.max(2) as u64)
    }

    /// The most Raft shards. They divide the caches among them, so too many would leave a busy queue with too little.
    pub fn max_shards(&self) -> usize {
        (self.total / BASE_BYTES).max(SHARDS_OF_ANY_BUDGET)
    }

    /// Bytes that a peer may have on their way to this node on one lane: 16 MiB of a budget of 768 MiB.
    pub fn receive_window(&self) -> u32 {
        (self.total / WEIGHTS).clamp(BASE_WINDOW as usize, MAX_RECEIVE_WINDOW) as u32
    }

    /// Bytes that may wait for all peers. This is twice the intake's limit, because a message usually goes to two
    /// followers and counts for each, although it is in memory once.
    pub fn peer_lanes(&self) -> usize {
        self.intake.limit().saturating_mul(2)
    }

    /// The memory watermark at boot, but at least twice [`MIN_BYTES`].
    pub fn watermark(&self) -> usize {
        self.watermark
    }

    /// The bytes of one part.
    pub fn share(&self, part: Part) -> usize {
        part.share_of(self.total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_add_up_to_the_budget() {
        for total in [MIN_BYTES, 768 << 20] {
            let budget = Budget::new(total);
            assert_eq!(Part::ALL.map(|part| budget.share(part) as u64).iter().sum::<u64>(), total);
        }
    }

    #[test]
    fn the_default_follows_the_watermark_within_bounds() {
        let sizes =
            [(0, 8), (300, 8), (9000, 1), (9000, 8)].map(|(mib, shards)| Budget::default_size(mib << 20, shards) >> 20);
        assert_eq!(sizes, [48, 150, 768, 3072]);
    }

    fn limits_of_bursts(watermark_mib: u64) -> impl Iterator<Item = usize> {
        Budget::new(MIN_BYTES).with_watermark(watermark_mib << 20).bursts().into_iter().map(|(_, _, limit)| limit)
    }

    /// The manual states this sum, and a node's worst case grows with it.
    #[test]
    fn the_accounts_for_bursts_add_up_to_1_3_watermarks() {
        assert_eq!(limits_of_bursts(768).sum::<usize>() >> 20, 1008);
    }

    #[test]
    fn a_small_watermark_leaves_each_account_its_minimum() {
        assert_eq!(limits_of_bursts(1).min(), Some(MIN_BURST_BYTES));
    }

    #[test]
    fn shards_grow_with_the_budget() {
        assert_eq!([48, 3072, 12288].map(|mib: u64| Budget::new(mib << 20).max_shards()), [8, 16, 64]);
    }
}
