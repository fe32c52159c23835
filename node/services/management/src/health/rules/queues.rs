//! The findings about queues that are in trouble now: replicas that are down or behind, stalled outboxes, poison
//! messages, and outages.

use std::collections::{BTreeMap, BTreeSet};

use warren_queues::quorum::Config;

use super::{Rules, quoted, status_command};
use crate::health::{Group, GroupName, MAX_NAMED, Member, Node, Outage, Problem};

impl Rules<'_> {
    pub(super) fn replicas(&mut self, node: &Node) {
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

    pub(super) fn outboxes(&mut self, node: &Node) {
        let health = self.health;
        let stalled: BTreeSet<u64> =
            node.signs().into_iter().flat_map(|signs| &signs.stalled_outboxes).copied().collect();
        let replicated = health.groups.iter().map(|group| (group.group, &group.id));
        let all = replicated.chain(health.unreplicated.iter().map(|queue| (queue.group, &queue.id)));
        let sources: Vec<_> = all.filter(|(group, _)| stalled.contains(&group.0)).collect();
        if sources.len() < stalled.len() {
            let reason = format!(
                "A deleted queue on node {} cannot forward its last dead letters, and will drop them.",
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

        let obstacles: BTreeMap<u64, &str> = node
            .signs()
            .into_iter()
            .flat_map(|signs| &signs.outbox_obstacles)
            .map(|(group, obstacle)| (*group, obstacle.as_str()))
            .collect();
        let mut by_obstacle: BTreeMap<(&str, Option<&str>), Vec<&GroupName>> = BTreeMap::new();
        for (group, queue) in sources {
            if let Some(vhost) = queue.vhost.as_deref().filter(|vhost| (self.is_visible)(vhost)) {
                by_obstacle.entry((vhost, obstacles.get(&group.0).copied())).or_default().push(queue);
            }
        }

        for ((vhost, obstacle), queues) in by_obstacle.into_iter().take(MAX_NAMED) {
            let why = obstacle.map(|obstacle| format!(", because {obstacle}")).unwrap_or_default();
            let reason =
                format!("Queues on node {} cannot forward their dead letters or held messages{why}.", node.name);
            let remedy = "Bind a target, or bring it back, or make room in it. To give the messages up, use \
                          discard_dead_letters, or set the dead-letter-strategy at-most-once with --force. The bindings \
                          show the targets:";
            let command = format!("warren ctl list_bindings -p {}", quoted(vhost));
            self.add(Problem::OutboxStalled, &[node], &queues, reason, remedy, command);
        }
    }

    /// The finding names no node, since no node is at fault.
    pub(super) fn poison(&mut self) {
        let all_signs = self.health.running().filter_map(Node::signs);
        let poisoned: BTreeSet<u64> = all_signs.flat_map(|signs| &signs.poisoned).copied().collect();
        let queues = self.groups(|group| poisoned.contains(&group.group.0));
        let Some(GroupName { vhost: Some(vhost), .. }) = queues.first() else { return };

        let reason = format!(
            "These queues have messages that have failed more than {} times. They keep retrying them, because they \
             have no dead-letter exchange.",
            Config::DEFAULT_DELIVERY_LIMIT
        );
        let remedy = "Correct the consumers, or give the queues a dead-letter exchange, or a delivery-limit that drops \
                      such messages. This lists the consumers:";
        let command = format!("warren ctl list_consumers -p {}", quoted(vhost));
        self.add(Problem::PoisonMessages, &[], &queues, reason, remedy, command);
    }

    pub(super) fn outages(&mut self) {
        let health = self.health;
        for (outage, reason, remedy) in [
            (
                Outage::Minority,
                "Queues are unavailable, because too few of their replicas are up to form a majority.",
                "Start their nodes. If those are permanently lost, use force_shrink on a node that still has a replica, or delete \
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
}
