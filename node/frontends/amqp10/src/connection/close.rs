//! Ends a connection: its sessions, the close handshake and the socket.

use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::timeout;
use warren_broker::CloseReason;
use warren_connection::websocket::CloseStatus;
use warren_connection::{close_text, log_client};
use warren_proto::amqp10::Close;

use super::End;
use super::running::Running;
use super::transport::{CLOSE_TIMEOUT, await_close};
use crate::fault::Fault;

/// How long `close` waits for queues to apply the end of the sessions. They still do afterwards.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(3);

impl Running {
    pub(super) fn forced(&self, reason: CloseReason) -> End {
        Fault::new(self.cx.settings.tuning.forced_close_condition.clone(), close_text(&reason)).into()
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
        if matches!(end, End::Lost(_)) {
            self.io.transport.release_socket_during(self.registration.unlist()).await;
        } else {
            self.registration.unlist().await;
        }
        // Release the claim on the container id before sending `close`, since the client may reconnect at once.
        self.claim = None;

        let client = &self.cx.connection.info;
        let fault = match end {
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

        self.io.oversized = None;
        self.io.send(0, &Close { error: fault.as_ref().map(Fault::error) });
        let transport = &mut self.io.transport;
        if timeout(CLOSE_TIMEOUT, transport.flush()).await.is_err() {
            return transport.abort();
        }

        self.registration.release_drain();
        if fault.is_some() {
            await_close(transport, self.cx.settings.max_frame_size).await;
        }
        transport.close(CloseStatus::Normal).await;
    }
}
