//! Remembers the hosts whose scrapes of metrics were refused for want of a login.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use warren_env::time::Instant;

use super::MAX_NAMED;

/// How long a refusal is reported. It exceeds the usual intervals of scrapes, so the finding lasts while they fail.
const REPORTED_FOR: Duration = Duration::from_secs(10 * 60);

/// The time of each host's latest refusal. It is a [service](warren_broker::Broker::service) of the node.
#[derive(Debug, Default)]
pub struct RefusedScrapes(Mutex<BTreeMap<IpAddr, Instant>>);

impl RefusedScrapes {
    /// Notes the outcome of a scrape that needed a login. A success ends the report of its host, since many clients send
    /// their password only after a refusal.
    pub fn record(&self, host: IpAddr, is_admitted: bool) {
        let host = host.to_canonical();
        let mut refused = self.recent();
        if is_admitted {
            refused.remove(&host);
        } else if refused.len() < MAX_NAMED || refused.contains_key(&host) {
            refused.insert(host, Instant::now());
        }
    }

    pub(super) fn hosts(&self) -> Vec<String> {
        self.recent().keys().map(IpAddr::to_string).collect()
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<IpAddr, Instant>> {
        let mut refused = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        refused.retain(|_, at| at.elapsed() < REPORTED_FOR);
        refused
    }
}
