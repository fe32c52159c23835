//! Asks queues again for deliveries that did not reach the session.
//!
//! A queue numbers each consumer's deliveries and keeps them until they are settled, so the session asks for all from
//! the next number on. That request changes nothing at the queue, and so need not go through the ordered stream.

use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::defect::Defect;

use super::Consuming;
use super::consumer::Resync;
use crate::session::driver::Driver;

/// A queue that has not replied for so long is asked again.
const ASK_AFTER: Duration = Duration::from_secs(5);

impl Consuming {
    /// Has a later tick ask for what the consumers of a queue may have missed.
    pub fn resync_later(&mut self, group: GroupId) {
        let resync = Resync { passed_over: true, ..Resync::new(None) };
        self.consumers.update_live(group, |consumer| {
            if consumer.feed.is_none() {
                consumer.resync.get_or_insert(resync);
            }
        });
    }

    /// Has all consumers of a queue ask its leader for what they may have missed.
    pub fn resync(&mut self, driver: &mut Driver, group: GroupId, leader: NodeId) {
        self.consumers.update_live(group, |consumer| consumer.request_missed(leader, &mut driver.requests));
    }

    /// Notes that `node` has refused a request for missed deliveries. The next tick asks again.
    pub fn resync_refused(&mut self, group: GroupId, node: NodeId) {
        self.consumers.update_live(group, |consumer| {
            if let Some(resync) = &mut consumer.resync {
                resync.node.take_if(|asked| *asked == node);
            }
        });
    }

    /// Repeats the requests for missed deliveries that are overdue, or went to a node that does not lead. Returns the
    /// queues whose streams should follow another leader.
    pub fn retry_resyncs(&mut self, driver: &mut Driver, now: Instant) -> Vec<(GroupId, NodeId)> {
        // An unanswered request is repeated even while the shared window is full. Its answer may be that a restarted
        // queue has forgotten the consumer, and without one the queue could expire.
        let is_full = self.window.is_full();
        let mut moved = Vec::new();
        for (_, consumer) in self.consumers.iter_mut().filter(|(_, c)| !c.cancelled) {
            let Some(resync) = consumer.resync.filter(|resync| !(resync.awaits_room && is_full)) else { continue };
            let Some(stream) = driver.streams.get_mut(&consumer.group) else { continue };
            let is_overdue = now.duration_since(resync.asked) >= ASK_AFTER;

            // The node that was asked may be silent, so after a timeout ask the leader that this node's member follows.
            let known = is_overdue.then(|| driver.router.known_leader(stream.target())).flatten();
            let known = known.filter(|node| driver.router.queue_transport().is_up(*node));
            moved.extend(known.map(|leader| (consumer.group, leader)));

            if let Some(leader) = known.or_else(|| stream.guess_leader(&*driver.router))
                && (is_overdue || resync.node != Some(leader) && !Defect::FormerLeader.is_injected())
            {
                consumer.request_missed(leader, &mut driver.requests);
            }
        }
        moved
    }
}
