//! Selects the definitions that a restore needs, and divides them among its steps.

use serde_json::{Map, Value, json};
use warren_broker::extension::{SHOVEL, UPSTREAM, UPSTREAM_SET};
use warren_metastore::records::MqttShare;

use crate::format::manifest::QueueEntry;
use crate::{Error, Progress, Reply, Result};

pub struct Definitions(pub Map<String, Value>);

/// In the order of their import.
pub struct Steps {
    pub objects: Value,
    /// Queues that the broker named or declared itself, and that an import refuses.
    pub own_queues: Vec<Value>,
    pub bindings: Value,
    /// Shovels and federation, which would move messages while the queues are being filled.
    pub links: Value,
}

impl Definitions {
    /// Keeps one virtual host. Users belong to the cluster, and go too.
    pub fn keep_vhost(&mut self, vhost: &str) -> Result<()> {
        for section in Vec::from_iter(self.0.keys().cloned()) {
            let field = if section == "vhosts" { "name" } else { "vhost" };
            self.remove(&section, &|item| item[field] != vhost);
        }
        if self.list("vhosts").is_empty() { Err(Error::VhostNotInBackup(vhost.to_owned())) } else { Ok(()) }
    }

    /// Drops the permissions of users that the cluster lacks.
    pub fn keep_known_users(&mut self, existing: &Reply, progress: &Progress) {
        let is_unknown = |item: &Value| !existing.users.iter().any(|user| item["user"] == *user);
        self.remove("topic_permissions", &is_unknown);
        for permission in self.remove("permissions", &is_unknown) {
            progress.warn(format!("user {} does not exist, so its permissions are left out", permission["user"]));
        }
    }

    /// Of a virtual host, keeps a queue, its bindings and their exchanges. None of them replaces anything.
    pub fn keep_queue(&mut self, queue: &QueueEntry, existing: &Reply) {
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

    pub fn into_steps(mut self) -> Steps {
        let begins = |item: &Value, prefix: &str| item["name"].as_str().is_some_and(|name| name.starts_with(prefix));
        let is_own =
            |item: &Value| begins(item, "amq.") || begins(item, MqttShare::QUEUE_PREFIX) && item["durable"] == false;
        let is_link = |item: &Value| [SHOVEL, UPSTREAM, UPSTREAM_SET].iter().any(|name| item["component"] == *name);
        self.remove("exchanges", &|item| begins(item, "amq."));
        Steps {
            own_queues: self.remove("queues", &is_own),
            bindings: json!({"bindings": self.remove("bindings", &|_| true)}),
            links: json!({"parameters": self.remove("parameters", &is_link)}),
            objects: Value::Object(self.0),
        }
    }

    fn list(&self, section: &str) -> &[Value] {
        self.0.get(section).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    fn remove(&mut self, section: &str, unwanted: &dyn Fn(&Value) -> bool) -> Vec<Value> {
        let Some(Value::Array(items)) = self.0.get_mut(section) else { return Vec::new() };
        items.extract_if(.., |item| unwanted(item)).collect()
    }
}
