//! How long a new MQTT connection waits for older ones with its client identifier.
//!
//! When the new connection stops waiting, the older one loses its last publishes and its will. That is right if the
//! older connection is stuck, but not if its writes or permission checks are only slow under load. So the timeout
//! counts from the older connection's last progress, which its node reports on request.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use warren_cluster::peer_calls::{Codec, Method};
use warren_proto::ids::NodeId;
use warren_proto::peer::MqttClaim;

use super::client_ids::{ClientIdGuard, claim_message};
use crate::queue_rpc::router::QueueRouter;

/// How long a new connection waits for older ones that make no progress.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits in all. An older connection may have thousands of packets left that each need a write.
const MAX_WAIT: Duration = Duration::from_mins(1);
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// The pauses between two checks for an older connection's writes double from the first value to the second.
const WRITE_POLLS: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(256)];
/// Other nodes are asked about those writes only once the pause has grown to this length. Nearly every claim is granted
/// sooner.
const FIRST_REMOTE_POLL: Duration = Duration::from_millis(32);

/// Asks whether a connection that a claim replaces is waiting for a metadata write.
pub(crate) const IS_WRITING: Method<MqttClaim, bool> = Method::new("mqtt/writing", Codec::PROTOBUF, Codec::JSON);
/// Asks for how many more milliseconds the connections that a claim replaces are worth waiting for.
pub(crate) const TIME_LEFT: Method<MqttClaim, u64> = Method::new("mqtt/takeover", Codec::PROTOBUF, Codec::BIG_ENDIAN);

/// A connection's latest metadata write, or wait for an authorisation backend.
#[derive(Clone, Copy, Default)]
pub(super) enum LastWrite {
    #[default]
    None,
    Began(Instant),
    Asking,
    Ended(Instant),
}

/// Marks a connection as waiting for the metadata or an authorisation backend until it is dropped.
#[must_use]
pub struct Writing(Arc<Mutex<LastWrite>>);

impl Writing {
    pub(super) fn begin(last: &Arc<Mutex<LastWrite>>, wait: LastWrite) -> Self {
        *last.lock() = wait;
        Writing(Arc::clone(last))
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        *self.0.lock() = LastWrite::Ended(Instant::now());
    }
}

impl QueueRouter {
    /// Resolves once the claim of `reservation` is not held up by the metadata writes of older connections. It may
    /// still be held up by their queues. Await it beside the claim.
    pub fn takeover_writes_end<'a>(&'a self, reservation: &ClientIdGuard) -> impl Future<Output = ()> + use<'a> {
        let (key, epoch) = reservation.place();
        async move {
            let [mut pause, longest] = WRITE_POLLS;
            sleep(pause).await;

            let claim = claim_message(&key, epoch, false);
            loop {
                let may_ask = pause >= FIRST_REMOTE_POLL;
                let nodes = self.queue_transport.awaited_nodes(epoch);
                let writing = join_all(nodes.into_iter().map(|node| self.is_writing_on(node, &claim, may_ask))).await;
                if !writing.contains(&true) {
                    return;
                }
                pause = longest.min(pause * 2);
                sleep(pause).await;
            }
        }
    }

    /// Whether an older connection on `node` is writing metadata. Assumes that it is if the node cannot be asked yet,
    /// and that it is not if the node does not answer.
    #[warren_env::boxed]
    async fn is_writing_on(&self, node: NodeId, claim: &MqttClaim, may_ask: bool) -> bool {
        if node == self.me {
            return self.is_takeover_writing(claim);
        }
        if !may_ask {
            return true;
        }
        IS_WRITING.ask(&self.queue_transport.transport, node, claim, ASK_INTERVAL).await.unwrap_or(false)
    }

    /// This node's reply to [`IS_WRITING`].
    pub(crate) fn is_takeover_writing(&self, claim: &MqttClaim) -> bool {
        self.queue_transport.last_writes_before(claim).iter().any(|write| matches!(write, LastWrite::Began(_)))
    }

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
            } else {
                Box::pin(TIME_LEFT.ask(&self.queue_transport.transport, node, claim, timeout)).await.unwrap_or(0)
            };
            let left = Duration::from_millis(left_ms).min(TAKEOVER_TIMEOUT);
            deadline = (Instant::now() + left).clamp(deadline, began + MAX_WAIT);
        }
    }

    /// This node's reply to [`TIME_LEFT`].
    pub(crate) fn takeover_time_left(&self, claim: &MqttClaim) -> u64 {
        if !self.metadata.reaches_leader() {
            return 0;
        }

        let progress = self.queue_transport.last_writes_before(claim).into_iter().filter_map(|write| match write {
            LastWrite::None => None,
            // A write that waits behind others advances whenever one of those completes.
            LastWrite::Began(since) => Some(self.metadata.last_progress(since)),
            // Count a permission check as progress: it times out by itself if the backend is stuck.
            LastWrite::Asking => Some(Instant::now()),
            LastWrite::Ended(at) => Some(at),
        });
        progress.max().map_or(0, |at| TAKEOVER_TIMEOUT.saturating_sub(at.elapsed()).as_millis() as u64)
    }
}
