//! Switches the machines off and on, and sets their clocks.

use std::time::Duration;

use tokio::time::sleep;

use crate::node::{Intervention, Status};
use crate::trace::note;
use crate::world::{TICK, World};

/// Nodes notice a step of a clock, tell their peers and save it within this time.
const NOTICE: Duration = Duration::from_secs(4);

/// An outage takes no virtual time: all wall clocks are put forward instead, which is all that a node can see of it.
pub struct Site<'a> {
    pub world: &'a World,
    skipped_ms: i64,
}

impl<'a> Site<'a> {
    pub fn new(world: &'a World) -> Self {
        Site { world, skipped_ms: 0 }
    }

    pub fn nodes(&self) -> Vec<usize> {
        (0..self.world.plan.nodes).collect()
    }

    /// What a right clock shows.
    pub fn true_ms(&self) -> i64 {
        warren_env::time::wall_ms() as i64 + self.skipped_ms
    }

    /// The error of a clock that has lost its battery.
    pub fn in_1970(&self) -> i64 {
        1_000_000 - self.true_ms()
    }

    pub async fn set_clocks(&self, nodes: &[usize], error_ms: i64) {
        note!("the clocks of {nodes:?} are {error_ms} ms ahead");
        nodes.iter().for_each(|node| self.world.nodes[*node].borrow_mut().set_clock(self.skipped_ms + error_ms));
        if !self.are(nodes, Status::Down) {
            sleep(NOTICE).await;
        }
    }

    /// Stops all nodes, in order or by a power loss, for `lasts_ms`. All clocks are right afterwards.
    pub async fn outage(&mut self, lasts_ms: i64) {
        note!("an outage of {lasts_ms} ms");
        self.switch_off(&self.nodes()).await;

        self.skipped_ms += lasts_ms;
        self.set_clocks(&self.nodes(), 0).await;
    }

    pub async fn switch_off(&self, nodes: &[usize]) {
        self.stop(nodes, self.world.one_in(2)).await;
    }

    /// Stops the nodes in order or kills them, and waits until they are down.
    pub async fn stop(&self, nodes: &[usize], is_orderly: bool) {
        note!("{nodes:?} are switched off; orderly: {is_orderly}");
        for node in nodes {
            let mut node = self.world.nodes[*node].borrow_mut();
            // The story is about time, so the classic queues are to keep their messages.
            node.write_back();
            node.is_given_up = true;
            if is_orderly { node.stop() } else { node.interventions.push(Intervention::GiveUp) }
        }
        self.wait_until(nodes, Status::Down).await;
    }

    /// Starts the nodes in this order, and waits until they serve.
    pub async fn boot(&self, nodes: &[usize]) {
        for node in nodes {
            self.world.nodes[*node].borrow_mut().interventions.push(Intervention::Start);
            // The longest pause lets the nodes so far elect leaders.
            sleep(Duration::from_millis(self.world.pick(&[0, 300, 4_000]))).await;
        }
        self.wait_until(nodes, Status::Ready).await;
    }

    fn are(&self, nodes: &[usize], status: Status) -> bool {
        nodes.iter().all(|node| self.world.nodes[*node].borrow().status() == status)
    }

    async fn wait_until(&self, nodes: &[usize], status: Status) {
        while !self.are(nodes, status) {
            sleep(TICK).await;
        }
    }
}
