//! Deletes the upstream queues of an exchange link that an operator has removed, with their messages.

use std::sync::Arc;

use futures_util::future::join_all;
use warren_client::Uri;
use warren_metastore::records::UpstreamQueue;

use super::exchange::queue_name;
use super::{Upstream, remembered};
use crate::end::topology::{check_queue, delete_queue};
use crate::end::{self, Protocol};
use crate::error::Result;
use crate::job::Job;
use crate::worker::{Stop, Worker};

/// Deletes the link's queues and their records, unless another link needs them.
#[warren_env::boxed]
pub async fn clean_up(worker: &Worker, upstream: &Upstream, why: Stop) -> Result {
    // A successor takes over the records, and drains the queues.
    if why == Stop::Replaced {
        return Ok(());
    }

    // The last link of an exchange also cleans up the records that no successor has taken over.
    let others = remembered::other_links(worker);
    let mut records = remembered::records(worker);
    records.retain(|record| record.link == worker.key.id() || others.is_empty());

    // Find the present queue by its name, because the records are gone if the exchange was deleted. Run the deletions
    // concurrently, so that an unresponsive upstream delays none of the others.
    let cluster = worker.cluster_name();
    let recorded = Vec::from_iter(records.iter().map(|record| delete_recorded(worker, upstream, &others, record)));
    let deletions = Vec::from_iter(records.iter().map(|record| record.delete()));
    let (present, recorded, forgotten) = tokio::join!(
        delete_unused(worker, upstream, &others, |uri| queue_name(&worker.key, &cluster, uri)),
        join_all(recorded),
        remembered::write_all(worker, deletions),
    );
    recorded.into_iter().chain([present, forgotten]).collect()
}

/// Deletes a recorded queue, unless it is the one that the link has with its `present` upstream.
async fn delete_recorded(worker: &Worker, present: &Upstream, others: &[Arc<Job>], record: &UpstreamQueue) -> Result {
    let upstream = remembered::access_to(worker, record, present)?;
    let has_present_name = |uri: &Uri| queue_name(&worker.key, &worker.cluster_name(), uri) == record.queue;
    if upstream.definition == present.definition && upstream.uris.iter().any(has_present_name) {
        return Ok(());
    }
    delete_unused(worker, &upstream, others, |_| record.queue.clone()).await
}

/// Deletes a queue unless it is in use. The upstream then deletes the auto-delete exchange that feeds the queue.
async fn delete_unused(
    worker: &Worker,
    upstream: &Upstream,
    others: &[Arc<Job>],
    name_at: impl Fn(&Uri) -> String,
) -> Result {
    if !upstream.clean_up {
        return Ok(());
    }
    let (mut end, uri) = end::connect(worker, Protocol::Amqp091, &upstream.uris).await?;
    let queue = name_at(&uri);

    // Another link may share the queue. Check the links' definitions too, because the consumer count misses a link that
    // has not subscribed yet.
    if !remembered::is_used_by(worker, others, &queue, &upstream.uris)
        && end.apply(vec![check_queue(&queue)]).await?.consumer_count == 0
    {
        end.apply(vec![delete_queue(&queue)]).await?;
    }
    end.close().await;
    Ok(())
}
