//! What one round reads from the source.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use warren_client::republish::is_subscription;
use warren_metastore::pcre;
use warren_metastore::records::Hold;

use super::delayed::Delayed;
use super::options::Options;
use super::upstreams::{self, Upstream};
use crate::api::{Api, Name, ONLY_OUTBOX, UPSTREAM, UPSTREAM_SET as SET, is_of_warren, name_of, text};
use crate::error::Result;

const PATTERN: &str = "federation-upstream-pattern";

pub struct Queue {
    /// Ready and unacknowledged; `None` while the source has no statistics of it.
    pub messages: Option<u64>,
    pub unacknowledged: u64,
    /// The part of `messages` that cannot be read yet.
    pub delayed: Option<Delayed>,
    /// The number of messages that a restart would lose.
    pub transient: u64,
    /// The node of the queue's leader.
    pub node: String,
    pub is_replicated: bool,
    pub arguments: Value,
    pub durable: bool,
    pub auto_delete: bool,
    pub is_quorum: bool,
    pub is_warren: bool,
    /// All its `messages` are dead letters on their way to other queues of the source.
    pub has_only_outbox: bool,
    pub is_paused: bool,
    pub has_delivery_rate: bool,
    /// The queue is an exchange's holding queue. That exchange is treated as its dead-letter exchange.
    pub is_holding: bool,
    pub has_groups: bool,
    pub message_ttl_ms: Option<u64>,
    pub expires_ms: Option<u64>,
    /// The total size of its message bodies.
    pub bytes: u64,
    pub has_single_consumer: bool,
    pub dead_letter_exchange: Option<String>,
    pub dead_letter_key: Option<String>,
    /// Its messages' routing keys decide where they go next, or are their topics in MQTT or STOMP.
    pub needs_keys: bool,
}

impl Queue {
    pub fn read(queue: &Value) -> Self {
        let mut arguments = queue["arguments"].as_object().cloned().unwrap_or_default();
        arguments.insert("x-queue-type".into(), queue["type"].clone());
        let dead_letters = setting(queue, "dead-letter-exchange").is_some();
        let persistent = if queue["durable"] == false { Some(0) } else { queue["messages_persistent"].as_u64() };
        Queue {
            messages: depth(queue),
            unacknowledged: queue["messages_unacknowledged"].as_u64().unwrap_or(0),
            delayed: Delayed::of(queue),
            transient: depth(queue).zip(persistent).map_or(0, |(all, persistent)| all.saturating_sub(persistent)),
            node: text(queue, "node").to_owned(),
            is_replicated: queue["type"] == "quorum" || !queue["synchronised_slave_nodes"][0].is_null(),
            arguments: arguments.into(),
            durable: queue["durable"] != false,
            auto_delete: queue["auto_delete"] == true,
            is_quorum: queue["type"] == "quorum",
            has_single_consumer: queue["arguments"]["x-single-active-consumer"] == true,
            is_warren: is_of_warren(queue),
            has_only_outbox: queue[ONLY_OUTBOX] == true,
            is_paused: queue["paused"] == true,
            has_delivery_rate: setting(queue, "delivery-rate").is_some(),
            is_holding: queue["arguments"].get(Hold::ARGUMENT).is_some(),
            has_groups: queue["arguments"]["x-message-groups"] == true,
            message_ttl_ms: least(queue, "message-ttl"),
            expires_ms: least(queue, "expires"),
            bytes: queue["message_bytes"].as_u64().unwrap_or(0),
            dead_letter_exchange: setting(queue, "dead-letter-exchange").and_then(Value::as_str).map(str::to_owned),
            dead_letter_key: setting(queue, "dead-letter-routing-key").and_then(Value::as_str).map(str::to_owned),
            needs_keys: (dead_letters && setting(queue, "dead-letter-routing-key").is_none())
                || is_subscription(text(queue, "name")),
        }
    }
}

/// A queue's argument, or else its policy's value, by the policy's key.
pub fn setting<'a>(queue: &'a Value, key: &str) -> Option<&'a Value> {
    queue["arguments"].get(format!("x-{key}")).or_else(|| queue["effective_policy_definition"].get(key))
}

/// A limit of a queue, for which the lower of argument and policy applies.
pub fn least(queue: &Value, key: &str) -> Option<u64> {
    let values = [&queue["arguments"][format!("x-{key}")], &queue["effective_policy_definition"][key]];
    values.into_iter().filter_map(Value::as_u64).min()
}

#[derive(Clone, Copy, PartialEq)]
pub enum Skip {
    Stream,
    Exclusive,
}

impl Skip {
    pub fn of(queue: &Value) -> Option<Skip> {
        if queue["type"] == "stream" {
            Some(Skip::Stream)
        } else {
            (queue["exclusive"] == true).then_some(Skip::Exclusive)
        }
    }

    pub fn reason(self) -> &'static str {
        match self {
            Skip::Stream => "a stream cannot be drained",
            Skip::Exclusive => "an exclusive queue cannot be consumed",
        }
    }
}

#[derive(Default)]
pub struct Snapshot {
    /// The queues to drain.
    pub queues: BTreeMap<Name, Queue>,
    pub skipped: BTreeMap<Name, Skip>,
    pub upstreams: BTreeMap<Name, Upstream>,
    /// The upstreams of `queues`.
    pub feeding: BTreeSet<Name>,
}

impl Snapshot {
    pub fn read(api: &Api, options: &Options) -> Result<Snapshot> {
        let mut parameters = api.list("parameters")?;
        parameters.retain(|parameter| options.covers(text(parameter, "vhost")));
        let mut snapshot = Snapshot { upstreams: upstreams::read(api, &parameters, options)?, ..Snapshot::default() };
        for queue in api.queues_with_outboxes()?.iter().filter(|queue| in_scope(queue, options)) {
            let name = name_of(queue);
            if let Some(skip) = Skip::of(queue) {
                snapshot.skipped.insert(name, skip);
                continue;
            }
            let feeds = |upstream: &&Name| {
                upstream.0 == name.0 && selects(&queue["effective_policy_definition"], upstream, &parameters)
            };
            snapshot.feeding.extend(snapshot.upstreams.keys().filter(feeds).cloned());
            snapshot.queues.insert(name, Queue::read(queue));
        }
        Ok(snapshot)
    }

    /// The queues that have messages.
    pub fn orphaned(&self) -> impl Iterator<Item = (&Name, &Queue)> {
        self.queues.iter().filter(|(_, queue)| queue.messages > Some(0))
    }

    pub fn remaining(&self) -> u64 {
        self.queues.values().filter_map(|queue| queue.messages).sum()
    }

    pub fn check_conflicts(&self, options: &Options) -> Result<()> {
        self.upstreams.iter().try_for_each(|(name, upstream)| upstream.definition(name, options.prefer).map(drop))
    }
}

/// A queue's number of messages, or `None` if the queue is unavailable and its count may be stale.
pub fn depth(queue: &Value) -> Option<u64> {
    queue["messages"].as_u64().filter(|_| !matches!(text(queue, "state"), "down" | "stopped" | "crashed" | "minority"))
}

fn in_scope(queue: &Value, options: &Options) -> bool {
    // Assume that a queue without statistics may be federated, because RabbitMQ does not show its policy either.
    let may_be_federated = match queue.get("effective_policy_definition") {
        Some(policy) => [UPSTREAM, SET, PATTERN].iter().any(|key| policy.get(key).is_some()),
        None => depth(queue).is_none() && Skip::of(queue).is_none(),
    };
    options.covers(text(queue, "vhost"))
        && (options.all_queues || may_be_federated)
        && !(options.is_cutover && Skip::of(queue) == Some(Skip::Stream))
        && queue["arguments"].get("x-internal-purpose").is_none()
        && options.matches(text(queue, "name"))
}

fn selects(policy: &Value, (vhost, upstream): &Name, parameters: &[Value]) -> bool {
    let set =
        parameters.iter().find(|set| set["component"] == SET && set["vhost"] == *vhost && set["name"] == policy[SET]);
    let matches =
        |pattern| pcre::compile(pattern).map_or(true, |pattern| pattern.is_match(upstream.as_str()).unwrap_or(true));
    policy[UPSTREAM] == *upstream
        || policy[SET] == "all"
        || set
            .and_then(|set| set["value"].as_array())
            .is_some_and(|set| set.iter().any(|element| element["upstream"] == *upstream))
        || policy[PATTERN].as_str().is_some_and(matches)
}
