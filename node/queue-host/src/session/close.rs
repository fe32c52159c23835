//! Ends a session without losing what it has published.

use std::time::Duration;

use tokio::sync::oneshot;
use warren_env::time::Instant;

use super::Session;
use super::closed::{Handover, Lingering, Retention};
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

impl Session {
    /// Ends the session. Pending publishes are still sent to their queues. As soon as a queue has all of them, it
    /// cancels the session's consumers and requeues their unsettled deliveries, without waiting for other queues.
    ///
    /// The returned receiver resolves when every queue has done so, or is on a node that is gone. Await it with a timeout.
    pub fn close(mut self) -> oneshot::Receiver<()> {
        self.tick(&mut Vec::new());
        self.consuming.drop_credit_requests();
        self.flush();

        // From here on only publishes and commands matter.
        self.publishing.close();
        self.transaction = None;
        self.reporting.report_consumers(self.driver.router.metadata(), 0, |_| false);
        let consumed = self.consuming.consumers().queues().collect();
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
        let linger = Linger::new(now, done, consumed);
        tokio::spawn(self.linger(receiver, linger));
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
    async fn linger(mut self, mut receiver: EventReceiver, mut linger: Linger) {
        let mut ticked_at = Instant::now();

        self.flush();
        self.driver.streams.values().for_each(|stream| self.driver.expedite(stream.target().group));
        loop {
            // A server that opens a channel for each direct reply can be slowed only by delaying its close. If nobody
            // waits for the close, stop waiting for the path of its replies.
            if linger.caller().is_none() {
                self.publishing.forget_reply_paths();
            }
            self.hand_over_publishes(&linger);
            self.leave_idle_queues(&mut linger);
            self.report_kept_publishes(&mut linger);
            if !self.is_waiting() {
                break;
            }
            if let Some(served_at) = self.publishing.backlog_served_at() {
                linger.extend(served_at);
            }

            // The caller need not wait for queues whose node is gone, or for unavailable QoS 0 queues, although the
            // session goes on trying them.
            if self.awaits_only(|stream| stream.is_home_lost() || stream.is_decoupled()) {
                linger.release_caller();
            }

            let pending = self.driver.streams.load().publishes;
            let awaits_only_gone_nodes = self.awaits_only(OrderedStream::is_home_lost);
            let tick_at = ticked_at + if awaits_only_gone_nodes { ABSENT_TICK } else { LINGER_TICK };
            tokio::select! {
                event = receiver.recv() => match event {
                    Some(event) => self.handle_while_closing(event),
                    None => break,
                },
                () = tokio::time::sleep_until(tick_at) => {
                    ticked_at = Instant::now();
                    self.tick(&mut Vec::new());
                    if self.waits_for_nodes() {
                        linger.extend(Instant::now());
                    }
                }
                () = tokio::time::sleep_until(linger.deadline()) => break,
            }

            // Handle all replies that have arrived before looping, because each iteration scans all queues.
            while let Some(event) = receiver.try_recv() {
                self.handle_while_closing(event);
            }
            if self.driver.streams.load().publishes < pending {
                linger.extend(Instant::now());
            }
            self.flush();
        }

        self.publishing.count_abandoned(&self.driver);
        if linger.keeps_publishes {
            self.driver.router.closed_channels.note_lingering(self.id().id, None);
        }
        drop(self);
        linger.release_caller();
    }

    /// Whether every stream with pending operations satisfies `is_of_kind`, and nothing remains to be flushed.
    fn awaits_only(&self, is_of_kind: impl Fn(&OrderedStream) -> bool) -> bool {
        !self.publishing.needs_flush()
            && self.driver.streams.values().all(|stream| stream.pending().is_empty() || is_of_kind(stream))
    }

    /// Moves the publishes that wait for absent nodes to the node's [backlogs](super::closed), if it is certain that
    /// the queues have not received them.
    fn hand_over_publishes(&mut self, linger: &Linger) {
        // A publish that is routed again could otherwise overtake those that were handed over.
        let Driver { streams, router, .. } = &self.driver;
        if self.publishing.has_stranded() || router.sessions().spools().is_none() {
            return;
        }

        let mut handover = Handover::default();
        let is_due = |stream: &OrderedStream| stream.memory_held() > 0 && router.is_awaited(stream.target());
        for group in streams.select(|stream| is_due(stream) && stream.has_only_unsent_publishes()) {
            let Some(stream) = self.driver.streams.get_mut(&group) else { continue };
            // Ask whether the stream may decouple, since a short session can close before its stream has done so.
            let retention = if stream.may_decouple() { Retention::Qos0 } else { Retention::Keep };
            let publishes = self.publishing.take_unsent(stream);
            handover.add(stream.target(), publishes, retention);

            // Do not linger only to send `SessionGone` to a queue that keeps nothing for this session.
            if !linger.is_known_at(stream) {
                self.driver.remove_stream(group);
            }
        }
        self.driver.router.hand_over(handover, linger.caller());
    }

    /// Tells a drain of this node whether the session has the only copy of publishes that wait for absent nodes, or for
    /// disk space.
    fn report_kept_publishes(&self, linger: &mut Linger) {
        let Driver { streams, router, .. } = &self.driver;
        let is_kept = |stream: &&OrderedStream| {
            stream.pending().publishes() > 0
                && !stream.may_decouple()
                && (stream.awaits_room() || router.is_awaited(stream.target()))
        };
        let kept = streams.values().find(is_kept);
        let kept = kept.map(|stream| Lingering { queue: stream.target().clone(), awaits_room: stream.awaits_room() });
        if std::mem::replace(&mut linger.keeps_publishes, kept.is_some()) || kept.is_some() {
            router.closed_channels.note_lingering(self.id().id, kept);
        }
    }

    /// Whether operations wait for nodes that may return or may get disk space, so that a closed session must not give
    /// them up. Commands wait only for a paused queue: a queue learns by itself that a session has ended.
    pub(super) fn waits_for_nodes(&self) -> bool {
        let Driver { streams, router, .. } = &self.driver;
        streams.values().any(|stream| match stream.pending() {
            pending if pending.publishes() > 0 => stream.awaits_room() || router.is_awaited(stream.target()),
            pending => !pending.is_empty() && router.is_paused(stream.target()),
        })
    }

    pub(super) fn handle_while_closing(&mut self, event: SessionEvent) {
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
