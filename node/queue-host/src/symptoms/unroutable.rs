//! The publishes of this node's clients that were dropped because no binding matched.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_env::time::{Instant, wall_ms};

/// Exchanges that are remembered. The one with the oldest drop makes room.
const MAX_EXCHANGES: usize = 256;
/// Routing keys that are remembered for each, and the bytes of one.
const MAX_KEYS: usize = 5;
const MAX_KEY_BYTES: usize = 255;
/// Shortest intervals between two log lines: about one exchange, and about any.
const EXCHANGE_LOG_INTERVAL: Duration = Duration::from_secs(60);
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// What one exchange has dropped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unroutable {
    /// The exchange's virtual host.
    pub vhost: String,
    /// The exchange that the messages were published to.
    pub exchange: String,
    /// How many, since the node started or last forgot the exchange.
    pub messages: u64,
    /// When the last was dropped, in ms since the Unix epoch.
    pub last_at_ms: u64,
    /// The last few different routing keys, oldest first.
    pub keys: Vec<String>,
}

impl Unroutable {
    /// Adds later drops of the same exchange.
    pub fn add(&mut self, later: &Unroutable) {
        self.messages += later.messages;
        self.last_at_ms = self.last_at_ms.max(later.last_at_ms);
        later.keys.iter().for_each(|key| remember_key(&mut self.keys, key));
    }
}

/// Makes `key` the last of a few different ones.
pub(crate) fn remember_key(keys: &mut Vec<String>, key: &str) {
    let key = &key[..key.floor_char_boundary(MAX_KEY_BYTES)];
    if keys.last().is_some_and(|last| last == key) {
        return;
    }
    keys.retain(|known| known != key);
    if keys.len() == MAX_KEYS {
        keys.remove(0);
    }
    keys.push(key.to_owned());
}

/// The drops of a node by exchange.
#[derive(Default)]
pub struct UnroutablePublishes(Mutex<Table>);

#[derive(Default)]
struct Table {
    exchanges: BTreeMap<(Arc<str>, Arc<str>), Entry>,
    logged_at: Option<Instant>,
}

struct Entry {
    drops: Unroutable,
    logged_at: Option<Instant>,
}

impl UnroutablePublishes {
    /// All exchanges that are remembered.
    pub fn list(&self) -> Vec<Unroutable> {
        self.0.lock().exchanges.values().map(|entry| entry.drops.clone()).collect()
    }

    /// Notes the drops of one batch of publishes.
    pub(crate) fn add(&self, vhost: &Arc<str>, exchange: &Arc<str>, messages: u64, keys: Vec<String>) {
        let batch = Unroutable { messages, last_at_ms: wall_ms(), keys, ..Unroutable::default() };
        let to_log = self.0.lock().add(vhost, exchange, &batch, Instant::now());

        // Not a warning: publishing to nobody is what some applications mean to do.
        if let Some(Unroutable { vhost, exchange, messages, keys, .. }) = to_log {
            let routing_keys = keys.join(", ");
            tracing::info!(%vhost, %exchange, messages, %routing_keys, "dropped unroutable messages");
        }
    }
}

impl Table {
    /// Returns the exchange's drops if a log line is due.
    fn add(&mut self, vhost: &Arc<str>, exchange: &Arc<str>, batch: &Unroutable, now: Instant) -> Option<Unroutable> {
        let key = (Arc::clone(vhost), Arc::clone(exchange));
        if self.exchanges.len() == MAX_EXCHANGES
            && !self.exchanges.contains_key(&key)
            && let Some((oldest, _)) = self.exchanges.iter().min_by_key(|(_, entry)| entry.drops.last_at_ms)
        {
            let oldest = oldest.clone();
            self.exchanges.remove(&oldest);
        }

        let entry = self.exchanges.entry(key).or_insert_with(|| Entry {
            drops: Unroutable { vhost: vhost.to_string(), exchange: exchange.to_string(), ..Unroutable::default() },
            logged_at: None,
        });
        entry.drops.add(batch);

        let is_due = |last: Option<Instant>, interval: Duration| last.is_none_or(|last| now >= last + interval);
        if !is_due(entry.logged_at, EXCHANGE_LOG_INTERVAL) || !is_due(self.logged_at, LOG_INTERVAL) {
            return None;
        }
        entry.logged_at = Some(now);
        self.logged_at = Some(now);
        Some(entry.drops.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drop_one(table: &mut Table, exchange: &str, key: &str, now: Instant) -> Option<Unroutable> {
        let batch = Unroutable { messages: 1, keys: vec![key.to_owned()], ..Unroutable::default() };
        table.add(&"/".into(), &exchange.into(), &batch, now)
    }

    #[test]
    fn an_exchange_is_logged_once_a_minute_with_its_last_keys() {
        let mut table = Table::default();
        let start = Instant::now();
        assert!(drop_one(&mut table, "shop", "a", start).is_some());
        for key in ["b", "c", "d", "e", "f", "c"] {
            assert_eq!(drop_one(&mut table, "shop", key, start + LOG_INTERVAL), None);
        }
        let logged = drop_one(&mut table, "shop", "g", start + EXCHANGE_LOG_INTERVAL).unwrap();
        assert_eq!((logged.messages, logged.keys.concat().as_str()), (8, "defcg"));
    }

    #[test]
    fn a_flood_of_exchanges_fills_neither_the_table_nor_the_log() {
        let mut table = Table::default();
        let now = Instant::now();
        let lines = (0..1000).filter_map(|number| drop_one(&mut table, &number.to_string(), "k", now)).count();
        assert_eq!((lines, table.exchanges.len()), (1, MAX_EXCHANGES));
    }
}
