//! The findings about single nodes: those that are down, silent, drained or impersonated, wrong clocks and
//! refused scrapes.

use std::collections::BTreeSet;

use super::Rules;
use crate::health::{Node, NodeState, Problem};

/// A clock that is further off is wrong. The nodes compare their clocks in calls that may take up to 2 s.
const MAX_CLOCK_ERROR_MS: u64 = 5_000;

impl Rules<'_> {
    pub(super) fn presence(&mut self, node: &Node) {
        let name = &node.name;
        if !node.state.is_reachable() {
            let is_left_behind =
                self.health.nodes.iter().filter_map(Node::signs).any(|signs| signs.left_behind.contains(name));
            // The command is there to be pasted, so it must be harmless for a node that is only restarting.
            let (state, remedy, command) = match node.state {
                _ if is_left_behind => (
                    "left behind by force_standalone_boot",
                    "It cannot return with its data. Salvage its messages and start it with an empty data directory, or \
                     forget it. This shows what that would delete:",
                    format!("warren ctl forget_cluster_node {name} --dry-run"),
                ),
                NodeState::Down => (
                    "down",
                    "Start it, or fix its network. Use forget_cluster_node only if it is permanently lost. This shows \
                     whether it is back:",
                    format!("warren diagnostics -n {name} ping"),
                ),
                _ => (
                    "silent",
                    "It may only be paused or cut off. Check its host and its network:",
                    format!("warren diagnostics -n {name} ping"),
                ),
            };
            let queues = self.groups(|group| group.member(node.id).is_some());
            let reason = format!("Node {name} is {state}, and with it its replicas.");
            self.add(Problem::NodeDown, &[node], &queues, reason, remedy, command);

            let queues = self.visible(self.health.only_on(node.id));
            if !queues.is_empty() {
                let reason = format!("Queues that only node {name} has are unavailable.");
                let (remedy, command) = if is_left_behind {
                    (
                        "Rescue their messages on its host, if its disk is left:",
                        "warren messages salvage DIRECTORY FILE".to_owned(),
                    )
                } else {
                    (
                        "Start the node on its host, or its app if only that is stopped:",
                        format!("warren ctl -n {name} start_app"),
                    )
                };
                self.add(Problem::Unavailable, &[node], &queues, reason, remedy, command);
            }
        } else if node.state == NodeState::Unresponsive {
            let reason = format!("Node {name} is connected, but is booting, stopping or too busy to reply.");
            let command = format!("warren diagnostics -n {name} check_running");
            self.add(Problem::NodeUnresponsive, &[node], &[], reason, "If this lasts, ask what it waits for:", command);
        } else if node.is_drained && node.is_leaving {
            let reason = format!("Node {name} is being decommissioned, and serves no clients.");
            let remedy = "It leaves the cluster once it is empty. See what is left to move:";
            self.add(Problem::Maintenance, &[node], &[], reason, remedy, "warren queues list_moves".to_owned());
        } else if node.is_drained {
            let reason = format!("Node {name} is in maintenance mode, and serves no clients.");
            let command = format!("warren upgrade -n {name} revive");
            self.add(
                Problem::Maintenance,
                &[node],
                &[],
                reason,
                "When the work is done, put it back into service:",
                command,
            );
        }
    }

    pub(super) fn duplicates(&mut self, node: &Node) {
        let name = &node.name;
        let refused = self.health.nodes.iter().filter_map(Node::signs).flat_map(|signs| &signs.duplicates);
        let hosts: BTreeSet<&String> = refused.filter(|(claimed, _)| claimed == name).map(|(_, host)| host).collect();
        for host in hosts {
            let reason =
                format!("A second process named {name} connected from {host} in the last minute, and was refused.");
            let remedy =
                "Stop that process. To add it as a node, give it a name and an empty data directory of its own:";
            let command = "warren server -n NAME --data-dir DIRECTORY".to_owned();
            self.add(Problem::DuplicateNode, &[node], &[], reason, remedy, command);
        }
    }

    pub(super) fn scrapes(&mut self, node: &Node) {
        let Some(hosts) = node.signs().map(|signs| &signs.refused_scrapers).filter(|hosts| !hosts.is_empty()) else {
            return;
        };
        let reason = format!(
            "Node {} has refused to show {} the metrics that name queues or clients, for want of a login.",
            node.name,
            hosts.join(", ")
        );
        let remedy =
            "Set prometheus.authentication.enabled = false, or let the scraper log in as a user with this tag:";
        let command = "warren ctl set_user_tags USER monitoring".to_owned();
        self.add(Problem::ScrapeRefused, &[node], &[], reason, remedy, command);
    }

    pub(super) fn clock(&mut self, node: &Node) {
        let error_ms = node.signs().map_or(0, |signs| signs.clock_error_ms);
        if error_ms.unsigned_abs() <= MAX_CLOCK_ERROR_MS {
            return;
        }

        let name = &node.name;
        let seconds = (error_ms.unsigned_abs() + 500) / 1000;
        let direction = if error_ms > 0 { "ahead of" } else { "behind" };
        let reason = format!(
            "The clock of node {name} is {seconds} s {direction} the median of the nodes' clocks. The node uses it for \
             timestamps, and to check tokens and certificates."
        );
        let remedy = "Correct the clock, which needs no restart. See on its host whether it is synchronised:";
        self.add(Problem::WrongClock, &[node], &[], reason, remedy, "timedatectl status".to_owned());
    }
}
