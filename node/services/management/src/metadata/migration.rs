//! The online migration from the legacy metadata store.

use serde::Serialize;
use warren_broker::Broker;

use crate::peer_commands::LOCAL_PURGE_LEGACY_STORE;
use crate::{Actor, Listing, Progress, Result, peers, progress};

/// What [`purge`] did on one node.
#[derive(Debug, Clone, Serialize)]
pub struct Purged {
    /// The node.
    pub node: String,
    /// False if it had no legacy tables.
    pub deleted: bool,
}

/// Deletes the migrated legacy tables on all nodes. Fails before the migration.
#[warren_env::boxed]
pub async fn purge(broker: &Broker, actor: &Actor) -> Result<Listing<Purged>> {
    actor.require_administrator()?;
    let mut replies = vec![(broker.me(), broker.legacy().purge_legacy_store().await?)];
    let mut nodes = peers::all(broker);
    replies.extend(peers::ask(broker, &nodes, LOCAL_PURGE_LEGACY_STORE, &()).await);
    nodes.retain(|node| !replies.iter().any(|(replied, _)| replied == node));
    let items = replies.into_iter().map(|(node, deleted)| Purged { node: peers::name(broker, node), deleted });
    Ok(Listing { items: items.collect(), unresponsive: peers::names(broker, &nodes) })
}

/// Runs `work`, and reports the rows that a migration copies meanwhile.
pub async fn with_progress<T>(broker: &Broker, progress: &Progress, work: impl Future<Output = T>) -> T {
    tokio::select! {
        result = work => result,
        never = report(broker, progress) => match never {},
    }
}

async fn report(broker: &Broker, progress: &Progress) -> ! {
    loop {
        tokio::time::sleep(progress::INTERVAL).await;
        let status = broker.legacy().migration_status().await;
        if let (Some(copied), Some(total), Some(_)) = (status.rows_copied, status.rows_total, status.remaining_ms) {
            progress.report(copied as usize, total as usize);
        }
    }
}
