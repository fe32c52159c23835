//! Keeps a record of each queue that an exchange link declares at an upstream.
//!
//! The queue's name has this cluster's name in it, and the upstream's address can change. Either change gives the link a
//! new queue, while the *former* one still has messages and keeps getting more. The record lets the link find that queue
//! and [retire](crate::former) it, on whichever node it runs by then. A new link of an exchange takes over the queues
//! of the links that it replaces. A [shovel's own queue](crate::shovel::own_queue) has the same kind of record.

use std::sync::Arc;

use serde_json::Value;
use warren_client::Uri;
use warren_metastore::machine::Write;
use warren_metastore::records::{Stored, UpstreamQueue};

use super::Upstream;
use super::exchange::queue_name;
use crate::Service;
use crate::end::Protocol;
use crate::error::{Error, Result};
use crate::job::{Job, Kind};
use crate::worker::Worker;

/// The records of the worker's exchange or shovel, oldest first.
pub fn records(worker: &Worker) -> Vec<Stored<UpstreamQueue>> {
    let tree = worker.broker.metadata().tree();
    if !worker.key.kind.is_shovel() {
        return UpstreamQueue::of_exchange(&tree, &worker.key.vhost, &worker.key.name).unwrap_or_default();
    }
    let mut records = UpstreamQueue::of_shovels(&tree).unwrap_or_default();
    records.retain(|record| record.link == worker.owner);
    records
}

/// Whether the link has recorded `queue` as the one that it consumes from.
pub fn is_current(worker: &Worker, queue: &str) -> bool {
    records(worker).iter().any(|record| record.link == worker.key.id() && !record.is_former && record.queue == queue)
}

/// The upstream as it was defined for a recorded queue, with only the URIs that lead to that queue.
pub fn upstream_of(worker: &Worker, record: &UpstreamQueue) -> Result<Upstream> {
    let mut upstream = Upstream::parse(&definition_of(worker, record), &record.vhost).map_err(Error::Definition)?;
    upstream.uris.retain(|uri| uri.vhost == record.source_vhost);
    Ok(upstream)
}

/// Like [`upstream_of`], but also includes the `present` upstream's URIs for the same addresses. Either URI may be
/// needed: the recorded password may have been changed, and the present user may lack permissions for the queue.
pub fn access_to(worker: &Worker, record: &UpstreamQueue, present: &Upstream) -> Result<Upstream> {
    let mut upstream = upstream_of(worker, record)?;
    if upstream.definition != present.definition {
        let newer = Vec::from_iter(present.uris.iter().filter(|uri| has_address(&upstream.uris, uri)).cloned());
        upstream.uris.extend(newer);
    }
    Ok(upstream)
}

/// The recorded definition, with its URIs in plain text.
pub fn definition_of(worker: &Worker, record: &UpstreamQueue) -> Value {
    worker.broker.parameters().uri_cipher().decrypt(serde_json::from_str(&record.definition).unwrap_or_default())
}

/// The other links that the worker's exchange has now. A shovel has none.
pub fn other_links(worker: &Worker) -> Vec<Arc<Job>> {
    let own = &worker.key;
    let jobs = Service::of(&worker.broker).map(|service| service.jobs()).unwrap_or_default();
    let is_sibling = |job: &&Arc<Job>| {
        let is_link = job.key.kind == Kind::Exchange && job.removed.is_none();
        is_link && job.key.kind == own.kind && job.key.name == own.name && job.key.vhost == own.vhost && job.key != *own
    };
    jobs.values().filter(is_sibling).cloned().collect()
}

/// Whether one of these links uses `queue` at one of these addresses. Two upstreams with one URI share their queue.
pub fn is_used_by(worker: &Worker, links: &[Arc<Job>], queue: &str, uris: &[Uri]) -> bool {
    let cluster = worker.link_name();
    links.iter().any(|link| {
        let own = Upstream::parse(&link.definition, &link.key.vhost).map(|upstream| upstream.uris).unwrap_or_default();
        own.iter().any(|uri| has_address(uris, uri) && queue_name(&link.key, &cluster, uri) == queue)
    })
}

fn has_address(uris: &[Uri], wanted: &Uri) -> bool {
    uris.iter().any(|uri| Protocol::Amqp091.address(uri) == Protocol::Amqp091.address(wanted))
}

/// Records `queue`, which the link reaches through `uri`, as its current one, and its other queues as former ones.
/// Writes nothing if the records say that already.
#[warren_env::boxed]
pub async fn remember(worker: &Worker, upstream: &Upstream, uri: &Uri, queue: &str) -> Result {
    let link = worker.key.id();
    let records = records(worker);
    let is_new = records.iter().all(|record| record.link != link);
    let others = if records.iter().all(|record| record.link == link) { Vec::new() } else { other_links(worker) };

    let mut current = None;
    let mut writes = Vec::new();
    for stored in records.iter().filter(|record| others.iter().all(|other| other.key.id() != record.link)) {
        // A record that cannot be decrypted yields no URIs. Compare its unencrypted `address` too, so that the link's
        // own queue is not mistaken for a former one.
        let uris = upstream_of(worker, stored).map(|earlier| earlier.uris).unwrap_or_default();
        let is_here = stored.address == uri.to_string() || upstream.uris.iter().any(|uri| has_address(&uris, uri));

        if stored.queue == queue && stored.source_vhost == uri.vhost && is_here {
            writes.extend(current.replace(stored).map(|duplicate| duplicate.delete()));
        } else if stored.link == link {
            writes.extend((!stored.is_former).then(|| as_former(stored, link)));
        } else if is_new && !is_used_by(worker, &others, &stored.queue, &uris) {
            // With `resource-cleanup-mode` set to `never`, the queue of a removed link stays as it is.
            let is_kept = upstream_of(worker, stored).is_ok_and(|earlier| !earlier.clean_up);
            writes.push(if is_kept { stored.delete() } else { as_former(stored, link) });
        }
    }

    let is_recorded = |stored: &&Stored<UpstreamQueue>| {
        let is_current = stored.link == link && !stored.is_former && stored.error.is_none();
        is_current && stored.outlasts_exchange && definition_of(worker, stored) == upstream.definition
    };
    if current.filter(is_recorded).is_none() {
        let mut record = UpstreamQueue::default();
        record.id = current.map_or_else(warren_env::random::id, |stored| stored.id);
        record.vhost.clone_from(&worker.key.vhost);
        record.exchange.clone_from(&worker.key.name);
        record.outlasts_exchange = true;
        record.link = link;
        record.queue = queue.to_owned();
        record.source.clone_from(&worker.key.source);
        record.source_vhost.clone_from(&uri.vhost);
        record.address = uri.to_string();
        record.definition = worker.broker.encrypt_uris(upstream.definition.clone())?.to_string();
        writes.push(record.put());
    }
    write_all(worker, writes).await
}

/// The write that marks a recorded queue as no longer used, so that the link or shovel `link` drains and deletes it.
pub fn as_former(stored: &Stored<UpstreamQueue>, link: u64) -> Write {
    let mut record = stored.record.clone();
    record.link = link;
    record.is_former = true;
    record.replace_unchanged(stored.mod_revision)
}

/// Makes these writes, if there are any, in one command.
pub async fn write_all(worker: &Worker, writes: impl IntoIterator<Item = Write>) -> Result {
    let Some(write) = writes.into_iter().reduce(Write::and) else { return Ok(()) };
    worker.broker.metadata().write(write).await?;
    Ok(())
}
