//! Ends a connection: its sessions, the close handshake and the socket.

use std::time::Duration;

use tokio::time::{timeout, timeout_at};
use warren_broker::CloseReason;
use warren_connection::{close_text, log_client};
use warren_env::time::Instant;
use warren_proto::amqp091::{ConnectionClose, ConnectionCloseOk, Frame, ProtocolError, ReplyCode};

use super::state::Slot;
use super::{End, Running, method_of};
use crate::channel::{Channel, TEARDOWN_TIMEOUT};
use crate::connection::close_method;
use crate::connection::framed_socket::{FramedError, FramedSocket};

/// How long the close handshake may take, if the heartbeat interval is not shorter.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

impl Running {
    /// Ends the channels, then runs the close handshake for a bounded time.
    pub(super) async fn finish(mut self: Box<Self>, end: End) -> Result<(), FramedError> {
        let client = &self.registration.connection().info;
        match (&self.announced, &end) {
            (Some(close), _) => log_client!(info, client, error = %close.error, "connection closed with an error"),
            // A deleted user or virtual host is not the client's fault.
            (None, End::Error(error)) if error.code == ReplyCode::ConnectionForced => {
                log_client!(info, client, %error, "connection closed with an error")
            }
            (None, End::Error(error)) => log_client!(error, client, %error, "connection closed with an error"),
            (None, End::ClosedByClient | End::Answered | End::Lost(_)) => {}
        }

        let outcome = self.close_handshake(end).await;
        self.registration.release_drain();
        match &outcome {
            Ok(()) if self.framed.transport.output.is_empty() => self.framed.close().await,
            Ok(()) | Err(FramedError::PeerLost) => self.framed.transport.abort(),
            Err(FramedError::Eof | FramedError::Io(_)) => {}
        }
        outcome
    }

    async fn close_handshake(&mut self, end: End) -> Result<(), FramedError> {
        // Read again despite alarms, since `connection.close-ok` arrives behind whatever the client has published.
        self.framed.pause(false);
        self.framed.throttled = false;
        self.framed.parsing = true;
        self.framed.transport.release_intake();
        self.framed.transport.unseal();

        let answer_by = self.announced.take().map(|close| close.deadline);
        if answer_by.is_some() || matches!(end, End::Error(_)) {
            self.count_unhandled();
        }

        // The sessions end in a task of their own, which finishes even if the socket breaks meanwhile.
        let mut ending = tokio::spawn(self.end_sessions());
        let end = match end {
            End::Lost(_) => end,
            // Not even a heartbeat may follow an announced close.
            _ if answer_by.is_some() => {
                let _ = self.framed.try_flush();
                let _ = (&mut ending).await;
                end
            }
            _ => self.framed.while_waiting(&mut ending).await.map_or_else(End::Lost, |_| end),
        };

        match end {
            End::ClosedByClient => {
                self.framed.send_close_ok();
                timeout(self.close_timeout(), self.framed.flush()).await.unwrap_or(Ok(()))
            }
            End::Answered => Ok(()),
            End::Error(error) => {
                let deadline = answer_by.unwrap_or_else(|| {
                    self.framed.send(0, &close_method(&error).into());
                    Instant::now() + CloseReason::ANSWER_TIMEOUT
                });
                self.await_close_ok(&error, deadline).await
            }
            End::Lost(error) => {
                self.framed.transport.release_socket_during(ending).await;
                Err(error)
            }
        }
    }

    /// Counts the publishes that were read and will not be handled: the incomplete ones, and those that wait.
    fn count_unhandled(&self) {
        for slot in self.channels.slots() {
            match slot {
                Slot::Open(channel) if channel.is_assembling() && !channel.reports_outcomes() => {
                    self.context.broker.sessions().count_dropped_publishes(1);
                }
                Slot::Busy(busy) => busy.frames().for_each(|frame| self.count_discarded(frame)),
                Slot::Open(_) | Slot::Closing => {}
            }
        }
        self.backlog.frames().for_each(|frame| self.count_discarded(frame));
        self.held.iter().for_each(|frame| self.count_discarded(&frame));
    }

    fn close_timeout(&self) -> Duration {
        match self.heartbeat {
            0 => CLOSE_TIMEOUT,
            heartbeat => CLOSE_TIMEOUT.min(Duration::from_secs(heartbeat.into())),
        }
    }

    /// Ends all sessions and what belonged to the connection.
    fn end_sessions(&mut self) -> impl Future<Output = ()> + use<> {
        let mut ended: Vec<_> = self.channels.drain().map(Channel::close).collect();

        // Dropping the slots has aborted the operations, so they give their channels back at once.
        let mut operations = std::mem::take(&mut self.operations);
        let unlist = self.registration.unlist();

        async move {
            let all = async {
                while let Some(done) = operations.next_done().await {
                    ended.extend(done.into_channel().map(Channel::close));
                }
                for session in ended {
                    let _ = session.await;
                }
            };
            let _ = timeout(TEARDOWN_TIMEOUT, all).await;
            unlist.await;
        }
    }

    /// A drain or a stop waits for the client to read up to the close, but only until `deadline`.
    async fn await_close_ok(&mut self, error: &ProtocolError, deadline: Instant) -> Result<(), FramedError> {
        // After a framing error no reply can be recognised. An error in a method's arguments has a class, and leaves
        // the framing intact.
        let unreadable = error.code == ReplyCode::FrameError && error.class_id == 0;

        // Held frames are discarded, but one of them may already end the close handshake.
        let mut held =
            self.held.take().into_iter().flat_map(|(first, rest)| std::iter::once(first).chain(rest.flatten()));
        if held.any(|frame| ends_handshake(&frame, &mut self.framed)) {
            return timeout(CloseReason::ANSWER_TIMEOUT, self.framed.flush()).await.unwrap_or(Ok(()));
        }

        if let Ok(outcome) = timeout_at(deadline, self.read_close_ok(unreadable)).await {
            return outcome;
        }
        if unreadable || !self.framed.transport.output.is_empty() {
            return Ok(());
        }

        // Keep the socket open for the rest of the close timeout, so that a slow client can still read the reason. A
        // node that is draining need not wait for this connection any longer.
        self.registration.release_drain();
        let rest = self.close_timeout().saturating_sub(CloseReason::ANSWER_TIMEOUT);
        timeout(rest, self.read_close_ok(false)).await.unwrap_or(Ok(()))
    }

    /// Writes the remaining output and reads up to the client's reply. Never returns after input that cannot be framed.
    async fn read_close_ok(&mut self, unreadable: bool) -> Result<(), FramedError> {
        if !unreadable {
            while let Ok(frame) = self.framed.read_frame().await? {
                if ends_handshake(&frame, &mut self.framed) {
                    return self.framed.flush().await;
                }
                self.count_discarded(&frame);
            }
        }
        self.framed.flush().await?;
        std::future::pending().await
    }
}

/// Whether the frame is `connection.close-ok`, or a `connection.close` that crossed the server's. That one is replied
/// to.
fn ends_handshake(frame: &Frame, framed: &mut FramedSocket) -> bool {
    match (frame.channel, method_of(frame)) {
        (0, Some(ConnectionCloseOk::IDS)) => true,
        (0, Some(ConnectionClose::IDS)) => {
            framed.send_close_ok();
            true
        }
        _ => false,
    }
}

pub(super) fn forced(reason: &CloseReason) -> ProtocolError {
    let text = match reason {
        CloseReason::Shutdown => "broker forced connection closure with reason 'shutdown'".to_owned(),
        CloseReason::Maintenance | CloseReason::Operator(_) | CloseReason::VhostDeleted(_) => close_text(reason),
    };
    ProtocolError::new(ReplyCode::ConnectionForced, text)
}
