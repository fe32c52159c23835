//! Ends a connection: its receipts, its session and its socket.

use bytes::BytesMut;
use tokio::time::timeout;

use super::{CONFIRM_TIMEOUT, Connection, GRACE, TEARDOWN_TIMEOUT};
use crate::fault::{End, Fault};

impl Connection {
    /// Handles DISCONNECT, whose receipt follows all others.
    pub(super) async fn disconnect(&mut self) -> End {
        self.closing = true;
        let is_done = |this: &Self| this.receipts.is_resolved() || this.socket.has_been_gone(GRACE);
        match Box::pin(self.wait_until(CONFIRM_TIMEOUT, is_done)).await {
            Ok(_) if self.receipts.is_resolved() => End::Disconnected,
            Ok(_) => Fault::QueueTimeout.into(),
            Err(fault) => fault.into(),
        }
    }

    pub(super) async fn finish(mut self: Box<Self>, end: End) {
        let peer = self.socket.transport.peer_addr();
        match &end {
            End::Disconnected => tracing::info!(%peer, "STOMP connection closed"),
            End::Fault(fault) => {
                tracing::info!(%peer, reason = fault.to_string(), "STOMP connection closed with an error")
            }
            End::Lost(error) => tracing::info!(%peer, %error, "STOMP connection lost"),
        }
        self.closing = true;
        self.transactions = Default::default();
        self.socket.transport.input = BytesMut::new();
        self.socket.transport.release_intake();
        // Wait briefly for outstanding receipts. Each one saves the client from sending a message again.
        let _ = self.wait_until(GRACE, |this| this.receipts.is_empty()).await;
        let Connection { mut socket, session, registration, last_receipt, .. } = *self;
        // Close the session before the socket, so that a client that reconnects at once finds its messages back in
        // their queues.
        let _ = socket.while_waiting(timeout(TEARDOWN_TIMEOUT, session.close())).await;
        socket.while_waiting(registration.unlist()).await;
        socket.close(&end, last_receipt.as_deref()).await;
    }
}
