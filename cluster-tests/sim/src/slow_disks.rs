//! Disks that are slow for a while, and how the nodes measure them.

use crate::world::World;

impl World {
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
