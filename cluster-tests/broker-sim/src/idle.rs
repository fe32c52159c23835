//! Bounds what a node costs whose queues are at rest: its peer frames, its syncs, and how often timers wake it.

use std::time::Duration;

use tokio::time::sleep;
use warren_metastore::records::QueueKind;

use crate::clients::Queue;
use crate::drawn::policy;
use crate::one_message::Counts;
use crate::trace::{note, violation};
use crate::world::{Attempt, World};

/// A node wakes for each step anyway. Every [tick](warren_env::tick) falls on a step, so only the timers that do not
/// share the tick add wake-ups.
pub const STEP_MS: u64 = 32;
/// The time in which new groups fall asleep, and the metadata forgets the replies to their declarations.
const SETTLE_TIME: Duration = Duration::from_secs(32);
const STEPS: u64 = 1000;

/// For each node and second, a little above what the heartbeats and the simulation itself cause. One more timer a
/// second exceeds it.
const MAX_WAKE_UPS: f64 = 39.6;

pub async fn run(world: &World) -> Attempt {
    Queue::new("replicated", QueueKind::Quorum, 3).declare_at(0).await?;
    Queue::new("default", QueueKind::Classic, 3).declare_at(2).await?;
    policy::keep_local(world, "unreplicated").await;
    Queue::new("unreplicated", QueueKind::Classic, 1).declare_at(1).await?;
    sleep(SETTLE_TIME).await;

    let before = Counts::of(world)?;
    let period = Duration::from_millis(STEPS * STEP_MS);
    sleep(period).await;
    let after = Counts::of(world)?;

    let nodes = world.nodes.len() as u64;
    let check = |what: &str, total: u64, allowed: f64| {
        let rate = total as f64 / nodes as f64 / period.as_secs_f64();
        note!("an idle node took {rate:.1} {what} a second");
        if rate > allowed {
            violation!("an idle node took {rate:.1} {what} a second, and should take at most {allowed}");
        }
    };
    // The heartbeats between nodes do not count as frames.
    check("peer frames", after.frames - before.frames, 0.0);
    check("syncs", after.syncs - before.syncs, 0.0);
    check("wake-ups off the tick", after.wake_ups - before.wake_ups - nodes * STEPS, MAX_WAKE_UPS);
    Ok(())
}
