//! Message deduplication for classic queues, with the same rules and key table as quorum queues.

use warren_proto::ids::Reference;

use super::state::Machine;
use crate::quorum::{Deduplication, GateCounts, Handling, Key, Keys};

/// The keys of a queue that deduplicates. A message's position is its reference.
#[derive(Debug)]
pub(super) struct Deduplicator {
    rules: Deduplication,
    keys: Keys,
    /// The time of the last expiry.
    now_ms: u64,
}

impl Deduplicator {
    /// Records the message's key, if it has one. Returns false if the message is a duplicate.
    pub fn admit(&mut self, now_ms: u64, position: u64, handling: &Handling) -> bool {
        let Some(key) = handling.key else { return true };
        self.expire(now_ms);
        let until_ms = now_ms.saturating_add(handling.key_ttl_ms.unwrap_or(self.rules.ttl_ms));
        let is_new = self.keys.insert(key, Reference(position), until_ms);
        self.keys.evict_beyond(self.rules.max_keys);
        is_new
    }

    pub fn knows(&mut self, now_ms: u64, key: &Key) -> bool {
        self.expire(now_ms);
        self.keys.contains(key)
    }

    pub fn depart(&mut self, position: u64) {
        self.keys.depart(Reference(position), self.now_ms);
    }

    pub fn expire(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.keys.expire(now_ms);
    }

    pub fn next_sweep(&self) -> Option<u64> {
        self.keys.next_sweep()
    }
}

impl Machine {
    /// The rules in force, if it deduplicates.
    pub fn deduplication(&self) -> Option<Deduplication> {
        self.departures.deduplicator.as_ref().map(|own| own.rules)
    }

    /// Changes the rules. `None` forgets all keys and counts.
    pub fn set_deduplication(&mut self, rules: Option<Deduplication>) {
        let old = self.departures.deduplicator.take();
        self.departures.deduplicator = rules.map(|rules| {
            let mut keys = old.map(|old| old.keys).unwrap_or_default();
            keys.evict_beyond(rules.max_keys);
            Box::new(Deduplicator { rules, keys, now_ms: 0 })
        });
    }

    /// The rules and the keys, for a handover.
    pub(crate) fn keys(&self) -> Option<(Deduplication, &Keys)> {
        self.departures.deduplicator.as_ref().map(|own| (own.rules, &own.keys))
    }

    /// Goes on with the keys of the mirrored queue that this one succeeds.
    pub(crate) fn inherit_keys(&mut self, rules: Deduplication, keys: Keys) {
        self.departures.deduplicator = Some(Box::new(Deduplicator { rules, keys, now_ms: 0 }));
    }

    /// Evicts all but `keep` keys, and gives their memory back. The rules stay.
    pub fn evict_keys(&mut self, keep: u64) {
        if let Some(own) = &mut self.departures.deduplicator {
            own.keys.shrink_to(keep);
        }
    }

    /// Learns the key of a message that is in the queue already. It is known until that message leaves.
    pub fn restore_key(&mut self, position: u64, key: Key) {
        let Some(own) = &mut self.departures.deduplicator else { return };
        // Keep the count of dropped duplicates unchanged: a restored message stays in the queue even if its key is
        // already known.
        let duplicates = own.keys.duplicates;
        own.keys.insert(key, Reference(position), 0);
        own.keys.duplicates = duplicates;
        own.keys.evict_beyond(own.rules.max_keys);
    }

    /// The counts of keys, duplicates and evictions.
    pub fn gate_counts(&self) -> GateCounts {
        let Some(Deduplicator { keys, .. }) = self.departures.deduplicator.as_deref() else {
            return GateCounts::default();
        };
        GateCounts { keys: keys.len(), duplicates: keys.duplicates, evictions: keys.evictions, ..GateCounts::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::classic::{Config, Events, Overflow, Publish, Published};

    fn machine(ttl_ms: u64, config: Config) -> Machine {
        let mut machine = Machine::new(1, 0);
        machine.configure(1, config);
        machine.set_deduplication(Some(Deduplication { ttl_ms, max_keys: 2 }));
        machine
    }

    fn takes(machine: &mut Machine, now_ms: u64, key: u8) -> bool {
        let handling = Handling { key: Some([key; 16]), ..Handling::default() };
        let outcome = machine.enqueue(now_ms, Publish { handling, ..Publish::default() }, &mut Events::default());
        machine.advance(now_ms, &mut Events::default());
        matches!(outcome, Published::Enqueued(_))
    }

    #[test]
    fn a_key_leaves_with_a_message_that_is_dropped() {
        let mut queue = machine(0, Config { max_length: Some(1), ..Config::default() });
        assert_eq!([1, 1, 2, 1].map(|key| takes(&mut queue, 1, key)), [true, false, true, true]);
    }

    #[test]
    fn a_rejected_publish_leaves_no_key_and_a_window_outlasts_its_message() {
        let mut queue =
            machine(10, Config { max_length: Some(1), overflow: Overflow::RejectPublish, ..Config::default() });
        assert_eq!([1, 2].map(|key| takes(&mut queue, 1, key)), [true, false]);
        queue.purge();
        assert_eq!([1, 2].map(|key| takes(&mut queue, 10, key)), [false, true]);
        queue.purge();
        assert!(takes(&mut queue, 11, 1));

        queue.advance(queue.next_timer().unwrap(), &mut Events::default());
        assert_eq!((queue.gate_counts().keys, queue.next_timer()), (1, None));
    }

    #[test]
    fn the_oldest_keys_are_evicted_beyond_the_limit() {
        let mut queue = machine(0, Config::default());
        assert_eq!([1, 2, 3, 2, 1].map(|key| takes(&mut queue, 1, key)), [true, true, true, false, true]);
        assert_eq!(queue.gate_counts(), GateCounts { keys: 2, duplicates: 1, evictions: 2, ..GateCounts::default() });
    }
}
