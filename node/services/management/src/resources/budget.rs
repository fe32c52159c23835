//! How much of its memory budget this node uses, and what the rest of its memory is for.

use std::collections::BTreeMap;

use serde::Serialize;
use warren_broker::Broker;
use warren_broker::budget::Part;

// Estimates in bytes. The test `growth` prints what they leave unaccounted for.
const EMPTY_NODE: u64 = 15 << 20;
const TREE_NODE: u64 = 300;
const QUEUE: u64 = 600;
const CLASSIC_QUEUE: u64 = 1500;
const REPLICA: u64 = 9000;
const BINDING: u64 = 400;
const CONNECTION: u64 = 6000;
const CHANNEL: u64 = 2500;
const CONSUMER: u64 = 1000;
const READY_MESSAGE: u64 = 8;

/// One part of the budget.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Usage {
    /// Bytes in use. A message larger than the limit still passes.
    pub used: u64,
    /// Its share in bytes.
    pub limit: u64,
}

/// The parts by name. A buffer that several parts hold counts in each.
#[warren_env::boxed]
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
    let in_lanes = waiting + broker.transport().recent_body_bytes();
    let bursts = budget.bursts().into_iter().chain([("peer_lanes", in_lanes, budget.peer_lanes())]);
    let bursts = bursts.map(|(name, used, limit)| (name, Usage { used: used as u64, limit: limit as u64 }));
    shares.into_iter().chain(bursts).collect()
}

/// Estimates the memory outside the budget from the numbers of objects. `unaccounted` is the `allocated` bytes minus
/// these estimates and the use of the `budget`.
pub async fn objects(
    broker: &Broker,
    budget: &BTreeMap<&'static str, Usage>,
    allocated: u64,
) -> BTreeMap<&'static str, u64> {
    let [metadata, _] = broker.store_stats().await;
    let host = broker.queues().runtime_stats().await;
    let delays_and_groups = broker.delay_and_group_memory().await;
    let view = broker.metadata().projections().load();
    let queues = broker.local_queue_stats(None).await;
    let bindings: usize =
        view.vhosts().filter_map(|vhost| view.vhost(&vhost.name)).map(|vhost| vhost.binding_count()).sum();
    let classic = (queues.len() as u64).saturating_sub(host.groups.leading);
    let (consumers, ready) = queues
        .iter()
        .fold((0, 0), |(consumers, ready), (_, queue)| (consumers + queue.consumers.len() as u64, ready + queue.ready));
    let connections = broker.connections();
    let mut objects = BTreeMap::from([
        ("base", EMPTY_NODE),
        ("metadata", metadata.memory_bytes + view.size().bytes + view.size().nodes * TREE_NODE),
        ("queues", view.queue_count() as u64 * QUEUE + classic * CLASSIC_QUEUE + host.groups.groups * REPLICA),
        ("bindings", bindings as u64 * BINDING),
        ("connections", connections.len() as u64 * CONNECTION + connections.channel_count() as u64 * CHANNEL),
        ("consumers", consumers * CONSUMER),
        ("message_index", ready * READY_MESSAGE),
        ("delays_and_groups", delays_and_groups),
    ]);
    let accounted = objects.values().sum::<u64>() + budget.values().map(|part| part.used).sum::<u64>();
    objects.insert("unaccounted", allocated.saturating_sub(accounted));
    objects
}
