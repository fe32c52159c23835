//! What happened to the cluster, and who changed what.
//!
//! Each node stores what it saw and what was done through it, and [`list`] merges the entries of all nodes. They are
//! not replicated: the history matters most when there is no majority.

mod drops;
mod entry;
mod failovers;
mod filter;
mod nodes;
mod operation;
mod recorder;
mod store;

use warren_broker::Broker;

pub use entry::Entry;
pub use filter::Filter;
pub use operation::{Operation, Repeats};
pub use recorder::{AuditSink, MIN_SIZE, Recorder, store_without_broker};

use crate::peer_commands::LOCAL_HISTORY;
use crate::wire::Request;
use crate::{Error, Listing, Result, peers};

/// The latest entries that match, newest first. It names each node whose entries are missing, whatever the reason.
#[warren_env::boxed]
pub async fn list(broker: &Broker, filter: &Filter) -> Listing<Entry> {
    let mut missing = peers::all(broker);
    missing.retain(|node| filter.selects_node(&peers::name(broker, *node)));

    let (own, mut replies) =
        tokio::join!(recorder::read(broker, filter.clone()), peers::ask(broker, &missing, LOCAL_HISTORY, filter));
    match own {
        Ok(entries) => replies.push((broker.me(), entries)),
        Err(error) => tracing::warn!(error = error.message, "failed to read the history"),
    }

    missing.retain(|node| !replies.iter().any(|(replied, _)| replied == node));
    let entries = replies.into_iter().flat_map(|(_, entries)| entries).collect();
    Listing { items: filter.latest(entries), unresponsive: peers::names(broker, &missing) }
}

/// This node's part of a peer's [`list`].
#[warren_env::boxed]
pub async fn for_peer(broker: &Broker, request: &Request) -> Result<Vec<Entry>> {
    let filter = request.args.get("filter").cloned().unwrap_or_default();
    recorder::read(broker, serde_json::from_value(filter).map_err(Error::internal)?).await
}
