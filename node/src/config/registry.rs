//! The keys of peer discovery through Consul and etcd.

use std::time::Duration;

use warren_discovery::{ConsulSettings, EtcdSettings, Settings};

use super::discovery::Backend;
use super::keys::{Draft, Key, name, set};
use super::value::{self, ValueError};
use super::{Origin, Problem, tls};

pub(super) const KEYS: &[Key] = &[
    ("cluster_formation.registration.enabled", "true", |d, _, v| {
        set(&mut d.settings.cluster.registers, value::boolean(v))
    }),
    ("cluster_formation.consul.host|port|scheme|acl_token|cluster_name|lock_prefix", "", consul),
    ("cluster_formation.consul.svc|svc_id|svc_port|svc_ttl|deregister_after", "", consul),
    ("cluster_formation.consul.svc_addr|svc_addr_auto|svc_addr_nic|svc_addr_use_nodename", "", consul),
    ("cluster_formation.consul.include_nodes_with_warnings|use_longname|domain_suffix", "", consul),
    ("cluster_formation.consul.svc_tags|svc_meta.*", "", consul),
    ("cluster_formation.etcd.host|port|scheme|username|password|key_prefix|cluster_name|node_ttl", "", etcd),
    ("cluster_formation.etcd.endpoints.*", "", |d, key, v| etcd(d, &["endpoints", key[0]], v)),
    ("cluster_formation.consul|etcd.ssl_options.*", "", tls_option),
    ("cluster_formation.consul|etcd.ssl_options.*.*", "", tls_option),
];

/// Whether each scheme has TLS.
const SCHEMES: &[(&str, bool)] = &[("http", false), ("https", true)];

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

fn consul(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let consul = draft.registry.consul.get_or_insert_default();
    let optional = || (!text.is_empty()).then(|| text.to_owned());
    match key[0] {
        "host" => name(&mut consul.host, text)?,
        "port" => consul.port = value::port(text)?,
        "scheme" => consul.tls = consul.tls.take().or(value::word(text, SCHEMES)?.then(Default::default)),
        "acl_token" => consul.acl_token = optional(),
        "cluster_name" => name(&mut consul.cluster_name, text)?,
        "lock_prefix" => name(&mut consul.lock_prefix, text)?,
        "svc" => name(&mut consul.svc, text)?,
        "svc_id" => consul.svc_id = optional(),
        "svc_port" => consul.svc_port = value::port(text)?,
        "svc_ttl" => consul.svc_ttl = seconds(text)?,
        "deregister_after" => consul.deregister_after = Some(seconds(text)?),
        "svc_addr" => consul.svc_addr = optional(),
        "svc_addr_auto" => consul.svc_addr_auto = value::boolean(text)?,
        "svc_addr_nic" => consul.svc_addr_nic = optional(),
        "svc_addr_use_nodename" => consul.svc_addr_use_nodename = value::boolean(text)?,
        "include_nodes_with_warnings" => consul.include_nodes_with_warnings = value::boolean(text)?,
        "use_longname" => consul.use_longname = value::boolean(text)?,
        "domain_suffix" => name(&mut consul.domain_suffix, text)?,
        "svc_tags" => _ = consul.svc_tags.insert(key[1].to_owned(), text.to_owned()),
        "svc_meta" => _ = consul.svc_meta.insert(key[1].to_owned(), text.to_owned()),
        _ => return Err(ValueError::UnknownKey),
    }
    Ok(())
}

fn etcd(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let etcd = draft.registry.etcd.get_or_insert_default();
    match key[0] {
        "endpoints" => _ = etcd.endpoints.insert(key[1].to_owned(), endpoint(text)?),
        "host" => name(etcd.host.get_or_insert_default(), text)?,
        "port" => etcd.port = value::port(text)?,
        "scheme" => etcd.tls = etcd.tls.take().or(value::word(text, SCHEMES)?.then(Default::default)),
        "username" => name(etcd.username.get_or_insert_default(), text)?,
        "password" => etcd.password = text.to_owned(),
        "key_prefix" => name(&mut etcd.key_prefix, text)?,
        "cluster_name" => name(&mut etcd.cluster_name, text)?,
        "node_ttl" => etcd.node_ttl = seconds(text)?,
        _ => return Err(ValueError::UnknownKey),
    }
    Ok(())
}

/// Any option turns TLS on, whatever the scheme: an operator who sets one expects the credentials to be encrypted.
fn tls_option(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let options = match key[0] {
        "consul" => &mut draft.registry.consul.get_or_insert_default().tls,
        _ => &mut draft.registry.etcd.get_or_insert_default().tls,
    };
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
