//! Finds a stored body by the key that it has on all nodes, also when the body is no longer in the cache.
//!
//! Messages with one [body id](warren_proto::message::annotations::BODY_ID) can reach their queues far apart in time:
//! in a conversion, in a restore, or as dead letters. Only the bodies of such messages have a key here.
//!
//! The keys of a segment's bodies are saved in its checkpoint. A key that a crash loses costs one more copy of its body.

use rustc_hash::FxHashMap;
use warren_proto::batch::BodyKey;

use crate::record::BodyId;

/// Invariant: each map is the inverse of the other.
#[derive(Default)]
pub(crate) struct BodyKeys {
    ids: FxHashMap<BodyKey, BodyId>,
    keys: FxHashMap<BodyId, BodyKey>,
}

impl BodyKeys {
    /// Does nothing if the body or the key is known already.
    pub fn insert(&mut self, id: BodyId, key: BodyKey) {
        if !self.ids.contains_key(&key) && !self.keys.contains_key(&id) {
            self.ids.insert(key, id);
            self.keys.insert(id, key);
        }
    }

    pub fn remove(&mut self, id: BodyId) {
        if let Some(key) = self.keys.remove(&id) {
            self.ids.remove(&key);
        }
    }

    pub fn id_of(&self, key: BodyKey) -> Option<BodyId> {
        self.ids.get(&key).copied()
    }

    pub fn key_of(&self, id: BodyId) -> Option<BodyKey> {
        self.keys.get(&id).copied()
    }
}
