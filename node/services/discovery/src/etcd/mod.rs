//! etcd as a registry, through its gRPC API of version 3. A node is a key with a lease.

mod client;
mod messages;

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use warren_cluster::membership::formation::Peer;
use warren_net::TlsOptions;

use self::client::Client;
use self::messages::{
    Compare, CompareTarget, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, Operand,
    Operation, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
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
    /// The id of the lease on this node's key.
    lease: Mutex<Option<i64>>,
}

impl Etcd {
    pub fn new(settings: &EtcdSettings, own: &Peer) -> Result<Self, RegistryError> {
        Ok(Etcd {
            client: Client::new(settings)?,
            settings: settings.clone(),
            own: own.clone(),
            lease: Mutex::default(),
        })
    }

    fn key(&self, name: &str) -> String {
        format!("/rabbitmq/discovery/{}/clusters/{}/{name}", self.settings.key_prefix, self.settings.cluster_name)
    }

    fn own_key(&self) -> String {
        self.key(&format!("nodes/{}", self.own.name))
    }

    /// The values of the keys from `key` up to `range_end`, or of `key` alone if `range_end` is empty.
    fn range(&self, key: String, range_end: String) -> Result<Vec<String>, RegistryError> {
        let reply = self.client.call(RangeRequest { key, range_end })?;
        Ok(reply.kvs.iter().map(|pair| String::from_utf8_lossy(&pair.value).into_owned()).collect())
    }

    /// Carries out `operation` if the founder key's `target` equals `operand`, atomically.
    fn change_founder(
        &self,
        target: CompareTarget,
        operand: Operand,
        operation: Operation,
    ) -> Result<(), RegistryError> {
        let compare = vec![Compare { target: target.into(), key: self.founder_key(), operand: Some(operand) }];
        self.client.call(TxnRequest { compare, success: vec![RequestOp { operation: Some(operation) }] })
    }
}

impl Registry for Etcd {
    fn peers(&self) -> Result<Vec<Peer>, RegistryError> {
        let peer = |text: &String| {
            let record: Value = serde_json::from_str(text).ok()?;
            crate::peer(record["node"].as_str()?, record["peer_address"].as_str(), &self.own)
        };
        // The range covers all keys that start with `nodes/`, because `0` is the character after `/`.
        Ok(self.range(self.key("nodes/"), self.key("nodes0"))?.iter().filter_map(peer).collect())
    }

    fn register(&self) -> Result<(), RegistryError> {
        let ttl = i64::try_from(self.settings.node_ttl.as_secs()).unwrap_or(i64::MAX);
        let lease = self.client.call(LeaseGrantRequest { ttl })?.id;
        // A key with the lease 0 would never expire.
        if lease == 0 {
            return Err(RegistryError::Malformed("lease"));
        }

        let record = json!({"node": self.own.name, "peer_address": self.own.address, "lease_id": lease, "ttl": ttl});
        self.client.call(PutRequest { key: self.own_key(), value: record.to_string(), lease })?;
        *self.lease.lock() = Some(lease);
        Ok(())
    }

    fn renew(&self) -> Result<bool, RegistryError> {
        let Some(id) = *self.lease.lock() else { return Ok(false) };
        self.client.call(LeaseKeepAliveRequest { id })?;

        // Check that the key still exists. It is deleted when its lease expires, and can also be deleted directly.
        Ok(!self.range(self.own_key(), String::new())?.is_empty())
    }

    fn deregister(&self) -> Result<(), RegistryError> {
        let Some(id) = self.lease.lock().take() else { return Ok(()) };
        self.client.call(LeaseRevokeRequest { id })
    }

    fn ttl(&self) -> Duration {
        self.settings.node_ttl
    }

    fn founder_key(&self) -> String {
        self.key("founder")
    }

    fn founder(&self) -> Result<Option<String>, RegistryError> {
        Ok(self.range(self.founder_key(), String::new())?.pop())
    }

    fn create_founder(&self, value: &str) -> Result<(), RegistryError> {
        let put = PutRequest { key: self.founder_key(), value: value.to_owned(), lease: 0 };
        // A key that does not exist counts as created at revision 0.
        self.change_founder(CompareTarget::Create, Operand::CreateRevision(0), Operation::Put(put))
    }

    fn delete_founder(&self, value: &str) -> Result<(), RegistryError> {
        let delete = DeleteRangeRequest { key: self.founder_key() };
        self.change_founder(CompareTarget::Value, Operand::Value(value.to_owned()), Operation::DeleteRange(delete))
    }
}
