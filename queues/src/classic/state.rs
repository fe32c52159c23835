//! The state of a classic queue.

use std::collections::BTreeMap;

use warren_proto::ids::SessionRef;

use super::config::Config;
use super::consumer::Consumer;
use super::departures::Departures;
use super::entry::Entry;
use super::messages::Messages;
use super::publish::Rejections;
use crate::arrivals::Arrivals;
use crate::consumer::ConsumerKey;
use crate::consumers::Consumers;
use crate::drops::Drops;
use crate::outbox::Receipts;
use crate::pause::PauseEpoch;
use crate::put::Allowance;
use crate::sessions::Sessions;

/// A classic queue without its messages' content, which the host keeps by [position](Entry::position).
///
/// Every operation is total, and takes a time in ms that never goes backwards. After each one, and at
/// [`next_timer`](Self::next_timer), the host calls [`advance`](Self::advance).
#[derive(Debug, Default)]
pub struct Machine {
    pub(super) config: Config,
    pub(super) messages: Messages,
    pub(super) next_position: u64,
    pub(crate) arrivals: Arrivals,
    pub(super) departures: Departures,
    pub(crate) drops: Drops,
    pub(super) sessions: Sessions,
    pub(super) rejections: BTreeMap<SessionRef, Rejections>,
    pub(super) receipts: Receipts,
    pub(super) consumers: Consumers<Consumer>,
    pub(super) last_key: u64,
    /// Consumers that are attached and not cancelled.
    pub(super) attached: u64,
    /// The single active consumer.
    pub(super) active: Option<ConsumerKey>,
    /// No consumer is overdue before this time.
    pub(super) next_deadline_ms: u64,
    pub(super) last_active_ms: u64,
    pub(super) allowance: Allowance,
    pub(super) pause: PauseEpoch,
}

impl Machine {
    /// Creates an empty queue whose consumer keys start at `last_key + 1`. No earlier process may have used those keys,
    /// or a late acknowledgement would settle another delivery.
    pub fn new(now_ms: u64, last_key: u64) -> Self {
        Machine { last_active_ms: now_ms, last_key, ..Machine::default() }
    }

    /// Adds stored messages, in ascending order of position. New ones get positions from `next_position` on.
    pub fn restore(&mut self, entries: impl IntoIterator<Item = Entry>, next_position: u64) {
        entries.into_iter().for_each(|entry| self.messages.enqueue(entry));
        self.next_position = next_position;
    }

    /// The configuration in force.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Changes the configuration. A new queue expiry counts from now.
    pub fn configure(&mut self, now_ms: u64, config: Config) {
        if config.expires_ms != self.config.expires_ms {
            self.renew(now_ms);
        }
        if (config.max_length, config.max_length_bytes) != (self.config.max_length, self.config.max_length_bytes) {
            self.allowance = Allowance::default();
        }

        let limits = |config: &Config| [config.max_length, config.max_length_bytes, config.message_ttl_ms];
        self.drops.count_raises(limits(&self.config), limits(&config));
        self.config = config;
        self.next_deadline_ms = 0;
    }

    /// What its limits have removed.
    pub fn drops(&self) -> Drops {
        self.drops
    }

    /// Drops all ready messages, and returns how many.
    pub fn purge(&mut self) -> u64 {
        let count = self.messages.ready();
        while let Some(entry) = self.messages.pop() {
            self.departures.remove(entry.position);
        }
        count
    }

    /// The positions of all messages that a consumer may have seen, in no order.
    pub fn delivered_positions(&self) -> impl Iterator<Item = u64> {
        let held = self.consumers.iter().flat_map(|c| c.held.iter()).map(|(_, held)| held.entry);
        let others = self.messages.iter().filter(|entry| entry.redelivered).chain(self.departures.dead.iter());
        held.chain(others).map(|entry| entry.position)
    }

    pub(super) fn new_key(&mut self) -> ConsumerKey {
        self.last_key += 1;
        ConsumerKey(self.last_key)
    }
}
