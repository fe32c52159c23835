//! Stores and finds retained messages.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_broker::metadata::WriteError;
use warren_env::time::Instant;
use warren_metastore::machine::Write;
use warren_metastore::records::MqttRetained;
use warren_metastore::tree::{MAX_PAYLOAD, Tree};
use warren_proto::message::Message;
use warren_proto::mqtt::topic;

use crate::service::Mqtt;

/// How long a read or a write waits for the metadata store. The connection does nothing else meanwhile.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// Messages in one metadata command. Their bytes are bounded by one message plus one read of the socket.
const WRITES_PER_COMMAND: usize = 500;
/// Age at which a count is stale. It includes this node's later writes, but not those of other nodes.
const RECOUNT_AFTER: Duration = Duration::from_secs(1);

/// Retained publishes by routing key. One without a payload deletes.
pub type Updates = BTreeMap<String, Message>;

struct Usage {
    messages: usize,
    bytes: usize,
    counted: Instant,
}

impl Usage {
    fn count(tree: &Tree, vhost: &str) -> Self {
        let mut usage = Usage { messages: 0, bytes: 0, counted: Instant::now() };
        MqttRetained::visit(tree, vhost, "", &mut |retained| {
            usage.messages += 1;
            usage.bytes += retained.container.len();
        });
        usage
    }
}

/// What the virtual hosts have retained.
#[derive(Default)]
pub struct Quotas {
    usage: Mutex<HashMap<Arc<str>, Usage>>,
}

pub fn parse(container: &Arc<[u8]>) -> Option<Message> {
    Message::parse(Bytes::from_owner(Arc::clone(container))).ok()
}

/// The stored messages that match a pattern.
pub fn matching(tree: &Tree, vhost: &str, pattern: &str) -> Vec<Arc<[u8]>> {
    let Some(wildcard) = pattern.find(['+', '#']) else {
        return MqttRetained::get(tree, vhost, pattern).into_iter().map(|retained| retained.container).collect();
    };
    let mut found = Vec::new();
    let mut add = |retained: MqttRetained| {
        if parse(&retained.container).is_some_and(|message| topic::matches(pattern, message.routing_key())) {
            found.push(retained.container);
        }
    };
    MqttRetained::visit(tree, vhost, &pattern[..wildcard], &mut add);
    // `a/#` matches `a`, which may lie outside the directory of `a/`.
    let parent = pattern.strip_suffix(".#").and_then(|key| MqttRetained::get(tree, vhost, key));
    if let Some(parent) = parent.filter(|parent| !found.iter().any(|other| Arc::ptr_eq(other, &parent.container))) {
        found.push(parent.container);
    }
    found
}

impl Mqtt {
    /// Commits retained publishes. A message over a limit deletes the outdated one of its topic.
    /// Each command begins with a `guard`, which aborts it if the publisher has lost its client identifier.
    pub(crate) async fn retain(
        &self,
        vhost: &Arc<str>,
        updates: Updates,
        mut guard: impl FnMut() -> Write,
    ) -> Result<(), WriteError> {
        let updates: Vec<_> = updates.into_iter().collect();
        for chunk in updates.chunks(WRITES_PER_COMMAND) {
            let tree = self.broker.metadata().tree();
            let writes = chunk.iter().map(|(key, message)| match self.reserve(&tree, vhost, key, message) {
                true => MqttRetained::put(vhost, key, [&message.head()[..], message.body()].concat().into()),
                false => MqttRetained::delete(vhost, key),
            });
            let write = writes.fold(guard(), Write::and);
            self.broker.metadata().write_within(write, STORE_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Counts an update against the limits, and returns whether its message is to be stored.
    fn reserve(&self, tree: &Tree, vhost: &Arc<str>, key: &str, message: &Message) -> bool {
        let mut all = self.quotas.usage.lock();
        all.retain(|_, usage| usage.counted.elapsed() < RECOUNT_AFTER);
        let usage = all.entry(Arc::clone(vhost)).or_insert_with(|| Usage::count(tree, vhost));
        let old = MqttRetained::get(tree, vhost, key).map(|old| old.container.len());
        usage.messages = usage.messages.saturating_sub(old.is_some().into());
        usage.bytes = usage.bytes.saturating_sub(old.unwrap_or(0));
        if message.body().is_empty() {
            return false;
        }
        let size = message.encoded_len();
        let fits = size <= MAX_PAYLOAD
            && (old.is_some() || usage.messages < self.settings.max_retained_messages)
            && (Some(size) <= old || usage.bytes + size <= self.settings.max_retained_bytes);
        if fits {
            usage.messages += 1;
            usage.bytes += size;
            return true;
        }
        if self.warnings.retained_limit.is_due() {
            tracing::warn!(
                vhost = &**vhost,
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
