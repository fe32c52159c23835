//! Ends a connection: its sessions, the close handshake and the socket.

use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::timeout;
use warren_broker::CloseReason;
use warren_connection::websocket::CloseStatus;
use warren_connection::{close_text, log_client};
use warren_proto::amqp10::{Close, Frame, FrameKind, Performative};

use super::End;
use super::running::Running;
use super::transport::{CLOSE_TIMEOUT, await_close};
use crate::fault::Fault;

/// How long `close` waits for queues to apply the end of the sessions. They still do afterwards.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(3);

impl Running {
    pub(super) fn forced(&self, reason: CloseReason) -> Fault {
        Fault::new(self.cx.settings.tuning.forced_close_condition.clone(), close_text(&reason))
    }

    pub(super) async fn finish(&mut self, end: End) {
        if matches!(end, End::Lost(_)) && self.unhandled.is_some() {
            // The socket is lost, but frames that were already read must still take effect, so handle them now.
            self.has_hung_up = true;
            self.check_hangup();
            loop {
                self.gate.catch_up().await;
                if self.handle_frames().await.is_err() || !self.awaits_routes() {
                    break;
                }
            }
        }

        self.sessions.drain().filter_map(|(_, session)| session).for_each(|session| session.end(&mut self.io));
        self.io.transport.release_intake();
        let _ = timeout(TEARDOWN_TIMEOUT, std::mem::take(&mut self.io.operations).count()).await;
        // A client that has reconnected waits until the connection is unlisted, and then claims the container id.
        if self.announced.is_some() {
            self.claim = None;
        }
        let is_lost = matches!(end, End::Lost(_));
        if is_lost {
            self.io.transport.release_socket_during(self.registration.unlist()).await;
        } else {
            self.registration.unlist().await;
        }
        // Release the claim on the container id before sending `close`, since the client may reconnect at once.
        self.claim = None;

        let client = &self.cx.connection.info;
        let awaits_answer = matches!(end, End::Error(_) | End::NotAdmitted(_));
        let fault = match end {
            _ if let Some(close) = self.announced.take() => Some(close.fault),
            End::Lost(error) => return log_client!(warn, client, %error, "connection lost"),
            End::Closed => None,
            End::Error(fault) | End::NotAdmitted(fault) => Some(fault),
        };
        match &fault {
            Some(fault) if fault.condition == self.cx.settings.tuning.forced_close_condition => {
                fault.log(client, "connection closed with an error")
            }
            Some(Fault { condition, description, .. }) => {
                log_client!(error, client, %condition, description, "connection closed with an error")
            }
            None => log_client!(info, client, "connection closed"),
        }
        if is_lost {
            return;
        }

        // The transport discards this if the close was announced.
        self.io.oversized = None;
        self.io.send(0, &Close { error: fault.as_ref().map(Fault::error) });
        let transport = &mut self.io.transport;
        if timeout(CLOSE_TIMEOUT, transport.flush()).await.is_err() {
            return transport.abort();
        }

        self.registration.release_drain();
        if awaits_answer {
            self.discard_until_close().await;
        }
        self.io.transport.close(CloseStatus::Normal).await;
    }

    /// Counts the pre-settled messages among the discarded frames. The sender of any other notices the missing outcome.
    async fn discard_until_close(&mut self) {
        let sessions = self.cx.broker.sessions();
        let mut is_settled = false;
        let mut count = |performative: &Performative<'_>| {
            let Performative::Transfer(transfer) = performative else { return };
            is_settled |= transfer.settled == Some(true);
            if !transfer.more && std::mem::take(&mut is_settled) {
                sessions.count_dropped_publishes(1);
            }
        };

        let mut rest = self.unhandled.as_ref().map_or(&[][..], |unhandled| &unhandled.buffer[..]);
        while let Ok(Some(Frame { body, .. })) = Frame::read(&mut rest, FrameKind::Amqp, u32::MAX) {
            if let Ok((performative, _)) = Performative::decode(body) {
                count(&performative);
            }
        }
        await_close(&mut self.io.transport, self.cx.settings.max_frame_size, count).await;
    }
}
