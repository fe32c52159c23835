//! How much of its memory budget this node uses.

use std::collections::BTreeMap;

use serde::Serialize;
use warren_broker::Broker;
use warren_broker::budget::Part;

/// One part of the budget.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Usage {
    /// Bytes in use. A message larger than the limit still passes.
    pub used: u64,
    /// Its share in bytes.
    pub limit: u64,
}

/// The parts by name. A buffer that several parts hold counts in each.
pub async fn usage(broker: &Broker) -> BTreeMap<&'static str, Usage> {
    let [_, store] = broker.store_stats().await;
    let host = broker.queues().runtime_stats().await;
    let budget = broker.sessions().budget();
    let used = |part| match part {
        Part::LogStore => store.memory_bytes,
        Part::ClassicCache => broker.classic().store_stats().memory_bytes,
        Part::EntryCache => host.cache_bytes,
        Part::LogTails => host.groups.tail_bytes,
        Part::Publishes => budget.publishes.used() as u64,
        Part::Transfers => host.groups.read_bytes + host.groups.sending_bytes,
        Part::LogWrites => host.backlog_bytes,
        Part::Deliveries => budget.deliveries.used() as u64,
    };
    let shares = Part::ALL.map(|part| (part.name(), Usage { used: used(part), limit: budget.share(part) as u64 }));
    let waiting = broker.transport().waiting().into_iter().flat_map(|(_, lanes)| lanes).sum::<usize>();
    let bursts = [
        ("intake", budget.intake.used(), budget.intake.limit()),
        ("dead_letters", budget.dead_letters.used(), budget.dead_letters.limit()),
        ("peer_lanes", waiting, budget.peer_lanes()),
    ];
    let bursts = bursts.map(|(name, used, limit)| (name, Usage { used: used as u64, limit: limit as u64 }));
    shares.into_iter().chain(bursts).collect()
}
