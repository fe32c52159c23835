//! Stops the timeouts of consumers while the broker holds back their connection's input.
//!
//! A queue keeps the time, so the session asks it to postpone the consumer's deadlines. That costs a replicated queue
//! a log entry, and an alarm can hold thousands of connections for hours. So each request also pays in advance for a
//! part of the timeout, and a consumer that really hangs is noticed at most that much later.

use std::time::Duration;

use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_proto::table::FieldTable;

use crate::queue_rpc::protocol::QueueRequest;
use crate::queue_rpc::router::QueueRouter;
use crate::session::consume::Consuming;
use crate::session::consume::consumer::SessionConsumer;
use crate::session::driver::Driver;

/// Shorter holds are only added up, since flow control holds every busy publisher now and then.
const MIN_HOLD: Duration = Duration::from_millis(100);
/// A request pays in advance for the timeout divided by this.
const ADVANCE_DIVISOR: u32 = 8;
/// The most that is paid in advance. It is also the interval at which a policy's new timeout is noticed.
const MAX_ADVANCE: Duration = Duration::from_secs(60);

/// The timeout of the queue's consumers that have set none of their own.
pub(super) fn queue_timeout(router: &QueueRouter, queue: &QueueTarget) -> Duration {
    let arguments = FieldTable::decode_bare(&queue.record().arguments).unwrap_or_default();
    let policies = warren_policy::merged(&router.metadata().queue_policies(&queue.vhost, &queue.name, queue.kind));
    let of_queue = warren_policy::classic_config(&arguments, &policies).consumer_timeout_ms;
    of_queue.or(router.settings.consumer_timeout_ms).map_or(Duration::MAX, Duration::from_millis)
}

fn own_timeout(consumer: &SessionConsumer) -> Option<Duration> {
    let Some(QueueRequest::Attach { timeout_ms, .. }) = consumer.attach.as_deref() else { return None };
    timeout_ms.map(Duration::from_millis)
}

impl Consuming {
    /// Postpones the timeouts of unsettled deliveries by the time for which the input was held since the last call.
    pub fn postpone_timeouts(&mut self, driver: &mut Driver, now: Instant) {
        let total = driver.input_held_for(now);
        let held = total.saturating_sub(self.input_held);
        if held < MIN_HOLD {
            return;
        }
        self.input_held = total;

        for (_, consumer) in self.consumers.iter_mut().filter(|(_, c)| c.unsettled > 0 && c.feed.is_none()) {
            if let Some(timer) = consumer.credit.as_mut().and_then(|credit| credit.stall_timer.as_mut()) {
                timer.postpone(held, now);
                continue;
            }
            if let Some(left) = consumer.advance.checked_sub(held) {
                consumer.advance = left;
                continue;
            }

            let Some(stream) = driver.streams.get(&consumer.group) else { continue };
            let timeout = own_timeout(consumer).unwrap_or_else(|| queue_timeout(&driver.router, stream.target()));
            let owed = held - consumer.advance;
            consumer.advance = (timeout / ADVANCE_DIVISOR).min(MAX_ADVANCE);
            let by_ms = (owed + consumer.advance).as_millis() as u64;
            driver.command(consumer.group, QueueRequest::Postpone { key: consumer.handle.key, by_ms });
        }
    }
}
