//! Consul as a registry. A node is an instance of a service with a TTL check, and the founder key is in the KV store.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use ureq::http::Method;
use warren_cluster::membership::formation::Peer;
use warren_net::TlsOptions;

use crate::http::{Client, authority};
use crate::{Registry, RegistryError};

/// The cluster whose instances carry no cluster name.
const DEFAULT_CLUSTER: &str = "default";
/// The metadata key with a node's name, as RabbitMQ writes it.
const NODE_NAME: &str = "erlang-node-name";
/// The metadata key with `host:port` of a node's peer port.
const PEER_ADDRESS: &str = "warren-peer-address";
const ESCAPED_IN_PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

/// The keys under `cluster_formation.consul`, by their names.
#[derive(Clone, Debug)]
pub struct ConsulSettings {
    /// The agent's host.
    pub host: String,
    /// The agent's HTTP port.
    pub port: u16,
    /// `None` without TLS.
    pub tls: Option<TlsOptions>,
    /// Sent with every request.
    pub acl_token: Option<String>,
    /// Tells apart the clusters that share a service.
    pub cluster_name: String,
    /// The service's name.
    pub svc: String,
    /// This instance's id; by default the names of the service and the node.
    pub svc_id: Option<String>,
    /// The address that Consul gives to clients; by default the agent's.
    pub svc_addr: Option<String>,
    /// Registers the host name as that address.
    pub svc_addr_auto: bool,
    /// Registers the IPv4 address of this interface.
    pub svc_addr_nic: Option<String>,
    /// Registers the host in the node's name.
    pub svc_addr_use_nodename: bool,
    /// The port that Consul gives to clients.
    pub svc_port: u16,
    /// Silence after which the instance is critical.
    pub svc_ttl: Duration,
    /// The instance's tags, by the last part of their keys.
    pub svc_tags: BTreeMap<String, String>,
    /// The instance's metadata.
    pub svc_meta: BTreeMap<String, String>,
    /// Time after which Consul removes a critical instance.
    pub deregister_after: Option<Duration>,
    /// Whether an instance with a check in the state `warning` is a peer.
    pub include_nodes_with_warnings: bool,
    /// Whether an instance without a node name or address is reached as `AGENT.node.DOMAIN_SUFFIX`.
    pub use_longname: bool,
    /// Consul's DNS domain.
    pub domain_suffix: String,
    /// The first part of the founder key.
    pub lock_prefix: String,
}

impl Default for ConsulSettings {
    fn default() -> Self {
        ConsulSettings {
            host: "localhost".into(),
            port: 8500,
            tls: None,
            acl_token: None,
            cluster_name: DEFAULT_CLUSTER.into(),
            svc: "rabbitmq".into(),
            svc_id: None,
            svc_addr: None,
            svc_addr_auto: false,
            svc_addr_nic: None,
            svc_addr_use_nodename: false,
            svc_port: 5672,
            svc_ttl: Duration::from_secs(30),
            svc_tags: BTreeMap::new(),
            svc_meta: BTreeMap::new(),
            deregister_after: None,
            include_nodes_with_warnings: false,
            use_longname: false,
            domain_suffix: "consul".into(),
            lock_prefix: "rabbitmq".into(),
        }
    }
}

pub struct Consul {
    client: Client,
    settings: ConsulSettings,
    own: Peer,
    instance_id: String,
    instance_address: Option<String>,
}

impl Consul {
    pub fn new(settings: &ConsulSettings, own: &Peer) -> Result<Self, RegistryError> {
        Ok(Consul {
            client: Client::new(&authority(&settings.host, settings.port), settings.tls.as_ref())?,
            settings: settings.clone(),
            own: own.clone(),
            // Put the node's name in the id: ids must be unique within a Consul agent, and several nodes may share an
            // agent.
            instance_id: settings.svc_id.clone().unwrap_or_else(|| format!("{}:{}", settings.svc, own.name)),
            instance_address: instance_address(settings, own)?,
        })
    }

    fn send(&self, method: Method, path: &str, query: &str, body: &str) -> Result<String, RegistryError> {
        let path = format!("/v1/{}{query}", utf8_percent_encode(path, ESCAPED_IN_PATH));
        let token = self.settings.acl_token.as_deref().map(|token| ("X-Consul-Token", token));
        self.client.send(&method, &path, token, body)
    }

    /// The node behind an entry of the service's health listing, if it is healthy and belongs to this cluster.
    fn peer(&self, entry: &Value) -> Option<Peer> {
        let settings = &self.settings;
        let service = &entry["Service"];

        let cluster = settings.cluster_name.as_str();
        let is_ours = match service["Meta"]["cluster"].as_str() {
            Some(named) => named == cluster,
            None => cluster == DEFAULT_CLUSTER || service["Tags"].as_array()?.iter().any(|tag| tag == cluster),
        };
        let is_healthy = entry["Checks"].as_array()?.iter().all(|check| {
            check["Status"] == "passing" || (check["Status"] == "warning" && settings.include_nodes_with_warnings)
        });
        if !is_ours || !is_healthy {
            return None;
        }

        if let Some(name) = service["Meta"][NODE_NAME].as_str() {
            return crate::peer(name, service["Meta"][PEER_ADDRESS].as_str(), &self.own);
        }

        // An instance without Warren's metadata was registered by a scheduler, so derive the node's name from its host.
        let agent = entry["Node"]["Node"].as_str()?;
        let host = match service["Address"].as_str().filter(|address| !address.is_empty()) {
            Some(address) => address.to_owned(),
            None if settings.use_longname => format!("{agent}.node.{}", settings.domain_suffix),
            None => agent.to_owned(),
        };
        let (prefix, _) = self.own.name.split_once('@')?;
        crate::peer(&format!("{prefix}@{host}"), None, &self.own)
    }
}

impl Registry for Consul {
    fn peers(&self) -> Result<Vec<Peer>, RegistryError> {
        let reply = self.send(Method::GET, &format!("health/service/{}", self.settings.svc), "", "")?;
        let entries: Vec<Value> = serde_json::from_str(&reply).map_err(|_| RegistryError::Malformed("service list"))?;
        Ok(entries.iter().filter_map(|entry| self.peer(entry)).collect())
    }

    fn register(&self) -> Result<(), RegistryError> {
        let settings = &self.settings;
        let seconds = |time: Duration| format!("{}s", time.as_secs());

        let mut tags: Vec<&String> = settings.svc_tags.values().collect();
        let mut meta = json!(settings.svc_meta);
        meta[NODE_NAME] = json!(self.own.name);
        meta[PEER_ADDRESS] = json!(self.own.address);
        meta["cluster"] = json!(settings.cluster_name);
        if settings.cluster_name != DEFAULT_CLUSTER {
            tags.push(&settings.cluster_name);
        }

        let mut check = json!({"TTL": seconds(settings.svc_ttl), "Status": "passing"});
        if let Some(time) = settings.deregister_after {
            check["DeregisterCriticalServiceAfter"] = json!(seconds(time));
        }
        let instance = json!({
            "ID": self.instance_id, "Name": settings.svc, "Address": self.instance_address, "Port": settings.svc_port,
            "Tags": tags, "Meta": meta, "Check": check,
        });
        self.send(Method::PUT, "agent/service/register", "", &instance.to_string()).map(drop)
    }

    fn renew(&self) -> Result<bool, RegistryError> {
        match self.send(Method::PUT, &format!("agent/check/pass/service:{}", self.instance_id), "", "") {
            // Older agents report an unknown check with 500.
            Err(RegistryError::Refused { status: 404 | 500, .. }) => Ok(false),
            reply => reply.map(|_| true),
        }
    }

    fn deregister(&self) -> Result<(), RegistryError> {
        self.send(Method::PUT, &format!("agent/service/deregister/{}", self.instance_id), "", "").map(drop)
    }

    fn ttl(&self) -> Duration {
        self.settings.svc_ttl
    }

    fn founder_key(&self) -> String {
        let ConsulSettings { lock_prefix, cluster_name, svc, .. } = &self.settings;
        format!("{}/{cluster_name}/{svc}/founder", lock_prefix.trim_matches('/'))
    }

    fn founder(&self) -> Result<Option<String>, RegistryError> {
        match self.send(Method::GET, &format!("kv/{}", self.founder_key()), "?raw&consistent", "") {
            Err(RegistryError::Refused { status: 404, .. }) => Ok(None),
            reply => reply.map(Some),
        }
    }

    fn create_founder(&self, value: &str) -> Result<(), RegistryError> {
        self.send(Method::PUT, &format!("kv/{}", self.founder_key()), "?cas=0", value).map(drop)
    }

    fn delete_founder(&self, value: &str) -> Result<(), RegistryError> {
        let path = format!("kv/{}", self.founder_key());
        let reply = match self.send(Method::GET, &path, "?consistent", "") {
            Err(RegistryError::Refused { status: 404, .. }) => return Ok(()),
            reply => reply?,
        };
        let entries: Value = serde_json::from_str(&reply).map_err(|_| RegistryError::Malformed("key"))?;
        if entries[0]["Value"] != STANDARD.encode(value) {
            return Ok(());
        }

        let index = entries[0]["ModifyIndex"].as_u64().ok_or(RegistryError::Malformed("index"))?;
        self.send(Method::DELETE, &path, &format!("?cas={index}"), "").map(drop)
    }
}

/// The address that Consul gives to clients. Peers do not use it.
fn instance_address(settings: &ConsulSettings, own: &Peer) -> Result<Option<String>, RegistryError> {
    if let Some(name) = &settings.svc_addr_nic {
        let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
        let address = interfaces
            .filter(|interface| interface.interface_name == *name)
            .find_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip().to_string()));
        return address.map(Some).ok_or_else(|| RegistryError::NoAddress(format!("the interface {name}")));
    }
    if settings.svc_addr_use_nodename {
        return Ok(own.name.split_once('@').map(|(_, host)| host.to_owned()));
    }
    if settings.svc_addr_auto {
        let host = nix::unistd::gethostname().map_err(|_| RegistryError::NoAddress("this host".to_owned()))?;
        return Ok(Some(host.to_string_lossy().into_owned()));
    }
    Ok(settings.svc_addr.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address_of(settings: ConsulSettings, service: Value, status: &str) -> Option<String> {
        let own = Peer { name: "mq@a".into(), address: "a:25672".into() };
        let entry = json!({"Node": {"Node": "b"}, "Service": service, "Checks": [{"Status": status}]});
        let peer = Consul::new(&settings, &own).unwrap().peer(&entry)?;
        Some(format!("{} {}", peer.name, peer.address))
    }

    #[test]
    fn an_instance_that_a_scheduler_registered_is_named_after_its_host() {
        let long = || ConsulSettings { use_longname: true, ..Default::default() };
        assert_eq!(address_of(Default::default(), json!({"Address": ""}), "passing").unwrap(), "mq@b b:25672");
        assert_eq!(address_of(long(), json!({}), "passing").unwrap(), "mq@b.node.consul b.node.consul:25672");
        assert_eq!(address_of(long(), json!({"Address": "c"}), "passing").unwrap(), "mq@c c:25672");
    }

    #[test]
    fn unhealthy_instances_and_those_of_other_clusters_are_no_peers() {
        let lenient = || ConsulSettings { include_nodes_with_warnings: true, ..Default::default() };
        assert!(address_of(lenient(), json!({}), "warning").is_some());
        assert!(address_of(lenient(), json!({}), "critical").is_none());
        assert!(address_of(Default::default(), json!({}), "warning").is_none());
        assert!(address_of(Default::default(), json!({"Meta": {"cluster": "other"}}), "passing").is_none());
    }
}
