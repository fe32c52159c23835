//! How full the shares of long-absent MQTT sessions are. The MQTT frontend measures that, and health reports it.

use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_env::time::Instant;

/// From this usage on, an operator should act before sessions are evicted.
const WARNING_PERCENT: u64 = 75;
/// An eviction can leave a share empty, so it stays a reason to warn for this long.
const EVICTION_NOTICE: Duration = Duration::from_secs(3600);

/// The use of one share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShareUsage {
    /// The resource or limit that it is a share of.
    pub resource: String,
    /// How much of it the sessions take.
    pub percent: u64,
    /// Whether this node has recently evicted sessions for lack of room in it.
    pub has_evicted: bool,
}

/// A [service](crate::Broker::service) with this node's latest measurement.
#[derive(Default)]
pub struct AbsentSessions {
    fullest: Mutex<Option<(&'static str, u64)>>,
    last_eviction: Mutex<Option<(&'static str, Instant)>>,
}

impl AbsentSessions {
    /// Records the use of the fullest share.
    pub fn measured(&self, resource: &'static str, percent: u64) {
        *self.fullest.lock() = Some((resource, percent));
    }

    /// Records that a session did not fit into the share of `resource`.
    pub fn evicted(&self, resource: &'static str) {
        *self.last_eviction.lock() = Some((resource, Instant::now()));
    }

    /// The share to warn of, if any.
    pub fn warning(&self) -> Option<ShareUsage> {
        if let Some((resource, at)) = *self.last_eviction.lock()
            && at.elapsed() < EVICTION_NOTICE
        {
            return Some(ShareUsage { resource: resource.to_owned(), percent: 100, has_evicted: true });
        }
        let (resource, percent) = self.fullest.lock().filter(|(_, percent)| *percent >= WARNING_PERCENT)?;
        Some(ShareUsage { resource: resource.to_owned(), percent, has_evicted: false })
    }
}
