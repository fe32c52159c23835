//! Holds up a publisher of direct replies while their requesters have no room.

use warren_proto::ids::SessionRef;

use crate::session::driver::Driver;

/// The requesters that had no room after this session's latest reply to them.
#[derive(Default)]
pub(super) struct FullRequesters(Vec<SessionRef>);

impl FullRequesters {
    /// Notes that a requester was sent a reply.
    pub fn replied_to(&mut self, driver: &Driver, requester: SessionRef) {
        if !self.0.contains(&requester) && driver.router.queue_transport().must_wait_for(requester) {
            self.0.push(requester);
        }
    }

    /// Forgets the requesters that have room again, and arranges to wake the session when a remaining one may have
    /// room.
    #[inline]
    pub fn review(&mut self, driver: &Driver) {
        if self.0.is_empty() {
            return;
        }
        // Join the waiters before checking, so that no wake-up in between is lost.
        driver.router.sessions().reply_flow.waiters.add(driver.id().id, driver.waker());
        self.0.retain(|requester| driver.router.queue_transport().must_wait_for(*requester));
    }

    /// Whether the publisher should wait. Only a later [review](Self::review) ends the wait.
    #[inline]
    pub fn is_held_up(&self) -> bool {
        !self.0.is_empty()
    }
}
