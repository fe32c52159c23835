//! Ends a connection: its sessions, the close handshake and the socket.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use tracing::info;
use warren_broker::CloseReason;
use warren_proto::amqp091::{ConnectionCloseOk, Frame, FrameKind, ProtocolError, ReplyCode, method_ids};

use super::{End, Running, Slot};
use crate::channel::{Channel, TEARDOWN_TIMEOUT};
use crate::connection::close_method;
use crate::connection::link::{Link, LinkError};

/// How long the client's answer to `connection.close` is waited for, if its heartbeat is not shorter.
const GOODBYE: Duration = Duration::from_secs(30);
/// The same after bytes that could not be read: no answer can be recognised in what follows.
const GOODBYE_UNREADABLE: Duration = Duration::from_secs(3);

impl Running {
    /// Ends the channels, tells the client what it has to know, and waits for its answer for a bounded time.
    pub(super) async fn say_goodbye(&mut self, end: End) -> Result<(), LinkError> {
        // Its answer comes behind what it published.
        self.link.pause(false);
        // In a task of its own: it must come to its end even if the socket breaks meanwhile.
        let mut ending = tokio::spawn(self.end_sessions());
        if let End::Lost(error) = end {
            if matches!(error, LinkError::PeerLost) {
                self.link.abort();
            }
            let _ = ending.await;
            return Err(error);
        }
        if let Err(error) = self.link.while_waiting(&mut ending).await {
            let _ = ending.await;
            return Err(error);
        }
        match end {
            End::ClosedByClient => {
                self.link.send(0, &ConnectionCloseOk::default().into());
                match tokio::time::timeout(GOODBYE_UNREADABLE, self.link.flush()).await {
                    Ok(flushed) => flushed,
                    Err(_) => Ok(()),
                }
            }
            End::Told(error) => {
                info!(peer = %self.peer, %error, "connection closed with an error");
                self.link.send(0, &close_method(&error).into());
                self.await_close_ok(&error).await
            }
            End::Lost(error) => Err(error),
        }
    }

    /// Ends all sessions and what belonged to the connection.
    fn end_sessions(&mut self) -> impl Future<Output = ()> + use<> {
        self.sessions.clear();
        let channels = self.channels.drain().filter_map(|(_, slot)| match slot {
            Slot::Open(channel) => Some(*channel),
            Slot::Busy(_) | Slot::Closing => None,
        });
        let mut ended: Vec<_> = channels.map(Channel::close).collect();
        // Without their slots they end, and give their channels back at once.
        let mut operations = std::mem::take(&mut self.operations);
        let broker = Arc::clone(&self.context.broker);
        let id = self.registered.id;
        async move {
            let all = async {
                while let Some(done) = operations.next().await {
                    ended.extend(done.into_channel().map(Channel::close));
                }
                for session in ended {
                    let _ = session.await;
                }
            };
            let _ = tokio::time::timeout(TEARDOWN_TIMEOUT, all).await;
            broker.delete_exclusive_queues(id).await;
        }
    }

    async fn await_close_ok(&mut self, error: &ProtocolError) -> Result<(), LinkError> {
        // Broken arguments name their method, and the frames around them can still be told apart.
        let unreadable = error.code == ReplyCode::FrameError && error.class_id == 0;
        let patience = match (unreadable, self.heartbeat) {
            (true, _) => GOODBYE_UNREADABLE,
            (false, 0) => GOODBYE,
            (false, heartbeat) => GOODBYE.min(Duration::from_secs(heartbeat.into())),
        };
        let frames = std::mem::take(&mut self.held).map(|(first, rest)| (Some(Ok(first)), Some(rest)));
        let (first, rest) = frames.unwrap_or_default();
        let link = &mut self.link;
        let answered = async {
            // Frames that were received before the error count for nothing, except a goodbye among them.
            for frame in first.into_iter().chain(rest.into_iter().flatten()) {
                if frame.is_ok_and(|frame| is_goodbye(&frame, link)) {
                    return link.flush().await;
                }
            }
            if unreadable {
                link.flush().await?;
                return std::future::pending().await;
            }
            loop {
                match link.read_frame().await? {
                    Ok(frame) if is_goodbye(&frame, link) => return link.flush().await,
                    Ok(_) => {}
                    Err(_) => return std::future::pending().await,
                }
            }
        };
        tokio::time::timeout(patience, answered).await.unwrap_or(Ok(()))
    }
}

/// Whether the frame ends the connection from the client's side; its close is answered.
fn is_goodbye(frame: &Frame, link: &mut Link) -> bool {
    if frame.kind != FrameKind::Method || frame.channel != 0 {
        return false;
    }
    match method_ids(&frame.payload) {
        Some(ConnectionCloseOk::IDS) => true,
        Some(warren_proto::amqp091::ConnectionClose::IDS) => {
            link.send(0, &ConnectionCloseOk::default().into());
            true
        }
        _ => false,
    }
}

pub(super) fn forced(reason: &CloseReason) -> ProtocolError {
    let text = match reason {
        CloseReason::Shutdown => "broker forced connection closure with reason 'shutdown'".to_owned(),
        CloseReason::Operator(text) => text.clone(),
        CloseReason::VhostDeleted(vhost) => format!("vhost '{vhost}' is deleted"),
    };
    ProtocolError::new(ReplyCode::ConnectionForced, text)
}
