//! Slows a publisher of direct replies to the speed of the network and of the disk. No requester can slow it.

use warren_proto::ids::NodeId;

use crate::session::driver::Driver;

/// The nodes whose paths were congested after this session's latest reply to a requester there.
#[derive(Default)]
pub(super) struct CongestedPaths(Vec<NodeId>);

impl CongestedPaths {
    /// Notes that a requester on `node` was sent a reply.
    pub fn replied_to(&mut self, driver: &Driver, node: NodeId) {
        if !self.0.contains(&node) && driver.router.queue_transport().is_reply_path_congested(node) {
            self.0.push(node);
        }
    }

    /// Forgets the paths that have room again, and arranges to wake the session when a remaining one may have room.
    #[inline]
    pub fn review(&mut self, driver: &Driver) {
        if self.0.is_empty() {
            return;
        }
        // Join the waiters before checking, so that no wake-up in between is lost.
        driver.router.sessions().reply_flow.waiters.add(driver.id().id, driver.waker());
        self.0.retain(|node| driver.router.queue_transport().is_reply_path_congested(*node));
    }

    /// Whether the publisher should wait. Only a later [review](Self::review) ends the wait.
    #[inline]
    pub fn is_held_up(&self) -> bool {
        !self.0.is_empty()
    }
}
