//! How much of this node the queues of absent MQTT and STOMP clients take. The frontends measure that, and health
//! reports it.

use std::collections::BTreeMap;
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

/// A [service](crate::Broker::service) with this node's latest measurements, by resource.
#[derive(Default)]
pub struct AbsentSessions {
    percentages: Mutex<BTreeMap<&'static str, u64>>,
    last_evictions: Mutex<BTreeMap<&'static str, Instant>>,
}

impl AbsentSessions {
    /// Records the use of all shares.
    pub fn measured(&self, percentages: BTreeMap<&'static str, u64>) {
        *self.percentages.lock() = percentages;
    }

    /// Records that a session did not fit into the share of `resource`.
    pub fn evicted(&self, resource: &'static str) {
        self.last_evictions.lock().insert(resource, Instant::now());
    }

    /// The shares to warn of.
    pub fn warnings(&self) -> Vec<ShareUsage> {
        let evictions = self.last_evictions.lock();
        let usage = |(resource, percent): (&&'static str, &u64)| ShareUsage {
            resource: (*resource).to_owned(),
            percent: *percent,
            has_evicted: evictions.get(resource).is_some_and(|at| at.elapsed() < EVICTION_NOTICE),
        };
        let mut shares: Vec<ShareUsage> = self.percentages.lock().iter().map(usage).collect();
        shares.retain(|share| share.has_evicted || share.percent >= WARNING_PERCENT);
        shares
    }
}

/// What the durable STOMP subscriptions without a subscriber take of one resource.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Abandonment {
    /// How many such subscriptions have a queue or a replica on this node.
    pub queues: usize,
    /// `disk` or `memory`.
    pub resource: String,
    /// Their part of the memory watermark, or of the disk space that is free or theirs.
    pub percent: u64,
}

/// A [service](crate::Broker::service) with this node's latest [`Abandonment`], if that is large enough to report.
#[derive(Default)]
pub struct AbandonedSubscriptions(Mutex<Option<Abandonment>>);

impl AbandonedSubscriptions {
    /// Records a measurement, and returns the previous measurement.
    pub fn replace(&self, found: Option<Abandonment>) -> Option<Abandonment> {
        std::mem::replace(&mut self.0.lock(), found)
    }

    /// The latest measurement.
    pub fn warning(&self) -> Option<Abandonment> {
        self.0.lock().clone()
    }
}
