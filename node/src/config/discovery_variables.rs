//! The variables of RabbitMQ's discovery plugins. They are reported and never applied. Existing nodes have registered
//! without them, and would look for their peers in another place if the variables began to apply.

use super::discovery::Backend;
use super::environment::Environment;
use super::syntax::Assignment;
use super::{Origin, Problem};

/// Each variable, with the key below `cluster_formation` that says the same.
type Variables = &'static [(&'static str, &'static str)];

const CONSUL: Variables = &[
    ("CLUSTER_NAME", "consul.cluster_name"),
    ("CONSUL_ACL_TOKEN", "consul.acl_token"),
    ("CONSUL_DEREGISTER_AFTER", "consul.deregister_after"),
    ("CONSUL_DOMAIN", "consul.domain_suffix"),
    ("CONSUL_HOST", "consul.host"),
    ("CONSUL_INCLUDE_NODES_WITH_WARNINGS", "consul.include_nodes_with_warnings"),
    ("CONSUL_LOCK_PREFIX", "consul.lock_prefix"),
    ("CONSUL_PORT", "consul.port"),
    ("CONSUL_SCHEME", "consul.scheme"),
    ("CONSUL_SVC", "consul.svc"),
    ("CONSUL_SVC_ADDR", "consul.svc_addr"),
    ("CONSUL_SVC_ADDR_AUTO", "consul.svc_addr_auto"),
    ("CONSUL_SVC_ADDR_NIC", "consul.svc_addr_nic"),
    ("CONSUL_SVC_ADDR_NODENAME", "consul.svc_addr_use_nodename"),
    ("CONSUL_SVC_ID", "consul.svc_id"),
    ("CONSUL_SVC_PORT", "consul.svc_port"),
    ("CONSUL_SVC_TAGS", "consul.svc_tags.1"),
    ("CONSUL_SVC_TTL", "consul.svc_ttl"),
    ("CONSUL_USE_LONGNAME", "consul.use_longname"),
];

const ETCD: Variables = &[
    ("CLUSTER_NAME", "etcd.cluster_name"),
    ("ETCD_ENDPOINTS", "etcd.endpoints.1"),
    ("ETCD_HOST", "etcd.host"),
    ("ETCD_NODE_TTL", "etcd.node_ttl"),
    ("ETCD_PASSWORD", "etcd.password"),
    ("ETCD_PORT", "etcd.port"),
    ("ETCD_PREFIX", "etcd.key_prefix"),
    ("ETCD_SCHEME", "etcd.scheme"),
    ("ETCD_USERNAME", "etcd.username"),
];

/// Variables of both plugins for what Warren does not do.
const WITHOUT_KEY: [&str; 3] = ["CLEANUP_INTERVAL", "CLEANUP_WARN_ONLY", "LOCK_WAIT_TIME"];

/// Warns of those that are set, unless a line says the same. Other programs use these names too, so only those of the
/// selected backend count.
pub(super) fn report(backend: Backend, lines: &[Assignment], environment: &Environment<'_>) -> Vec<Problem> {
    let variables = match backend {
        Backend::Consul => CONSUL,
        Backend::Etcd => ETCD,
        Backend::ClassicConfig | Backend::Dns | Backend::Kubernetes => return Vec::new(),
    };
    let read = |name: &str| environment.raw(name).filter(|value| !value.is_empty());
    let warning = |name: &str, text: String| Problem::new(Origin::Environment(name.to_owned()), text);

    let mut warnings = Vec::new();
    for &(name, key) in variables {
        let Some(value) = read(name) else { continue };
        let key = format!("cluster_formation.{key}");
        if lines.iter().rfind(|line| line.name() == key).is_none_or(|line| line.value != value) {
            warnings.push(warning(name, format!("{name} has no effect: set {key} instead")));
        }
    }
    for name in WITHOUT_KEY.into_iter().filter(|name| read(name).is_some()) {
        warnings.push(warning(name, format!("{name} has no effect in Warren")));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::super::keys;
    use super::super::tests::load_text;
    use super::*;

    #[test]
    fn a_variable_of_the_selected_backend_is_named_with_its_key_and_without_its_value() {
        let variables = [("CONSUL_ACL_TOKEN", "hunter2"), ("CONSUL_SVC", "mq"), ("ETCD_HOST", "other")];
        let text = "cluster_formation.peer_discovery_backend = consul\ncluster_formation.consul.svc = $(CONSUL_SVC)";
        let warnings = load_text(text, &variables).unwrap().warnings;
        let expected = "CONSUL_ACL_TOKEN has no effect: set cluster_formation.consul.acl_token instead";
        assert_eq!(Vec::from_iter(warnings.iter().map(|warning| &*warning.text)), [expected]);
        assert_eq!(load_text("", &variables).unwrap().warnings, []);
    }

    #[test]
    fn each_recommended_key_exists() {
        for (_, key) in CONSUL.iter().chain(ETCD) {
            let parts: Vec<String> = format!("cluster_formation.{key}").split('.').map(str::to_owned).collect();
            assert!(keys::find(&parts).is_some(), "{key}");
        }
    }
}
