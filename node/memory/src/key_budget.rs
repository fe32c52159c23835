//! Bounds the memory of this node's deduplication keys. Keys outlive their messages, so draining queues could not clear
//! a memory alarm that keys had caused.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use warren_proto::ids::GroupId;
use warren_queues::quorum::Deduplication;

/// An eviction frees the excess plus the limit divided by this, so that evictions are rare and cost few log entries.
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
    /// Each queue with its number of keys, by the number of its charge. A queue that is being converted has two
    /// charges.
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

/// What brings one virtual host back within its share.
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

    /// The evictions that bring the node back within its limit; none if it is within it. Shares are max-min fair
    /// between virtual hosts, and then between the queues of each, so a virtual host gains nothing by spreading its
    /// keys over many queues.
    pub fn evictions<V: Ord>(&self, vhost_of: impl Fn(GroupId) -> V) -> Vec<Eviction> {
        let counts = self.counts.lock();
        if counts.total <= self.max_keys {
            return Vec::new();
        }
        let all: Vec<(GroupId, u64)> = counts.queues.values().copied().collect();
        drop(counts);

        let mut vhosts: BTreeMap<V, Vec<(GroupId, u64)>> = BTreeMap::new();
        for (group, keys) in all {
            vhosts.entry(vhost_of(group)).or_default().push((group, keys));
        }
        let totals = vhosts.values().map(|queues| queues.iter().map(|(_, keys)| keys).sum::<u64>());
        let room = self.max_keys - self.max_keys / HEADROOM_DIVISOR;
        let Some(vhost_share) = fair_share(room, totals.collect()) else { return Vec::new() };

        let eviction = |queues: Vec<(GroupId, u64)>| {
            let keep = fair_share(vhost_share, queues.iter().map(|(_, keys)| *keys).collect())?;
            let above = queues.into_iter().filter(|(_, keys)| *keys > keep);
            Some(Eviction { keep, queues: above.map(|(group, _)| group).collect() })
        };
        vhosts.into_values().filter_map(eviction).collect()
    }
}

/// The highest cap on each demand at which their sum fits into `room`. `None` if they fit without one.
fn fair_share(mut room: u64, mut demands: Vec<u64>) -> Option<u64> {
    demands.sort_unstable();
    for (at, demand) in demands.iter().enumerate() {
        let share = room / (demands.len() - at) as u64;
        if *demand > share {
            return Some(share);
        }
        room -= demand;
    }
    None
}

impl KeyCharge {
    /// Sets a queue's number of keys. Takes no lock if the number is unchanged, as it is without deduplication.
    #[inline]
    pub fn set(&mut self, group: GroupId, keys: u64) {
        if keys == self.keys {
            return;
        }
        let mut counts = self.budget.counts.lock();
        let before = counts.queues.insert(self.number, (group, keys));
        debug_assert_eq!(before.map_or(0, |(_, keys)| keys), self.keys, "a charge and its budget disagree");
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
        let before = counts.queues.remove(&self.number);
        debug_assert_eq!(before.map_or(0, |(_, keys)| keys), self.keys, "a charge and its budget disagree");
        counts.total -= self.keys;
        debug_assert!(!counts.queues.is_empty() || counts.total == 0, "keys have outlived their charge");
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
        assert_eq!((budget.evictions(|_| "/"), budget.exceeded().now_or_never()), (vec![], None));

        large.set(GroupId(3), 391);
        assert_eq!(budget.exceeded().now_or_never(), Some(()));
        assert_eq!(budget.evictions(|_| "/"), [Eviction { keep: 300, queues: vec![GroupId(2), GroupId(3)] }]);

        drop((medium, large));
        assert_eq!((budget.evictions(|_| "/"), budget.used() as u64), (vec![], 100 * Deduplication::KEY_BYTES));
    }

    #[test]
    fn the_virtual_host_with_the_most_keys_gives_way_although_its_queues_are_small() {
        let budget = KeyBudget::new(800 * Deduplication::KEY_BYTES as usize);
        let mut charges = [(); 11].map(|()| budget.charge());
        for (group, charge) in (0..).zip(&mut charges) {
            charge.set(GroupId(group), if group == 0 { 300 } else { 60 });
        }

        let evictions = budget.evictions(|group| if group == GroupId(0) { "shop" } else { "sensors" });
        assert_eq!(evictions, [Eviction { keep: 40, queues: (1..=10).map(GroupId).collect() }]);
    }
}
