//! Connects a session's [ordered streams](super::ordered) to the transport, the clock and the node's memory budget.

mod legacy;
pub(super) mod table;
pub(super) mod transmit;
pub(super) mod turns;

use std::sync::Arc;

use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, NodeId};

use super::Session;
use super::ordered::{ClusterView, Event, Events, Limit, OrderedStream};
use crate::queue_rpc::protocol::QueueRequest;
use crate::queue_rpc::router::QueueRouter;

impl ClusterView for QueueRouter {
    fn is_up(&self, node: NodeId) -> bool {
        self.queue_transport().is_up(node)
    }

    fn start_of(&self, node: NodeId) -> Option<u64> {
        self.queue_transport().start_of(node)
    }

    fn known_leader(&self, target: &QueueTarget) -> Option<NodeId> {
        QueueRouter::known_leader(self, target)
    }

    fn find_leader(&self, target: &QueueTarget, member: &mut usize) -> Option<NodeId> {
        QueueRouter::find_leader(self, target, member)
    }

    fn is_paused(&self, target: &QueueTarget) -> bool {
        QueueRouter::is_paused(self, target)
    }
}

impl Session {
    /// The stream to a queue, which is opened on first use.
    #[inline]
    pub(super) fn stream_to(&mut self, target: &Arc<QueueTarget>) -> &mut OrderedStream {
        self.streams.get_or_insert(target.group, self.router.sessions().budget(), || {
            let limit = if self.router.may_refuse_publishes(target) { Limit::Unknown } else { Limit::Absent };

            let mut stream = OrderedStream::new(Arc::clone(target), self.me, limit);
            stream.set_in_doubt(self.in_doubt);
            if self.waits_for_leaders {
                stream.wait_for_leader();
            }
            legacy::prepare(&mut stream, &self.router.flags);
            // An empty stream has no events.
            stream.set_home_lost(self.router.home_is_lost(target), &mut Events::new());
            stream
        })
    }

    /// Adds an idempotent command to the next flush and returns its correlation. `None` if the queue is gone.
    pub(super) fn command(&mut self, group: GroupId, request: QueueRequest) -> Option<u64> {
        self.streams.get_mut(&group)?.command(request)
    }

    /// Calls a queue's stream, and acts on its events.
    pub(super) fn drive(
        &mut self,
        group: GroupId,
        now: Instant,
        call: impl FnOnce(&mut OrderedStream, &QueueRouter, &mut Events),
    ) {
        let Some(stream) = self.streams.get_mut(&group) else { return };
        let mut events = Events::new();
        call(stream, &self.router, &mut events);
        self.act_on(group, events, now);
    }

    pub(super) fn act_on(&mut self, group: GroupId, events: Events, now: Instant) {
        let mut is_unblocked = false;
        let mut resync_with = None;
        for event in events {
            match event {
                Event::Confirmed(numbers) => numbers.for_each(|number| self.confirms.ack(number)),
                Event::Refused { confirm, cause } => self.refuse(confirm, group, cause),
                Event::SequenceBroken => self.renew_enqueuer(group),
                Event::Resync(node) => resync_with = Some(node),
                Event::Unblocked => is_unblocked = true,
            }
        }

        // Transmitting comes after the loop, because `SequenceBroken` must give the stream its new identity first.
        if is_unblocked {
            self.transmit(group, now);
        }
        if let Some(node) = resync_with {
            self.resync(group, node);
        }
    }

    /// Gives a stream a new identity for its publishes, whose replies still reach this session.
    fn renew_enqueuer(&mut self, group: GroupId) {
        let Some(stream) = self.streams.get_mut(&group) else { return };
        if stream.enqueuer() != self.me {
            self.router.sessions().unregister(stream.enqueuer());
        }
        stream.renew(self.router.sessions().register(self.events.clone()));
    }
}
