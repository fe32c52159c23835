//! The tasks that check memory and disks, and follow the alarms of other nodes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use warren_env::tick;

use super::{Alarms, Exhaustion, Resource, disk, exhaustion, memory};
use crate::tasks::Tasks;

/// How long a starting node waits for the alarms of reachable peers, whose heartbeats carry them.
const PEER_ALARMS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a starting node waits for the first check of its disk, which may hang.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Learns all alarms, its own included, and starts the tasks that keep them current. Clients may publish only after
/// this. `reserve` returns how many more bytes of memory the node may need at short notice.
pub async fn start(
    alarms: &Arc<Alarms>,
    exhaustion: Exhaustion,
    reserve: impl Fn() -> u64 + Clone + Send + 'static,
    tasks: &Tasks,
) {
    alarms.check_memory();
    memory::warn_if_throttled_below(alarms.stats().memory_limit);
    let _ = tokio::time::timeout(FIRST_CHECK_TIMEOUT, alarms.start_disk_check(Duration::ZERO)).await;
    let _ = tokio::time::timeout(PEER_ALARMS_TIMEOUT, wait_for_peer_alarms(alarms)).await;
    alarms.refresh();

    tasks.spawn("peer alarms", Arc::downgrade(alarms), watch_peers);
    tasks.spawn("memory monitor", Arc::downgrade(alarms), watch_memory);
    tasks.spawn("memory trimmer", Arc::downgrade(alarms), move |alarms| {
        trim_memory(alarms, exhaustion.clone(), reserve.clone())
    });
    tasks.spawn("disk monitor", Arc::downgrade(alarms), watch_disk);
}

/// Waits until every reachable node has reported its alarms.
async fn wait_for_peer_alarms(alarms: &Alarms) {
    let mut changes = alarms.transport.notice_changes();
    while alarms.transport.notices().iter().any(|(_, notice)| notice.is_none()) {
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn watch_peers(alarms: Weak<Alarms>) {
    let Some(mut changes) = alarms.upgrade().map(|alarms| alarms.transport.notice_changes()) else { return };
    // Refreshes before it waits, because a change from before the subscription wakes nobody.
    loop {
        match alarms.upgrade() {
            Some(alarms) => alarms.refresh(),
            None => return,
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn watch_memory(alarms: Weak<Alarms>) {
    while let Some((pause, short)) = alarms.upgrade().map(|alarms| (alarms.check_memory(), alarms.own())) {
        // The pause of an alarm is also its shortest duration, so the tick must not shorten it.
        let sleep = if short.contains(Resource::Memory) { tokio::time::sleep } else { tick::sleep };
        sleep(pause).await;
    }
}

/// Returns freed memory to the system, and watches for exhaustion. It does not slow down during an alarm, because
/// deliveries and dead letters still allocate then.
async fn trim_memory(alarms: Weak<Alarms>, exhaustion: Exhaustion, reserve: impl Fn() -> u64) {
    let mut watch = exhaustion::Watch::new(exhaustion);
    while let Some(alarms) = alarms.upgrade() {
        let trim = alarms.settings.trim_memory;
        let interval = alarms.settings.memory_interval;
        let watermark = alarms.stats().memory_limit;
        let available = memory::available(alarms.settings.total_memory);
        let target = memory::trim_target(watermark, available);
        let resident = (alarms.settings.memory_resident)().unwrap_or(0);
        drop(alarms);

        if resident > target {
            let _ = warren_env::blocking::spawn(move || trim(target)).await;
        }
        let thresholds = exhaustion::Thresholds::new(watermark, available, reserve());
        watch.observe(resident, thresholds, warren_env::time::Instant::now());

        let nearest = target.min(thresholds.lasting);
        tick::sleep(memory::pause(resident.min(nearest), nearest).min(interval)).await;
    }
}

/// Takes the pause that the previous check asked for while the next check runs, because awaiting the check first would
/// wake a worker only to set a timer. A check that asks for a shorter pause ends the current one.
async fn watch_disk(alarms: Weak<Alarms>) {
    let mut pause = disk::MAX_CHECK_INTERVAL;
    while let Some(alarms) = alarms.upgrade() {
        let check = alarms.start_disk_check(pause);
        let _ = tokio::time::timeout_at(tick::within(pause), alarms.disk_check_due.notified()).await;
        pause = check.await.unwrap_or(pause);
    }
}
