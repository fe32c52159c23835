//! Stores and finds retained messages.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use warren_broker::metadata::WriteError;
use warren_broker::session::confirms::Token;
use warren_metastore::machine::Write;
use warren_metastore::records::{MqttRetained, RetainedUsage};
use warren_metastore::tree::{MAX_PAYLOAD, Tree};
use warren_proto::message::Message;

use crate::service::Mqtt;
use crate::stats::MqttStats;

/// How long a read waits for the metadata store, and a write for a majority.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// Topics in one metadata command. Their bytes are bounded by one message plus one read of the socket.
pub const WRITES_PER_COMMAND: usize = 500;
/// Steps of a search after which other tasks get a turn.
const STEPS_PER_TURN: usize = 1024;

/// A retained publish or will. One without a payload deletes.
pub struct Update {
    pub message: Message,
    /// Set if the publisher waits for an acknowledgement.
    pub token: Option<Token>,
}

/// The updates of each topic in their order, by [key](Message::mqtt_key).
pub type Updates = BTreeMap<String, Vec<Update>>;

/// What a command does with some updates.
#[derive(Default)]
struct Plan<'u> {
    /// For each key, the last update that is within the limits.
    admitted: Vec<(&'u str, &'u Message)>,
    /// The deletions of what earlier releases have stored for those topics under another key.
    superseded: Vec<Write>,
    refused: Vec<&'u Update>,
}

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
    /// Commits retained publishes, and returns the tokens of those that a limit refuses. Their topics keep what they had.
    /// The command begins with a `guard`, which aborts it if the publisher has lost its client identifier.
    pub(crate) async fn retain(
        &self,
        vhost: &Arc<str>,
        updates: &[(String, Vec<Update>)],
        guard: Write,
        since: Instant,
    ) -> Result<Vec<Token>, WriteError> {
        let (Plan { admitted, superseded, refused }, _reservation) = self.plan(vhost, updates);
        let bytes = admitted.iter().map(|(_, message)| message.encoded_len()).sum();
        let writes = admitted.into_iter().map(|(key, message)| match message.body().is_empty() {
            true => MqttRetained::delete(vhost, key),
            false => MqttRetained::put(vhost, key, [&message.head()[..], message.body()].concat().into()),
        });
        let write = writes.chain(superseded).fold(guard, Write::and);
        self.writes_of(vhost).retained.write(write, bytes, since).await?;

        self.count_not_retained(refused.len());
        Ok(refused.iter().filter_map(|update| update.token).collect())
    }

    pub(crate) fn count_not_retained(&self, messages: usize) {
        self.broker.stats().totals::<MqttStats>().not_retained.fetch_add(messages as u64, Relaxed);
    }

    /// Decides on some updates, and keeps the room that they need.
    fn plan<'a, 'u>(
        &'a self,
        vhost: &'a Arc<str>,
        updates: &'u [(String, Vec<Update>)],
    ) -> (Plan<'u>, Reservation<'a>) {
        let mut all = self.quotas.reserved.lock();
        // Load the view under the lock. A reservation ends only after its write is in the view, so no write can be
        // missing from both.
        let view = self.broker.metadata().projections().load();
        let reserved = all.entry(Arc::clone(vhost)).or_default();
        let before = view.vhost(vhost).map(|vhost| vhost.retained()).unwrap_or_default().plus(*reserved);

        let mut usage = before;
        let mut plan = Plan::default();
        for (key, updates) in updates {
            let earlier = updates.first().and_then(|update| under_routing_key(view.tree(), vhost, &update.message));
            let old = MqttRetained::get(view.tree(), vhost, key).or_else(|| earlier.clone());
            let old_size = old.map(|old| old.container.len());
            let others = usage.minus(RetainedUsage::of(old_size));

            let mut last = None;
            for update in updates {
                match self.admits(vhost, &update.message, old_size, others) {
                    true => last = Some(&update.message),
                    false => plan.refused.push(update),
                }
            }
            if let Some(message) = last {
                usage = others.plus(RetainedUsage::of((!message.body().is_empty()).then(|| message.encoded_len())));
                plan.admitted.push((key, message));
                plan.superseded.extend(earlier.map(|earlier| earlier.expire(vhost, message.routing_key_str())));
            }
        }

        let growth = usage.minus(before);
        *reserved = reserved.plus(growth);
        (plan, Reservation { quotas: &self.quotas, vhost, growth })
    }

    /// Whether a message may replace one of `old_size`, beside the messages of the `others`.
    fn admits(&self, vhost: &str, message: &Message, old_size: Option<usize>, others: RetainedUsage) -> bool {
        let size = message.encoded_len();
        let fits = size <= MAX_PAYLOAD
            && (old_size.is_some() || others.messages < self.settings.max_retained_messages)
            && (Some(size) <= old_size || others.bytes + size <= self.settings.max_retained_bytes);
        let is_admitted = fits || message.body().is_empty();
        if !is_admitted && self.warnings.retained_limit.is_due() {
            let reason = if size > MAX_PAYLOAD { "it is over 1 MiB" } else { "mqtt.retained_message_store is full" };
            tracing::warn!(
                vhost,
                key = message.routing_key_str(),
                size,
                usage.messages = others.messages,
                usage.bytes = others.bytes,
                reason,
                "message not retained"
            );
        }
        is_admitted
    }
}

/// For a topic with dots, the message that an earlier release may have stored for it.
fn under_routing_key(tree: &Tree, vhost: &str, message: &Message) -> Option<MqttRetained> {
    message.dotted_mqtt_key()?;
    let stored = MqttRetained::get(tree, vhost, message.routing_key_str())?;
    parse(&stored.container)?.exact_mqtt_key().is_none().then_some(stored)
}
