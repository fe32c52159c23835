//! The findings about the network between nodes: broken links, sole relays, and names that do not resolve.

use super::{Rules, quoted};
use crate::health::node::Signs;
use crate::health::{GroupName, Node, Problem};

impl Rules<'_> {
    pub(super) fn links(&mut self, node: &Node) {
        let health = self.health;
        let name = &node.name;
        if node.signs().is_some_and(|signs| signs.lacks_metadata_leader) {
            let reason = format!(
                "No metadata leader reaches node {name}: declarations fail, and its routes may be out of date."
            );
            let remedy = "Start or reconnect a majority of the voters. This shows which are missing:";
            let command = format!("warren ctl -n {name} metadata_store_status");
            self.add(Problem::NoMetadataLeader, &[node], &[&GroupName::metadata()], reason, remedy, command);
        }

        // One finding for both directions.
        for peer in health.running().filter(|peer| peer.name > *name) {
            let mut directions = [(node, peer), (peer, node)].into_iter();
            let Some((from, to)) = directions.find(|(from, to)| !from.is_linked_to(to)) else { continue };
            let reason = match from.route_to(to) {
                Some(relays) => format!("Node {} reaches {} only through {}.", from.name, to.name, relays.join(", ")),
                None => format!("Node {} cannot reach {}.", from.name, to.name),
            };
            let remedy = "Fix the network or the firewall between them. Test it from the first one's host:";
            self.add(
                Problem::LinkDown,
                &[from, to],
                &[],
                reason,
                remedy,
                format!("warren diagnostics -n {} ping", to.name),
            );
        }

        if health.network.is_sole_relay(node.id) {
            let queues = self.groups(|group| health.needs(group, node.id));
            let reason =
                format!("Node {name} is the only relay between other nodes, so the cluster splits if it stops.");
            let remedy = "Keep it running until the broken links are fixed. This waits until it may stop:";
            let command = format!("warren upgrade -n {name} await_online_quorum_plus_one");
            self.add(Problem::SoleRelay, &[node], &queues, reason, remedy, command);
        }
    }

    pub(super) fn host_names(&mut self, node: &Node) {
        let Some(Signs { unresolved, .. }) = node.signs() else { return };
        let Some((first, error)) = unresolved.first_key_value() else { return };

        let name = &node.name;
        let hosts: Vec<&str> = unresolved.keys().map(String::as_str).collect();
        let reason = format!(
            "Node {name} cannot resolve {} ({error}). It dials the last addresses that it knows, until it restarts.",
            hosts.join(", ")
        );
        let remedy = "Fix the name server or its records before you restart the node. Test a name with:";
        let command = format!("warren diagnostics -n {name} resolve_hostname {}", quoted(first));
        self.add(Problem::NameUnresolved, &[node], &[], reason, remedy, command);
    }
}
