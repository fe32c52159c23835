//! Requests to the topology API, over AMQP 1.0 or HTTP.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use warren_raft::histogram::Histogram;

/// A method, a kind of resource and a status. Clients choose none of the texts, which bounds their number.
pub type RequestKind = (&'static str, &'static str, u16);

/// The durations of requests since the node started, in microseconds.
#[derive(Debug, Default)]
pub struct TopologyRequests(Mutex<BTreeMap<RequestKind, Histogram>>);

impl TopologyRequests {
    /// Counts a request that has ended.
    pub fn record(&self, kind: RequestKind, duration: Duration) {
        self.0.lock().entry(kind).or_default().record(duration.as_micros() as u64);
    }

    /// The kinds that have occurred.
    pub fn snapshot(&self) -> BTreeMap<RequestKind, Histogram> {
        self.0.lock().clone()
    }
}
