//! A client's byte stream, with or without WebSocket framing. An idle one holds no buffers.

mod deflate;
pub mod http2;
mod http2_stream;
mod link;
mod upgrade;
mod websocket;

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use tokio::time::{Instant, timeout};
use warren_broker::Traffic;
use warren_net::Socket;
use warren_proto::amqp091::Egress;
use warren_proto::mqtt::Reason;

pub use link::{Link, Peer};
use websocket::WebSocket;

/// The size of a read grows from the first to the second while reads fill it.
const MIN_READ: usize = 512;
const MAX_READ: usize = 128 << 10;
/// How long a closing connection waits for the client to take the last output.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    Stream,
    WebSocket,
}

pub struct Transport {
    pub link: Link,
    pub input: BytesMut,
    pub output: Egress,
    pub traffic: Arc<Traffic>,
    /// At first, when the link was opened.
    pub last_read: Instant,
    /// Since when the socket has accepted nothing of the pending output.
    pub stalled_since: Option<Instant>,
    websocket: Option<Box<WebSocket>>,
    read_size: usize,
    /// Output is discarded. Input is still read: a client may publish and leave without reading.
    muted: bool,
}

impl Transport {
    pub fn new(socket: Socket) -> Self {
        let opened_at = socket.opened_at();
        Transport::over(Link::Socket(socket), opened_at, None)
    }

    fn over(link: Link, opened_at: Instant, websocket: Option<Box<WebSocket>>) -> Self {
        Transport {
            link,
            last_read: opened_at,
            input: BytesMut::new(),
            output: Egress::new(),
            traffic: Arc::default(),
            stalled_since: None,
            websocket,
            read_size: MIN_READ,
            muted: false,
        }
    }

    pub fn framing(&self) -> Framing {
        if self.websocket.is_some() { Framing::WebSocket } else { Framing::Stream }
    }

    /// Waits until a read may make progress. While not `reading`, only the client's hangup does. Cancel safe.
    pub async fn readable(&self, reading: bool) -> io::Result<()> {
        match (reading, self.has_backlog()) {
            (true, false) => self.link.readable().await,
            (false, false) => self.link.closed().await,
            (true, true) => Ok(()),
            // What a client has left in the socket may inflate a thousandfold, so it has to wait.
            (false, true) => std::future::pending().await,
        }
    }

    /// Lets the thread's other tasks run: now and then, and after each step of a large compressed message.
    pub async fn cooperate(&self) {
        if self.has_backlog() || self.is_between_fragments() {
            tokio::task::yield_now().await;
        } else {
            tokio::task::consume_budget().await;
        }
    }

    fn has_backlog(&self) -> bool {
        self.websocket.as_ref().is_some_and(|websocket| websocket.has_backlog())
    }

    fn is_between_fragments(&self) -> bool {
        self.websocket.as_ref().is_some_and(|websocket| websocket.is_between_fragments())
    }

    /// Reads once. After an error, `input` may still hold packets that came before it.
    pub fn try_read(&mut self) -> io::Result<()> {
        if let Some(websocket) = self.websocket.as_mut().filter(|websocket| websocket.has_backlog()) {
            self.last_read = Instant::now();
            return websocket.decode(&mut self.input);
        }
        let buffer = self.websocket.as_mut().map_or(&mut self.input, |websocket| &mut websocket.input);
        if buffer.capacity() - buffer.len() < self.read_size / 2 {
            buffer.reserve(self.read_size);
        }
        let len = match self.link.try_read_buf(&mut buffer.limit(MAX_READ)) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            result => result?,
        };
        self.read_size = self.read_size.max((len * 4).min(MAX_READ));
        self.traffic.read(len);
        self.last_read = Instant::now();
        self.websocket.as_mut().map_or(Ok(()), |websocket| websocket.decode(&mut self.input))
    }

    pub async fn read(&mut self) -> io::Result<()> {
        self.cooperate().await;
        self.readable(true).await?;
        self.try_read()
    }

    pub fn has_output(&self) -> bool {
        !self.muted
            && (!self.output.is_empty() || self.websocket.as_ref().is_some_and(|websocket| websocket.has_output()))
    }

    /// Writes what the socket takes now, or one fragment of a compressed message.
    pub fn try_write(&mut self) {
        while self.has_output() {
            let written = match &mut self.websocket {
                Some(websocket) => websocket.write(&mut self.link, &mut self.output),
                None => self.link.try_write_buf(&mut self.output),
            };
            match written {
                Ok(len) => self.traffic.wrote(len),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.stalled_since.get_or_insert_with(Instant::now);
                    break;
                }
                Err(_) => self.muted = true,
            }
            self.stalled_since = None;
            if self.is_between_fragments() {
                break;
            }
        }
        if self.muted {
            self.output = Egress::new();
        }
        self.traffic.pending.store(self.output.len() as u64, Relaxed);
    }

    /// Discards all pending and future output.
    pub fn mute(&mut self) {
        self.muted = true;
    }

    pub fn is_muted(&self) -> bool {
        self.muted
    }

    /// Sends a WebSocket ping.
    pub fn ping(&mut self) {
        if let Some(websocket) = &mut self.websocket {
            websocket.ping();
        }
    }

    pub fn shrink(&mut self) {
        self.read_size = MIN_READ;
        release_if_empty(&mut self.input);
        if let Some(websocket) = &mut self.websocket {
            websocket.shrink();
        }
        if self.output.is_empty() {
            self.output = Egress::new();
        }
    }

    async fn flush(&mut self) -> io::Result<()> {
        while self.has_output() {
            self.cooperate().await;
            self.link.writable().await?;
            self.try_write();
        }
        Ok(())
    }

    /// Sends the remaining output and closes the socket.
    pub async fn close(mut self, reason: Reason) {
        let closing = async {
            self.flush().await?;
            if let Some(websocket) = &mut self.websocket {
                websocket.close(reason);
            }
            self.flush().await?;
            self.link.shutdown().await
        };
        if timeout(CLOSE_TIMEOUT, closing).await.is_err() && self.has_output() {
            self.link.abort();
        }
    }
}

fn release_if_empty(buffer: &mut BytesMut) {
    if buffer.is_empty() {
        *buffer = BytesMut::new();
    }
}
