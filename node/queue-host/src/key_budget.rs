//! Bounds the memory of this node's deduplication keys. Keys outlive their messages, so draining queues could not clear
//! a memory alarm that keys had caused.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use warren_proto::ids::GroupId;
use warren_queues::quorum::Deduplication;

/// An eviction frees this fraction of the limit besides the excess, so that evictions cost few log entries.
const HEADROOM_DIVISOR: u64 = 8;

/// The keys of all queues and replicas on this node.
#[derive(Debug)]
pub struct KeyBudget {
    max_keys: u64,
    counts: Mutex<Counts>,
    exceeded: Notify,
}

#[derive(Debug, Default)]
struct Counts {
    /// By the number of the charge: a queue that is being converted has two.
    queues: BTreeMap<u64, (GroupId, u64)>,
    total: u64,
    next_number: u64,
}

/// One queue's keys, which count until this is dropped.
#[derive(Debug)]
pub struct KeyCharge {
    budget: Arc<KeyBudget>,
    number: u64,
    keys: u64,
}

/// What brings a node back within its limit.
#[derive(Debug, PartialEq, Eq)]
pub struct Eviction {
    /// How many keys each of the queues may keep.
    pub keep: u64,
    /// The queues that have more keys than `keep`.
    pub queues: Vec<GroupId>,
}

impl KeyBudget {
    /// Empty, with room for `limit` bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        let max_keys = limit as u64 / Deduplication::KEY_BYTES;
        Arc::new(KeyBudget { max_keys, counts: Mutex::default(), exceeded: Notify::new() })
    }

    /// Bytes in use.
    pub fn used(&self) -> usize {
        (self.counts.lock().total * Deduplication::KEY_BYTES) as usize
    }

    /// The limit in bytes.
    pub fn limit(&self) -> usize {
        (self.max_keys * Deduplication::KEY_BYTES) as usize
    }

    /// A charge without keys.
    pub fn charge(self: &Arc<Self>) -> KeyCharge {
        let mut counts = self.counts.lock();
        counts.next_number += 1;
        KeyCharge { budget: Arc::clone(self), number: counts.next_number, keys: 0 }
    }

    /// Returns once a count has changed and left the total above the limit, even if that was before the call.
    pub async fn exceeded(&self) {
        self.exceeded.notified().await;
    }

    /// `None` within the limit. Shares are max-min fair, so no queue loses a key while another keeps more than it.
    pub fn eviction(&self) -> Option<Eviction> {
        let counts = Some(self.counts.lock()).filter(|counts| counts.total > self.max_keys)?;
        let mut queues: Vec<(GroupId, u64)> = counts.queues.values().copied().collect();
        drop(counts);
        queues.sort_by_key(|(_, keys)| *keys);

        let mut room = self.max_keys - self.max_keys / HEADROOM_DIVISOR;
        for (at, (_, keys)) in queues.iter().enumerate() {
            let share = room / (queues.len() - at) as u64;
            if *keys > share {
                return Some(Eviction { keep: share, queues: queues[at..].iter().map(|(group, _)| *group).collect() });
            }
            room -= keys;
        }
        None
    }
}

impl KeyCharge {
    /// Sets a queue's number of keys. Takes no lock if the number is unchanged, as it is without deduplication.
    #[inline]
    pub fn set(&mut self, group: GroupId, keys: u64) {
        if keys == self.keys {
            return;
        }
        let mut counts = self.budget.counts.lock();
        counts.queues.insert(self.number, (group, keys));
        counts.total = counts.total - self.keys + keys;
        self.keys = keys;
        if counts.total > self.budget.max_keys {
            self.budget.exceeded.notify_one();
        }
    }
}

impl Drop for KeyCharge {
    fn drop(&mut self) {
        let mut counts = self.budget.counts.lock();
        counts.queues.remove(&self.number);
        counts.total -= self.keys;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn only_the_queues_with_the_most_keys_lose_any() {
        let budget = KeyBudget::new(800 * Deduplication::KEY_BYTES as usize);
        let [mut small, mut medium, mut large] = [(); 3].map(|()| budget.charge());
        small.set(GroupId(1), 100);
        medium.set(GroupId(2), 310);
        large.set(GroupId(3), 390);
        assert_eq!((budget.eviction(), budget.exceeded().now_or_never()), (None, None));

        large.set(GroupId(3), 391);
        assert_eq!(budget.exceeded().now_or_never(), Some(()));
        assert_eq!(budget.eviction(), Some(Eviction { keep: 300, queues: vec![GroupId(2), GroupId(3)] }));

        drop((medium, large));
        assert_eq!((budget.eviction(), budget.used() as u64), (None, 100 * Deduplication::KEY_BYTES));
    }
}
