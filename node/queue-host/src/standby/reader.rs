//! Reads entries by the indexes that a machine knows them by.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rustc_hash::FxHashMap;
use warren_env::time::Instant;
use warren_proto::batch::Batch;
use warren_proto::ids::{GroupId, Reference};
use warren_raft::log_store::BlobLocation;
use warren_raft::machine::{EntryReader, ReadError};

use super::StandbyContext;
use super::index_map::{IndexMap, Location};
use crate::queue::hosts::QueueHosts;

/// How long a stopped member's index map is kept. Without the map, a waiting delivery would read the wrong entry from
/// what is left of the log.
const RETIRED_FOR: Duration = Duration::from_secs(3600);
/// No log has this index.
const NO_ENTRY: u64 = 0;

pub(super) type SharedMap = Arc<RwLock<IndexMap>>;

/// The maps of this node's members that are or were copies.
#[derive(Default)]
pub(super) struct IndexMaps {
    maps: RwLock<FxHashMap<GroupId, SharedMap>>,
    retired: Mutex<VecDeque<(Instant, GroupId, SharedMap)>>,
}

impl IndexMaps {
    pub fn set(&self, group: GroupId, map: Option<&SharedMap>) {
        match map {
            Some(map) => self.maps.write().insert(group, Arc::clone(map)),
            None => self.maps.write().remove(&group),
        };
    }

    pub fn retire(&self, group: GroupId, map: &SharedMap) {
        let mut retired = self.retired.lock();
        retired.push_back((Instant::now(), group, Arc::clone(map)));
        while let Some((_, group, map)) = retired.pop_front_if(|(at, ..)| at.elapsed() > RETIRED_FOR) {
            let mut maps = self.maps.write();
            if maps.get(&group).is_some_and(|current| Arc::ptr_eq(current, &map)) {
                maps.remove(&group);
            }
        }
    }

    fn has(&self, group: GroupId) -> bool {
        self.maps.read().contains_key(&group)
    }

    pub fn locate(&self, group: GroupId, index: u64) -> Option<Location> {
        self.maps.read().get(&group).map_or(Some(Location { index, skew_ms: 0 }), |map| map.read().get(index))
    }

    fn log_index(&self, group: GroupId, index: u64) -> u64 {
        self.locate(group, index).map_or(NO_ENTRY, |location| location.index)
    }
}

/// Reads a log by the indexes that machines use, translating them through the index maps.
pub(super) struct MappedLog<'a> {
    pub log: &'a dyn EntryReader,
    pub maps: &'a IndexMaps,
    /// Whether streams may share the log's blob files. False for a copy, whose stored entries differ from the entries
    /// that it applies.
    pub shares_blobs: bool,
}

impl EntryReader for MappedLog<'_> {
    fn cached(&self, group: GroupId, index: u64) -> Option<Batch> {
        self.log.cached(group, self.maps.log_index(group, index))
    }

    fn read(&self, group: GroupId, indexes: &[u64]) -> Result<Vec<Option<Batch>>, ReadError> {
        let indexes: Vec<u64> = indexes.iter().map(|index| self.maps.log_index(group, *index)).collect();
        self.log.read(group, &indexes)
    }

    fn read_commands(&self, group: GroupId, references: &[Reference]) -> Result<Vec<Option<Bytes>>, ReadError> {
        if !self.maps.has(group) {
            return self.log.read_commands(group, references);
        }
        let in_log = |at: &Reference| Reference::new(self.maps.log_index(group, at.index()), at.position());
        self.log.read_commands(group, &references.iter().map(in_log).collect::<Vec<_>>())
    }

    fn want_blobs(&self, group: GroupId, wanted: bool) {
        self.log.want_blobs(group, wanted && self.shares_blobs);
    }

    fn take_blob(&self, group: GroupId, index: u64, term: u64) -> Option<BlobLocation> {
        self.log.take_blob(group, self.maps.log_index(group, index), term).filter(|_| self.shares_blobs)
    }
}

/// An owned form of [`MappedLog`], for readers outside the machines.
struct SharedLog {
    log: Arc<dyn EntryReader>,
    context: Arc<StandbyContext>,
}

impl SharedLog {
    fn mapped(&self) -> MappedLog<'_> {
        MappedLog { log: &*self.log, maps: &self.context.maps, shares_blobs: false }
    }
}

impl EntryReader for SharedLog {
    fn cached(&self, group: GroupId, index: u64) -> Option<Batch> {
        self.mapped().cached(group, index)
    }

    fn read(&self, group: GroupId, indexes: &[u64]) -> Result<Vec<Option<Batch>>, ReadError> {
        self.mapped().read(group, indexes)
    }

    fn read_commands(&self, group: GroupId, references: &[Reference]) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.mapped().read_commands(group, references)
    }
}

impl QueueHosts {
    /// Reads what the references of queues point to. The Raft host's own reader ignores the index maps, and would read
    /// the wrong entries for a queue that was once a standby's copy.
    pub fn entry_reader(&self) -> Arc<dyn EntryReader> {
        Arc::new(SharedLog { log: self.quorum.entry_reader(), context: Arc::clone(&self.groups.standby) })
    }
}
