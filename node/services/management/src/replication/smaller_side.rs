//! Moves leaders off the smaller side of diverged legacy tables.
//!
//! A leader on that side keeps its queue's settings. The queue would go on dropping messages by a limit that an
//! operator has lifted on both sides. So the leader leaves at once, also where leaders do not
//! [return](super::leader_return) by themselves.

use std::sync::Arc;
use std::time::Duration;

use warren_broker::Broker;
use warren_env::tick;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::NodeId;

use crate::{peers, queues};

/// A leadership transfer pauses its queue, and for longer if the transfer fails. These waits space the pauses out.
const WAIT_AFTER_SUCCESS: Duration = Duration::from_secs(1);
const WAIT_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// Moves this node's leaders whenever the node is on the smaller side. Returns once the Raft store holds the metadata.
#[warren_env::boxed]
pub async fn run(broker: Arc<Broker>) {
    let mut round = 0;
    while broker.metadata().is_legacy() {
        tick::sleep(tick::INTERVAL).await;
        if !broker.metadata().is_on_smaller_side() {
            continue;
        }

        let with_successor = |queue: Arc<QueueTarget>| successor(&broker, &queue, round).map(|to| (queue, to));
        let moves: Vec<_> = broker.maintenance().led_queues().into_iter().filter_map(with_successor).collect();
        if moves.is_empty() {
            continue;
        }

        tracing::info!(queues = moves.len(), "moving leaders to the larger side of the diverged tables");
        let have_moved = broker.replicas().transfer_leaders(moves, |_, _| {}).await;
        tokio::time::sleep(if have_moved { WAIT_AFTER_SUCCESS } else { WAIT_AFTER_FAILURE }).await;
        round += 1;
    }
}

/// Each round picks another replica, because this side's tables do not say which of the other side's nodes are drained.
fn successor(broker: &Broker, queue: &QueueTarget, round: usize) -> Option<NodeId> {
    let mut candidates = broker.metadata().replicas_on_larger_side(&queues::hosts(queue));
    candidates.retain(|node| peers::is_up(broker, *node));
    round.checked_rem(candidates.len()).map(|index| candidates[index])
}
