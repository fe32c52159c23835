//! Has the primary bring its durable classic queues into Raft logs, which are all that a standby can copy.
//!
//! With three nodes they are in logs anyway. A smaller primary converts them once their virtual host is marked as
//! followed, and declares new ones that way.

use warren_broker::Broker;
use warren_broker::feature_flags::Release;
use warren_metastore::machine::Write;
use warren_metastore::projections::View;
use warren_metastore::records::Followed;
use warren_metastore::tree::Op;

use crate::error::Result;
use crate::protocol::Scope;

/// Marks the virtual hosts that a standby asks for, unless they are marked already.
pub async fn mark(broker: &Broker, scope: &Scope) -> Result {
    // A node of 0.10 ignores the marks, and would convert the queues back.
    if !broker.feature_flags().has(Release::V0_11) {
        return Ok(());
    }

    let tree = broker.metadata().tree();
    let wanted =
        if scope.all { vec![Followed::All] } else { scope.vhosts.iter().map(|name| Followed::Vhost(name)).collect() };
    let ops: Vec<Op> = wanted.into_iter().filter(|mark| !mark.is_marked(&tree)).map(Followed::put).collect();
    if !ops.is_empty() {
        broker.metadata().write(Write::new(ops)).await?;
        tracing::info!(all = scope.all, vhosts = ?scope.vhosts, "a standby follows; keeping durable classic queues in logs");
    }
    Ok(())
}

/// Whether a queue of these virtual hosts is yet to be converted.
pub fn is_converting(broker: &Broker, view: &View, vhosts: &[String]) -> bool {
    let mut queues = vhosts.iter().filter_map(|name| view.vhost(name)).flat_map(|vhost| vhost.queues());
    broker.feature_flags().has(Release::V0_11)
        && queues
            .any(|queue| !queue.location().is_group() && broker.placer().is_meant_to_have_replicas(&queue.record()))
}
