//! Detects that this process was paused, for example in a suspended virtual machine.
//!
//! Meanwhile the other nodes may have deleted its queues and declared them again. A queue with one member needs
//! nobody's agreement to confirm a publish, so it must not take any until the metadata has caught up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use warren_cluster::metadata::Metadata;
use warren_env::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The silence after which peers may suspect this node.
const PAUSE: Duration = Duration::from_millis(500);
/// How long queues wait for fresh metadata after a pause. They then use the local copy, since they must work without a
/// majority.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// A timestamp that a task renews regularly. A stale one means that the process was paused.
pub struct PauseDetector {
    start: Instant,
    /// The last renewal, in ms since `start`.
    checked_ms: AtomicU64,
}

impl Default for PauseDetector {
    fn default() -> Self {
        PauseDetector { start: Instant::now(), checked_ms: AtomicU64::new(0) }
    }
}

impl PauseDetector {
    /// Whether the metadata may still be stale after a pause. True from the moment that the process resumes.
    pub fn is_catching_up(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.start)
            > Duration::from_millis(self.checked_ms.load(Ordering::Acquire)) + PAUSE
    }

    /// Runs for as long as the node.
    pub async fn run(self: Arc<Self>, metadata: Metadata, has_peers: impl Fn() -> bool) {
        loop {
            let mut now = Instant::now();
            // Test for reachable peers rather than `has_majority`, which is briefly false when a paused metadata leader
            // resumes.
            if self.is_catching_up(now) && has_peers() {
                let _ = metadata.fence(FENCE_TIMEOUT).await;
                now = Instant::now();
            }
            self.checked_ms.store(now.duration_since(self.start).as_millis() as u64, Ordering::Release);
            warren_env::tick::sleep(CHECK_INTERVAL).await;
        }
    }
}
