//! The broker's background tasks.

use std::collections::HashSet;
use std::num::NonZeroU64;
use std::sync::Arc;

use tokio::sync::{Mutex, mpsc};
use warren_cluster::clock::{ClusterClock, restart_ages_after_steps};
use warren_cluster::events::Deletions;
use warren_cluster::membership::{callers, contacts, removal, voters};
use warren_cluster::metadata::leader_watch;
use warren_proto::ids::GroupId;
use warren_queue_host::dead_letter::DeletedQueueNames;
use warren_queue_host::queue::{key_eviction, policies, versions};
use warren_queue_host::symptoms::UnroutableCleanup;
use warren_replication::queue_supervisor::{self, QueueChange};
use warren_replication::replicas::regrowth;
use warren_replication::{mirroring, repair};

use super::queues::QueueReports;
use super::{peers, stores};
use crate::node::Broker;
use crate::operations::{expiry, orphans};
use crate::{forget, maintenance, quota, sampler};

/// Wraps a task's receiver so that it survives a restart of the task.
fn inbox<R>(receiver: R) -> Arc<Mutex<R>> {
    Arc::new(Mutex::new(receiver))
}

/// Needed before the metadata is available: elections depend on peer status.
pub(super) fn follow_peers(broker: &Arc<Broker>) {
    let state = (Arc::downgrade(broker), inbox(broker.transport.events()));
    broker.tasks.spawn("peer status", state, |(broker, events)| async move {
        peers::follow(broker, &mut *events.lock().await).await;
    });
    broker.tasks.spawn("announced addresses", Arc::clone(&broker.member), callers::follow_addresses);
}

/// Needed before the metadata is available: a node leads no queue until its peers have confirmed its time.
pub(super) fn keep_time(broker: &Broker) {
    broker.queue_transport().set_clock(Arc::clone(&broker.clock));

    let state = (Arc::clone(&broker.clock), broker.metadata.clone());
    broker.tasks.spawn("cluster time", state, |(clock, metadata)| clock.keep_in_step(metadata));
    broker.tasks.spawn("clock file", Arc::clone(&broker.clock), ClusterClock::keep_saved);
    let quarantines = [broker.config.queues_data.join("quarantine"), broker.classic.quarantine_path()];
    broker.tasks.spawn("quarantine ages", quarantines, restart_ages_after_steps);
}

/// Must wait until the metadata has caught up: a replayed log names old addresses.
pub(super) fn save_peer_addresses(broker: &Broker) {
    let state = (Arc::clone(&broker.member), broker.config.data.clone());
    broker.tasks.spawn("peer addresses", state, |(member, data)| contacts::keep(member, data));
}

/// Spawns the tasks of a running node. `leftovers` are transient queues of the previous process that are not deleted
/// yet.
pub(super) fn spawn(
    broker: &Arc<Broker>,
    changes: mpsc::UnboundedReceiver<QueueChange>,
    reports: QueueReports,
    leftovers: HashSet<GroupId>,
) {
    let tasks = &broker.tasks;
    let replace_after = broker.config.metadata.voter_replacement;
    tasks.spawn(
        "queue supervisor",
        (Arc::downgrade(&broker.supervisor), inbox(changes)),
        |(supervisor, changes)| async move {
            queue_supervisor::run(supervisor, &mut *changes.lock().await).await;
        },
    );
    let state = (Arc::clone(&broker.repairs), repair::Context::new(&broker.hosts, &broker.transport));
    tasks.spawn("log repair", state.clone(), |(repairs, cx)| repairs.run(cx));
    if let Some(rate) = NonZeroU64::new(broker.config.scrub_rate) {
        tasks.spawn("scrubber", state, move |(repairs, cx)| repairs.keep_scrubbing(cx, rate));
    }
    tasks.spawn("pause detection", Arc::clone(&broker.hosts), |hosts| {
        Arc::clone(&hosts.pauses).run(hosts.metadata.clone(), move || hosts.has_peers())
    });

    tasks.spawn("evictions", Arc::downgrade(broker), crate::eviction::run);
    tasks.spawn("membership reconciliation", Arc::downgrade(&broker.replicas), regrowth::run);
    tasks.spawn("relocation", Arc::downgrade(broker), crate::decommission::run);
    let requests = Arc::new(mirroring::Requests::default());
    broker.metadata.observe(requests.clone());
    tasks.spawn("mirroring", (Arc::downgrade(&broker.mirroring), requests), |(mirroring, requests)| {
        mirroring::run(mirroring, requests)
    });
    tasks.spawn("default replicas", Arc::downgrade(&broker.mirroring), mirroring::defaults::run);

    let state = (Arc::clone(&broker.hosts), Arc::clone(broker.replicas.may_grow()));
    tasks.spawn("policies", state, |(hosts, may_grow)| policies::run(hosts, may_grow));
    let state = (Arc::clone(&broker.hosts), Arc::clone(&broker.flags));
    tasks.spawn("machine versions", state, |(hosts, flags)| versions::raise_when_allowed(hosts, flags));
    let state = (Arc::clone(&broker.hosts), broker.transport.clone());
    tasks.spawn("key eviction", state, |(hosts, transport)| key_eviction::run(hosts, transport));
    broker.metadata.observe(Arc::new(DeletedQueueNames(Arc::clone(&broker.sessions))));
    broker.metadata.observe(Arc::new(UnroutableCleanup(Arc::clone(broker.stats()))));
    tasks.spawn("removed nodes", (Arc::downgrade(&broker.node_removal), reports.unreachable), |(removal, nodes)| {
        forget::run(removal, nodes)
    });

    broker.metadata.observe(Arc::new(sampler::QueueChurn(broker.me, Arc::clone(broker.stats()))));
    tasks.spawn("URI encryption", Arc::downgrade(&broker.parameters), crate::operations::uri_encryption::run);
    if broker.config().accepted_previous_secret().is_some() {
        tasks.spawn("secret rotation", Arc::downgrade(broker), crate::secret_rotation::run);
    }
    tasks.spawn("recent history", Arc::clone(&broker.router.history), |history| history.maintain());
    let state = (broker.me, broker.metadata.clone(), broker.transport.clone());
    tasks.spawn("deletion log", state, |(me, metadata, transport)| Deletions::run(me, metadata, transport));
    tasks.spawn("statistics", Arc::downgrade(broker), sampler::run);
    quota::start(broker);

    tasks.spawn("own removal", Arc::clone(&broker.member), removal::watch);
    tasks.spawn("calling clusters", Arc::clone(&broker.member), callers::watch);
    tasks.spawn("maintenance mode", Arc::downgrade(&broker.maintenance), maintenance::watch);
    tasks.spawn("metadata leader", broker.metadata.clone(), leader_watch::run);
    let state = (broker.metadata.clone(), Arc::clone(&broker.placer));
    tasks.spawn("metadata voters", state, move |(metadata, placer)| voters::watch(metadata, placer, replace_after));

    let state = (Arc::downgrade(&broker.topology), inbox(reports.abandoned), leftovers);
    tasks.spawn("orphaned queues", state, |(topology, abandoned, leftovers)| async move {
        orphans::run(topology, &mut *abandoned.lock().await, leftovers).await;
    });
    tasks.spawn(
        "queue expiry",
        (Arc::downgrade(&broker.topology), inbox(reports.expired)),
        |(topology, expired)| async move {
            expiry::run(topology, &mut *expired.lock().await).await;
        },
    );
    tasks.spawn("log maintenance", broker.stores.clone(), stores::maintain);
}
