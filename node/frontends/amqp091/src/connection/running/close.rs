//! Ends a connection: its sessions, the close handshake and the socket.

use std::time::Duration;

use tokio::time::timeout;
use warren_broker::CloseReason;
use warren_connection::{close_text, log_client};
use warren_proto::amqp091::{ConnectionClose, ConnectionCloseOk, Frame, ProtocolError, ReplyCode};

use super::state::Slot;
use super::{End, Running, method_of};
use crate::channel::{Channel, TEARDOWN_TIMEOUT};
use crate::connection::close_method;
use crate::connection::framed_socket::{FramedError, FramedSocket};

/// How long the close handshake may take, if the heartbeat interval is not shorter.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may take to read up to the server's `connection.close`. Shorter than a drain or a shutdown waits.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

impl Running {
    /// Ends the channels, then runs the close handshake for a bounded time.
    pub(super) async fn finish(mut self: Box<Self>, end: End) -> Result<(), FramedError> {
        let client = &self.registration.connection().info;
        match &end {
            // A stop, a drain or an operator's command is not the client's fault.
            End::Error(error) if error.code == ReplyCode::ConnectionForced => {
                log_client!(info, client, %error, "connection closed with an error")
            }
            End::Error(error) => log_client!(error, client, %error, "connection closed with an error"),
            End::ClosedByClient | End::Lost(_) => {}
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

        // The sessions end in a task of their own, which finishes even if the socket breaks meanwhile.
        let mut ending = tokio::spawn(self.end_sessions());
        let end = match end {
            End::Lost(_) => end,
            _ => self.framed.while_waiting(&mut ending).await.map_or_else(End::Lost, |_| end),
        };

        match end {
            End::ClosedByClient => {
                self.framed.send_close_ok();
                timeout(self.close_timeout(), self.framed.flush()).await.unwrap_or(Ok(()))
            }
            End::Error(error) => {
                self.framed.send(0, &close_method(&error).into());
                self.await_close_ok(&error).await
            }
            End::Lost(error) => {
                self.framed.transport.release_socket_during(ending).await;
                Err(error)
            }
        }
    }

    /// Ends the connection if a drain or a stop has asked for that, and no commit or publish is worth waiting for.
    pub(super) fn check_deferred_close(&self) -> Result<(), End> {
        let Some(close) = &self.deferred_close else { return Ok(()) };
        let is_committing = |number| self.channels.get(number).is_some_and(Channel::is_committing);
        // The client may have closed in order behind a publish that waits for its permission check.
        let is_unfinished = self.backlog.parked().any(is_committing) || self.channels.slots().any(Slot::awaits_backend);
        if close.is_due(is_unfinished) { Err(forced(&close.reason).into()) } else { Ok(()) }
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

    async fn await_close_ok(&mut self, error: &ProtocolError) -> Result<(), FramedError> {
        // After a framing error no reply can be recognised. An error in a method's arguments has a class, and leaves
        // the framing intact.
        let unreadable = error.code == ReplyCode::FrameError && error.class_id == 0;

        // Held frames are discarded, but one of them may already end the close handshake.
        let mut held =
            self.held.take().into_iter().flat_map(|(first, rest)| std::iter::once(first).chain(rest.flatten()));
        if held.any(|frame| ends_handshake(&frame, &mut self.framed)) {
            return timeout(READ_TIMEOUT, self.framed.flush()).await.unwrap_or(Ok(()));
        }

        if let Ok(outcome) = timeout(READ_TIMEOUT, read_close_ok(&mut self.framed, unreadable)).await {
            return outcome;
        }
        if unreadable || !self.framed.transport.output.is_empty() {
            return Ok(());
        }

        // Keep the socket open for the rest of the close timeout, so that a slow client can still read the reason. A
        // node that is draining need not wait for this connection any longer.
        self.registration.release_drain();
        let rest = self.close_timeout().saturating_sub(READ_TIMEOUT);
        timeout(rest, read_close_ok(&mut self.framed, false)).await.unwrap_or(Ok(()))
    }
}

/// Writes the remaining output and reads up to the client's reply. Never returns after input that cannot be framed.
async fn read_close_ok(framed: &mut FramedSocket, unreadable: bool) -> Result<(), FramedError> {
    if !unreadable {
        while let Ok(frame) = framed.read_frame().await? {
            if ends_handshake(&frame, framed) {
                return framed.flush().await;
            }
        }
    }
    framed.flush().await?;
    std::future::pending().await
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
