//! Stream protocol frames on the shared transport.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use warren_broker::stats::Stats;
use warren_connection::websocket::CloseStatus;
use warren_connection::{Linger, Transport, TransportOptions};
use warren_net::Socket;
use warren_proto::egress::FrameSink;
use warren_proto::stream::{Code, FrameError, FrameWriter, Request, key, split_frame};

/// Reads are large, because one `Publish` frame carries a whole batch.
const OPTIONS: TransportOptions = TransportOptions {
    min_read: 4 << 10,
    max_read: 512 << 10,
    read_headroom: 4,
    large_frame: 2 << 20,
    close_timeout: Duration::from_secs(2),
};

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub enum End {
    #[error("closed by the client")]
    Closed,
    #[error("{1}")]
    Refused(Code, String),
    #[error(transparent)]
    Lost(#[from] io::Error),
}

impl From<FrameError> for End {
    fn from(error: FrameError) -> Self {
        let code = if matches!(error, FrameError::TooLarge(_)) { Code::FrameTooLarge } else { Code::UnknownFrame };
        End::Refused(code, error.to_string())
    }
}

/// A transport that reads requests and writes frames.
pub struct Wire {
    pub transport: Transport,
    pub frame_max: usize,
    /// The size of the latest request.
    pub request_bytes: usize,
    stats: Arc<Stats>,
}

impl Wire {
    pub fn new(socket: Socket, frame_max: usize, stats: Arc<Stats>) -> Self {
        Wire { transport: Transport::new(socket, &OPTIONS), frame_max, request_bytes: 0, stats }
    }

    pub fn send(&mut self, frame: FrameWriter) {
        if let Some(code) = frame.error() {
            self.stats.count_stream_error(code as u16);
        }
        self.transport.output.put_body(&frame.finish());
    }

    /// The next request that has been read.
    pub fn buffered(&mut self) -> Result<Option<Request>, FrameError> {
        split_frame(&mut self.transport.input, self.frame_max)?.map(|frame| self.decode(frame)).transpose()
    }

    /// Waits for the next request of the handshake.
    pub async fn request(&mut self) -> Result<Request, End> {
        let frame_max = self.frame_max;
        let frame = self.transport.receive(|input| split_frame(input, frame_max).transpose()).await??;
        Ok(self.decode(frame)?)
    }

    fn decode(&mut self, frame: Bytes) -> Result<Request, FrameError> {
        self.transport.took(frame.len());
        self.request_bytes = frame.len();
        Request::decode(frame)
    }

    /// Sends `Close`, and waits briefly for the reply. The Java client reports an unknown cause if the socket ends
    /// before it has handled the command.
    pub async fn announce_close(&mut self, code: Code, reason: &str) {
        self.send(FrameWriter::new(key::CLOSE).u32(1).code(code).string(reason));

        // The wait must not keep the intake's budget from other connections, so only small frames are read from here on.
        self.transport.input = BytesMut::new();
        self.transport.release_intake();
        self.frame_max = OPTIONS.min_read;

        let reply = async {
            loop {
                match self.request().await {
                    Ok(Request::Closed) => return,
                    Ok(_) => {}
                    // The start of the next frame is unknown, so wait for the client to close the socket instead.
                    Err(_) => return self.transport.discard_input().await,
                }
            }
        };
        let _ = tokio::time::timeout(OPTIONS.close_timeout, reply).await;
    }

    /// Writes the rest and closes. A client that keeps its end open is reset.
    pub async fn close(mut self) {
        if self.transport.close(CloseStatus::Normal).await == Linger::TimedOut {
            self.transport.abort();
        }
    }
}
