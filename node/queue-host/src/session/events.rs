//! What reaches a session from outside: events of its queues, the return of a node, and time. The session passes
//! these, and the events of its own streams, to the parts that they concern.

use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};

use super::consume::deliver::DeliveryBatch;
use crate::queue_rpc::protocol::{EnqueueOutcome, QueueEvent, QueueReply, ToSession};
use crate::queue_rpc::router::QueueRouter;
use crate::session::consume::consumer::ConsumerHandle;
use crate::session::ordered::{Event, Events, OrderedStream};
use crate::session::publish::fanout::WIDE;
use crate::session::{Output, Session};

impl Session {
    /// Handles an event of a queue. Deliveries and other news for the client go to `out`, while confirms wait in
    /// [`take_confirms`](Self::take_confirms).
    pub fn handle(&mut self, to: ToSession, out: &mut Vec<Output>) {
        let Some(ToSession { session, group, leader, event, .. }) = self.pass_through_stream(to) else { return };
        if let (Some(committing), QueueEvent::Replied { correlation, reply }) = (&mut self.committing, &event) {
            committing.handle_reply(group, *correlation, reply);
        }

        match event {
            QueueEvent::Deliver { tag, key, messages, again } => {
                let batch = DeliveryBatch { leader, messages, again };
                let handle = ConsumerHandle { tag, key };
                self.consuming.deliver(&mut self.driver, &mut self.reporting, group, handle, batch, out);
                self.share_window(usize::from(again));
            }
            QueueEvent::Enqueued { first_seq, last_seq, outcome: EnqueueOutcome::Enqueued } => {
                self.publishing.confirm_stranded(group, session, first_seq..=last_seq);
            }
            QueueEvent::Replied { reply: QueueReply::Done, .. } => {}
            QueueEvent::Replied { reply: QueueReply::Got { key, message, .. }, .. } => {
                self.consuming.requeue_late_get(&mut self.driver, group, key, &message);
            }
            QueueEvent::Replied { correlation, reply } => {
                self.consuming.handle_reply(&mut self.driver, group, correlation, leader, &reply, out);
            }
            QueueEvent::Released { tag, key, ids, dequeue } => {
                let handle = ConsumerHandle { tag, key };
                let ended = self.consuming.on_consumer_timeout(&mut self.driver, group, handle, &ids, dequeue, out);
                if let Some(tag) = ended {
                    self.cancel(&tag);
                    self.cancelled(&tag);
                }
            }
            // The refused request had neither commands nor publishes, so it was a request for missed deliveries.
            QueueEvent::NotLeader { correlations, first_seq: None, busy, .. } if correlations.is_empty() => {
                self.consuming.resync_refused(group, leader);
                if busy {
                    // A leader also sends this event when it cannot read deliveries, so make all consumers of the queue
                    // ask again later.
                    self.consuming.resync_later(group);
                }
            }
            QueueEvent::ActivityChanged { tag } => {
                self.consuming.activity_changed(group, &tag);
                self.consuming.feed_reported(&mut self.driver, &mut self.reporting, group, &tag, out);
            }
            QueueEvent::Eol => self.queue_gone(group, out),
            QueueEvent::Enqueued { .. }
            | QueueEvent::NotLeader { .. }
            | QueueEvent::NoRoom { .. }
            | QueueEvent::LeaderChanged
            | QueueEvent::Status { .. }
            | QueueEvent::Stats { .. }
            | QueueEvent::Ping => {}
        }

        if self.publishing.has_stranded() {
            self.flush();
        }
        self.send();
        self.flush_counts();
    }

    /// Lets the queue's stream handle an event first. `None` if the stream found it outdated.
    fn pass_through_stream(&mut self, to: ToSession) -> Option<ToSession> {
        let group = to.group;
        let has_many_queues = self.driver.streams.len() >= WIDE;
        let Some(stream) = self.driver.streams.get_mut(&group) else { return Some(to) };

        let now = Instant::now();
        let mut events = Events::new();
        let to = stream.handle_event(to, now, &*self.driver.router, &mut events);
        if has_many_queues {
            // Otherwise an empty buffer of a few kilobytes would remain for each pair of a channel and a queue.
            stream.release_memory();
        }
        self.act_on(group, events, now);
        to
    }

    /// Requests a queue's deliveries again after some were dropped before they reached the session.
    pub fn missed(&mut self, group: GroupId) {
        if self.consuming.resend_feeds(group) {
            return;
        }
        if let Some(leader) = self.driver.streams.get(&group).and_then(OrderedStream::leader) {
            self.consuming.resync(&mut self.driver, group, leader);
            return self.send();
        }
        self.consuming.resync_later(group);
    }

    /// A node is reachable again.
    pub fn node_up(&mut self, node: NodeId) {
        let now = Instant::now();
        for group in self.driver.streams.select(|_| true) {
            self.drive(group, now, |stream, _, events| stream.handle_node_up(node, now, events));
        }
        self.send();
    }

    /// Handles timeouts and retries. Call it a few times a second while [`needs_tick`](Self::needs_tick). Output for
    /// the client goes to `out`, as in [`handle`](Self::handle).
    pub fn tick(&mut self, out: &mut Vec<Output>) {
        let now = Instant::now();
        let visited = self.driver.streams.begin_tick(self.consuming.consumers().queues());

        // The event that announced a queue's deletion may have been lost, so the metadata is checked too.
        let metadata = self.driver.router.metadata();
        let is_deleted = |stream: &OrderedStream| !stream.is_closed() && !metadata.has_queue(stream.target().group);
        for group in self.driver.streams.select_among(&visited, is_deleted) {
            self.queue_gone(group, out);
        }
        if self.publishing.needs_flush() {
            self.flush();
        }

        let due = self.driver.streams.select_among(&visited, |stream| {
            stream.poll_timeout().is_some_and(|at| at <= now)
                || stream.home_status() != self.driver.router.home_status(stream.target())
        });
        for group in due {
            self.drive(group, now, |stream, router, events| {
                stream.set_home_status(router.home_status(stream.target()), events);
                stream.handle_timeout(now, router, events);
            });
        }

        self.driver.report_paused_publishes(&visited);
        self.cancel_consumers_of_ended_queues(&visited, out);
        // Resume all waiting consumers if the window has room, so that one whose queue does not answer cannot hold up
        // the others.
        self.share_window(usize::MAX);
        for (group, leader) in self.consuming.retry_resyncs(&mut self.driver, now) {
            self.drive(group, now, |stream, _, events| stream.follow(leader, events));
        }
        self.consuming.ask_for_credited(&mut self.driver, now);
        self.consuming.postpone_timeouts(&mut self.driver, now);
        self.consuming.check_stalls(&mut self.driver, now, out);
        self.consuming.expire_attaches(&mut self.driver, &mut self.reporting, now, out);
        self.flush_streams(now);
        self.send();

        // The simulation checks the invariants here, because a tick also runs when a session closes.
        if warren_env::is_simulated() {
            self.check_invariants();
        }
    }

    /// Whether something waits for a reply, or for a congested node.
    pub fn is_waiting(&self) -> bool {
        self.publishing.needs_flush() || self.driver.streams.load().busy > 0
    }

    /// Whether something waits for a reply, or for messages.
    pub fn needs_tick(&self) -> bool {
        self.consumer_count() > 0 || self.is_waiting() || self.driver.streams.load().rejecting > 0
    }

    #[inline]
    fn share_window(&mut self, turns: usize) {
        if self.consuming.share_window(&mut self.driver, turns) {
            self.flush();
        }
    }

    /// Cancels the consumers of transient queues that have ended with their node, so that clients declare them anew.
    /// The queue is still sent each cancel, in case a firewall has only made its node look dead.
    fn cancel_consumers_of_ended_queues(&mut self, groups: &[GroupId], out: &mut Vec<Output>) {
        let router = &self.driver.router;
        let ended = self
            .driver
            .streams
            .select_among(groups, |stream| stream.is_home_lost() && router.has_ended_with_home(stream.target()));
        for group in ended {
            let consumers = self.consuming.consumers().of(group).map(|(_, consumer)| consumer);
            let live = consumers.filter(|consumer| !consumer.cancelled && !consumer.cancelling);
            for tag in live.map(|consumer| consumer.tag.clone()).collect::<Vec<_>>() {
                self.cancel(&tag);
                self.cancelled(&tag);
                out.push(Output::Cancelled { tag });
            }
        }
    }

    /// Ends the stream and the consumers of a deleted queue. Its unconfirmed publishes are routed again.
    fn queue_gone(&mut self, group: GroupId, out: &mut Vec<Output>) {
        self.publishing.strand_pending(&mut self.driver, group);
        let Some(stream) = self.driver.streams.get_mut(&group) else { return };
        stream.close();
        self.consuming.queue_gone(&mut self.driver, &mut self.reporting, group, out);
    }

    /// Calls a queue's stream, and acts on its events.
    pub(super) fn drive(
        &mut self,
        group: GroupId,
        now: Instant,
        call: impl FnOnce(&mut OrderedStream, &QueueRouter, &mut Events),
    ) {
        let Some(stream) = self.driver.streams.get_mut(&group) else { return };
        let mut events = Events::new();
        call(stream, &self.driver.router, &mut events);
        self.act_on(group, events, now);
    }

    fn act_on(&mut self, group: GroupId, events: Events, now: Instant) {
        let mut is_unblocked = false;
        let mut resync_with = None;
        for event in events {
            match event {
                Event::Confirmed(numbers) => self.publishing.confirm(numbers),
                Event::Refused { confirm, cause } => self.publishing.refuse(&self.driver, confirm, group, cause),
                Event::SequenceBroken => self.driver.renew_enqueuer(group),
                Event::Resync(node) => resync_with = Some(node),
                Event::Unblocked => is_unblocked = true,
            }
        }

        // Transmitting comes after the loop, because `SequenceBroken` must give the stream its new identity first.
        if is_unblocked {
            self.transmit(group, now);
        }
        if let Some(node) = resync_with {
            self.consuming.resync(&mut self.driver, group, node);
        }
    }

    /// Transmits what was gathered for each queue.
    pub(super) fn flush_streams(&mut self, now: Instant) {
        self.driver.streams.recount();
        while let Some(group) = self.driver.streams.pop_dirty() {
            self.transmit(group, now);
        }
    }

    /// Transmits a stream's unsent operations, or defers them until the budget and admission control allow.
    fn transmit(&mut self, group: GroupId, now: Instant) {
        if self.driver.admit_or_defer(group) {
            self.transmit_now(group, now);
        }
    }

    /// Serves the streams that wait for their turn, while there is room.
    pub(super) fn admit(&mut self) {
        self.driver.streams.recount();
        while let Some(group) = self.driver.admit_deferred() {
            self.transmit_now(group, Instant::now());
        }
    }

    fn transmit_now(&mut self, group: GroupId, now: Instant) {
        let Some(events) = self.driver.transmit(group, now) else { return };
        self.act_on(group, events, now);
        self.driver.streams.recount();
    }

    /// Hands the requests to the transport. Every method that may create requests must call this last.
    pub(super) fn send(&mut self) {
        self.admit();
        self.driver.send();
    }
}
