//! Tells an election, which is worth waiting for, from a lasting loss of the metadata's majority.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::retained::STORE_TIMEOUT;
use crate::service::Mqtt;

/// How long the majority is waited for while most nodes are down. A node that resumes after a stall finds them so.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// When the majority was first found missing, if it has not been found since.
#[derive(Default)]
pub struct Outage(Mutex<Option<Instant>>);

impl Mqtt {
    /// For how long the metadata has had no majority, as far as anyone has looked. The sweeper does regularly.
    pub(crate) fn outage(&self) -> Option<Duration> {
        let missing = !self.broker.metadata().has_majority();
        let mut since = self.outage.0.lock();
        *since = missing.then(|| since.unwrap_or_else(Instant::now));
        since.map(|since| since.elapsed())
    }

    /// Resolves once the majority has been missing for as long as `timeout` says.
    pub(crate) async fn outage_lasts(&self, timeout: impl Fn() -> Duration) {
        while self.outage().is_none_or(|outage| outage < timeout()) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Resolves once the majority is not worth a client's wait.
    pub(crate) async fn majority_lost(&self) {
        self.outage_lasts(|| {
            let nodes = self.broker.metadata().nodes();
            let up = nodes.iter().filter(|node| self.broker.links().is_up(node.id)).count();
            if up * 2 > nodes.len() { STORE_TIMEOUT } else { RECONNECT_TIMEOUT }
        })
        .await;
    }

    /// Abandons `work` when the majority is lost, and does not begin it if it is.
    pub(crate) async fn with_majority<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.majority_lost() => None,
            result = work => Some(result),
        }
    }
}
