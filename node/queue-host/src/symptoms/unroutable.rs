//! The messages that this node dropped because no binding matched: publishes, and releases from holding queues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_cluster::metadata::Observer;
use warren_env::time::{Instant, wall_ms};
use warren_metastore::records::{Delta, Queue};

use super::quoted;
use crate::stats::Stats;

/// The most exchanges in the table. When it is full, the exchange whose last drop is oldest is evicted.
const MAX_EXCHANGES: usize = 256;
/// The most routing keys that are remembered for each exchange, and the most bytes of each key.
const MAX_KEYS: usize = 5;
const MAX_KEY_BYTES: usize = 255;
/// The shortest interval between two log lines about the same exchange, and between any two lines.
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
    /// The number of dropped messages since the node started, or since the exchange was last evicted from the table.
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

/// Adds `key` to a list of the most recent distinct routing keys, or moves it to the end.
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
}

struct Entry {
    drops: Unroutable,
    logged_messages: u64,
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
        self.0.lock().add(vhost, exchange, &batch);
    }

    /// Logs the exchanges that have new drops, in turn. It never returns.
    pub async fn keep_logging(&self) {
        loop {
            warren_env::tick::sleep(LOG_INTERVAL).await;
            let Some(drops) = self.0.lock().next_to_log(Instant::now()) else { continue };

            // Log at the info level, because some applications publish unroutable messages on purpose.
            let Unroutable { vhost, exchange, messages, keys, .. } = drops;
            let routing_keys = keys.iter().map(|key| quoted(key.as_bytes())).collect::<Vec<_>>().join(", ");
            tracing::info!(%vhost, %exchange, messages, %routing_keys, "dropped unroutable messages");
        }
    }
}

/// Forgets the drops of a deleted virtual host, whose name may go to another team.
pub struct UnroutableCleanup(pub Arc<Stats>);

impl Observer for UnroutableCleanup {
    fn queue_changed(&self, _: &Delta<Queue>) {}

    // Clear the drops when a virtual host is created too, because connections to its predecessor may have added some
    // just after the deletion.
    fn vhost_created_or_deleted(&self, name: &str) {
        self.0.totals::<UnroutablePublishes>().0.lock().exchanges.retain(|(vhost, _), _| **vhost != *name);
    }
}

impl Table {
    fn add(&mut self, vhost: &Arc<str>, exchange: &Arc<str>, batch: &Unroutable) {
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
            logged_messages: 0,
            logged_at: None,
        });
        entry.drops.add(batch);
    }

    /// Of the exchanges for which a log line is due, the one that has had none for longest.
    fn next_to_log(&mut self, now: Instant) -> Option<Unroutable> {
        let with_news = self.exchanges.values_mut().filter(|entry| entry.drops.messages > entry.logged_messages);
        let due = with_news.filter(|entry| entry.logged_at.is_none_or(|last| now >= last + EXCHANGE_LOG_INTERVAL));
        let entry = due.min_by_key(|entry| entry.logged_at)?;
        entry.logged_messages = entry.drops.messages;
        entry.logged_at = Some(now);
        Some(entry.drops.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drop_one(table: &mut Table, exchange: &str, key: &str) {
        let batch = Unroutable { messages: 1, keys: vec![key.to_owned()], ..Unroutable::default() };
        table.add(&"/".into(), &exchange.into(), &batch);
    }

    #[test]
    fn an_exchange_is_logged_once_a_minute_with_its_last_keys() {
        let mut table = Table::default();
        let start = Instant::now();
        drop_one(&mut table, "shop", "a");
        assert!(table.next_to_log(start).is_some());

        for key in ["b", "c", "d", "e", "f", "c", "g"] {
            drop_one(&mut table, "shop", key);
        }
        assert_eq!(table.next_to_log(start + LOG_INTERVAL), None);
        let logged = table.next_to_log(start + EXCHANGE_LOG_INTERVAL).unwrap();
        assert_eq!((logged.messages, logged.keys.concat().as_str()), (8, "defcg"));
        assert_eq!(table.next_to_log(start + 2 * EXCHANGE_LOG_INTERVAL), None);
    }

    #[test]
    fn a_flood_of_exchanges_is_bounded_and_each_that_is_kept_gets_its_line() {
        let mut table = Table::default();
        let now = Instant::now();
        for number in 0..1000 {
            drop_one(&mut table, &number.to_string(), "k");
        }
        let lines = std::iter::from_fn(|| table.next_to_log(now)).count();
        assert_eq!((lines, table.exchanges.len()), (MAX_EXCHANGES, MAX_EXCHANGES));
    }
}
