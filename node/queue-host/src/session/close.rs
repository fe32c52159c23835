//! Ends a session without losing what it has published.

use std::time::Duration;

use tokio::sync::oneshot;
use warren_env::time::Instant;

use super::Session;
use super::confirms::Cause;
use super::driver::Driver;
use super::linger::Linger;
use super::ordered::OrderedStream;
use super::registry::{EventReceiver, SessionEvent};
use crate::queue_rpc::protocol::{QueueEvent, ToSession};

/// The tick interval of a session that has ended but still has pending operations.
const LINGER_TICK: Duration = Duration::from_millis(100);
/// Replaces [`LINGER_TICK`] while the session waits only for nodes that are gone. Thousands of sessions may do so, and
/// a node's return wakes them.
const ABSENT_TICK: Duration = Duration::from_secs(1);
/// How long a close is slowed on purpose. AMQP 0-9-1 reports a close that takes 5 s as a fault.
const SLOWED_CLOSE: Duration = Duration::from_secs(4);

impl Session {
    /// Ends the session. Pending publishes are still sent to their queues. As soon as a queue has all of them, it
    /// cancels the session's consumers and requeues their unsettled deliveries, without waiting for other queues.
    ///
    /// The returned receiver resolves when every queue has done so. Await it with a timeout.
    pub fn close(mut self) -> oneshot::Receiver<()> {
        self.tick(&mut Vec::new());
        self.consuming.drop_credit_requests();
        self.flush();

        // From here on only publishes and commands matter.
        self.publishing.close();
        self.transaction = None;
        self.reporting.report_consumers(self.driver.router.metadata(), 0, |_| false);
        self.consuming.close();

        let (done, closed) = oneshot::channel();
        if !self.publishing.needs_flush() && self.driver.streams.values().all(OrderedStream::is_closed) {
            drop(self);
            let _ = done.send(());
            return closed;
        }

        // The connection reads no more events, so the session gets a channel of its own.
        let receiver = self.driver.redirect_events();

        // Resend the pending operations: replies that were already in the connection's channel will never reach the
        // session.
        let now = Instant::now();
        for group in self.driver.streams.select(|stream| !stream.pending().is_empty()) {
            self.drive(group, now, |stream, _, events| stream.handle_lost_replies(now, events));
        }
        tokio::spawn(self.linger(receiver, done));
        closed
    }

    /// Ends the session without resending anything, for an owner that keeps its unconfirmed messages. The copies for
    /// unavailable QoS 0 queues have been confirmed, so they count as dropped.
    pub(crate) fn abort(self) {
        for stream in self.driver.streams.values().filter(|stream| stream.is_decoupled()) {
            let copies = stream.pending().publishes() as u64;
            self.driver.router.sessions().count_dropped_for(stream.target().group, Cause::Unavailable, copies);
        }
    }

    /// Runs the session without its connection until its queues have everything, or the time is up.
    async fn linger(mut self, mut receiver: EventReceiver, done: oneshot::Sender<()>) {
        let mut linger = Linger::new(Instant::now(), done, &self.driver.router.sessions().budget().closed_channels);
        let closed_at = Instant::now();
        let mut ticked_at = closed_at;

        self.flush();
        self.driver.streams.values().for_each(|stream| self.driver.expedite(stream.target().group));
        loop {
            // A server that opens a channel for each direct reply can be slowed only while it waits for its close.
            if !linger.has_caller() {
                self.publishing.forget_requesters();
            }
            self.park_or_drop(&mut linger);
            self.leave_idle_queues(&mut linger);
            if !self.is_waiting() {
                break;
            }
            if let Some(served_at) = self.publishing.backlog_served_at() {
                linger.extend(served_at);
            }

            // The caller need not wait for queues whose node is gone, although the session goes on trying them.
            let awaits_only_gone_nodes = !self.publishing.needs_flush()
                && self.driver.streams.values().all(|stream| stream.pending().is_empty() || stream.is_home_lost());
            if awaits_only_gone_nodes && (!self.must_slow_caller(&linger) || closed_at.elapsed() >= SLOWED_CLOSE) {
                linger.release_caller();
            }

            let tick_at = ticked_at + if awaits_only_gone_nodes { ABSENT_TICK } else { LINGER_TICK };
            tokio::select! {
                event = receiver.recv() => match event {
                    Some(event) => self.handle_while_closing(event),
                    None => break,
                },
                () = tokio::time::sleep_until(tick_at) => {
                    ticked_at = Instant::now();
                    self.tick(&mut Vec::new());
                    // Extend the deadline while a queue's node is only suspected, because publishes may be dropped only
                    // once that node counts as gone. A node stays suspected for a bounded time.
                    if self.waits_for_paused_queue() {
                        linger.extend(Instant::now());
                    }
                }
                () = tokio::time::sleep_until(linger.deadline()) => break,
            }

            // Handle all replies that have arrived before looping, because each iteration scans all queues.
            while let Some(event) = receiver.try_recv() {
                self.handle_while_closing(event);
            }
            self.flush();
        }

        self.publishing.count_abandoned(&self.driver);
        drop(self);
        linger.release_caller();
    }

    /// Bounds what closed sessions keep for absent nodes. Flow control cannot, because a client that connects for each
    /// message is never held. Publishes that were parked once are not dropped for later ones.
    fn park_or_drop(&mut self, linger: &mut Linger) {
        let Driver { streams, router, .. } = &self.driver;
        linger.recount(streams);

        for group in streams.select(|stream| stream.memory_held() > 0 && router.is_absent(stream.target())) {
            if self.driver.streams.get_mut(&group).is_some_and(|stream| linger.park(stream)) {
                continue;
            }

            // Do not stay just to say goodbye. If the queue knows the session, it finds out that it has ended.
            self.drive(group, Instant::now(), |stream, _, events| stream.abandon_publishes(events));
            if self.driver.streams.get(&group).is_some_and(|stream| stream.pending().is_empty()) {
                self.driver.remove_stream(group);
            }
        }
    }

    /// Whether the session has parked publishes in an account that is half spent. A client that waits for its close
    /// then slows down, and seldom reaches the bound at which publishes are dropped.
    fn must_slow_caller(&self, linger: &Linger) -> bool {
        linger.is_half_spent()
            && self.driver.streams.values().any(|stream| stream.is_parked() && !stream.is_decoupled())
    }

    fn waits_for_paused_queue(&self) -> bool {
        let Driver { streams, router, .. } = &self.driver;
        streams.values().any(|stream| !stream.pending().is_empty() && router.is_paused(stream.target()))
    }

    fn handle_while_closing(&mut self, event: SessionEvent) {
        match event {
            // Deliveries are ignored, because the queue requeues them when it learns that the session has ended.
            SessionEvent::Queue(ToSession { event: QueueEvent::Deliver { .. }, .. }) | SessionEvent::Close(_) => {}
            SessionEvent::Queue(to) => self.handle(to, &mut Vec::new()),
            SessionEvent::NodeUp(node) => self.node_up(node),
            SessionEvent::Missed { group, .. } => self.missed(group),
        }
    }

    /// Sends `SessionGone` to each queue that has replied to all operations, and drops the queue's stream once that
    /// command is answered too. A session that waits for one unreachable queue thus holds nothing at its other queues.
    fn leave_idle_queues(&mut self, linger: &mut Linger) {
        // Leave no queue yet: a publish to a deleted queue will be routed again, possibly to any of the session's other
        // queues.
        if self.publishing.has_stranded() {
            return self.flush();
        }

        let session = self.driver.id();
        for group in self.driver.streams.select(|stream| stream.pending().is_empty()) {
            if self.publishing.has_backlog_for(group) {
                continue;
            }
            let Some(stream) = self.driver.streams.get_mut(&group) else { continue };
            if linger.leave(stream, session) {
                self.driver.remove_stream(group);
            }
        }
        self.flush();
    }
}
