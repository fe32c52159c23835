//! Which nodes and links the faults have touched, and when. [`health`](crate::health) says when the whole cluster has
//! settled, and this says which part of it has had no reason to notice a fault.
//!
//! An alarm holds up the clients of all nodes, so each alarm is checked here for a cause.

use crate::health::{Condition, NEVER, RECONNECT_MS};
use crate::node::{self, HOSTS, Status};
use crate::system::now;
use crate::trace::violation;
use crate::world::World;

const NODES: usize = HOSTS.len();

/// What the faults are doing to a node's machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct Machine {
    /// A fault has taken its memory or its disk space, or clients have filled its small disk.
    pub is_short: bool,
    pub has_slow_disk: bool,
    /// It has no power, so it does not even refuse connections.
    pub is_off: bool,
}

#[derive(Default)]
pub struct Impact {
    machines: [Machine; NODES],
    /// When each node was last not ready, strained or under an alarm, or lost its clients.
    node_touched_at: [u64; NODES],
    /// When each link was last cut, slow or reset in either direction. Symmetric.
    link_touched_at: [[u64; NODES]; NODES],
    off_at: [u64; NODES],
    /// Until when some node may have an alarm in each node's name.
    may_alarm_until: [u64; NODES],
}

impl Impact {
    pub fn set_machine(&mut self, node: usize, machine: Machine) {
        self.machines[node] = machine;
    }

    pub fn touch_node(&mut self, node: usize) {
        self.node_touched_at[node] = self.node_touched_at[node].max(now());
    }

    /// The node has lost its queues and its votes, and so is never well again.
    pub fn lose_disk(&mut self, node: usize) {
        self.node_touched_at[node] = NEVER;
    }

    pub fn touch_link(&mut self, a: usize, b: usize) {
        self.link_touched_at[a][b] = now();
        self.link_touched_at[b][a] = now();
    }

    /// Whether nothing has touched two nodes, or the link between them, from `since` on. They may be the same node.
    pub fn are_well(&self, a: usize, b: usize, since: u64) -> bool {
        self.node_touched_at[a].max(self.node_touched_at[b]).max(self.link_touched_at[a][b]) < since
    }

    pub fn is_off(&self, node: usize) -> bool {
        self.machines[node].is_off
    }

    /// When the node's machine was last without power.
    pub fn off_at(&self, node: usize) -> u64 {
        self.off_at[node]
    }

    /// To be called after each step, since a fault can be shorter than any other interval.
    pub fn observe(&mut self, world: &World) {
        let health = world.health.borrow();
        let condition = health.condition();
        condition.cuts.iter().chain(&condition.slow_links).for_each(|(from, to)| self.touch_link(*from, *to));
        self.extend_alarms(condition);

        for (node, status) in condition.statuses.iter().enumerate() {
            let Machine { is_short, has_slow_disk, is_off } = self.machines[node];
            let has_alarm = *status == Status::Ready && self.check_alarms(world, node);
            if *status != Status::Ready || is_short || has_slow_disk || has_alarm {
                self.touch_node(node);
            }
            if is_off {
                self.off_at[node] = now();
            }
        }
    }

    /// A shortage explains alarms while its node runs, and until the others can have heard of its end.
    fn extend_alarms(&mut self, condition: &Condition) {
        let news_is_late = !condition.cuts.is_empty()
            || !condition.slow_links.is_empty()
            || condition.statuses.contains(&Status::Paused);

        for (node, status) in condition.statuses.iter().enumerate() {
            let Machine { is_short, has_slow_disk, .. } = self.machines[node];
            let is_ending = self.may_alarm_until[node] >= now() && (news_is_late || has_slow_disk);
            if is_short && *status != Status::Down || is_ending {
                self.may_alarm_until[node] = now() + RECONNECT_MS;
            }
        }
    }

    /// Returns whether the node has an alarm. One without a cause is a violation.
    fn check_alarms(&self, world: &World, node: usize) -> bool {
        let Some((broker, _)) = world.nodes[node].borrow().broker() else { return false };
        if broker.alarms().now().is_empty() {
            return false;
        }

        for (source, resource) in broker.alarms().all() {
            if let Some(source) = node::number(source).filter(|source| self.may_alarm_until[*source] < now()) {
                violation!("{} has a {resource:?} alarm of {} without a cause", HOSTS[node], HOSTS[source]);
            }
        }
        true
    }
}
