//! Lets a standby detect that its primary was restored to an older state, for example from a snapshot of its disks.
//!
//! The primary stores when it last served each standby, and the standby sends the latest such time with each call. The
//! primary refuses a call with a later time than it has stored, and only an accepted call renews the stored time. A
//! restored primary therefore stays behind, whatever else it does meanwhile.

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

    // Always raise the heartbeat, and write it by compare-and-set. If a clock step or a late write lowered it, the
    // standby would halt.
    let next = StandbyHeartbeat { at_ms: now_ms.max(last_ms + 1) };
    let write = next.replace(standby, last.map(|last| last.mod_revision));
    // Ignore a failed write, since the next call tries again.
    let _ = broker.metadata().write_within(write, Duration::from_millis(INTERVAL_MS)).await;
}
