//! Disks that are slow for a while, and how the nodes measure them.

use crate::world::{Happening, World};

impl World {
    /// Makes this node's disk slow, or all disks. The slowest stand still for the whole time.
    pub(crate) fn slow_disks(&mut self, node: usize) {
        let all = 0..self.nodes.len();
        let slow = if self.faults.chance(300) { all.clone() } else { node..node + 1 };
        let sync_us = self.faults.spread(50_000, 10_000_000);
        let lasts_us = self.faults.between(500_000, 8_000_000);
        for node in &mut self.nodes[slow] {
            node.slow_sync_us = sync_us;
            node.slow_until_us = self.now_us + lasts_us;
        }

        // By then members have applied entries that their disks lack.
        let loss_us = self.faults.below(lasts_us);
        let powerless = match self.faults.below(3) {
            0 => return,
            1 => node..node + 1,
            _ => all,
        };
        powerless.for_each(|node| self.after(loss_us, Happening::Strike { node }));
    }

    /// Holds back the sync that begins now, if the disk is slow.
    pub(crate) fn delay_sync(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        if !self.finishing {
            node.stalled_until_us = node.stalled_until_us.max(node.slow_until_us.min(self.now_us + node.slow_sync_us));
        }
    }

    /// Tells the node's measure that a sync has begun or ended.
    pub(crate) fn time_sync(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        let now_ms = node.clock_ms(self.now_us);
        let Some(process) = &mut node.process else { return };

        let disk = process.driver.disk();
        if let Some(timed) = process.timed.take() {
            disk.end_write(timed, now_ms);
        }
        process.timed = node.syncing.map(|_| disk.begin_write(0, now_ms));
    }

    /// Has a node compare its disk with those of the peers that it hears.
    pub(crate) fn compare_disks(&mut self, node: usize) {
        let heard = self.nodes.iter().enumerate().filter(|(at, _)| *at != node && self.network.is_open(*at, node));
        let peers: Vec<_> = heard.filter_map(|(_, peer)| Some((peer.id, peer.process.as_ref()?.disk_report))).collect();
        let now_ms = self.nodes[node].clock_ms(self.now_us);
        if let Some(process) = &mut self.nodes[node].process {
            process.disk_report = process.driver.disk().sample(&peers, now_ms);
        }
    }
}
