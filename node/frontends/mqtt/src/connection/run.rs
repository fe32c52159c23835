//! The event loop of an open connection.

use std::future::poll_fn;
use std::task::Poll;

use warren_broker::access::Revoked;
use warren_broker::events::Attributed;
use warren_broker::intake::{Held, LARGE};
use warren_broker::mqtt::client_ids::Takeover;
use warren_broker::session::DroppedPublish;
use warren_broker::{CloseReason, Output, SessionEvent};
use warren_connection::{Blocking, Demand, close_text};
use warren_proto::egress::FrameSink;
use warren_proto::mqtt::{Frame, Packet, Qos, Reason, Violation, kind, write};

use super::Connection;
use super::queues::queue_deleted;
use crate::fault::{End, Fault};
use crate::sent::WINDOW;
use crate::transport::write_or_mute;

/// Queue events in one batch, at most, so that reading is not starved.
const EVENTS_PER_BATCH: usize = 16;
/// Reads of the socket that a connection still makes once it is taken over.
const TAKEOVER_READS: usize = 8;
/// Unacknowledged publishes at which input pauses.
const MAX_UNCONFIRMED: usize = 4096;
/// Bytes of unsent output, besides one message, at which input pauses.
const MAX_UNSENT: usize = 1 << 20;

/// What the loop does after it has woken.
enum Wake {
    Read,
    ReadAhead,
    Tick,
    Flush,
}

impl Connection {
    pub(super) async fn work(&mut self) -> Result<!, End> {
        let mut timer = std::pin::pin!(tokio::time::sleep_until(self.next_tick()));

        // The client may have sent packets behind its CONNECT.
        self.handle_input().await?;

        loop {
            let throttled = self.flush().await?;
            let blocking = if self.input.has_published() { Blocking::BetweenMessages } else { Blocking::Exempt };
            let reading = self.apply_back_pressure(blocking);
            self.transport.check_progress(reading).map_err(|why| Fault::new(Reason::QUOTA_EXCEEDED, why))?;
            let due = self.next_tick();
            if due < timer.deadline() {
                timer.as_mut().reset(due);
            }

            // Socket readiness does not yield to other tasks by itself.
            self.transport.cooperate().await;
            let writing = throttled || self.transport.has_output();
            let stalled = !self.has_room() || self.replay.is_pending() || self.suspensions.holds_deliveries();
            let reads_ahead = !reading && self.may_read_ahead();
            // While a PUBLISH waits for this node's routing metadata to catch up, do not watch the socket for a hangup:
            // the PUBLISH has to wait even if the client is gone. `tick_held` checks for a hangup on each tick instead.
            let ignores_socket =
                !reads_ahead && (self.awaits_routes() || (self.input.has_just_paused() && self.is_saturated()));
            let transport = &self.transport;
            let mailbox = self.queues.mailbox();
            let wake = tokio::select! {
                () = std::future::ready(()), if self.input.is_waiting() && reading => Wake::Read,
                ready = transport.readable(reading || reads_ahead), if !ignores_socket => {
                    ready.map(|()| if reads_ahead { Wake::ReadAhead } else { Wake::Read }).map_err(End::Lost)?
                }
                ready = transport.writable(), if writing => ready.map(|()| Wake::Flush).map_err(End::Lost)?,
                Some(event) = self.events.recv() => self.handle_events(event).map(|()| Wake::Flush)?,
                exists = poll_fn(|cx| mailbox.map_or(Poll::Pending, |mailbox| mailbox.poll(cx, stalled))) => {
                    exists.then_some(Wake::Flush).ok_or_else(queue_deleted)?
                }
                order = &mut self.claim.takeover => return Err(Box::pin(self.taken_over(order.ok())).await),
                () = self.gate.changed(blocking) => Wake::Flush,
                () = transport.intake_retry() => Wake::Flush,
                () = &mut timer => Wake::Tick,
            };

            if !reading {
                // Restart the keep-alive timeout while reading is paused, since the client's packets cannot be seen.
                self.transport.last_read = tokio::time::Instant::now();
            }
            match wake {
                Wake::Tick if !self.is_silent() => {
                    if self.backlog.has_oversized() {
                        Box::pin(self.settle_oversized()).await;
                    }
                    if self.record.deferred().is_some() && self.mqtt.outage().is_none() {
                        Box::pin(self.try_write_deferred()).await?;
                    }
                    self.tick_held()?;
                    self.tick()?;
                    timer.as_mut().reset(self.next_tick());
                }
                // While reading is paused, this wake-up means that the client has hung up. Handle its remaining
                // packets.
                Wake::Read if !reading => Box::pin(self.read_remains()).await?,
                // Read before declaring a keep-alive timeout. After a stall of this process, the timer can fire
                // although input is waiting in the socket.
                Wake::Read | Wake::Tick => self.read().await?,
                Wake::ReadAhead => {
                    self.timer.note_activity();
                    self.read_ahead()?;
                }
                Wake::Flush => self.timer.note_activity(),
            }
        }
    }

    async fn read(&mut self) -> Result<(), End> {
        self.timer.note_activity();
        let result = if self.input.is_waiting() {
            self.transport.last_read = tokio::time::Instant::now();
            let result = self.input.resume();
            // If the session is still saturated, this wake-up was a hangup, so stop pacing the remaining packets.
            if self.is_saturated() {
                self.input.stop_pacing();
            }
            result
        } else {
            let result = self.transport.try_read().map(drop);
            self.input.forget_read_ahead();
            self.gate.arm();
            result
        };
        Violation { reason: Reason::KEEP_ALIVE_TIMEOUT, text: "keep alive timeout" }.unless(!self.confirm_silence())?;
        self.handle_input().await?;
        self.input.defer(result).map_err(End::Lost)
    }

    /// Reads from a client that has left. At the quota, only its acknowledgements and its DISCONNECT matter: storing its
    /// publishes would let clients that never wait exceed the quota without bound. None of them was acknowledged.
    async fn read_remains(&mut self) -> Result<(), End> {
        if self.gate.blockers().quota {
            self.input.skip_publishes();
        }
        self.read().await
    }

    /// Whether the next publish should wait for the queues.
    fn is_saturated(&self) -> bool {
        self.session.is_saturated() || self.is_resend_window_full()
    }

    /// Whether the client could resend as many QoS 2 publishes as subscribers remember of one origin.
    fn is_resend_window_full(&self) -> bool {
        self.record.is_persistent() && self.acks.qos2() as u64 >= WINDOW
    }

    /// Makes the connection's first publish wait at the quota, and returns whether it does. Clients that connect for
    /// each message would otherwise never be blocked.
    fn hold_first_publish(&mut self) -> bool {
        if self.input.has_published() || !self.is_at_publish() {
            return false;
        }
        let is_held = self.transport.input.len() <= LARGE && self.gate.blockers().quota;
        if is_held {
            self.input.note_publish();
        }
        is_held && self.input.pause()
    }

    /// Handles the packets that were read, until the session can take no more publishes.
    async fn handle_input(&mut self) -> Result<(), End> {
        while !self.hold_first_publish() {
            self.arm_for_read_ahead();
            if self.awaits_routes() && !self.input.skips_publishes() {
                if self.input.pause() {
                    break;
                }
                // The client is gone or replaced, so the connection has nobody to serve meanwhile.
                self.check_hangup()?;
                Box::pin(self.gate.catch_up()).await;
                continue;
            }

            let Some(frame) = Frame::split(&mut self.transport.input, self.mqtt.settings.max_packet_size)? else {
                break;
            };
            self.transport.took(frame.body.len());
            self.transport.count_frame();
            if self.transport.must_yield() {
                self.transport.cooperate().await;
            }

            match self.mqtt.settings.packet_limits.read(&frame, self.version)? {
                Packet::Publish(publish) if self.input.skips_publishes() => {
                    // Count only QoS 0 publishes as dropped. With a higher QoS, the client notices the missing
                    // acknowledgement.
                    self.mqtt.broker.sessions().count_dropped_publishes(u64::from(publish.qos == Qos::Zero));
                }
                Packet::Publish(publish) => {
                    if publish.topic.starts_with(super::delayed::PREFIX) {
                        Box::pin(self.ensure_holding_queue()).await?;
                    }
                    if let Some(undecided) = self.publish(&publish, &frame.body, None)? {
                        Box::pin(self.publish_undecided(&publish, &frame.body, undecided)).await?;
                    }
                    if (self.is_saturated() || self.staged.is_full()) && self.input.pause() {
                        break;
                    }
                    if self.staged.is_overfull() {
                        Box::pin(self.commit()).await?;
                    }
                }
                Packet::Ack { kind, packet_id, reason } => self.acknowledged(kind, packet_id, reason)?,
                Packet::Subscribe { packet_id, subscription_id, filters } => {
                    let user = self.caller.user.clone();
                    Box::pin(self.subscribe(packet_id, subscription_id, filters).by(&user.name)).await?
                }
                Packet::Unsubscribe { packet_id, filters } => {
                    let user = self.caller.user.clone();
                    Box::pin(self.unsubscribe(packet_id, filters).by(&user.name)).await?
                }
                Packet::Pingreq => write::frame(self.transport.output.buffer(), kind::PINGRESP, &[]),
                Packet::Disconnect { reason, session_expiry } => {
                    return Err(Box::pin(self.disconnect(reason, session_expiry)).await);
                }
            }
        }
        Ok(())
    }

    async fn disconnect(&mut self, reason: Reason, session_expiry: Option<u32>) -> End {
        if !self.record.is_persistent() && session_expiry > Some(0) {
            return Violation::protocol("a session expiry interval of 0 cannot be raised").into();
        }
        let wanted = self.mqtt.settings.granted_expiry(session_expiry.unwrap_or(self.record.expiry()));
        let shares = self.record.shares().to_vec();
        if wanted >= self.record.expiry() || self.may_end(&shares).await {
            self.record.set_expiry(wanted);
        }
        if reason == Reason::SUCCESS {
            self.will.discard();
        }
        End::Disconnected
    }

    async fn taken_over(&mut self, order: Option<Takeover>) -> End {
        self.input.stop_pacing();
        // Handle the old connection's remaining input. A client that reconnects at once can overtake its own last
        // packets, including its DISCONNECT.
        for _ in 0..TAKEOVER_READS {
            // Stop if the new connection has gone ahead without waiting: the old packets would land behind its
            // publishes.
            if self.is_replaced() {
                break;
            }
            if let Err(end) = self.read_remains().await {
                return end;
            }
            if let Err(fault) = self.commit().await {
                return fault.into();
            }
        }

        // If the session is resumed, a will with a delay goes into the session's record, where the new connection cancels
        // it. A clean start ends the session, and with it the delay (section 3.1.3.2.2).
        if self.is_replaced() {
            self.will.discard();
        } else if !order.is_some_and(|order| order.cancel_will) {
            self.will.cancel_delay();
        }
        Fault::new(Reason::SESSION_TAKEN_OVER, "another connection has the same client identifier").into()
    }

    fn handle_events(&mut self, first: SessionEvent) -> Result<(), Fault> {
        let mut outputs = Vec::new();
        for event in [first].into_iter().chain(std::iter::from_fn(|| self.events.try_recv())).take(EVENTS_PER_BATCH) {
            match event {
                SessionEvent::Queue(to) => self.session.handle(to, &mut outputs),
                SessionEvent::Missed { group, .. } => self.session.missed(group),
                SessionEvent::NodeUp(node) => self.session.node_up(node),
                SessionEvent::Close(reason) => return Err(forced(&self.mqtt.broker, reason)),
            }
        }
        self.take_outputs(outputs)
    }

    pub(super) fn take_outputs(&mut self, outputs: Vec<Output>) -> Result<(), Fault> {
        for output in outputs {
            match output {
                Output::Deliver(delivery) => self.backlog.push_back(delivery),
                Output::Cancelled { tag } if self.record.shares().iter().any(|share| tag == share.queue) => {
                    self.detached = true
                }
                Output::Cancelled { .. } | Output::Failed { .. } => return Err(queue_deleted()),
                Output::TimedOut { .. } => {
                    return Err(Fault::new(
                        Reason::IMPLEMENTATION_SPECIFIC_ERROR,
                        "delivery acknowledgement timed out",
                    ));
                }
                Output::Credit { .. } => {}
            }
        }
        Ok(())
    }

    /// Ends a batch. Returns whether deliveries stopped for lack of room in the output.
    async fn flush(&mut self) -> Result<bool, Fault> {
        let has_changed = self.check_access()?;
        if has_changed || self.detached {
            Box::pin(self.apply_permissions(has_changed)).await?;
        }
        self.write_acks();
        self.deliver();
        while self.needs_commit() || self.replay.needs_search() || self.topic_check.is_pending() {
            if self.needs_commit() {
                Box::pin(self.commit()).await?;
            } else if self.replay.needs_search() {
                Box::pin(self.search_retained()).await;
            } else {
                Box::pin(self.check_topic()).await?;
            }
            // Permissions may have changed during the wait, and later messages may have reached the mailbox.
            if self.check_access()? {
                Box::pin(self.apply_permissions(true)).await?;
            }
            self.write_acks();
            self.deliver();
        }
        self.session.count_as_consumer(!self.subscriptions.is_empty() || !self.record.shares().is_empty());
        self.session.flush();
        // QoS 0 allows a loss with one subscriber's node. A client whose own node cannot route should connect elsewhere.
        if let Some(dropped @ DroppedPublish::NoMajority) = self.session.take_dropped() {
            return Err(Fault::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, dropped));
        }
        self.registration.report_unfinished(self.acks.count(), self.flows.in_flight());
        let throttled = !self.has_room() && !self.transport.is_muted();
        write_or_mute(&mut self.transport);
        Ok(throttled)
    }

    /// Reviews the subscriptions if permissions have changed, and attaches to the shared ones that lack a consumer. Both
    /// steps can wait, so they are repeated until the permissions have stayed the same.
    async fn apply_permissions(&mut self, mut has_changed: bool) -> Result<(), Fault> {
        while has_changed || self.detached {
            if has_changed {
                self.review_subscriptions().await?;
            }
            if std::mem::take(&mut self.detached) {
                self.reattach_shares().await?;
            }
            has_changed = self.check_access()?;
        }
        Ok(())
    }

    /// Returns whether to read from the client.
    fn apply_back_pressure(&mut self, blocking: Blocking) -> bool {
        self.events.pause_deliveries(self.backlog.has_waiting() || !self.has_room());

        // A large publish that waits for routes stays charged as an incomplete one. Otherwise every connection could
        // hold one beyond the budget.
        let needs_routes = self.awaits_routes();
        let parsing = !self.input.is_waiting() || (needs_routes && self.transport.input.len() > LARGE);
        self.transport.admit_input(Held::default(), parsing);

        let awaits_queues = self.is_resend_window_full()
            || (self.input.has_published() && (self.session.is_blocked() || self.acks.count() >= MAX_UNCONFIRMED));
        let awaits_client = self.is_output_full();
        let demand = Demand { blocking, needs_routes, awaits_queues, awaits_client, takes_input: true };
        self.gate.check(&self.transport, demand).is_none()
    }

    pub(super) fn is_output_full(&self) -> bool {
        self.transport.output.len() >= MAX_UNSENT + self.mqtt.settings.max_packet_size
    }

    /// Returns whether the subscriptions have to be checked again. The first call says so if a session was resumed.
    fn check_access(&mut self) -> Result<bool, Fault> {
        match self.registration.check_access(&self.caller) {
            Ok(false) => Ok(false),
            Ok(true) => {
                self.last_delivery = None;
                self.topic_check.clear();
                Ok(self.has_anything_to_read())
            }
            Err(Revoked::Closed(reason)) => Err(forced(&self.mqtt.broker, reason)),
            Err(expired @ Revoked::Expired) => Err(Fault::new(Reason::MAXIMUM_CONNECT_TIME, expired)),
        }
    }
}

fn forced(broker: &warren_broker::Broker, reason: CloseReason) -> Fault {
    let code = match reason {
        CloseReason::Shutdown | CloseReason::Maintenance => Reason::SERVER_SHUTTING_DOWN,
        CloseReason::Operator(_) if broker.maintenance().is_in_maintenance() => Reason::SERVER_SHUTTING_DOWN,
        CloseReason::Operator(_) | CloseReason::VhostDeleted(_) => Reason::ADMINISTRATIVE_ACTION,
    };
    Fault::new(code, close_text(&reason))
}
