//! Deletes the upstream queue of an exchange link whose record went with its exchange or virtual host.
//!
//! Its messages have nowhere to go, and nothing is left that could try again. Every other removed link has its queues
//! [retired](crate::former).

use super::exchange::queue_name;
use super::{Upstream, remembered};
use crate::end::topology::{check_queue, delete_queue};
use crate::end::{self, Protocol};
use crate::error::Result;
use crate::worker::Worker;

/// Deletes the queue unless it is in use. The upstream then deletes the auto-delete exchange that feeds the queue.
#[warren_env::boxed]
pub async fn clean_up(worker: &Worker, upstream: &Upstream) -> Result {
    let has_exchange = worker.broker.metadata().exchange(&worker.key.vhost, &worker.key.name).is_some();
    if !upstream.clean_up || has_exchange || !remembered::records(worker).is_empty() {
        return Ok(());
    }

    let (mut end, uri) = end::connect(worker, Protocol::Amqp091, &upstream.uris).await?;
    let queue = queue_name(&worker.key, &worker.link_name(), &uri);
    if end.apply(vec![check_queue(&queue)]).await?.consumer_count == 0 {
        end.apply(vec![delete_queue(&queue)]).await?;
    }
    end.close().await;
    Ok(())
}
