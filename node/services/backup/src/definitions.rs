//! Selects the definitions that a restore needs, and divides them among its steps.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use warren_broker::extension::{SHOVEL, UPSTREAM, UPSTREAM_SET};
use warren_broker::quota::MAX_BYTES;
use warren_client::Uri;
use warren_metastore::records::MqttShare;

use crate::format::manifest::{Limits, QueueEntry};
use crate::protocol::answers::Survey;
use crate::{Error, Progress, Result};

const MAX_QUEUES: &str = "max-queues";

pub struct Definitions(pub Map<String, Value>);

/// The parts of the definitions, in the order in which a restore imports them.
pub struct Steps {
    pub objects: Value,
    /// Queues that the broker named or declared itself, and that an import refuses.
    pub own_queues: Vec<Value>,
    pub bindings: Value,
    /// Shovels and federation, which would move messages while the queues are being filled.
    pub links: Value,
}

/// The limits of virtual hosts that have more queues than their `max-queues` allows, because the limit was set after
/// the queues were declared.
pub struct ExceededLimits {
    pub vhosts: Vec<String>,
    /// The definitions document that restores the original limits.
    pub original: Value,
}

impl Definitions {
    /// The name of the cluster that has exported the definitions.
    pub fn cluster_name(&self) -> String {
        self.0.get("original_cluster_name").and_then(Value::as_str).unwrap_or_default().to_owned()
    }

    /// Removes everything outside `vhost`, including the users, which belong to the whole cluster.
    pub fn keep_vhost(&mut self, vhost: &str) -> Result<()> {
        for section in Vec::from_iter(self.0.keys().cloned()) {
            let field = if section == "vhosts" { "name" } else { "vhost" };
            self.remove(&section, &|item| item[field] != vhost);
        }
        if self.list("vhosts").is_empty() { Err(Error::VhostNotInBackup(vhost.to_owned())) } else { Ok(()) }
    }

    /// Drops the permissions of users that the cluster lacks.
    pub fn keep_known_users(&mut self, existing: &Survey, progress: &Progress) {
        let is_unknown = |item: &Value| !existing.users.iter().any(|user| item["user"] == *user);
        self.remove("topic_permissions", &is_unknown);
        for permission in self.remove("permissions", &is_unknown) {
            progress.warn(format!("user {} does not exist, so its permissions are left out", permission["user"]));
        }
    }

    /// Narrows one virtual host's definitions to a queue, its bindings and their exchanges. Importing the result
    /// overwrites nothing in the cluster.
    pub fn keep_queue(&mut self, queue: &QueueEntry, existing: &Survey) {
        self.0.retain(|section, _| ["vhosts", "queues", "bindings", "exchanges"].contains(&section.as_str()));
        self.remove("vhosts", &|_| existing.vhosts.contains(&queue.vhost));
        self.remove("queues", &|item| item["name"] != queue.name);
        self.remove("bindings", &|item| match &queue.holds_for {
            Some(exchange) => item["source"] != *exchange,
            None => item["destination"] != queue.name || item["destination_type"] != "queue",
        });
        let mut sources: Vec<Value> = self.list("bindings").iter().map(|binding| binding["source"].clone()).collect();
        sources.push(json!(queue.holds_for));
        self.remove("exchanges", &|item| !sources.contains(&item["name"]));
    }

    /// Removes and returns the shovels and upstreams that connect to a broker by its address.
    pub fn remove_remote_links(&mut self) -> Vec<Value> {
        self.remove("parameters", &|item| is_link(item) && has_remote_uri(&item["value"]))
    }

    /// The limits in each queue's arguments, by virtual host and name.
    pub fn declared_limits(&self) -> BTreeMap<[String; 2], Limits> {
        let read = |queue: &Value| {
            let name = ["vhost", "name"].map(|field| queue[field].as_str().unwrap_or_default().to_owned());
            let [messages, bytes] = ["x-max-length", "x-max-length-bytes"].map(|key| queue["arguments"][key].as_u64());
            (name, Limits { messages, bytes })
        };
        self.list("queues").iter().map(read).collect()
    }

    pub fn into_steps(mut self) -> Steps {
        let begins = |item: &Value, prefix: &str| item["name"].as_str().is_some_and(|name| name.starts_with(prefix));
        let is_own =
            |item: &Value| begins(item, "amq.") || begins(item, MqttShare::QUEUE_PREFIX) && item["durable"] == false;
        self.remove("exchanges", &|item| begins(item, "amq."));
        Steps {
            own_queues: self.remove("queues", &is_own),
            bindings: json!({"bindings": self.remove("bindings", &|_| true)}),
            links: json!({"parameters": self.remove("parameters", &is_link)}),
            objects: Value::Object(self.0),
        }
    }

    /// Lifts each `max-bytes`, which a virtual host may have exceeded. Returns the document that sets them again.
    pub fn lift_quotas(&mut self) -> Option<Value> {
        let mut original = Vec::new();
        for item in self.0.get_mut("parameters")?.as_array_mut()? {
            if item["component"] == "vhost-limits" && item["value"][MAX_BYTES].is_u64() {
                original.push(item.clone());
                item["value"][MAX_BYTES] = json!(-1);
            }
        }
        (!original.is_empty()).then(|| json!({"parameters": original}))
    }

    /// Removes and returns the limits of each virtual host in which `queues` exceed `max-queues`.
    pub fn take_exceeded_limits(&mut self, queues: &[QueueEntry]) -> Option<ExceededLimits> {
        let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
        queues.iter().for_each(|entry| *counts.entry(&entry.vhost).or_default() += 1);
        let is_exceeded = |item: &Value| {
            let count = item["vhost"].as_str().and_then(|vhost| counts.get(vhost)).copied().unwrap_or(0);
            item["component"] == "vhost-limits" && item["value"][MAX_QUEUES].as_u64().is_some_and(|limit| count > limit)
        };
        let original = self.remove("parameters", &is_exceeded);
        if original.is_empty() {
            return None;
        }

        // Lift the limit in the virtual host's own entry. An import applies that entry before it counts queues, so this
        // also lifts a limit that the cluster already has.
        for vhost in self.0.get_mut("vhosts").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(limits) = original.iter().find(|limits| limits["vhost"] == vhost["name"]) {
                vhost["limits"] = limits["value"].clone();
                vhost["limits"][MAX_QUEUES] = json!(-1);
            }
        }
        Some(ExceededLimits {
            vhosts: original.iter().map(|limits| limits["vhost"].to_string()).collect(),
            original: json!({"parameters": original}),
        })
    }

    pub fn list(&self, section: &str) -> &[Value] {
        self.0.get(section).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    pub fn remove(&mut self, section: &str, unwanted: &dyn Fn(&Value) -> bool) -> Vec<Value> {
        let Some(Value::Array(items)) = self.0.get_mut(section) else { return Vec::new() };
        items.extract_if(.., |item| unwanted(item)).collect()
    }
}

fn is_link(parameter: &Value) -> bool {
    [SHOVEL, UPSTREAM, UPSTREAM_SET].iter().any(|name| parameter["component"] == *name)
}

/// Whether a link's definition has a URI of another broker. A URI without a host and port means the cluster that runs
/// the link.
fn has_remote_uri(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.iter().any(|(key, uris)| key.ends_with("uri") && has_remote_uri(uris)),
        Value::Array(items) => items.iter().any(has_remote_uri),
        // A URI that cannot be read counts as remote, so that its link is left out.
        Value::String(uri) => Uri::parse_lazy(uri).ok().is_none_or(|uri| uri.given.address),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}
