//! Asks queues again for deliveries that did not reach the session.
//!
//! A queue numbers each consumer's deliveries and keeps them until they are settled, so the session asks for all from
//! the next number on. The question changes nothing at the queue, and so need not go through the ordered stream.

use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::failpoint;

use super::consumer::Resync;
use crate::session::Session;
use crate::session::ordered::OrderedStream;

/// A queue that has not replied for so long is asked again.
const ASK_AFTER: Duration = Duration::from_secs(5);

impl Session {
    /// Deliveries of a queue were dropped before they reached the session.
    pub fn missed(&mut self, group: GroupId) {
        if self.resend_feeds(group) {
            return;
        }
        if let Some(leader) = self.driver.streams.get(&group).and_then(OrderedStream::leader) {
            self.resync(group, leader);
            return self.send();
        }
        self.resync_later(group);
    }

    /// Has a later tick ask for what the consumers of a queue may have missed.
    pub(in crate::session) fn resync_later(&mut self, group: GroupId) {
        let resync = Resync { asked: Instant::now(), node: None, passed_over: true };
        self.consumers.update_live(group, |consumer| {
            if consumer.feed.is_none() {
                consumer.resync.get_or_insert(resync);
            }
        });
    }

    /// Has all consumers of a queue ask its leader for what they may have missed.
    pub(in crate::session) fn resync(&mut self, group: GroupId, leader: NodeId) {
        self.consumers.update_live(group, |consumer| consumer.request_missed(leader, &mut self.driver.requests));
    }

    /// Notes that `node` has refused a request for missed deliveries. The next tick asks again.
    pub(in crate::session) fn resync_refused(&mut self, group: GroupId, node: NodeId) {
        self.consumers.update_live(group, |consumer| {
            if let Some(resync) = &mut consumer.resync {
                resync.node.take_if(|asked| *asked == node);
            }
        });
    }

    /// Repeats the requests for missed deliveries that are overdue, or went to a node that does not lead.
    pub(in crate::session) fn retry_resyncs(&mut self, now: Instant) {
        // Consumers that wait for room in the shared window are skipped until there is room.
        let is_full = self.window.is_full();
        let mut moved = Vec::new();
        for (_, consumer) in self.consumers.iter_mut().filter(|(_, c)| !(c.cancelled || c.shares_window && is_full)) {
            let Some(resync) = consumer.resync else { continue };
            let Some(stream) = self.driver.streams.get_mut(&consumer.group) else { continue };
            let is_overdue = now.duration_since(resync.asked) >= ASK_AFTER;

            // A node before 0.3.0 does not reply unless it leads. After a timeout, the session therefore asks the
            // leader that this node's member follows.
            let known = is_overdue.then(|| self.driver.router.known_leader(stream.target())).flatten();
            let known = known.filter(|node| self.driver.router.queue_transport().is_up(*node));
            moved.extend(known.map(|leader| (consumer.group, leader)));

            if let Some(leader) = known.or_else(|| stream.guess_leader(&*self.driver.router))
                && (is_overdue || resync.node != Some(leader) && !failpoint::is_set("defect.former_leader"))
            {
                consumer.request_missed(leader, &mut self.driver.requests);
            }
        }

        for (group, leader) in moved {
            self.drive(group, now, |stream, _, events| stream.follow(leader, events));
        }
    }
}
