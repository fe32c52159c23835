//! The queue through which a shovel reads an exchange.
//!
//! The queue is durable, so it collects messages while the shovel restarts or moves. Its record in the metadata lets the
//! cluster [retire](crate::former) it once the shovel is removed or has another source.

use std::time::Duration;

use warren_client::Uri;
use warren_metastore::records::{Stored, UpstreamQueue};
use warren_proto::amqp091::FieldTable;

use super::Shovel;
use crate::end::topology::{bind, check_queue, durable_queue, exists};
use crate::end::{End, Protocol};
use crate::error::{Error, Result};
use crate::federation::{INTERNAL_PURPOSE, remembered};
use crate::job::{Key, hash};
use crate::sharing;
use crate::worker::Worker;

/// Bytes of the shovel's name in that of its queue, at most.
const MAX_NAME: usize = 200;
const QUEUE_TYPE: &str = "x-queue-type";
const DELIVERY_LIMIT: &str = "x-delivery-limit";

/// An exchange at the source, and the key with which the shovel's queue is bound to it.
pub struct Feed {
    pub exchange: String,
    pub key: String,
}

/// Whether a second consumer of the queue would be a stranger that takes messages. A stream keeps them for every reader.
pub fn must_be_alone(shovel: &Shovel, uri: &Uri) -> bool {
    let kind = shovel.source.queue_arguments.get(QUEUE_TYPE).and_then(|kind| kind.as_str());
    !shovel.source.protocol.is_local(uri) && kind != Some("stream")
}

/// Like [`sharing::await_unused`]. If the queue stays in use and the cluster has been renamed, the next attempt gets a
/// queue under the new name.
#[warren_env::boxed]
pub async fn await_unused(
    worker: &Worker,
    shovel: &Shovel,
    source: &mut dyn End,
    uri: &Uri,
    feed: &Feed,
) -> Result<Duration> {
    if !must_be_alone(shovel, uri) {
        return Ok(Duration::ZERO);
    }

    let recorded = present(worker, shovel, uri, feed, remembered::records(worker)).map(|stored| stored.record.queue);
    let queue = recorded.unwrap_or_else(|| new_name(worker, shovel, uri, feed));
    let waited = sharing::await_unused(worker, source, &queue).await;
    if matches!(waited, Err(Error::SharedQueue(_))) && new_name(worker, shovel, uri, feed) != queue {
        remember(worker, shovel, uri, feed, Some(&queue)).await?;
    }
    waited
}

/// Records, declares and binds the durable queue, and returns its name.
#[warren_env::boxed]
pub async fn declare(worker: &Worker, shovel: &Shovel, source: &mut dyn End, uri: &Uri, feed: &Feed) -> Result<String> {
    // Record the queue before declaring it, so that no crash leaves a queue that the cluster does not know of.
    let queue = remember(worker, shovel, uri, feed, None).await?;

    let [preferred, fallback] = arguments(&shovel.source.queue_arguments);
    match source.apply(vec![durable_queue(&queue, preferred).into()]).await {
        Ok(_) => {}
        Err(error) if error.is_precondition_failed() => {
            let is_missing = !exists(source, check_queue(&queue)).await?;
            match source.apply(vec![durable_queue(&queue, fallback).into()]).await {
                Ok(_) if is_missing => tracing::warn!(worker = %worker.key, %error, "source queue is not replicated"),
                Ok(_) => {}
                Err(error) if is_missing => return Err(error),
                Err(error) => {
                    tracing::warn!(worker = %worker.key, %error, "source queue keeps its arguments until it is deleted");
                }
            }
        }
        Err(error) => return Err(error),
    }
    source.apply(vec![bind(&feed.exchange, &feed.key, &queue)]).await?;
    Ok(queue)
}

/// The arguments of a quorum queue, and those of a classic one for a broker that refuses the former. A type that the
/// owner has `written` applies to both.
fn arguments(written: &FieldTable) -> [FieldTable; 2] {
    ["quorum", "classic"].map(|kind| {
        let mut arguments = written.clone();
        arguments.set(INTERNAL_PURPOSE, "shovel");
        if written.get(QUEUE_TYPE).is_none() {
            arguments.set(QUEUE_TYPE, kind);
        }
        // RabbitMQ's default limit would drop a message after 20 reconnects, and only its newer releases know -1.
        let is_quorum = arguments.get(QUEUE_TYPE).and_then(|kind| kind.as_str()) == Some("quorum");
        if is_quorum && written.get(DELIVERY_LIMIT).is_none() {
            arguments.set(DELIVERY_LIMIT, i64::from(i32::MAX));
        }
        arguments
    })
}

/// The name of a new queue. `cluster` is the link name if the source is another broker, which shovels of the same
/// name in other clusters may read too. A local queue's name has neither that nor, if possible, the virtual host. So the
/// shovel finds its queue in a promoted standby or a restored backup, which lack the record.
fn name(shovel: &Key, feed: &Feed, source_vhost: &str, cluster: Option<&str>) -> String {
    let vhost = if cluster.is_none() && shovel.vhost == source_vhost { "" } else { &shovel.vhost };
    let parts = [shovel.kind.name(), vhost, &shovel.name, &feed.exchange, &feed.key, cluster.unwrap_or_default()];
    let digest = parts.iter().fold(0, |seed, part| hash(seed, part.as_bytes()));
    format!("shovel: {} {digest:016x}", &shovel.name[..shovel.name.floor_char_boundary(MAX_NAME)])
}

fn new_name(worker: &Worker, shovel: &Shovel, uri: &Uri, feed: &Feed) -> String {
    let cluster = (!shovel.source.protocol.is_local(uri)).then(|| worker.link_name());
    name(&worker.key, feed, &uri.vhost, cluster.as_deref())
}

/// The shovel as it was defined for a recorded queue, with only the source URIs that lead to that queue.
pub fn shovel_of(worker: &Worker, record: &UpstreamQueue) -> Result<Shovel> {
    let mut shovel = Shovel::parse(&remembered::definition_of(worker, record)).map_err(Error::Definition)?;
    let protocol = shovel.source.protocol;
    // Over AMQP 1.0, only a local source has a queue of the shovel's.
    let has_queue =
        |uri: &Uri| uri.vhost == record.source_vhost && (protocol != Protocol::Amqp10 || protocol.is_local(uri));
    shovel.source.uris.retain(has_queue);
    Ok(shovel)
}

/// The record of the queue that `feed` fills at the shovel's source. A former queue counts only if there is no other.
fn present(
    worker: &Worker,
    shovel: &Shovel,
    uri: &Uri,
    feed: &Feed,
    records: impl IntoIterator<Item = Stored<UpstreamQueue>>,
) -> Option<Stored<UpstreamQueue>> {
    let source = &shovel.source;
    let is_present = |record: &Stored<UpstreamQueue>| {
        let is_here = || {
            record.address == uri.to_string()
                || shovel_of(worker, record)
                    .is_ok_and(|earlier| source.uris.iter().any(|uri| earlier.source.has_address(source.protocol, uri)))
        };
        record.source == feed.exchange
            && record.binding_key == feed.key
            && record.source_vhost == uri.vhost
            && is_here()
    };
    records.into_iter().filter(is_present).min_by_key(|record| record.is_former)
}

/// Records the shovel's present queue, and its other queues as former ones. Returns the present queue's name. A rename of
/// the cluster changes it only if the shovel is `leaving` the queue that it has.
async fn remember(worker: &Worker, shovel: &Shovel, uri: &Uri, feed: &Feed, leaving: Option<&str>) -> Result<String> {
    let records = remembered::records(worker);
    let usable = Vec::from_iter(records.iter().filter(|record| Some(record.queue.as_str()) != leaving).cloned());
    let found = present(worker, shovel, uri, feed, usable);
    let present = found.as_ref();
    let queue = present.map_or_else(|| new_name(worker, shovel, uri, feed), |record| record.queue.clone());

    let others = records.iter().filter(|record| !record.is_former && present.is_none_or(|own| own.id != record.id));
    let mut writes = Vec::from_iter(others.map(|record| remembered::as_former(record, worker.owner)));
    let is_recorded = present.is_some_and(|record| {
        !record.is_former && record.error.is_none() && remembered::definition_of(worker, record) == shovel.definition
    });
    if !is_recorded {
        let mut record = UpstreamQueue::default();
        record.id = present.map_or_else(warren_env::random::id, |stored| stored.id);
        record.vhost.clone_from(&worker.key.vhost);
        record.shovel = Some(worker.key.name.clone());
        record.link = worker.owner;
        record.queue.clone_from(&queue);
        record.source.clone_from(&feed.exchange);
        record.binding_key.clone_from(&feed.key);
        record.source_vhost.clone_from(&uri.vhost);
        record.address = uri.to_string();
        record.definition = worker.broker.encrypt_uris(shovel.definition.clone())?.to_string();
        writes.push(record.put());
    }
    remembered::write_all(worker, writes).await.map(|()| queue)
}

/// Records all queues of a shovel that no longer reads an exchange as former ones.
#[warren_env::boxed]
pub async fn give_up(worker: &Worker) -> Result {
    let records = remembered::records(worker);
    let present = records.iter().filter(|record| !record.is_former);
    let writes = Vec::from_iter(present.map(|record| remembered::as_former(record, worker.owner)));
    remembered::write_all(worker, writes).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::Kind;

    #[test]
    fn only_shovels_that_are_copies_of_each_other_share_a_queue() {
        let feed = Feed { exchange: "x".into(), key: "k".into() };
        let of = |vhost, source, cluster| name(&Key::shovel(Kind::Dynamic, vhost, "s"), &feed, source, cluster);
        assert_eq!(of("a", "a", None), of("restored", "restored", None));
        assert_ne!(of("a", "a", None), of("b", "a", None));
        assert_ne!(of("a", "a", Some("east")), of("a", "a", Some("west")));
        assert_ne!(of("a", "a", Some("east")), of("b", "a", Some("east")));
    }

    #[test]
    fn a_written_queue_type_is_not_replaced() {
        let written = FieldTable::new().with(QUEUE_TYPE, "classic");
        let expected = written.clone().with(INTERNAL_PURPOSE, "shovel");
        assert_eq!(arguments(&written), [expected.clone(), expected]);
    }
}
