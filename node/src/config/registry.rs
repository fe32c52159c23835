//! The keys of peer discovery through Consul and etcd.

use std::time::Duration;

use warren_discovery::{ConsulSettings, EtcdSettings, Settings};
use warren_net::TlsOptions;

use super::discovery::Backend;
use super::keys::{Draft, Key, insert, key, name, set};
use super::value::{self, ValueError};
use super::{Origin, Problem, tls};

pub(super) const KEYS: &[Key] = &[
    key(
        "cluster_formation.registration.enabled",
        "true",
        "`false` if a scheduler registers the node in Consul or etcd",
    )
    .boolean(|s| &mut s.cluster.registers),
    key("cluster_formation.consul.host", "", "the Consul agent's host")
        .parsed(|d, _, v| name(&mut consul(d).host, v))
        .unset("localhost"),
    key("cluster_formation.consul.port", "", "its port")
        .parsed(|d, _, v| set(&mut consul(d).port, value::port(v)))
        .unset("8500"),
    key("cluster_formation.consul.scheme", "", "or `https`")
        .parsed(|d, _, v| scheme(&mut consul(d).tls, v))
        .unset("http"),
    key("cluster_formation.consul.cluster_name", "", "tells apart the clusters in one Consul")
        .parsed(|d, _, v| name(&mut consul(d).cluster_name, v))
        .unset("default"),
    key("cluster_formation.consul.lock_prefix", "", "a part of the keys")
        .parsed(|d, _, v| name(&mut consul(d).lock_prefix, v))
        .unset("rabbitmq"),
    key("cluster_formation.consul.acl_token", "", "needs to write the service and the founder key, and to read nodes")
        .parsed(|d, _, v| set(&mut consul(d).acl_token, Ok(unless_empty(v))))
        .unset("none"),
    key("cluster_formation.consul.svc", "", "the service")
        .parsed(|d, _, v| name(&mut consul(d).svc, v))
        .unset("rabbitmq"),
    key("cluster_formation.consul.svc_id", "", "this node's instance of it")
        .parsed(|d, _, v| set(&mut consul(d).svc_id, Ok(unless_empty(v))))
        .unset("SERVICE:NODE"),
    key("cluster_formation.consul.svc_port", "", "the instance's port")
        .parsed(|d, _, v| set(&mut consul(d).svc_port, value::port(v)))
        .unset("5672"),
    key(
        "cluster_formation.consul.svc_addr_nic",
        "",
        "the interface whose address the instance has; of this key and the next three, the first that is set \
         counts",
    )
    .parsed(|d, _, v| set(&mut consul(d).svc_addr_nic, Ok(unless_empty(v))))
    .unset("the agent's address"),
    key("cluster_formation.consul.svc_addr_use_nodename", "", "the address is the host in the node's name")
        .parsed(|d, _, v| set(&mut consul(d).svc_addr_use_nodename, value::boolean(v)))
        .unset("false"),
    key("cluster_formation.consul.svc_addr_auto", "", "the address is the host name")
        .parsed(|d, _, v| set(&mut consul(d).svc_addr_auto, value::boolean(v)))
        .unset("false"),
    key("cluster_formation.consul.svc_addr", "", "the address itself")
        .parsed(|d, _, v| set(&mut consul(d).svc_addr, Ok(unless_empty(v)))),
    key("cluster_formation.consul.svc_tags.*", "", "the instance's tags")
        .parsed(|d, key, v| insert(&mut consul(d).svc_tags, key, v))
        .unset("none"),
    key("cluster_formation.consul.svc_meta.*", "", "the instance's metadata")
        .parsed(|d, key, v| insert(&mut consul(d).svc_meta, key, v))
        .unset("none"),
    key("cluster_formation.consul.svc_ttl", "", "seconds after which a silent node is no longer listed")
        .parsed(|d, _, v| set(&mut consul(d).svc_ttl, seconds(v)))
        .unset("30"),
    key("cluster_formation.consul.deregister_after", "", "further seconds after which Consul removes it")
        .parsed(|d, _, v| set(&mut consul(d).deregister_after, seconds(v).map(Some)))
        .unset("never"),
    key("cluster_formation.consul.include_nodes_with_warnings", "", "whether an instance with a warning is asked")
        .parsed(|d, _, v| set(&mut consul(d).include_nodes_with_warnings, value::boolean(v)))
        .unset("false"),
    key(
        "cluster_formation.consul.use_longname",
        "",
        "whether an instance that a scheduler registered without an address is on `AGENT.node.consul`",
    )
    .parsed(|d, _, v| set(&mut consul(d).use_longname, value::boolean(v)))
    .unset("false"),
    key("cluster_formation.consul.domain_suffix", "", "the last part of that name")
        .parsed(|d, _, v| name(&mut consul(d).domain_suffix, v))
        .unset("consul"),
    key("cluster_formation.etcd.host", "", "the etcd server's host")
        .parsed(|d, _, v| name(etcd(d).host.get_or_insert_default(), v))
        .unset("localhost"),
    key("cluster_formation.etcd.port", "", "its port")
        .parsed(|d, _, v| set(&mut etcd(d).port, value::port(v)))
        .unset("2379"),
    key("cluster_formation.etcd.scheme", "", "or `https`").parsed(|d, _, v| scheme(&mut etcd(d).tls, v)).unset("http"),
    key("cluster_formation.etcd.endpoints.*", "", "`host:port` of each server; they are tried in turn")
        .parsed(|d, key, v| insert(&mut etcd(d).endpoints, key, &endpoint(v)?))
        .unset("none"),
    key("cluster_formation.etcd.username", "", "a user that may read and write below `/rabbitmq/`")
        .parsed(|d, _, v| name(etcd(d).username.get_or_insert_default(), v))
        .unset("none"),
    key("cluster_formation.etcd.password", "", "that user's password")
        .parsed(|d, _, v| set(&mut etcd(d).password, Ok(v.to_owned())))
        .unset("none"),
    key("cluster_formation.etcd.cluster_name", "", "tells apart the clusters in one etcd")
        .parsed(|d, _, v| name(&mut etcd(d).cluster_name, v))
        .unset("default"),
    key("cluster_formation.etcd.key_prefix", "", "a part of the keys")
        .parsed(|d, _, v| name(&mut etcd(d).key_prefix, v))
        .unset("rabbitmq"),
    key("cluster_formation.etcd.node_ttl", "", "seconds after which a silent node is no longer listed")
        .parsed(|d, _, v| set(&mut etcd(d).node_ttl, seconds(v)))
        .unset("61"),
    key(
        "cluster_formation.consul|etcd.ssl_options.*",
        "",
        "as `ssl_options`; any of them turns TLS on, and the server is always verified",
    )
    .parsed(tls_option)
    .also(&["cluster_formation.consul|etcd.ssl_options.*.*"])
    .unset("none"),
];

/// The settings of each registry that has a key in the configuration.
#[derive(Debug, Default)]
pub struct RegistryDraft {
    consul: Option<Box<ConsulSettings>>,
    etcd: Option<Box<EtcdSettings>>,
}

impl RegistryDraft {
    /// The settings of the selected registry, if the backend is one.
    pub(super) fn finish(mut self, backend: Backend, warnings: &mut Vec<Problem>) -> Option<Settings> {
        let selected = match backend {
            Backend::Consul => Some(Settings::Consul(self.consul.take().unwrap_or_default())),
            Backend::Etcd => Some(Settings::Etcd(self.etcd.take().unwrap_or_default())),
            Backend::ClassicConfig | Backend::Dns | Backend::Kubernetes => None,
        };

        for unused in [self.consul.map(|_| "consul"), self.etcd.map(|_| "etcd")].into_iter().flatten() {
            let text =
                format!("cluster_formation.{unused}.* has no effect, since peer_discovery_backend is not {unused}");
            warnings.push(Problem::new(Origin::File("configuration".into()), text));
        }
        selected
    }
}

fn consul(draft: &mut Draft) -> &mut ConsulSettings {
    draft.registry.consul.get_or_insert_default()
}

fn etcd(draft: &mut Draft) -> &mut EtcdSettings {
    draft.registry.etcd.get_or_insert_default()
}

fn unless_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// `https` turns TLS on, and `http` leaves it as the options have it.
fn scheme(tls: &mut Option<TlsOptions>, text: &str) -> Result<(), ValueError> {
    if value::word(text, &[("http", false), ("https", true)])? {
        tls.get_or_insert_default();
    }
    Ok(())
}

/// Any option turns TLS on, whatever the scheme: an operator who sets one expects the credentials to be encrypted.
fn tls_option(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let options = if key[0] == "consul" { &mut consul(draft).tls } else { &mut etcd(draft).tls };
    draft.no_effect = tls::set_option(options.get_or_insert_default(), &key[1..], text)?;
    Ok(())
}

fn endpoint(text: &str) -> Result<String, ValueError> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && !host.contains(['/', '@']) => {
            value::port(port).map(|_| text.to_owned())
        }
        _ => Err(ValueError::Expected { form: "host:port" }),
    }
}

fn seconds(text: &str) -> Result<Duration, ValueError> {
    value::integer(text, 1..=u32::MAX.into()).map(Duration::from_secs)
}
