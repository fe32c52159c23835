//! The [shared bodies](warren_proto::batch::shared_bodies) of a store in memory.
//!
//! Entries stay whole in memory. This module only models what sharing means for a disk: a body takes its space once,
//! is freed with the last entry that refers to it, and is damaged for all of those entries at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use warren_proto::batch::{BodyKey, shared_bodies};

use crate::log_store::Entry;

/// All bodies of one store.
#[derive(Default)]
pub(super) struct Bodies {
    /// Without it, nothing is shared.
    is_sharing: Mutex<Option<Box<dyn Fn() -> bool + Send + Sync>>>,
    by_key: Mutex<BTreeMap<BodyKey, Weak<Body>>>,
    bytes: AtomicU64,
}

/// One stored body. Each entry that refers to it holds a reference count.
struct Body {
    key: BodyKey,
    is_damaged: AtomicBool,
    store: Arc<Bodies>,
}

impl Drop for Body {
    fn drop(&mut self) {
        self.store.by_key.lock().remove(&self.key);
        self.store.bytes.fetch_sub(self.key.length.into(), Ordering::Relaxed);
    }
}

/// An entry, with the bodies that the store keeps apart from it.
#[derive(Clone)]
pub(super) struct StoredEntry {
    pub entry: Entry,
    bodies: Vec<Arc<Body>>,
}

/// The bytes that writing some entries puts on the disk.
#[derive(Debug, Default, Clone, Copy)]
pub struct WriteCost {
    /// The entries without their shared bodies.
    pub own: u64,
    /// The shared bodies of which the store has no intact copy.
    pub bodies: u64,
}

impl Bodies {
    pub fn share_if(&self, is_sharing: Box<dyn Fn() -> bool + Send + Sync>) {
        *self.is_sharing.lock() = Some(is_sharing);
    }

    pub fn keys(&self) -> Vec<BodyKey> {
        self.by_key.lock().keys().copied().collect()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The bodies that are to be stored apart from an entry.
    fn keys_of(&self, entry: &Entry) -> impl Iterator<Item = BodyKey> {
        let mut listed = shared_bodies(&entry.data);
        if !listed.is_empty() && !self.is_sharing.lock().as_ref().is_some_and(|is_sharing| is_sharing()) {
            listed.clear();
        }
        listed.into_iter().map(|(row, _)| row.key)
    }

    pub fn is_intact(&self, key: BodyKey) -> bool {
        self.find(key).is_some_and(|body| !body.is_damaged())
    }

    fn find(&self, key: BodyKey) -> Option<Arc<Body>> {
        self.by_key.lock().get(&key)?.upgrade()
    }

    /// `counted` has the bodies that earlier entries of the same write have paid for.
    pub fn cost(&self, entries: &[Entry], counted: &mut BTreeSet<BodyKey>) -> WriteCost {
        let mut cost = WriteCost::default();
        for entry in entries {
            cost.own += entry.data.len() as u64;
            for key in self.keys_of(entry) {
                cost.own -= u64::from(key.length);
                if self.find(key).is_none_or(|body| body.is_damaged()) && counted.insert(key) {
                    cost.bodies += u64::from(key.length);
                }
            }
        }
        cost
    }

    /// Stores the bodies of an entry that is written. That heals those which were damaged.
    pub fn store(self: &Arc<Self>, entry: &Entry) -> StoredEntry {
        let bodies = self.keys_of(entry).map(|key| self.find(key).unwrap_or_else(|| self.add(key)));
        let bodies = bodies.inspect(|body| body.is_damaged.store(false, Ordering::Relaxed)).collect();
        StoredEntry { entry: entry.clone(), bodies }
    }

    fn add(self: &Arc<Self>, key: BodyKey) -> Arc<Body> {
        let body = Arc::new(Body { key, is_damaged: AtomicBool::new(false), store: Arc::clone(self) });
        self.by_key.lock().insert(key, Arc::downgrade(&body));
        self.bytes.fetch_add(key.length.into(), Ordering::Relaxed);
        body
    }

    /// Damages the bodies that `select` chooses, and returns how many are damaged then.
    pub fn damage(&self, select: impl Fn(BodyKey) -> bool) -> usize {
        let all: Vec<Arc<Body>> = self.by_key.lock().values().filter_map(Weak::upgrade).collect();
        all.iter().filter(|body| select(body.key)).for_each(|body| body.is_damaged.store(true, Ordering::Relaxed));
        all.iter().filter(|body| body.is_damaged()).count()
    }
}

impl Body {
    fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }
}

impl StoredEntry {
    /// The entry's size without its shared bodies.
    pub fn own_bytes(&self) -> u64 {
        self.entry.data.len() as u64 - self.referenced_bytes()
    }

    pub fn referenced_bytes(&self) -> u64 {
        self.bodies.iter().map(|body| u64::from(body.key.length)).sum()
    }

    pub fn damaged_bodies(&self) -> impl Iterator<Item = BodyKey> {
        self.bodies.iter().filter(|body| body.is_damaged()).map(|body| body.key)
    }

    /// Replaces the data by a pruned form of it, and lets go of the bodies that this form no longer lists.
    pub fn prune_to(&mut self, data: Bytes) {
        let find = |key| self.bodies.iter().find(|body| body.key == key).cloned();
        self.bodies = shared_bodies(&data).into_iter().filter_map(|(row, _)| find(row.key)).collect();
        self.entry.data = data;
    }
}
