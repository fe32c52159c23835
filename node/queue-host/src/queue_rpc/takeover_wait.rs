//! How long a new MQTT connection waits for older ones with its client identifier.
//!
//! When it gives up, the older connection loses its last publishes and its will. That is right for one that is stuck,
//! but not for one whose writes are slow because of a crowd. So the timeout counts from that connection's last
//! progress, about which its node is asked.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use warren_cluster::feature_flags::Release;
use warren_cluster::peer_calls::{Codec, Method};
use warren_proto::ids::NodeId;
use warren_proto::peer::MqttClaim;

use super::router::QueueRouter;

/// How long a new connection waits for older ones that make no progress.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits in all. An older connection may have thousands of packets left that each need a write.
const MAX_WAIT: Duration = Duration::from_secs(60);
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// Asks for how many more milliseconds the connections that a claim replaces are worth waiting for.
pub(super) const TIME_LEFT: Method<MqttClaim, u64> = Method::new("mqtt/takeover", Codec::PROTOBUF, Codec::BIG_ENDIAN);

/// A connection's latest metadata write.
#[derive(Clone, Copy, Default)]
pub(super) enum LastWrite {
    #[default]
    None,
    Began(Instant),
    Ended(Instant),
}

/// Marks a connection as waiting for the metadata until it is dropped.
#[must_use]
pub struct Writing(Arc<Mutex<LastWrite>>);

impl Writing {
    pub(super) fn begin(last: &Arc<Mutex<LastWrite>>) -> Self {
        *last.lock() = LastWrite::Began(Instant::now());
        Writing(Arc::clone(last))
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        *self.0.lock() = LastWrite::Ended(Instant::now());
    }
}

impl QueueRouter {
    /// Resolves when `claim` has waited long enough for `node`.
    pub(super) async fn takeover_times_out(&self, node: NodeId, claim: &MqttClaim, began: Instant) {
        let mut deadline = began + TAKEOVER_TIMEOUT;
        loop {
            sleep_until(deadline.min(Instant::now() + ASK_INTERVAL)).await;
            let timeout = deadline.saturating_duration_since(Instant::now());
            if timeout.is_zero() || !self.queue_transport.awaits_grant(node, claim.epoch) {
                return sleep_until(deadline).await;
            }

            let left_ms = if node == self.me {
                self.takeover_time_left(claim)
            } else if self.flags.has(Release::V0_8) {
                Box::pin(TIME_LEFT.ask(&self.queue_transport.transport, node, claim, timeout)).await.unwrap_or(0)
            } else {
                0
            };
            let left = Duration::from_millis(left_ms).min(TAKEOVER_TIMEOUT);
            deadline = (Instant::now() + left).clamp(deadline, began + MAX_WAIT);
        }
    }

    /// This node's reply to [`TIME_LEFT`].
    pub(super) fn takeover_time_left(&self, claim: &MqttClaim) -> u64 {
        if !self.metadata.reaches_leader() {
            return 0;
        }

        let progress = self.queue_transport.last_writes_before(claim).into_iter().filter_map(|write| match write {
            LastWrite::None => None,
            // A write that waits behind others advances whenever one of those completes.
            LastWrite::Began(since) => Some(self.metadata.last_progress(since)),
            LastWrite::Ended(at) => Some(at),
        });
        progress.max().map_or(0, |at| TAKEOVER_TIMEOUT.saturating_sub(at.elapsed()).as_millis() as u64)
    }
}
