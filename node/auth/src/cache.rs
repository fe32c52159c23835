//! Replies of the backends' servers, kept for a fixed time.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use warren_env::time::Instant;

/// A digest of the request, so that no password is kept.
pub type Key = [u8; 32];
/// Bytes that an entry takes besides its reply.
const ENTRY_OVERHEAD: usize = 128;
const NODE_CACHE_BYTES: usize = 16 << 20;
/// The size of a connection's cache of granted permissions, which saves asking the backend for every message.
pub const SESSION_CACHE_BYTES: usize = 32 << 10;
/// How long a login remembers a permission that a server has granted.
pub const SESSION_CACHE_TTL: Duration = Duration::from_secs(60);

pub fn key(kind: &str, request: &str) -> Key {
    Sha256::new().chain_update(kind).chain_update([0]).chain_update(request).finalize().into()
}

/// What the `cache` backend keeps.
#[derive(Clone, Copy)]
pub struct Caching {
    pub ttl: Duration,
    pub refusals: bool,
}

impl Default for Caching {
    fn default() -> Self {
        Caching { ttl: Duration::from_secs(15), refusals: false }
    }
}

/// The replies that connections share. It keeps none unless its backend is behind the `cache` backend.
pub struct NodeCache(Option<(Caching, Mutex<Cache>)>);

impl NodeCache {
    pub fn new(caching: Option<Caching>) -> Self {
        NodeCache(caching.map(|caching| (caching, Mutex::new(Cache::new(caching.ttl, NODE_CACHE_BYTES)))))
    }

    pub fn get(&self, key: &Key) -> Option<String> {
        self.0.as_ref()?.1.lock().get(key, Instant::now())
    }

    pub fn insert(&self, key: Key, reply: &str, allowed: bool) {
        if let Some((_, cache)) = self.0.as_ref().filter(|(caching, _)| allowed || caching.refusals) {
            cache.lock().insert(key, reply, Instant::now());
        }
    }

    pub fn clear(&self) {
        if let Some((_, cache)) = &self.0 {
            cache.lock().clear();
        }
    }
}

pub struct Cache {
    ttl: Duration,
    max_bytes: usize,
    bytes: usize,
    replies: HashMap<Key, String>,
    /// Oldest first, which is the order of expiry.
    inserted: VecDeque<(Instant, Key)>,
}

impl Cache {
    pub fn new(ttl: Duration, max_bytes: usize) -> Self {
        Cache { ttl, max_bytes, bytes: 0, replies: HashMap::new(), inserted: VecDeque::new() }
    }

    pub fn of_session() -> Self {
        Cache::new(SESSION_CACHE_TTL, SESSION_CACHE_BYTES)
    }

    pub fn get(&mut self, key: &Key, now: Instant) -> Option<String> {
        self.evict(now);
        self.replies.get(key).cloned()
    }

    pub fn insert(&mut self, key: Key, reply: &str, now: Instant) {
        if self.get(&key, now).is_none() {
            self.bytes += ENTRY_OVERHEAD + reply.len();
            self.replies.insert(key, reply.to_owned());
            self.inserted.push_back((now, key));
            self.evict(now);
        }
    }

    pub fn clear(&mut self) {
        *self = Cache::new(self.ttl, self.max_bytes);
    }

    fn evict(&mut self, now: Instant) {
        while let Some(&(at, key)) = self.inserted.front()
            && (self.bytes > self.max_bytes || now.duration_since(at) >= self.ttl)
        {
            self.inserted.pop_front();
            self.bytes -= self.replies.remove(&key).map_or(0, |reply| ENTRY_OVERHEAD + reply.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_leave_by_age_and_by_size() {
        let now = Instant::now();
        let ttl = Duration::from_secs(15);
        let mut cache = Cache::new(ttl, 3 * ENTRY_OVERHEAD);
        (1..=3).for_each(|n| cache.insert([n; 32], "allow", now));
        assert_eq!(cache.get(&[1; 32], now), None);
        assert_eq!(cache.get(&[2; 32], now + ttl / 2).as_deref(), Some("allow"));
        assert_eq!(cache.get(&[2; 32], now + ttl), None);
        assert_eq!(cache.bytes, 0);
    }
}
