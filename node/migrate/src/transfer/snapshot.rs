//! What one round reads from the source.

use std::collections::{BTreeMap, BTreeSet};

use fancy_regex::Regex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::options::Options;
use super::upstreams::{self, Upstream};
use crate::api::{Api, Name, SHOVEL, UPSTREAM, name_of, path, text};
use crate::error::Result;

const SET: &str = "federation-upstream-set";
const PATTERN: &str = "federation-upstream-pattern";
/// Marks a shovel as this command's. It has no effect in a URI without a host, and RabbitMQ 3 accepts no custom key.
const MARKER: &str = "?hostname=warren-transfer";
/// Bytes of a queue's name that fit in its shovel's.
const MAX_NAME: usize = 180;

pub fn shovel_name((vhost, queue): &Name) -> Name {
    let digest = if queue.len() > MAX_NAME { format!("{:x}", Sha256::digest(queue)) } else { String::new() };
    (vhost.clone(), format!("transfer-{}{digest}", &queue[..queue.floor_char_boundary(MAX_NAME)]))
}

pub fn shovel_definition((vhost, queue): &Name, target_uri: &str, target_queue: &str) -> Value {
    json!({
        "src-uri": format!("amqp:///{}{MARKER}", path(&[vhost])),
        "src-queue": queue,
        "src-prefetch-count": 1000,
        "dest-uri": target_uri,
        "dest-queue": target_queue,
        "ack-mode": "on-confirm",
        "reconnect-delay": 5,
    })
}

pub struct Queue {
    /// Ready and unacknowledged; `None` while the source has no statistics of it.
    pub messages: Option<u64>,
    pub unacknowledged: u64,
    pub arguments: Value,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Skip {
    Stream,
    Exclusive,
    ForeignShovel,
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
            Skip::ForeignShovel => "another shovel has the name that its shovel needs",
        }
    }
}

pub struct Shovel {
    pub definition: Value,
    pub status: Value,
}

impl Shovel {
    /// Why it is not running.
    pub fn problem(&self) -> Option<String> {
        let state = self.status["state"].as_str().unwrap_or("starting");
        matches!(state, "starting" | "terminated")
            .then(|| format!("its shovel is {state} {}", warren_client::redact(text(&self.status, "reason"))))
    }
}

#[derive(Default)]
pub struct Snapshot {
    /// The queues to drain.
    pub queues: BTreeMap<Name, Queue>,
    pub skipped: BTreeMap<Name, Skip>,
    /// This command's shovels, by their queues.
    pub shovels: BTreeMap<Name, Shovel>,
    pub upstreams: BTreeMap<Name, Upstream>,
    /// The upstreams of `queues`.
    pub feeding: BTreeSet<Name>,
}

impl Snapshot {
    pub fn read(api: &Api, options: &Options) -> Result<Snapshot> {
        let mut parameters = api.list("parameters")?;
        parameters.retain(|parameter| options.covers(text(parameter, "vhost")));
        let mut snapshot = Snapshot { upstreams: upstreams::read(api, &parameters, options)?, ..Snapshot::default() };
        let foreign = snapshot.read_shovels(api, &parameters)?;
        for queue in api.queues()?.iter().filter(|queue| in_scope(queue, options)) {
            let name = name_of(queue);
            if let Some(skip) = Skip::of(queue).or(foreign.contains(&shovel_name(&name)).then_some(Skip::ForeignShovel))
            {
                snapshot.skipped.insert(name, skip);
                continue;
            }
            let feeds = |upstream: &&Name| {
                upstream.0 == name.0 && selects(&queue["effective_policy_definition"], upstream, &parameters)
            };
            snapshot.feeding.extend(snapshot.upstreams.keys().filter(feeds).cloned());
            let mut arguments = queue["arguments"].as_object().cloned().unwrap_or_default();
            arguments.insert("x-queue-type".into(), queue["type"].clone());
            snapshot.queues.insert(
                name,
                Queue {
                    messages: depth(queue),
                    unacknowledged: queue["messages_unacknowledged"].as_u64().unwrap_or(0),
                    arguments: arguments.into(),
                },
            );
        }
        Ok(snapshot)
    }

    /// Returns the names of other shovels.
    fn read_shovels(&mut self, api: &Api, parameters: &[Value]) -> Result<BTreeSet<Name>> {
        let mut statuses: BTreeMap<_, _> =
            api.list("shovels")?.into_iter().map(|status| (name_of(&status), status)).collect();
        let mut foreign = BTreeSet::new();
        for parameter in parameters.iter().filter(|parameter| parameter["component"] == SHOVEL) {
            let (name, definition) = (name_of(parameter), parameter["value"].clone());
            let queue = (name.0.clone(), text(&definition, "src-queue").to_owned());
            if text(&definition, "src-uri").ends_with(MARKER) && name == shovel_name(&queue) {
                self.shovels.insert(queue, Shovel { definition, status: statuses.remove(&name).unwrap_or_default() });
            } else {
                foreign.insert(name);
            }
        }
        Ok(foreign)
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

/// A queue's messages. An unavailable queue's count is not believed.
pub fn depth(queue: &Value) -> Option<u64> {
    queue["messages"].as_u64().filter(|_| !matches!(text(queue, "state"), "down" | "stopped" | "crashed" | "minority"))
}

fn in_scope(queue: &Value, options: &Options) -> bool {
    // Without statistics, RabbitMQ does not show the policy either.
    let may_be_federated = match queue.get("effective_policy_definition") {
        Some(policy) => [UPSTREAM, SET, PATTERN].iter().any(|key| policy.get(key).is_some()),
        None => depth(queue).is_none() && Skip::of(queue).is_none(),
    };
    options.covers(text(queue, "vhost"))
        && (options.all_queues || may_be_federated)
        && queue["arguments"].get("x-internal-purpose").is_none()
        && options.queue_pattern.as_ref().is_none_or(|pattern| pattern.is_match(text(queue, "name")).unwrap_or(false))
}

fn selects(policy: &Value, (vhost, upstream): &Name, parameters: &[Value]) -> bool {
    let set =
        parameters.iter().find(|set| set["component"] == SET && set["vhost"] == *vhost && set["name"] == policy[SET]);
    let matches =
        |pattern| Regex::new(pattern).map_or(true, |pattern| pattern.is_match(upstream.as_str()).unwrap_or(true));
    policy[UPSTREAM] == *upstream
        || policy[SET] == "all"
        || set
            .and_then(|set| set["value"].as_array())
            .is_some_and(|set| set.iter().any(|element| element["upstream"] == *upstream))
        || policy[PATTERN].as_str().is_some_and(matches)
}
