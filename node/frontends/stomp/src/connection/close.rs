//! Ends a connection: its receipts, its session and its socket.

use std::io;

use bytes::BytesMut;
use tokio::time::timeout;
use warren_broker::ConnectionInfo;
use warren_connection::log_client;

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
        log_end(&self.registration.connection().info, &end);
        self.closing = true;
        self.transactions = Default::default();
        let is_forced = matches!(end, End::Fault(Fault::Forced(_)));
        if !is_forced {
            self.socket.transport.input = BytesMut::new();
        }
        self.socket.transport.release_intake();
        // Wait briefly for outstanding receipts. Each one saves the client from sending a message again.
        let _ = self.wait_until(GRACE, |this| this.receipts.is_empty()).await;
        let Connection { mut socket, session, registration, last_receipt, state, .. } = *self;

        // A client without receipts goes on sending until it is told, so a close that it cannot foresee comes first.
        // Otherwise the session ends first, so that a client that reconnects at once finds its messages back in their
        // queues.
        if is_forced {
            registration.begin_close();
            socket.send_last_frame(&end, last_receipt.as_deref());
            socket.write();
        }
        let _ = socket.while_waiting(timeout(TEARDOWN_TIMEOUT, session.close())).await;
        if matches!(end, End::Lost(_)) {
            socket.transport.release_socket_during(registration.unlist()).await;
        } else {
            socket.while_waiting(registration.unlist()).await;
        }

        if is_forced {
            registration.broker().sessions().count_dropped_publishes(socket.count_unread_sends(state.version));
        } else {
            socket.send_last_frame(&end, last_receipt.as_deref());
        }
        socket.close(&end).await;
    }
}

fn log_end(client: &ConnectionInfo, end: &End) {
    match end {
        End::Disconnected => log_client!(info, client, "STOMP connection closed"),
        End::Fault(reason @ Fault::Forced(_)) => {
            log_client!(info, client, %reason, "STOMP connection closed with an error")
        }
        End::Fault(reason) if reason.is_refused_commit() => {
            log_client!(warn, client, %reason, "STOMP connection closed with an error")
        }
        End::Fault(reason) => log_client!(error, client, %reason, "STOMP connection closed with an error"),
        // STOMP lets a client leave without DISCONNECT.
        End::Lost(error) if error.kind() == io::ErrorKind::UnexpectedEof || warren_net::is_reset(error) => {
            log_client!(info, client, %error, "STOMP connection lost")
        }
        End::Lost(error) => log_client!(warn, client, %error, "STOMP connection lost"),
    }
}
