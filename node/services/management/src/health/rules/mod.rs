//! Derives the findings from the model, and puts them into words.

use std::collections::{BTreeMap, BTreeSet};

use warren_broker::policy::Kind;
use warren_broker::symptoms;
use warren_metastore::records::QueueKind;

use super::node::Signs;
use super::roster::Shortfall;
use super::{Condition, Finding, Group, GroupName, Health, MAX_NAMED, Member, Node, NodeState, Outage, Problem};
use crate::disk::{Usage, readable};
use crate::standby::State;

/// The fewest voters that survive the loss of one.
const REDUNDANT: usize = 3;
/// The most queues that the finding for a disk alarm lists by name.
const MAX_HOLDERS: usize = 5;
/// A standby's lag from which it counts as behind. An election on either side takes a few seconds.
const MAX_STANDBY_LAG_SECONDS: f64 = 30.0;
/// A clock that is further off is wrong. The nodes compare their clocks in calls that may take up to 2 s.
const MAX_CLOCK_ERROR_MS: u64 = 5_000;

impl Health {
    /// All findings, the most urgent first.
    pub fn findings(&self) -> Vec<Finding> {
        self.findings_in(&|_| true)
    }

    /// All findings, leaving out the queues of virtual hosts that `is_visible` rejects.
    pub fn findings_in(&self, is_visible: &dyn Fn(&str) -> bool) -> Vec<Finding> {
        let mut rules = Rules { health: self, is_visible, found: Vec::new() };
        for node in &self.nodes {
            rules.presence(node);
            rules.resources(node);
            rules.duplicates(node);
        }
        for node in self.running() {
            rules.links(node);
            rules.host_names(node);
            rules.clock(node);
            rules.replicas(node);
            rules.outboxes(node);
        }
        rules.slow_writes();
        rules.formation();
        rules.found.extend(self.outlook());
        rules.outages();
        rules.redundancy();
        rules.placement();
        rules.quotas();
        rules.standby();
        rules.uris();
        rules.drill();
        rules.found.extend(self.backups.iter().flat_map(|backups| backups.findings(is_visible)));
        rules.bindings();
        rules.policies();
        rules.found.extend(self.commit_findings(is_visible));

        rules.found.sort_by_key(|finding| finding.problem);
        rules.found
    }
}

struct Rules<'a> {
    health: &'a Health,
    is_visible: &'a dyn Fn(&str) -> bool,
    found: Vec<Finding>,
}

impl<'a> Rules<'a> {
    fn add(
        &mut self,
        problem: Problem,
        nodes: &[&Node],
        queues: &[&GroupName],
        reason: String,
        remedy: &'static str,
        command: String,
    ) {
        self.found.push(Finding {
            problem,
            severity: problem.severity(),
            nodes: nodes.iter().map(|node| node.name.clone()).collect(),
            queues: queues.iter().copied().take(MAX_NAMED).cloned().collect(),
            queue_count: queues.len(),
            reason,
            remedy,
            command,
        });
    }

    fn visible(&self, queues: impl Iterator<Item = &'a GroupName>) -> Vec<&'a GroupName> {
        queues.filter(|queue| queue.vhost.as_deref().is_none_or(self.is_visible)).collect()
    }

    fn groups(&self, is_affected: impl Fn(&Group) -> bool) -> Vec<&'a GroupName> {
        self.visible(self.health.groups.iter().filter(|group| is_affected(group)).map(|group| &group.id))
    }

    fn quotas(&mut self) {
        let Rules { health, is_visible, .. } = *self;
        let reached = health.quotas.iter().filter(|(vhost, usage)| usage.is_reached() && is_visible(vhost));
        for (vhost, usage) in reached.take(MAX_NAMED) {
            let reason = format!(
                "Virtual host '{vhost}' holds {} bytes, and its max-bytes is {}. Its publishers are blocked.",
                usage.used, usage.limit
            );
            let remedy = "Consume or purge messages, or raise the limit. Find the largest queues:";
            let command = format!("warren ctl list_queues -p {} name message_bytes", quoted(vhost));
            self.add(Problem::QuotaReached, &[], &[], reason, remedy, command);
        }
    }

    fn standby(&mut self) {
        let Some(lag) = &self.health.standby else { return };
        let is_behind =
            lag.error.is_some() || (lag.state != State::Copying && lag.lag_seconds >= MAX_STANDBY_LAG_SECONDS);
        let (problem, remedy) = if is_behind {
            (Problem::StandbyBehind, "Look for the error, or for the queues that hold it up:")
        } else {
            (Problem::Standby, "See what it covers:")
        };

        let reason = format!(
            "This cluster is a warm standby ({}), {:.1} s and {} bytes behind. It refuses clients of the followed virtual hosts.",
            <&str>::from(lag.state),
            lag.lag_seconds,
            lag.lag_bytes
        );
        self.add(problem, &[], &[], reason, remedy, "warren standby status".to_owned());
    }

    fn uris(&mut self) {
        let found: Vec<_> = self.health.undecryptable.iter().filter(|link| (self.is_visible)(&link.vhost)).collect();
        let Some(first) = found.first() else { return };

        let named = found.iter().take(MAX_NAMED);
        let named = named.map(|link| format!("{} '{}' in vhost '{}'", link.component, link.name, link.vhost));
        let more = (found.len() > MAX_NAMED).then(|| format!("and {} more", found.len() - MAX_NAMED));
        let reason = format!(
            "These cannot connect, because their URIs were stored under another cluster secret: {}.",
            named.chain(more).collect::<Vec<_>>().join(", ")
        );
        let remedy = "Restart with the old secret in WARREN_PREVIOUS_ERLANG_COOKIE, or set each again:";
        let command = format!(
            "warren ctl set_parameter -p {} {} {} DEFINITION",
            quoted(&first.vhost),
            quoted(&first.component),
            quoted(&first.name)
        );
        self.add(Problem::UndecryptableUri, &[], &[], reason, remedy, command);
    }

    fn drill(&mut self) {
        let Some(lag) = self.health.drill_lag_seconds.filter(|_| self.health.standby.is_none()) else { return };
        let reason = format!("This standby is promoted for a drill, and has copied nothing for {lag:.0} s.");
        let remedy = "End the drill, which discards its changes:";
        self.add(Problem::StandbyDrill, &[], &[], reason, remedy, "warren standby follow URL --discard".to_owned());
    }

    fn bindings(&mut self) {
        let found: Vec<_> =
            self.health.compound_bindings.iter().filter(|binding| (self.is_visible)(&binding.vhost)).collect();
        let Some(first) = found.first() else { return };

        let named = found.iter().take(MAX_NAMED).map(|binding| {
            format!("from '{}' to '{}' in vhost '{}'", binding.source, binding.destination, binding.vhost)
        });
        let more = (found.len() > MAX_NAMED).then(|| format!("and {} more", found.len() - MAX_NAMED));
        let reason = format!(
            "Bindings have a list or a table as a value, which matches only an equal header: {}.",
            named.chain(more).collect::<Vec<_>>().join(", ")
        );
        let remedy = "To match any of several values, bind each one. To match every value, use a void one. See them:";
        let command = format!("warren ctl list_bindings -p {}", quoted(&first.vhost));
        self.add(Problem::ListInBinding, &[], &[], reason, remedy, command);
    }

    fn policies(&mut self) {
        let Rules { health, is_visible, .. } = *self;
        for policy in health.policies.iter().filter(|policy| is_visible(&policy.vhost)).take(MAX_NAMED) {
            let listing = if policy.kind == Kind::Operator { "list_operator_policies" } else { "list_policies" };
            let command = format!("warren ctl {listing} -p {}", quoted(&policy.vhost));
            let remedy = "Set it again without those keys, or with one policy for each type of queue. Look at it with:";
            self.add(Problem::IneffectivePolicy, &[], &[], format!("{}.", policy.describe()), remedy, command);
        }
    }

    fn presence(&mut self, node: &Node) {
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
                    "Start it, or mend its network. Use forget_cluster_node only if it is lost for good. This shows \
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

    fn resources(&mut self, node: &Node) {
        let name = &node.name;
        for resource in &node.alarms {
            let mut reason = format!("Node {name} has a {resource} alarm, which blocks publishers on all nodes.");
            if let Some(usage) = self.health.full_disks.get(&node.id).filter(|_| *resource != "memory") {
                reason += &self.disk_holders(usage);
            }
            let (remedy, verb) = match *resource {
                "memory" => (
                    "Consume backlogs or close connections. If there is memory to spare, raise the limit:",
                    "set_vm_memory_high_watermark FRACTION",
                ),
                _ => ("Free disk space. If there is enough, lower the limit:", "set_disk_free_limit SIZE"),
            };
            self.add(Problem::Alarm, &[node], &[], reason, remedy, format!("warren ctl -n {name} {verb}"));
        }

        if node.has_slow_disk() {
            let queues = self.visible(self.health.only_on(node.id));
            let reason =
                format!("The disk of node {name} is much slower than its peers', so it leaves leading to them.");
            let remedy = "Take the node out of service, and repair or replace the disk:";
            self.add(Problem::SlowDisk, &[node], &queues, reason, remedy, format!("warren upgrade -n {name} drain"));
        }
    }

    fn slow_writes(&mut self) {
        let others = self.health.nodes.iter().filter(|node| !node.has_slow_disk());
        let slow: Vec<(&Node, u64)> = others.filter_map(|node| Some((node, node.signs()?.slow_write_ms?))).collect();
        if slow.is_empty() {
            return;
        }

        let times: Vec<String> = slow.iter().map(|(node, ms)| format!("{ms} ms on {}", node.name)).collect();
        let reason = format!("A write has lately taken {}. Confirms may wait for these disks.", times.join(", "));
        let remedy = "See whether the volumes are throttled or out of burst credit. On each host, run:";
        let nodes: Vec<&Node> = slow.into_iter().map(|(node, _)| node).collect();
        self.add(Problem::SlowWrites, &nodes, &[], reason, remedy, "iostat -x 1".to_owned());
    }

    /// The sentences of a disk alarm that say how full the disk is, and of what.
    fn disk_holders(&self, usage: &Usage) -> String {
        let free = usage.disk_free.map_or_else(|| "an unknown amount".to_owned(), readable);
        let limit = readable(usage.disk_free_limit);
        let figures = format!(" It has {free} free, and must keep {limit}. Its queues take {}.", readable(usage.bytes));

        let visible = usage.queues.iter().filter(|queue| (self.is_visible)(&queue.vhost)).take(MAX_HOLDERS);
        let largest: Vec<String> = visible
            .map(|queue| {
                let [name, vhost] = [&queue.name, &queue.vhost].map(|text| symptoms::quoted(text.as_bytes()));
                format!("{name} in vhost {vhost} ({}, {})", queue.kind, readable(queue.bytes))
            })
            .collect();
        if largest.is_empty() { figures } else { format!("{figures} The largest: {}.", largest.join(", ")) }
    }

    fn duplicates(&mut self, node: &Node) {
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

    fn formation(&mut self) {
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

    fn links(&mut self, node: &Node) {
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
            let remedy = "Mend the network or the firewall between them. Test it from the first one's host:";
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
            let remedy = "Keep it running until the broken links are mended. This waits until it may stop:";
            let command = format!("warren upgrade -n {name} await_online_quorum_plus_one");
            self.add(Problem::SoleRelay, &[node], &queues, reason, remedy, command);
        }
    }

    fn host_names(&mut self, node: &Node) {
        let Some(Signs { unresolved, .. }) = node.signs() else { return };
        let Some((first, error)) = unresolved.first_key_value() else { return };

        let name = &node.name;
        let hosts: Vec<&str> = unresolved.keys().map(String::as_str).collect();
        let reason = format!(
            "Node {name} cannot resolve {} ({error}). It dials the last addresses that it knows, until it restarts.",
            hosts.join(", ")
        );
        let remedy = "Mend the name server or its records before you restart the node. Test a name with:";
        let command = format!("warren diagnostics -n {name} resolve_hostname {}", quoted(first));
        self.add(Problem::NameUnresolved, &[node], &[], reason, remedy, command);
    }

    fn clock(&mut self, node: &Node) {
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

    fn replicas(&mut self, node: &Node) {
        let name = &node.name;
        let stopped = self.groups(|group| group.member(node.id).is_some_and(|member| !member.state.is_online()));
        if let Some(first) = stopped.first() {
            let reason = format!("Replicas on node {name} do not run, although the node does.");
            let remedy =
                "Upgrade the node if they are blocked on a version; otherwise its log says why. See their state:";
            self.add(Problem::ReplicaDown, &[node], &stopped, reason, remedy, status_command(first));
        }

        let is_behind = |group: &Group| group.member(node.id).is_some_and(Member::is_behind);
        let is_damaged = |group: &Group| node.signs().is_some_and(|signs| signs.damaged.contains(&group.group.0));
        // Report damage only if the replica is also behind. The node listed its damaged groups earlier in the survey,
        // and a repair may have finished since.
        let damaged = self.groups(|group| is_behind(group) && is_damaged(group));
        if let Some(first) = damaged.first() {
            let reason = format!("Replicas on node {name} have damaged entries, which no peer has replaced yet.");
            let remedy = "Start the nodes of their other replicas, and check this node's disk. Its log says what the \
                          repair waits for. See the replicas:";
            self.add(Problem::ReplicaDamaged, &[node], &damaged, reason, remedy, status_command(first));
        }

        let lacks_room = node.signs().is_some_and(|signs| signs.lacks_room);
        let behind = self.groups(|group| is_behind(group) && (lacks_room || !is_damaged(group)));
        if !behind.is_empty() && lacks_room {
            let reason = format!("Replicas on node {name} are behind, and wait rather than set its disk alarm.");
            let remedy = "Free disk space, consume backlogs, or lower the limit with set_disk_free_limit. See what \
                          fills the disk:";
            let command = format!("warren diagnostics -n {name} list_disk_usage");
            self.add(Problem::NoRoomToCatchUp, &[node], &behind, reason, remedy, command);
        } else if let Some(first) = behind.first() {
            let reason = format!("Replicas on node {name} are behind, and cannot stand in for others yet.");
            let remedy = "They catch up by themselves. Stop no other node meanwhile, and follow their progress:";
            self.add(Problem::ReplicaBehind, &[node], &behind, reason, remedy, status_command(first));
        }
    }

    fn outboxes(&mut self, node: &Node) {
        let health = self.health;
        let stalled: BTreeSet<u64> =
            node.signs().into_iter().flat_map(|signs| &signs.stalled_outboxes).copied().collect();
        let replicated = health.groups.iter().map(|group| (group.group, &group.id));
        let all = replicated.chain(health.unreplicated.iter().map(|queue| (queue.group, &queue.id)));
        let sources: Vec<&GroupName> = all.filter(|(group, _)| stalled.contains(&group.0)).map(|(_, id)| id).collect();
        if sources.len() < stalled.len() {
            let reason = format!(
                "A deleted queue on node {} cannot pass on its last dead letters, and will drop them.",
                node.name
            );
            let remedy = "Bring their target back, or make room in it. This lists the queues in trouble:";
            self.add(
                Problem::OutboxStalled,
                &[node],
                &[],
                reason,
                remedy,
                "warren diagnostics list_attention".to_owned(),
            );
        }

        let queues = self.visible(sources.into_iter());
        let Some(vhost) = queues.first().and_then(|queue| queue.vhost.as_deref()) else { return };
        let reason = format!("Queues on node {} cannot pass on their dead letters or held messages.", node.name);
        let remedy = "Bind a target, or bring it back, or make room in it. The bindings show the targets:";
        let command = format!("warren ctl list_bindings -p {}", quoted(vhost));
        self.add(Problem::OutboxStalled, &[node], &queues, reason, remedy, command);
    }

    fn outages(&mut self) {
        let health = self.health;
        for (outage, reason, remedy) in [
            (
                Outage::Minority,
                "Queues are unavailable, because too few of their replicas are up to form a majority.",
                "Start their nodes. If those are lost for good, use force_shrink on a node that still has a replica, or delete \
                 a queue that has none. This shows which are missing:",
            ),
            (
                Outage::NoLeader,
                "Queues have no leader, although enough of their nodes are up.",
                "If this lasts, read the logs of the nodes whose replicas do not follow:",
            ),
        ] {
            let queues = self.groups(|group| group.id.vhost.is_some() && health.outage(group) == Some(outage));
            if let Some(first) = queues.first() {
                self.add(Problem::Unavailable, &[], &queues, reason.to_owned(), remedy, status_command(first));
            }
        }
    }

    fn placement(&mut self) {
        let health = self.health;
        for weak in &health.weak_placements {
            let queues = self.visible(weak.queues.iter());
            if !queues.is_empty() {
                let (reason, remedy) = weak.explain();
                self.add(
                    Problem::WeakPlacement,
                    &[],
                    &queues,
                    reason.to_owned(),
                    remedy,
                    weak.command(health, &queues),
                );
            }
        }
    }

    fn redundancy(&mut self) {
        let health = self.health;
        // A single node promises no redundancy.
        if health.nodes.len() == 1 {
            return;
        }
        let is_fragile = |group: &Group| {
            group.health != Condition::Unavailable && health.running().any(|node| health.needs(group, node.id))
        };
        let is_small = |group: &Group| group.members.len() < REDUNDANT;

        let weakened = self.groups(|group| !is_small(group) && is_fragile(group));
        if let Some(first) = weakened.first() {
            let reason = "These are one failure from stopping: they have no connected, up-to-date voter to spare.";
            let remedy = "Mend the other findings before you stop a node. This shows the replicas:";
            self.add(Problem::AtRisk, &[], &weakened, reason.to_owned(), remedy, status_command(first));
        }

        // Find quorum queues and streams with two replicas, as the removal of a node leaves them. Mirrored queues are
        // skipped, because their policy sets their size.
        let staying = health.nodes.iter().filter(|node| !node.is_leaving).count();
        let has_shrunk = |group: &Group| {
            let can_grow = matches!(group.id.queue_kind, Some(QueueKind::Quorum | QueueKind::Stream));
            can_grow && group.members.len() == 2 && !group.is_moving && staying >= REDUNDANT
        };
        for (kind, tool) in [(QueueKind::Quorum, "queues"), (QueueKind::Stream, "streams")] {
            let is_affected =
                |group: &Group| group.id.queue_kind == Some(kind) && has_shrunk(group) && is_fragile(group);
            let shrunk = self.groups(is_affected);
            let Some(first) = health.groups.iter().find(|group| !shrunk.is_empty() && is_affected(group)) else {
                continue;
            };
            let free = health.running().find(|node| !node.is_leaving && first.member(node.id).is_none());
            let command = format!("warren {tool} grow {} even", free.map_or("NODE", |node| node.name.as_str()));
            let reason = "These are one failure from stopping: they have two replicas, and need both.";
            self.add(Problem::AtRisk, &[], &shrunk, reason.to_owned(), "Give them a third:", command);
        }

        let small = self.groups(|group| is_small(group) && !group.is_moving && !has_shrunk(group) && is_fragile(group));
        if !small.is_empty() {
            let reason = "These have fewer than three replicas, so they stop with any of their nodes.";
            let remedy = "If that is not intended, have three nodes, and change the mirroring policy or grow them:";
            self.add(
                Problem::FewReplicas,
                &[],
                &small,
                reason.to_owned(),
                remedy,
                "warren queues grow NODE all".to_owned(),
            );
        }
    }
}

/// The command that lists a group's members.
fn status_command(group: &GroupName) -> String {
    let Some(vhost) = &group.vhost else { return "warren ctl metadata_store_status".to_owned() };
    let verb =
        if group.queue_kind == Some(QueueKind::Stream) { "streams stream_status" } else { "queues quorum_status" };
    format!("warren {verb} -p {} {}", quoted(vhost), quoted(&group.name))
}

/// Quotes a name for a shell. Clients choose the names, and operators paste the command into a shell.
pub(super) fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
