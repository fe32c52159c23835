//! etcd as a registry, through the JSON gateway of its API version 3. A node is a key with a lease.
//!
//! The gateway writes keys and values in Base64 and 64-bit numbers as strings, and omits fields that are zero or empty.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde_json::{Value, json};
use ureq::http::Method;
use warren_cluster::membership::formation::Peer;
use warren_net::TlsOptions;

use crate::http::{Client, authority};
use crate::{Registry, RegistryError};

/// The keys under `cluster_formation.etcd`, by their names.
#[derive(Clone, Debug)]
pub struct EtcdSettings {
    /// `host:port` of each server, by the last part of its key.
    pub endpoints: BTreeMap<String, String>,
    /// The host of a further server; `localhost` if there is no other.
    pub host: Option<String>,
    /// That server's port.
    pub port: u16,
    /// `None` without TLS.
    pub tls: Option<TlsOptions>,
    /// `None` if etcd has no authentication.
    pub username: Option<String>,
    /// That user's password.
    pub password: String,
    /// A part of every key.
    pub key_prefix: String,
    /// Tells apart the clusters that share a prefix.
    pub cluster_name: String,
    /// Silence after which a node's key is deleted.
    pub node_ttl: Duration,
}

impl Default for EtcdSettings {
    fn default() -> Self {
        EtcdSettings {
            endpoints: BTreeMap::new(),
            host: None,
            port: 2379,
            tls: None,
            username: None,
            password: String::new(),
            key_prefix: "rabbitmq".into(),
            cluster_name: "default".into(),
            node_ttl: Duration::from_secs(61),
        }
    }
}

pub struct Etcd {
    client: Client,
    settings: EtcdSettings,
    own: Peer,
    /// The proof of the last login.
    token: Mutex<Option<String>>,
    /// The id of the lease on this node's key.
    lease: Mutex<Option<String>>,
}

impl Etcd {
    pub fn new(settings: &EtcdSettings, own: &Peer) -> Result<Self, RegistryError> {
        let mut servers: Vec<String> = settings.endpoints.values().cloned().collect();
        if settings.host.is_some() || servers.is_empty() {
            servers.push(authority(settings.host.as_deref().unwrap_or("localhost"), settings.port));
        }

        Ok(Etcd {
            client: Client::new(&servers, settings.tls.as_ref())?,
            settings: settings.clone(),
            own: own.clone(),
            token: Mutex::default(),
            lease: Mutex::default(),
        })
    }

    fn key(&self, name: &str) -> String {
        format!("/rabbitmq/discovery/{}/clusters/{}/{name}", self.settings.key_prefix, self.settings.cluster_name)
    }

    fn own_key(&self) -> String {
        self.key(&format!("nodes/{}", self.own.name))
    }

    /// Calls a method, after logging in if necessary.
    fn call(&self, method: &str, request: &Value) -> Result<Value, RegistryError> {
        let Some(user) = &self.settings.username else { return self.post(method, None, request) };

        // A token expires, and does not outlast a server's restart. The status for that differs between versions.
        let token = self.token.lock().clone();
        if let Some(token) = token {
            match self.post(method, Some(&token), request) {
                Err(RegistryError::Refused { .. }) => {}
                reply => return reply,
            }
        }

        let login = self.post("auth/authenticate", None, &json!({"name": user, "password": self.settings.password}))?;
        let token = login["token"].as_str().ok_or(RegistryError::Malformed("token"))?;
        *self.token.lock() = Some(token.to_owned());
        self.post(method, Some(token), request)
    }

    fn post(&self, method: &str, token: Option<&str>, request: &Value) -> Result<Value, RegistryError> {
        let header = token.map(|token| ("Authorization", token));
        let reply = self.client.send(&Method::POST, &format!("/v3/{method}"), header, &request.to_string())?;

        // A streaming method may follow its reply with further objects.
        let first = serde_json::Deserializer::from_str(&reply).into_iter::<Value>().next();
        first.and_then(Result::ok).ok_or(RegistryError::Malformed("JSON"))
    }

    /// The values of the keys from `start` up to `end`, or of `start` alone if `end` is empty.
    fn range(&self, start: &str, end: &str) -> Result<Vec<String>, RegistryError> {
        let reply =
            self.call("kv/range", &json!({"key": STANDARD.encode(start), "range_end": STANDARD.encode(end)}))?;
        if !reply["header"].is_object() {
            return Err(RegistryError::Malformed("header"));
        }

        let decode = |pair: &Value| match STANDARD.decode(pair["value"].as_str().unwrap_or_default()) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(_) => Err(RegistryError::Malformed("value")),
        };
        reply["kvs"].as_array().into_iter().flatten().map(decode).collect()
    }
}

impl Registry for Etcd {
    fn peers(&self) -> Result<Vec<Peer>, RegistryError> {
        let peer = |text: &String| {
            let record: Value = serde_json::from_str(text).ok()?;
            crate::peer(record["node"].as_str()?, record["peer_address"].as_str(), &self.own)
        };
        // `0` is the character after `/`.
        Ok(self.range(&self.key("nodes/"), &self.key("nodes0"))?.iter().filter_map(peer).collect())
    }

    fn register(&self) -> Result<(), RegistryError> {
        let ttl = self.settings.node_ttl.as_secs();
        let granted = self.call("lease/grant", &json!({"TTL": ttl}))?;
        let lease = granted["ID"].as_str().ok_or(RegistryError::Malformed("lease"))?;

        let record = json!({
            "node": self.own.name, "peer_address": self.own.address, "lease_id": lease.parse::<i64>().ok(), "ttl": ttl,
        });
        let put = json!({"key": STANDARD.encode(self.own_key()), "value": STANDARD.encode(record.to_string()), "lease": lease});
        self.call("kv/put", &put)?;
        *self.lease.lock() = Some(lease.to_owned());
        Ok(())
    }

    fn renew(&self) -> Result<bool, RegistryError> {
        let Some(lease) = self.lease.lock().clone() else { return Ok(false) };
        self.call("lease/keepalive", &json!({"ID": lease}))?;

        // The key goes with its lease, and can also be deleted without it.
        Ok(!self.range(&self.own_key(), "")?.is_empty())
    }

    fn deregister(&self) -> Result<(), RegistryError> {
        let Some(lease) = self.lease.lock().take() else { return Ok(()) };
        self.call("lease/revoke", &json!({"ID": lease})).map(drop)
    }

    fn ttl(&self) -> Duration {
        self.settings.node_ttl
    }

    fn founder_key(&self) -> String {
        self.key("founder")
    }

    fn founder(&self) -> Result<Option<String>, RegistryError> {
        Ok(self.range(&self.founder_key(), "")?.pop())
    }

    fn create_founder(&self, value: &str) -> Result<(), RegistryError> {
        let key = STANDARD.encode(self.founder_key());
        let transaction = json!({
            "compare": [{"key": key, "target": "CREATE", "result": "EQUAL", "create_revision": "0"}],
            "success": [{"request_put": {"key": key, "value": STANDARD.encode(value)}}],
        });
        self.call("kv/txn", &transaction).map(drop)
    }

    fn delete_founder(&self, value: &str) -> Result<(), RegistryError> {
        let key = STANDARD.encode(self.founder_key());
        let transaction = json!({
            "compare": [{"key": key, "target": "VALUE", "result": "EQUAL", "value": STANDARD.encode(value)}],
            "success": [{"request_delete_range": {"key": key}}],
        });
        self.call("kv/txn", &transaction).map(drop)
    }
}
