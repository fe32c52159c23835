//! What a connection does between frames, and while one waits: events of queues, receipts and time.

use std::time::Duration;

use warren_broker::queue_rpc::protocol::QueueEvent;
use warren_broker::{HoldReason, SessionEvent};
use warren_connection::{Blocking, DeferredClose, Demand};
use warren_env::time::Instant;

use super::{Connection, Scratch};
use crate::fault::Fault;
use crate::framed_socket::{IDLE, Reading};

/// The time between ticks while the connection is busy. It grows while nothing happens.
const TICK: Duration = Duration::from_millis(100);
/// The longest with subscriptions, whose queues may vanish unannounced.
const SUBSCRIBER_TICK: Duration = Duration::from_secs(10);
/// Unsent output at which deliveries pause. One message can exceed it.
const HIGH_WATER: usize = 1 << 20;
/// Events in one batch, so that reading is not starved.
const EVENTS_PER_BATCH: usize = 64;

impl Connection {
    /// Ends a batch: sends queues and the client what it has gathered for them.
    pub(super) fn flush(&mut self) -> Result<(), Fault> {
        self.transactions.flush();
        self.session.flush();
        if let Some(outcomes) = self.session.take_confirms() {
            self.receipts.resolve(&outcomes)?;
        }
        self.send_receipts();
        self.socket.write();
        self.session.take_dropped().map_or(Ok(()), |dropped| Err(dropped.into()))
    }

    pub(super) fn send_receipts(&mut self) {
        while let Some(id) = self.receipts.pop() {
            self.socket.send_receipt(&id);
        }
    }

    /// Waits for the socket, a queue or the next tick. Frames that arrive stay in the input.
    pub(super) async fn wait(&mut self, reading: Reading) -> Result<(), Fault> {
        self.socket.admit_input(reading)?;
        if reading == Reading::Frames {
            self.gate.check(&self.socket.transport, Demand::default());
        }
        if self.must_release_consumers() {
            self.note_activity();
        }
        let blocking =
            if self.gate.reason().is_some_and(HoldReason::blocks) { Blocking::All } else { Blocking::Exempt };
        self.pace_deliveries();
        self.socket.transport.cooperate().await;
        let latest = self.registration.access_expiry().map_or(self.next_tick, |expiry| expiry.min(self.next_tick));
        let event = tokio::select! {
            () = self.socket.wait(reading, latest) => None,
            Some(event) = self.events.recv() => Some(event),
            () = self.gate.changed(blocking) => None,
        };
        self.catch_up(event)
    }

    /// Serves everything but the client's frames until `is_done`, which is asked at least once per tick. Returns false
    /// after `timeout`.
    pub(super) async fn wait_until(
        &mut self,
        timeout: Duration,
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<bool, Fault> {
        let since = Instant::now();
        loop {
            self.flush()?;
            let done = is_done(self);
            if done || since.elapsed() >= timeout {
                return Ok(done);
            }
            self.note_activity();
            self.wait(Reading::Ahead).await?;
        }
    }

    /// Handles the events that were postponed or `taken`, those that wait, and a tick that is due.
    pub(super) fn catch_up(&mut self, taken: Option<SessionEvent>) -> Result<(), Fault> {
        self.check_access()?;
        std::mem::take(&mut self.postponed).into_iter().chain(taken).try_for_each(|event| self.handle_event(event))?;
        for _ in 0..EVENTS_PER_BATCH {
            self.pace_deliveries();
            let Some(event) = self.events.try_recv() else { break };
            self.check_access()?;
            self.handle_event(event)?;
        }
        self.check_deferred_close()?;
        if self.next_tick <= Instant::now() { self.tick() } else { Ok(()) }
    }

    /// Ends the subscriptions that are no longer permitted. It must run between taking an event and handling it, since
    /// the event's message may have been published after the last check.
    fn check_access(&mut self) -> Result<(), Fault> {
        if self.registration.check_access(&self.caller)? {
            self.revoke_subscriptions();
        }
        Ok(())
    }

    /// Fails if a drain or a stop has asked for a close during a commit, and that commit has finished or is overdue.
    pub(super) fn check_deferred_close(&mut self) -> Result<(), Fault> {
        let due = self.deferred_close.take_if(|close| close.is_due(self.is_committing));
        due.map_or(Ok(()), |close| Err(Fault::Forced(close.reason)))
    }

    fn pace_deliveries(&mut self) {
        self.events.pause_for_output(self.socket.transport.output.len(), HIGH_WATER);
    }

    fn handle_event(&mut self, event: SessionEvent) -> Result<(), Fault> {
        self.note_activity();
        let mut outputs = Vec::new();
        let is_leaving = self.closing || self.socket.left_at().is_some();
        match event {
            // Drop a delivery to a client that is leaving, since with `ack:auto` the session would settle it. The queue
            // requeues the message when the session ends.
            SessionEvent::Queue(to) if is_leaving && matches!(to.event, QueueEvent::Deliver { .. }) => {}
            SessionEvent::Queue(to) => self.session.handle(to, &mut outputs),
            SessionEvent::Missed { group, .. } => self.session.missed(group),
            SessionEvent::NodeUp(node) => self.session.node_up(node),
            SessionEvent::Close(reason) if reason.is_planned() && self.is_committing => {
                self.deferred_close.get_or_insert_with(|| DeferredClose::new(reason));
            }
            SessionEvent::Close(reason) => return Err(Fault::Forced(reason)),
        }
        self.send_outputs(outputs)
    }

    pub(super) fn note_activity(&mut self) {
        if !std::mem::take(&mut self.pause).is_zero() {
            self.next_tick = self.next_tick.min(Instant::now() + TICK);
        }
    }

    fn tick(&mut self) -> Result<(), Fault> {
        if self.must_release_consumers() {
            self.release_consumers();
        }

        let mut outputs = Vec::new();
        self.session.tick(&mut outputs);
        if self.pause.is_zero() || self.session.is_waiting() {
            self.pause = TICK;
        } else {
            let expects_change = self.session.needs_tick() || self.socket.transport.has_output();
            self.pause = if expects_change { (self.pause * 4).min(SUBSCRIBER_TICK) } else { IDLE };
            self.scratch = Scratch::default();
            self.receipts.shrink();
            self.socket.transport.shrink();
        }
        self.next_tick = Instant::now() + self.pause;
        self.send_outputs(outputs)
    }
}
