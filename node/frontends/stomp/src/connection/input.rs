//! Takes the client's frames in order, and holds them back while there is no room for what they cause.

use std::io;
use std::time::Duration;

use warren_broker::HoldReason;
use warren_connection::log_client;
use warren_connection::{Blocking, Demand};
use warren_env::time::Instant;
use warren_proto::stomp::{Frame, Headers};

use super::{BATCH_BYTES, CONFIRM_TIMEOUT, Connection, GRACE};
use crate::fault::{End, Fault};

impl Connection {
    /// Handles all complete frames of the input.
    pub(super) async fn handle_input(&mut self) -> Result<(), End> {
        let mut allowance = 0_usize;
        // The unparsed bytes that had already arrived when the route barrier was last armed. More input is read during
        // any wait, and a frame beyond these bytes arms the barrier again.
        let mut armed_for = 0_usize;
        loop {
            self.check_deferred_close()?;
            if self.receipts.is_full() || self.socket.is_full() {
                self.wait_out(Self::reply_demand).await?;
            }
            // Apply back-pressure as soon as a SEND begins, so that the rest of a large frame stays in the socket.
            if self.socket.is_at_send()
                && (allowance == 0 || self.session.is_saturated() || self.transactions.is_blocked())
            {
                self.wait_out(Self::message_demand).await?;
                // If this frame was let through despite an alarm or a quota, grant no allowance, so that the next SEND
                // is checked again.
                allowance = if self.gate.blockers().is_empty() { BATCH_BYTES } else { 0 };
            }

            let buffered = self.socket.transport.input.len();
            let Some(frame) = self.socket.next_frame()? else { return Ok(()) };
            let left = self.socket.transport.input.len();
            armed_for = armed_for.checked_sub(buffered - left).unwrap_or_else(|| {
                self.gate.arm();
                left
            });
            if self.gate.is_behind() && matches!(frame.command(), b"SEND" | b"COMMIT") {
                self.wait_out(|_| Demand { needs_routes: true, ..Demand::default() }).await?;
            }

            self.socket.transport.count_frame();
            if self.socket.transport.must_yield() {
                self.socket.transport.cooperate().await;
            }

            self.note_activity();
            allowance = allowance.saturating_sub(frame.size());
            let headers = frame.headers_in(self.state.version);
            match self.handle_frame(&frame, &headers).await {
                Ok(()) => {}
                Err(End::Fault(fault)) if fault.is_recoverable() => {
                    log_client!(error, self.registration.connection().info, reason = %fault, "STOMP frame refused");
                    self.socket.send_error(&fault, headers.get("receipt"))
                }
                Err(end) => {
                    self.last_receipt = headers.get("receipt").map(<[u8]>::to_vec);
                    return Err(end);
                }
            }
        }
    }

    async fn handle_frame(&mut self, frame: &Frame, headers: &Headers<'_>) -> Result<(), End> {
        match frame.command() {
            b"SEND" if headers.get("transaction").is_some() => return Ok(self.defer_send(frame, headers)?),
            b"SEND" => self.send(frame, headers).await?,
            b"ACK" => self.ack(headers)?,
            b"NACK" => self.nack(headers)?,
            b"SUBSCRIBE" => return Ok(Box::pin(self.subscribe(headers)).await?),
            b"UNSUBSCRIBE" => Box::pin(self.unsubscribe(headers)).await?,
            b"BEGIN" => self.begin(headers)?,
            b"COMMIT" => {
                self.is_committing = true;
                let committed = Box::pin(self.commit(headers)).await;
                self.is_committing = false;
                committed?;
            }
            b"ABORT" => self.abort(headers)?,
            b"DISCONNECT" => return Err(self.disconnect().await),
            b"CONNECT" | b"STOMP" => return Err(Fault::AlreadyConnected.into()),
            other => return Err(Fault::UnknownCommand { command: String::from_utf8_lossy(other).into() }.into()),
        }
        self.add_receipt(headers);
        Ok(())
    }

    /// Sends the receipt that a frame asks for, now or in its turn.
    pub(super) fn add_receipt(&mut self, headers: &Headers<'_>) {
        if let Some(id) = headers.get("receipt") {
            self.receipts.push(id);
            self.send_receipts();
        }
    }

    fn message_demand(&self) -> Demand {
        let awaits_queues = self.session.is_blocked() || self.transactions.is_blocked();
        Demand { blocking: Blocking::BetweenMessages, awaits_queues, ..Demand::default() }
    }

    fn reply_demand(&self) -> Demand {
        Demand { awaits_queues: self.receipts.is_full(), awaits_client: self.socket.is_full(), ..Demand::default() }
    }

    /// Whether slow queues no longer hold frames back. A client that has left cannot be slowed down, and its
    /// subscriptions must end. The session still brings its messages to their queues after it is closed.
    pub(super) fn is_abandoned(&self) -> bool {
        self.socket.has_been_gone(GRACE) && self.socket.has_bounded_rest()
    }

    pub(super) async fn wait_out(&mut self, demand: fn(&Self) -> Demand) -> Result<(), End> {
        self.session.flush();
        let since = Instant::now();
        loop {
            let current = demand(self);
            let reason = self.gate.check(&self.socket.transport, current);
            let is_paced = matches!(reason, Some(HoldReason::Queues | HoldReason::Client)) && !self.gate.awaits_room();
            // Limit the wait once the client has left. Its remaining frames should still take effect, but an alarm can
            // last for hours.
            let patience = match reason {
                // The intake only stops reading. Handling what was read frees memory.
                None | Some(HoldReason::Intake) => return Ok(()),
                _ if is_paced && self.is_abandoned() => return Ok(()),
                Some(HoldReason::Queues | HoldReason::Client) if is_paced => CONFIRM_TIMEOUT,
                Some(HoldReason::Metadata | HoldReason::Queues | HoldReason::Client) => Duration::MAX,
                Some(HoldReason::MemoryAlarm | HoldReason::DiskAlarm | HoldReason::Quota) => GRACE,
            };
            let is_overdue = |this: &Self| this.socket.has_been_gone(patience) && since.elapsed() >= patience;
            if is_overdue(self) {
                return Err(End::Lost(io::Error::other("the client left while it was blocked")));
            }
            let has_changed = |this: &Self| {
                this.gate.verdict(&this.socket.transport, demand(this)) != reason
                    || is_overdue(this)
                    || (is_paced && this.is_abandoned())
            };
            Box::pin(self.wait_until(Duration::MAX, has_changed)).await?;
        }
    }
}
