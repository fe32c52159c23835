//! The findings about memory and disks: alarms, slow disks, and the quotas of virtual hosts.

use warren_broker::symptoms;

use super::{Rules, quoted};
use crate::disk::{Usage, readable};
use crate::health::{MAX_NAMED, Node, Problem};

/// The most queues that the finding for a disk alarm lists by name.
const MAX_HOLDERS: usize = 5;

impl Rules<'_> {
    pub(super) fn resources(&mut self, node: &Node) {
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

    /// Collects what the leaders on all nodes say of this node's disk.
    pub(super) fn disk_shortage(&mut self, node: &Node) {
        let shortages = self.health.nodes.iter().filter_map(Node::signs).flat_map(|signs| &signs.disk_shortages);
        let waiting: Vec<u64> = shortages.filter(|(short, _)| *short == node.id.0).map(|(_, group)| *group).collect();
        if waiting.is_empty() {
            return;
        }

        let name = &node.name;
        let queues = self.groups(|group| waiting.contains(&group.group.0));
        let reason = format!("The disk of node {name} has no room for new messages, so they wait at their senders.");
        let remedy = "Consume or purge backlogs, or enlarge the disk. See what fills it:";
        let command = format!("warren diagnostics -n {name} list_disk_usage");
        self.add(Problem::NoRoomForMessages, &[node], &queues, reason, remedy, command);
    }

    pub(super) fn slow_writes(&mut self) {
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

    pub(super) fn quotas(&mut self) {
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
}
