//! Shows a standby that its primary was set back, for example to a snapshot of its disks.
//!
//! The primary stores when it last served each standby, and the standby sends the latest such time with each call. Only
//! a call that passes this check renews it. A restored primary therefore stays behind, whatever else it does meanwhile.

use std::time::Duration;

use warren_broker::{Broker, clock};
use warren_metastore::records::StandbyHeartbeat;

use crate::error::Result;

/// Each heartbeat is a write of the metadata. A restore that goes back by less can escape the check.
const INTERVAL_MS: u64 = 1000;

/// The heartbeat of a standby as this node knows it, or 0.
pub fn last_ms(broker: &Broker, standby: u64) -> Result<u64> {
    Ok(StandbyHeartbeat::get(&broker.metadata().tree(), standby)?.map_or(0, |last| last.at_ms))
}

/// Renews it, if that is due.
pub async fn beat(broker: &Broker, standby: u64) {
    let Ok(last) = StandbyHeartbeat::get(&broker.metadata().tree(), standby) else { return };
    let last_ms = last.as_ref().map_or(0, |last| last.at_ms);
    let now_ms = clock::now_ms();
    if now_ms.abs_diff(last_ms) < INTERVAL_MS {
        return;
    }

    // Neither a clock that steps back nor a late write may lower it, which would halt the standby.
    let next = StandbyHeartbeat { at_ms: now_ms.max(last_ms + 1) };
    let write = next.replace(standby, last.map(|last| last.mod_revision));
    // The next one makes up for a failure.
    let _ = broker.metadata().write_within(write, Duration::from_millis(INTERVAL_MS)).await;
}
