//! Finds out, before each turn, whether a target queue would keep its source's messages.
//!
//! A target with exact puts refuses what it has no room for. Any other target may confirm a message and then drop it or
//! an older one, under a policy that only its HTTP API shows.

use fancy_regex::Regex;
use serde_json::Value;
use warren_metastore::pcre;

use super::Transfer;
use super::destination::has_exact_puts;
use super::snapshot::Queue;
use crate::amqp::Amqp;
use crate::api::{Api, Name, TIMEOUT, path, text};
use crate::error::{Error, Result};
use crate::http::{self, Flags};

pub const TARGET_API: Flags = Flags { url: "--target-api", password_file: "HTTP_TARGET_CLUSTER", ca_file: "--ca-file" };

/// The checks to make while moving a queue's messages, so that the target queue drops none.
#[derive(Clone, Copy, Default)]
pub struct Precautions {
    /// The length beyond which the queue drops messages.
    pub max_length: Option<u64>,
    /// The queue may drop messages for unknown reasons, so its depth is checked before a batch is removed from the
    /// source.
    pub watch_depth: bool,
    /// Confirmed messages count as unverified unless the depth check shows that the queue has kept them.
    pub needs_proof: bool,
}

/// Why a queue's messages are not moved in this round.
#[derive(Debug, thiserror::Error)]
pub enum Unfit {
    #[error("the target could not be checked: {0}")]
    Unchecked(#[from] Error),
    #[error("its dead letters would have no route in the target: {0}")]
    NoRoute(String),
    #[error("it dead-letters by a policy, which the target may lack: give --target-api, or --allow-different-queues")]
    UnknownRoute,
    #[error(
        "they could expire sooner in the target, where {0}: change that policy, or give --allow-different-queues \
         (in a cutover, --accept definitions)"
    )]
    ShorterLife(String),
    #[error("they would exceed the target queue's limit of {0} bytes, which would drop messages")]
    Bytes(u64),
    #[error("the target queue has a limit in bytes, and its statistics do not count its latest messages yet")]
    UncountedBytes,
    #[error("the messages of an exchange move only to the same exchange, by an administrator of Warren 0.4 or later")]
    Holding,
    #[error("they are committed results or dead letters that wait in its outbox for a queue of the source")]
    Outbox,
    #[error("the target queue was deleted: repeat the command")]
    Deleted,
}

/// A queue's arguments, and the definitions of its policies.
pub struct Settings {
    arguments: Value,
    policies: Vec<Value>,
    ready_bytes: u64,
    /// The number of messages that `ready_bytes` covers. `None` without the HTTP API.
    ready: Option<u64>,
}

impl Settings {
    /// Reads a queue's settings. Policies are matched here, because RabbitMQ shows a queue's effective policy only
    /// after its next statistics update.
    fn read(api: &Api, (vhost, name): &Name) -> Result<Settings> {
        let queue = api.get(&path(&["queues", vhost, name]))?;
        let applies = |policy: &Value| {
            let kinds = text(policy, "apply-to");
            let matches = |pattern: Regex| pattern.is_match(name.as_str()).unwrap_or(true);
            (matches!(kinds, "all" | "queues") || kinds.starts_with(text(&queue, "type")))
                && pcre::compile(text(policy, "pattern")).map_or(true, matches)
        };

        let mut policies = Vec::new();
        for kind in ["policies", "operator-policies"] {
            let mut matching = api.list(&path(&[kind, vhost]))?;
            matching.retain(applies);
            // Keep all policies with the highest priority, since the broker may apply any of them.
            let highest = matching.iter().filter_map(|policy| policy["priority"].as_i64()).max();
            matching.retain(|policy| policy["priority"].as_i64() == highest);
            policies.extend(matching.iter().map(|policy| policy["definition"].clone()));
        }
        let ready_bytes = queue["message_bytes_ready"].as_u64().unwrap_or(0);
        let ready = Some(queue["messages_ready"].as_u64().unwrap_or(0));
        Ok(Settings { arguments: queue["arguments"].clone(), policies, ready_bytes, ready })
    }

    /// All values for a policy's key, the argument's first.
    pub fn values(&self, key: &str) -> impl Iterator<Item = &Value> {
        let by_policy = self.policies.iter().filter_map(move |policy| policy.get(key));
        self.arguments.get(format!("x-{key}")).into_iter().chain(by_policy)
    }

    /// A limit, unless the queue only rejects what exceeds it.
    fn dropping_limit(&self, key: &str) -> Option<u64> {
        let rejects = self.values("overflow").map(|overflow| overflow == "reject-publish").reduce(|a, b| a && b);
        self.values(key).filter_map(Value::as_u64).min().filter(|_| rejects != Some(true))
    }
}

impl Transfer<'_, '_> {
    pub(super) fn precautions(&mut self, name: &Name, queue: &Queue, target: &mut Amqp) -> Result<Precautions, Unfit> {
        if queue.has_only_outbox {
            return Err(Unfit::Outbox);
        }

        let to = self.options.target_of(name);
        let is_exact = self.is_exact(&to.0, target)?;
        if queue.is_holding && (!is_exact || self.options.target_queue.is_some()) {
            return Err(Unfit::Holding);
        }
        if is_exact {
            self.ask_for_route(name, queue, target)?;
            self.ask_for_lifetimes(&to, queue, target)?;
            return Ok(Precautions::default());
        }

        let settings = match &self.target_api {
            Some(api) => {
                let settings = Settings::read(api, &to)?;
                self.look_up_route(name, queue, api, &settings)?;
                self.look_up_lifetimes(queue, &settings)?;
                settings
            }
            None => {
                let is_by_policy = queue.arguments.get("x-dead-letter-exchange").is_none();
                if is_by_policy && self.required_route(&name.0, queue)?.is_some() {
                    return Err(Unfit::UnknownRoute);
                }
                let arguments = if self.options.queues_may_differ() { Value::Null } else { queue.arguments.clone() };
                Settings { arguments, policies: Vec::new(), ready_bytes: 0, ready: None }
            }
        };

        // Require room for the whole source queue, because AMQP does not report a queue's bytes between batches.
        let max_bytes = settings.dropping_limit("max-length-bytes");
        if let Some(limit) = max_bytes.filter(|limit| settings.ready_bytes + queue.bytes > *limit) {
            return Err(Unfit::Bytes(limit));
        }
        // RabbitMQ's statistics lag by seconds, so wait for a round in which they cover the queue's actual depth.
        if max_bytes.is_some() && settings.ready.is_some() && target.depth(&to)? > settings.ready {
            return Err(Unfit::UncountedBytes);
        }

        let deduplicates = settings
            .values("message-deduplication")
            .chain(settings.values("x-message-deduplication"))
            .any(|on| *on == true);
        let has_ttl = queue.message_ttl_ms.is_some() || settings.values("message-ttl").next().is_some();
        Ok(Precautions {
            max_length: settings.dropping_limit("max-length"),
            watch_depth: (self.target_api.is_none() || deduplicates || max_bytes.is_some()) && !has_ttl,
            needs_proof: self.target_api.is_none() || deduplicates,
        })
    }

    /// Why the target's queue could lose messages that a link brings.
    pub fn link_problem(&mut self, name: &Name, queue: &Queue, target: &mut Amqp) -> Option<String> {
        match self.precautions(name, queue, target).err()? {
            Unfit::ShorterLife(cause) => Some(format!("its messages could expire sooner in the target, where {cause}")),
            unfit @ (Unfit::NoRoute(_) | Unfit::Unchecked(_)) => Some(unfit.to_string()),
            _ => None,
        }
    }

    /// Whether the target has exact puts. If it has none, the first call also looks for its HTTP API.
    pub(super) fn is_exact(&mut self, vhost: &str, target: &mut Amqp) -> Result<bool> {
        if let Some(is_exact) = self.has_exact_puts {
            return Ok(is_exact);
        }
        let is_exact = *self.has_exact_puts.insert(target.with(vhost, has_exact_puts)?);
        if !is_exact && self.target_api.is_none() {
            self.target_api = standard_api(target, vhost);
            if self.target_api.is_none() {
                self.console.note(
                    "Warning: the target's policies and bindings cannot be checked without --target-api, and may drop messages",
                );
            }
        }
        Ok(is_exact)
    }
}

/// Guesses the target's HTTP API from the standard ports. Behind a tunnel that port may belong to another broker, so
/// the API must list a probe queue that is declared over AMQP.
fn standard_api(target: &mut Amqp, vhost: &str) -> Option<Api> {
    let uri = &target.uri;
    let (scheme, port) = match (uri.secure, uri.port) {
        (false, 5672) => ("http", 15672),
        (true, 5671) => ("https", 15671),
        _ => return None,
    };
    let host = if uri.host.contains(':') { format!("[{}]", uri.host) } else { uri.host.clone() };
    let url = format!("{scheme}://{}:{}@{host}:{port}", path(&[&uri.user]), path(&[&uri.password]));

    let api = Api::connect(http::Api::new(&TARGET_API, &url, None, None, TIMEOUT).ok()?).ok()?;
    let probe = target.probe(vhost).ok()?;
    api.find(&path(&["queues", vhost, &probe])).ok()?.map(|_| api)
}
