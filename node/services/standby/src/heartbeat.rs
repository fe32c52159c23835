//! Makes the revision of a followed cluster's metadata rise with time.
//!
//! A standby knows by that revision whether its primary was set back, for example to a snapshot of its disks. Messages do
//! not move it, so the standby of a cluster with unchanged definitions would give up all that it alone still has.

use std::time::Duration;

use parking_lot::Mutex;
use warren_broker::Broker;
use warren_env::time::Instant;
use warren_metastore::machine::Write;

const INTERVAL: Duration = Duration::from_secs(1);

/// When this node last raised the revision.
#[derive(Default)]
struct LastBeat(Mutex<Option<Instant>>);

impl LastBeat {
    fn renew_if_due(&self) -> bool {
        let mut last = self.0.lock();
        let is_due = last.is_none_or(|at| at.elapsed() >= INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// Commits an empty write, at most once in each interval.
pub async fn beat(broker: &Broker) {
    if broker.service::<LastBeat>().renew_if_due() {
        // The next one makes up for a failure.
        let _ = broker.metadata().write_within(Write::new(Vec::new()), INTERVAL).await;
    }
}
