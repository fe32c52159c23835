//! Stores and finds retained messages.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use warren_broker::metadata::WriteError;
use warren_metastore::machine::Write;
use warren_metastore::records::{MqttRetained, RetainedUsage};
use warren_metastore::tree::{MAX_PAYLOAD, Tree};
use warren_proto::message::Message;

use crate::service::Mqtt;

/// How long a read waits for the metadata store, and a write for a majority.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// Messages in one metadata command. Their bytes are bounded by one message plus one read of the socket.
pub const WRITES_PER_COMMAND: usize = 500;
/// Steps of a search after which other tasks get a turn.
const STEPS_PER_TURN: usize = 1024;

/// Retained publishes by routing key. One without a payload deletes.
pub type Updates = BTreeMap<String, Message>;

/// What this node's writes that are under way add to the virtual hosts' retained messages.
#[derive(Default)]
pub struct Quotas {
    reserved: Mutex<HashMap<Arc<str>, RetainedUsage>>,
}

/// Keeps room for one write, so that concurrent ones cannot pass a limit together.
struct Reservation<'a> {
    quotas: &'a Quotas,
    vhost: &'a Arc<str>,
    growth: RetainedUsage,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut reserved = self.quotas.reserved.lock();
        let rest = reserved.remove(self.vhost).unwrap_or_default().minus(self.growth);
        reserved.extend((rest != RetainedUsage::default()).then(|| (Arc::clone(self.vhost), rest)));
    }
}

pub fn parse(container: &Arc<[u8]>) -> Option<Message> {
    Message::parse(Bytes::from_owner(Arc::clone(container))).ok()
}

/// Calls `found` for the stored messages that may match a pattern. Other tasks run meanwhile.
pub async fn search(tree: &Tree, vhost: &str, pattern: &str, mut found: impl FnMut(MqttRetained, Message)) {
    for (step, candidate) in MqttRetained::search(tree, vhost, pattern).enumerate() {
        if let Some((message, stored)) = candidate.and_then(|stored| Some((parse(&stored.container)?, stored))) {
            found(stored, message);
        }
        if step % STEPS_PER_TURN == STEPS_PER_TURN - 1 {
            tokio::task::yield_now().await;
        }
    }
    // Let short searches yield too, since a client may ask for thousands of them.
    tokio::task::consume_budget().await;
}

impl Mqtt {
    /// Commits retained publishes. A message over a limit deletes the outdated one of its topic.
    /// The command begins with a `guard`, which aborts it if the publisher has lost its client identifier.
    pub(crate) async fn retain(
        &self,
        vhost: &Arc<str>,
        updates: &[(String, Message)],
        guard: Write,
        since: Instant,
    ) -> Result<(), WriteError> {
        let (writes, _reservation) = self.plan(vhost, updates);
        let write = writes.into_iter().fold(guard, Write::and);
        let bytes = updates.iter().map(|(_, message)| message.encoded_len()).sum();
        self.writes_of(vhost).retained.write(write, bytes, since).await
    }

    /// The writes for some updates, and the room that they need.
    fn plan<'a>(&'a self, vhost: &'a Arc<str>, updates: &[(String, Message)]) -> (Vec<Write>, Reservation<'a>) {
        let mut all = self.quotas.reserved.lock();
        // Load the view under the lock. A reservation ends only after its write is in the view, so no write can be
        // missing from both.
        let view = self.broker.metadata().projections().load();
        let reserved = all.entry(Arc::clone(vhost)).or_default();
        let before = view.vhost(vhost).map(|vhost| vhost.retained()).unwrap_or_default().plus(*reserved);
        let mut usage = before;
        let stored: Vec<bool> = updates
            .iter()
            .map(|(key, message)| self.admit_update(view.tree(), vhost, key, message, &mut usage))
            .collect();
        let growth = usage.minus(before);
        *reserved = reserved.plus(growth);
        drop(all);
        let writes = updates.iter().zip(stored).map(|((key, message), is_stored)| match is_stored {
            true => MqttRetained::put(vhost, key, [&message.head()[..], message.body()].concat().into()),
            false => MqttRetained::delete(vhost, key),
        });
        (writes.collect(), Reservation { quotas: &self.quotas, vhost, growth })
    }

    /// Counts an update against the limits, and returns whether its message is to be stored.
    fn admit_update(&self, tree: &Tree, vhost: &str, key: &str, message: &Message, usage: &mut RetainedUsage) -> bool {
        let old = MqttRetained::get(tree, vhost, key).map(|old| old.container.len());
        *usage = usage.minus(RetainedUsage::of(old));
        if message.body().is_empty() {
            return false;
        }
        let size = message.encoded_len();
        let fits = size <= MAX_PAYLOAD
            && (old.is_some() || usage.messages < self.settings.max_retained_messages)
            && (Some(size) <= old || usage.bytes + size <= self.settings.max_retained_bytes);
        if fits {
            *usage = usage.plus(RetainedUsage::of(Some(size)));
            return true;
        }
        if self.warnings.retained_limit.is_due() {
            tracing::warn!(
                vhost,
                key,
                size,
                usage.messages,
                usage.bytes,
                "message not retained: it is over 1 MiB, or mqtt.retained_message_store is full"
            );
        }
        false
    }
}
