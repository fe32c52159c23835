//! Finds the shovels and upstreams that name one of the two clusters by its address.

use std::collections::BTreeSet;

use serde_json::Value;
use warren_client::Uri;

use super::plan::Cluster;
use crate::api::text;
use crate::error::Result;

/// The hosts and ports under which a cluster's own nodes reach it.
pub struct OwnAddresses {
    hosts: BTreeSet<String>,
    ports: BTreeSet<u16>,
}

impl OwnAddresses {
    pub fn read(cluster: &Cluster) -> Result<Self> {
        let uri = &cluster.amqp.uri;
        let mut hosts = BTreeSet::from(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
        hosts.extend([uri.host.to_lowercase(), cluster.api.http.host().to_lowercase()]);
        for node in cluster.api.list("nodes")? {
            hosts.extend(text(&node, "name").split_once('@').map(|(_, host)| host.to_lowercase()));
        }

        let ports = [vec![uri.port], cluster.api.ports("amqp")?, cluster.api.ports("amqp/ssl")?];
        Ok(OwnAddresses { hosts, ports: ports.into_iter().flatten().collect() })
    }

    /// Whether the definition of a shovel or upstream has one of these addresses.
    pub fn are_named_in(&self, definition: &Value) -> bool {
        let is_own = |uri: &Uri| self.hosts.contains(&uri.host.to_lowercase()) && self.ports.contains(&uri.port);
        uris_of(definition).iter().any(|uri| uri.given.address && is_own(uri))
    }
}

/// The URIs of a shovel or upstream. Each key has one URI or a list of them.
pub fn uris_of(definition: &Value) -> Vec<Uri> {
    let values = ["src-uri", "dest-uri", "uri"].into_iter().map(|key| &definition[key]);
    let texts = values.flat_map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
    texts.filter_map(|text| Uri::parse_lazy(text.as_str()?).ok()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_address_needs_both_the_host_and_the_port() {
        let own = OwnAddresses { hosts: ["old".into(), "localhost".into()].into(), ports: [5672].into() };
        assert!(own.are_named_in(&json!({"src-uri": "amqp://", "dest-uri": ["amqp://far", "amqp://u:p@OLD/v"]})));
        assert!(!own.are_named_in(&json!({"src-uri": "amqp://", "dest-uri": "amqp://old:5673"})));
    }
}
