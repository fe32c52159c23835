//! Peer discovery backends. `k8s` derives the peers from the node's own name in a StatefulSet, and calls no API.

use warren_broker::membership::discovery::Discovery;

use super::environment::Environment;
use super::settings::{NodeName, Seed, Settings};
use super::value::ValueError;
use super::{Origin, Problem, value};

/// Pods that are asked for their cluster at least, so that a seed with a new volume rejoins it.
const MIN_ASKED_PODS: u64 = 3;

/// `cluster_formation.peer_discovery_backend`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Backend {
    /// A list in the configuration.
    #[default]
    ClassicConfig,
    /// The addresses of a host name.
    Dns,
    /// The pods of a StatefulSet.
    Kubernetes,
    /// The instances of a Consul service.
    Consul,
    /// Keys in etcd.
    Etcd,
}

impl Backend {
    /// Parses a short name or that of RabbitMQ's module.
    pub fn parse(text: &str) -> Result<Backend, ValueError> {
        let backends = [
            ("classic_config", Backend::ClassicConfig),
            ("classic", Backend::ClassicConfig),
            ("config", Backend::ClassicConfig),
            ("consul", Backend::Consul),
            ("etcd", Backend::Etcd),
            ("dns", Backend::Dns),
            ("k8s", Backend::Kubernetes),
            ("kubernetes", Backend::Kubernetes),
        ];
        value::word(text.strip_prefix("rabbit_peer_discovery_").unwrap_or(text), &backends)
    }
}

/// `cluster_formation.k8s.*`.
#[derive(Clone, Debug, Default)]
pub struct Kubernetes {
    /// The node that forms the cluster, if it is not the first pod.
    pub seed: Option<Seed>,
    /// The ordinal of the first pod.
    pub ordinal_start: u64,
    /// How many of the first pods must run, all without data, before the seed forms a cluster.
    pub min_pods: Option<u64>,
}

impl Kubernetes {
    /// Lists the pods in `settings`.
    pub(super) fn finish(
        self,
        settings: &mut Settings,
        node: &NodeName,
        environment: &Environment<'_>,
        problems: &mut Vec<Problem>,
        warnings: &mut Vec<Problem>,
    ) {
        let size = settings.cluster.target_size_hint.unwrap_or(1);
        let min_pods = self.min_pods.unwrap_or(settings.expected_nodes() as u64 / 2 + 1);
        let siblings = (self.ordinal_start..self.ordinal_start + size.max(min_pods).max(MIN_ASKED_PODS))
            .filter_map(|ordinal| sibling(node, ordinal))
            .filter(|node| self.seed.as_ref().is_none_or(|seed| seed.node != *node))
            .map(|node| Seed { node, port: settings.peer.port });
        settings.cluster.pods = self.seed.iter().cloned().chain(siblings).collect();

        // A seed whose name has no ordinal knows no other pod, and would wait for ever.
        let known = settings.cluster.pods.len();
        settings.cluster.min_pods = usize::try_from(min_pods).unwrap_or(usize::MAX).min(known);
        if known == 1 && self.min_pods.is_some_and(|given| given > 1) {
            let text = format!("cluster_formation.k8s.min_pods has no effect: `{node}` is not a StatefulSet's name");
            warnings.push(Problem::new(Origin::File("configuration".into()), text));
        }

        if known == 0 {
            let text = format!(
                "k8s peer discovery finds no peers: `{node}` is not a StatefulSet's name such as \
                 `rabbit@warren-0.warren`, and cluster_formation.k8s.seed_node is not set"
            );
            // This is an error where peers are expected, since each pod would form a cluster of its own. A single node
            // outside Kubernetes only warns, so that a chart's file can be tried out there.
            let expects_peers = size > 1 || environment.raw("KUBERNETES_SERVICE_HOST").is_some();
            let list = if expects_peers { problems } else { warnings };
            list.push(Problem::new(Origin::File("configuration".into()), text));
        }
    }
}

/// The node of another pod in the same StatefulSet.
fn sibling(node: &NodeName, ordinal: u64) -> Option<NodeName> {
    let name = node.as_str();
    let (pod, domain) = name.split_at(name.find('.').unwrap_or(name.len()));
    let (set, _) = pod.rsplit_once('-').filter(|(_, own)| own.parse::<u64>().is_ok())?;
    NodeName::parse(&format!("{set}-{ordinal}{domain}"), "").ok()
}

impl Settings {
    /// How many nodes discovery expects. A blank node that is alone cannot tell a new cluster from one whose members are
    /// down, so only the configuration can say that one node is all.
    pub fn expected_nodes(&self) -> usize {
        self.cluster.target_size_hint.map_or(2, |hint| usize::try_from(hint).unwrap_or(usize::MAX))
    }

    /// How a blank node treats the peers that it finds.
    pub fn discovery(&self) -> Discovery {
        match (&self.cluster.dns, self.cluster.pods.first()) {
            (Some(hostname), _) => {
                Discovery::Dns { hostname: hostname.clone(), port: self.peer.port, target_size: self.expected_nodes() }
            }
            (None, Some(seed)) => {
                let others = self.cluster.pods.iter().take(self.cluster.min_pods).skip(1);
                Discovery::Seed {
                    name: seed.node.to_string(),
                    awaited: others.map(|pod| pod.node.to_string()).collect(),
                }
            }
            (None, None) => Discovery::Static,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ordinal_of_the_pod_changes() {
        let first = |name: &str| sibling(&NodeName::parse(name, "").unwrap(), 0).map(|node| node.to_string());
        assert_eq!(first("r-1@mq-2-server-11.nodes.ns-3").as_deref(), Some("r-1@mq-2-server-0.nodes.ns-3"));
        assert_eq!(first("r@mq-2").as_deref(), Some("r@mq-0"));
        for name in ["r-1@host", "r@10.0.0.1", "r@mq.ns-3", "r@mq-7d9f-x2"] {
            assert_eq!(first(name), None, "{name}");
        }
    }
}
