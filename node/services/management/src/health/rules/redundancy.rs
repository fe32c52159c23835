//! The findings about replicated queues and the metadata store that one more failure would stop.

use warren_metastore::records::QueueKind;

use super::{Rules, status_command};
use crate::health::{Condition, Group, Problem};

/// The fewest voters that survive the loss of one.
const REDUNDANT: usize = 3;

impl Rules<'_> {
    pub(super) fn placement(&mut self) {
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

    pub(super) fn redundancy(&mut self) {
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
            let remedy = "Fix the other findings before you stop a node. This shows the replicas:";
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
