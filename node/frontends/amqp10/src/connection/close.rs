//! Ends a connection: its sessions, the close handshake and the socket.

use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::timeout;
use warren_broker::CloseReason;
use warren_proto::amqp10::Close;

use super::End;
use super::running::Running;
use super::transport::CLOSE_TIMEOUT;
use crate::fault::Fault;

/// How long `close` waits for queues to apply the end of the sessions. They still do afterwards.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(3);

impl Running {
    pub(super) fn forced(&self, reason: CloseReason) -> End {
        let text = match reason {
            CloseReason::Shutdown => "the node is shutting down".to_owned(),
            CloseReason::Operator(text) => text,
            CloseReason::VhostDeleted(vhost) => format!("vhost '{vhost}' is deleted"),
        };
        Fault::new(self.cx.settings.tuning.forced_close_condition.clone(), text).into()
    }

    pub(super) async fn close(&mut self, end: End) {
        self.sessions.drain().filter_map(|(_, session)| session).for_each(|session| session.end(&mut self.io));
        let _ = timeout(TEARDOWN_TIMEOUT, std::mem::take(&mut self.io.operations).count()).await;
        let (broker, id, peer) = (&self.cx.broker, self.cx.connection.id, self.cx.connection.info.peer);
        broker.delete_exclusive_queues(id).await;
        broker.connections().remove(id);
        let fault = match end {
            End::Lost(error) => return tracing::info!(%peer, %error, "connection lost"),
            End::Closed => None,
            End::Error(fault) | End::NotAdmitted(fault) => Some(fault),
        };
        match &fault {
            Some(fault) => fault.log(peer, "connection closed with an error"),
            None => tracing::info!(%peer, "connection closed"),
        }
        self.io.send(0, &Close { error: fault.as_ref().map(Fault::error) });
        if timeout(CLOSE_TIMEOUT, self.transport.write_all(&mut self.io.egress)).await.is_err() {
            return self.transport.socket.abort();
        }
        // The reason is in the client's socket, so a drain or a shutdown need not wait any longer.
        broker.sessions().disconnect(id);
        if fault.is_some() {
            self.transport.await_close(self.cx.settings.max_frame_size).await;
        }
        self.transport.shut_down().await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.cx.broker.connections().remove(self.cx.connection.id);
        self.cx.broker.sessions().disconnect(self.cx.connection.id);
    }
}
