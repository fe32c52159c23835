//! The findings about a cluster that differs from the one that its nodes are configured to form.

use std::collections::BTreeMap;

use super::Rules;
use crate::health::roster::Shortfall;
use crate::health::{Node, Problem};

impl<'a> Rules<'a> {
    pub(super) fn formation(&mut self) {
        let separate = self.by_shortfall(|shortfall| {
            let names = shortfall.separate.join(", ");
            (!names.is_empty()).then(|| {
                format!(
                    "The node list names {names}, of another cluster. The two clusters share no queues or messages."
                )
            })
        });
        for (reason, nodes) in separate {
            let remedy = "Correct the list if that is intended. If not, move the messages off the nodes of one cluster, \
                          and join each to the other, which deletes its data:";
            let command = "warren ctl -n NODE join_cluster MEMBER".to_owned();
            self.add(Problem::SeparateCluster, &nodes, &[], reason, remedy, command);
        }

        let size = self.health.nodes.len();
        let missing = self.by_shortfall(|shortfall| match shortfall.absent.as_slice() {
            [] => shortfall
                .target_size
                .map(|target| format!("The cluster has {size} of the {target} nodes of target_cluster_size_hint.")),
            absent => Some(format!("The cluster lacks {} of the node list.", absent.join(", "))),
        });
        for (reason, nodes) in missing {
            let remedy = "Start the missing nodes, or correct the configuration. One that runs alone must join, which \
                          deletes its data:";
            let command = "warren ctl -n NODE join_cluster MEMBER".to_owned();
            self.add(Problem::MissingNodes, &nodes, &[], reason, remedy, command);
        }
    }

    /// Groups the running nodes by the text that `describe` returns for their shortfall, so that nodes with the same
    /// text share a finding.
    fn by_shortfall(&self, describe: impl Fn(&Shortfall) -> Option<String>) -> BTreeMap<String, Vec<&'a Node>> {
        let mut nodes: BTreeMap<String, Vec<&'a Node>> = BTreeMap::new();
        for node in self.health.running() {
            if let Some(reason) = node.signs().and_then(|signs| describe(&signs.shortfall)) {
                nodes.entry(reason).or_default().push(node);
            }
        }
        nodes
    }
}
