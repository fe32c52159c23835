//! Reading and changing a cluster through the HTTP API that RabbitMQ and Warren share.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use warren_proto::path::encode_segment;

use crate::error::{Error, Result};
use crate::http;

pub const SHOVEL: &str = "shovel";
pub const UPSTREAM: &str = "federation-upstream";
pub const UPSTREAM_SET: &str = "federation-upstream-set";
/// Marks a listed queue whose only messages are dead letters on their way.
pub const ONLY_OUTBOX: &str = "only_outbox";
pub const TIMEOUT: Duration = Duration::from_secs(10);
const TRIES: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A virtual host and a name in it.
pub type Name = (String, String);

/// A string field; empty if there is none.
pub fn text<'a>(item: &'a Value, field: &str) -> &'a str {
    item[field].as_str().unwrap_or_default()
}

pub fn name_of(item: &Value) -> Name {
    (text(item, "vhost").to_owned(), text(item, "name").to_owned())
}

/// Whether a listed queue is one of Warren's. Only Warren reports the field `paused`.
pub fn is_of_warren(queue: &Value) -> bool {
    queue.get("paused").is_some()
}

pub fn path(segments: &[&str]) -> String {
    segments.iter().map(|segment| encode_segment(segment.as_bytes()).to_string()).collect::<Vec<_>>().join("/")
}

pub fn parameter(component: &str, (vhost, name): &Name) -> String {
    path(&["parameters", component, vhost, name])
}

/// An administrator's JSON requests.
#[derive(Clone)]
pub struct Api {
    pub http: http::Api,
    /// The virtual hosts whose objects the listings show. They show all objects if this is empty.
    pub vhosts: BTreeSet<String>,
}

impl Api {
    /// Checks that the user is an administrator.
    pub fn connect(client: http::Api) -> Result<Self> {
        let api = Api { http: client, vhosts: BTreeSet::new() };
        // The tags are a list or, in old versions, a comma-separated string.
        if !api.get("whoami")?["tags"].to_string().split(['"', ',']).any(|tag| tag == "administrator") {
            return Err(Error::Unauthorized { url: api.http.url, status: 403 });
        }
        Ok(api)
    }

    /// Sends a request, and returns `None` for 404. All requests are idempotent, and are repeated after a failure.
    fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Option<Value>> {
        let body = &body.map(Value::to_string).unwrap_or_default();
        let mut reply = self.http.send(method, path, body);
        for _ in 1..TRIES {
            if matches!(reply, Err(_) | Ok((500.., _))) {
                std::thread::sleep(RETRY_DELAY);
                reply = self.http.send(method, path, body);
            }
        }
        let failed = |reason| self.failed(method, path, reason);
        match reply.map_err(|error| failed(error.to_string()))? {
            (200, body) if method == "GET" => {
                serde_json::from_slice(&body).map(Some).map_err(|_| failed("the reply is not JSON".into()))
            }
            (200..300, _) => Ok(Some(Value::Null)),
            (404, _) if method != "PUT" => Ok(None),
            (status @ (401 | 403), _) => Err(Error::Unauthorized { url: self.http.url.clone(), status }),
            (status, body) => {
                let body: Value = serde_json::from_slice(&body).unwrap_or_default();
                Err(failed(format!("HTTP {status} {}", warren_client::redact(text(&body, "reason")))))
            }
        }
    }

    fn failed(&self, method: &str, path: &str, reason: String) -> Error {
        Error::Request { request: format!("{method} {}/api/{path}", self.http.url), reason }
    }

    pub fn find(&self, path: &str) -> Result<Option<Value>> {
        self.request("GET", path, None)
    }

    pub fn get(&self, path: &str) -> Result<Value> {
        self.find(path)?
            .ok_or_else(|| self.failed("GET", path, "not found; are the management plugins enabled?".into()))
    }

    pub fn list(&self, path: &str) -> Result<Vec<Value>> {
        self.items(path, self.get(path)?)
    }

    /// Like [`Self::queues`], but a queue that holds only dead letters in its outbox counts them as its messages, and
    /// gets the field [`ONLY_OUTBOX`]. Otherwise the source could be retired as empty, and lose them.
    pub fn queues_with_outboxes(&self) -> Result<Vec<Value>> {
        let mut queues = self.queues()?;
        // Both brokers already count `at-least-once` dead letters in `messages`, though no client can read them.
        for queue in &mut queues {
            if queue["messages_dlx"].as_u64() > Some(0) && queue["messages_dlx"] == queue["messages"] {
                queue[ONLY_OUTBOX] = true.into();
            }
        }
        if !queues.iter().any(is_of_warren) {
            return Ok(queues);
        }

        let nodes = self.list("nodes")?;
        let outboxes = nodes.iter().filter_map(|node| node["outboxes"].as_array()).flatten();
        let waiting: BTreeMap<Name, &Value> = outboxes.map(|outbox| (name_of(outbox), &outbox["messages"])).collect();
        for queue in queues.iter_mut().filter(|queue| queue["messages"] == 0) {
            if let Some(&messages) = waiting.get(&name_of(queue)) {
                queue["messages"] = messages.clone();
                queue[ONLY_OUTBOX] = true.into();
            }
        }
        Ok(queues)
    }

    /// The same API with listings of all virtual hosts.
    pub fn unscoped(&self) -> Api {
        Api { http: self.http.clone(), vhosts: BTreeSet::new() }
    }

    fn shows(&self, item: &Value) -> bool {
        // A consumer names its virtual host only as a part of its queue.
        let vhost = item["vhost"].as_str().or(item["queue"]["vhost"].as_str());
        self.vhosts.is_empty() || vhost.is_none_or(|vhost| self.vhosts.contains(vhost))
    }

    fn items(&self, path: &str, reply: Value) -> Result<Vec<Value>> {
        if let Value::Array(mut items) = reply {
            items.retain(|item| self.shows(item));
            Ok(items)
        } else {
            Err(self.failed("GET", path, "the reply is not a list".into()))
        }
    }

    /// All queues of the cluster. A queue that exists throughout the call is listed even if others are deleted
    /// meanwhile.
    pub fn queues(&self) -> Result<Vec<Value>> {
        let mut all = BTreeMap::new();
        for page in 1.. {
            let mut reply = match self.get(&format!("queues?page={page}&page_size=500")) {
                // The last page may no longer exist if queues were deleted meanwhile.
                Err(Error::Request { .. }) if page > 1 => break,
                reply => reply?,
            };
            let items = self.items("queues", reply.get_mut("items").map(Value::take).unwrap_or_default())?;
            all.extend(items.into_iter().map(|queue| (name_of(&queue), queue)));
            if reply["page_count"].as_u64() <= Some(page) {
                if page == 1 {
                    return Ok(all.into_values().collect());
                }
                break;
            }
        }
        // Fetch the queues that paging missed, because a deletion shifts queues to pages that were already read. A list
        // of names alone is cheap enough for one request.
        for name in self.list("queues?disable_stats=true&columns=vhost,name")?.iter().map(name_of) {
            if !all.contains_key(&name)
                && let Some(queue) = self.find(&path(&["queues", &name.0, &name.1]))?
            {
                all.insert(name, queue);
            }
        }
        Ok(all.into_values().collect())
    }

    /// Whether the cluster is a Warren.
    pub fn is_warren(&self) -> Result<bool> {
        Ok(self.get("overview")?["product_name"] == "Warren")
    }

    /// The ports on which the cluster serves a protocol, first that of the node which replies.
    pub fn ports(&self, protocol: &str) -> Result<Vec<u16>> {
        let overview = self.get("overview")?;
        let listeners = overview["listeners"].as_array().into_iter().flatten();
        let mut listeners: Vec<_> = listeners.filter(|listener| listener["protocol"] == protocol).collect();
        listeners.sort_by_key(|listener| listener["node"] != overview["node"]);
        let mut ports: Vec<u16> = listeners.iter().filter_map(|at| at["port"].as_u64()?.try_into().ok()).collect();
        // A listener on a Unix socket is listed with the port 0.
        ports.retain(|port| *port != 0);
        ports.dedup();
        Ok(ports)
    }

    pub fn put(&self, path: &str, body: &Value) -> Result<()> {
        self.request("PUT", path, Some(body)).map(drop)
    }

    /// Sets a parameter.
    pub fn set(&self, path: &str, value: &Value) -> Result<()> {
        self.put(path, &json!({"value": value}))
    }

    /// Sets a parameter and reads it back.
    pub fn set_verified(&self, path: &str, value: &Value) -> Result<()> {
        self.set(path, value)?;
        if self.get(path)?["value"] == *value {
            Ok(())
        } else {
            Err(self.failed("PUT", path, "another value was stored".into()))
        }
    }

    pub fn delete(&self, path: &str) -> Result<()> {
        self.request("DELETE", path, None).map(drop)
    }
}
