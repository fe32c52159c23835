//! Keeps two clusters from reading the same queue at an upstream.
//!
//! The queue of an exchange link, or of a shovel from an exchange, is named after its cluster. Two clusters of the same
//! name would each get half of its messages. So a worker uses the queue only while it is the only consumer.
//!
//! The worker counts consumers instead of asking for an exclusive one. RabbitMQ's quorum queues ignore that request, a
//! pump needs two consumers for a moment to free its window, and a link must know before it replaces the queue's bindings.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::end::End;
use crate::end::topology::check_queue;
use crate::error::{Error, Result};
use crate::federation::remembered;
use crate::former::IN_USE_LIMIT;
use crate::worker::Worker;

const POLL: Duration = Duration::from_millis(250);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// When a running link should [check](check_alone) its queue again.
pub fn next_check() -> Instant {
    Instant::now() + CHECK_INTERVAL
}

/// Waits until `queue` has no consumer, and returns how long it has had one.
///
/// If this cluster has used the queue before, the consumer may be left from the worker's last connection or node. The
/// upstream drops that one once it misses its heartbeats. Any other consumer is an error.
#[warren_env::boxed]
pub async fn await_unused(worker: &Worker, end: &mut dyn End, queue: &str) -> Result<Duration> {
    let may_be_own = remembered::records(worker).iter().any(|record| record.queue == queue);
    let cluster = worker.cluster_name();
    let began = Instant::now();
    let mut waited = Duration::ZERO;
    loop {
        let consumers = match end.apply(vec![check_queue(queue)]).await {
            Err(error) if error.is_not_found() => 0,
            counts => counts?.consumer_count,
        };
        if consumers == 0 {
            return Ok(waited);
        }

        // Stop waiting after a rename, which gives the next attempt another queue.
        if !may_be_own || waited >= IN_USE_LIMIT || worker.cluster_name() != cluster {
            return Err(Error::SharedQueue(queue.to_owned()));
        }
        if waited.is_zero() {
            tracing::info!(worker = %worker.key, queue, "waiting for the upstream queue's consumer to end");
        }
        sleep(POLL).await;
        waited = began.elapsed();
    }
}

/// Fails if the queue that `end` consumes from has a second consumer. That one may have subscribed at the same moment, or
/// belong to a broker that does not look before it subscribes.
#[warren_env::boxed]
pub async fn check_alone(end: &mut dyn End, queue: &str) -> Result {
    match end.apply(vec![check_queue(queue)]).await?.consumer_count {
        0 | 1 => Ok(()),
        _ => Err(Error::SharedQueue(queue.to_owned())),
    }
}
