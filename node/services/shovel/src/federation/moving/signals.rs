//! What a running link is told from outside: its options for the way back, and that clients poll its queue.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;
use warren_broker::Broker;

use crate::job::{Job, JobId, Jobs};
use crate::rpc::{self, Call};

/// The key of an upstream whose links return messages to its consumers.
pub const TWO_WAY: &str = "two-way";
/// The key that lets those links return messages which the upstream cannot take unchanged.
pub const ALLOW_CHANGES: &str = "allow-changed-messages";
/// For how long a get counts as a consumer.
const POLL_LIFETIME: Duration = Duration::from_secs(10);

/// The keys of an upstream that take effect without a restart of its links. A restart would end a link's subscription,
/// and the upstream would delete an auto-delete queue.
#[derive(Clone, Copy, Default)]
pub struct Options {
    pub is_two_way: bool,
    pub allows_changes: bool,
}

#[derive(Default)]
pub struct Signals {
    options: Mutex<Options>,
    polled_at: Mutex<Option<Instant>>,
}

impl Signals {
    pub fn configure(&self, definition: &Value) {
        *self.options.lock() =
            Options { is_two_way: definition[TWO_WAY] == true, allows_changes: definition[ALLOW_CHANGES] == true };
    }

    pub fn options(&self) -> Options {
        *self.options.lock()
    }

    pub fn note_poll(&self) {
        *self.polled_at.lock() = Some(Instant::now());
    }

    pub fn is_polled(&self) -> bool {
        self.polled_at.lock().is_some_and(|at| at.elapsed() < POLL_LIFETIME)
    }
}

/// Whether two definitions differ in nothing but their [`Options`].
pub fn differ_only_in_options(old: &Value, new: &Value) -> bool {
    let Some((old, new)) = old.as_object().zip(new.as_object()) else { return false };
    old.keys().chain(new.keys()).all(|key| key == TWO_WAY || key == ALLOW_CHANGES || old.get(key) == new.get(key))
}

/// Tells the links, which run on their queues' leaders, of the latest gets through this node.
pub fn announce_polls(broker: &Arc<Broker>, jobs: &Jobs) {
    broker.polls().set_enabled(jobs.values().any(|job| job.is_of_cutover()));
    let polled = broker.polls().take();
    if polled.is_empty() {
        return;
    }

    let is_polled = |job: &Job| job.queue.as_ref().is_some_and(|queue| polled.contains(&queue.group));
    let links: Vec<JobId> =
        jobs.iter().filter(|(_, job)| is_polled(job) && job.is_of_cutover()).map(|(id, _)| *id).collect();
    if links.is_empty() {
        return;
    }

    // Tell every node, because a node without a replica does not know a queue's leader. Do not wait for the replies: a
    // silent peer would delay the renewal of leases. The next get repeats a lost call.
    for node in rpc::running_nodes(broker) {
        let broker = Arc::clone(broker);
        let call = Call::Polled(links.clone());
        tokio::spawn(async move { rpc::call::<Value>(&broker, node, call).await });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_options_change_without_a_restart() {
        let old = json!({"uri": "amqp://a", "move": true});
        assert!(differ_only_in_options(&old, &json!({"uri": "amqp://a", "move": true, "two-way": true})));
        assert!(!differ_only_in_options(&old, &json!({"uri": "amqp://b", "move": true, "two-way": true})));
        assert!(!differ_only_in_options(&old, &json!({"uri": "amqp://a"})));
    }

    #[tokio::test(start_paused = true)]
    async fn a_get_counts_as_a_consumer_for_a_limited_time() {
        let signals = Signals::default();
        assert!(!signals.is_polled());

        signals.note_poll();
        tokio::time::advance(POLL_LIFETIME / 2).await;
        assert!(signals.is_polled());
        tokio::time::advance(POLL_LIFETIME / 2).await;
        assert!(!signals.is_polled());
    }
}
