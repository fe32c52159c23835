//! What the groups of a driver share while one of them works.

use std::sync::Arc;

use rustc_hash::FxHashSet;
use warren_proto::ids::{GroupId, NodeId};

use super::config::DriverConfig;
use super::log::entry_cache::EntryCache;
use super::log::unsynced::Unsynced;
use super::monitoring::counters::Counters;
use super::output::{Event, Outgoing, Work};
use super::replication::catch_up::CatchUpLimits;
use super::requests::deferral::Deferral;
use crate::disk::DiskHealth;
use crate::log_store::{LogStore, Write};
use crate::meter::Meter;

pub(crate) struct Shared {
    pub config: DriverConfig,
    pub store: Arc<dyn LogStore>,
    pub cache: Arc<EntryCache>,
    /// The node's time in this round.
    pub now_ms: u64,
    /// Cluster time minus the node's time.
    pub cluster_offset_ms: i64,
    /// The node is starting, and has not compared its cluster time with enough peers yet.
    pub is_time_unconfirmed: bool,
    /// Ticks since the driver began.
    pub tick: u64,
    /// The disk has not finished a write for too long.
    pub stalled: bool,
    pub disk: Arc<DiskHealth>,
    /// What `disk` said at the last tick, of this node and of its peers.
    pub disk_is_slow: bool,
    pub slow_peers: Vec<NodeId>,
    /// Whether the disk was near the limit of its alarm, or beyond it, at the last tick.
    pub disk_is_tight: bool,
    /// The time of the first tick after the start, or after a peer was last reached again. `None` until that tick.
    pub connected_since_ms: Option<u64>,
    /// Multiplies the configured limits on appends in flight and on uncommitted entries.
    pub window_scale: usize,
    /// Bytes that wait for the disk, of all shards.
    pub backlog: Meter,
    pub unsynced: Unsynced,
    /// Highest number of a durable write.
    pub persisted: u64,
    /// Number that the writes gathered now will have.
    pub number: u64,
    pub writes: Vec<Write>,
    /// Groups with something in `writes`.
    pub writers: Vec<GroupId>,
    pub messages: Vec<Outgoing>,
    pub work: Vec<Work>,
    pub events: Vec<Event>,
    /// Groups that have appended lately, counted every ten ticks.
    pub busy_groups: usize,
    /// The number of all groups, also counted every ten ticks.
    pub groups: usize,
    /// Bytes of applied entries that a group keeps, for now.
    pub tail_keep: usize,
    /// Bytes of applied entries that all groups keep. What idle and deleted groups gave up is deducted every ten ticks.
    pub tails: usize,
    /// Entries read from disk for appends, and for snapshot transfers.
    pub append_reads: Meter,
    pub transfer_reads: Meter,
    pub catch_up: Arc<CatchUpLimits>,
    /// The last transfer number given out.
    pub transfers: u64,
    /// Nodes that are down, by the last peer status.
    pub down: FxHashSet<NodeId>,
    /// Bytes of snapshots that may still be sent in this tick.
    pub transfer_budget: u64,
    /// Snapshot transfers under way, and the bytes of their states: counted in each tick, and as they begin.
    pub sending: usize,
    pub sending_bytes: u64,
    /// Elections that may still begin in this tick.
    pub elections: usize,
    /// The node leaves leading to others while one of them can.
    pub abstains: bool,
    pub deferral: Deferral,
    pub counters: Counters,
}

impl Shared {
    /// Deducts sent snapshot bytes from this tick's budget.
    pub fn spend(&mut self, bytes: usize) {
        self.transfer_budget = self.transfer_budget.saturating_sub(bytes as u64);
    }

    /// The number of the newest write that has any change.
    pub fn last_write(&self) -> u64 {
        self.number - u64::from(self.writes.is_empty())
    }

    /// Adds a change to this round's write and returns its number.
    pub fn write(&mut self, group: GroupId, write: Write) -> u64 {
        if self.writers.last() != Some(&group) {
            self.writers.push(group);
        }
        self.writes.push(write);
        self.number
    }
}
