//! A connection's socket with its two buffers, limits and heartbeats.

use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::AsyncWriteExt;
use warren_broker::Traffic;
use warren_env::time::Instant;
use warren_net::Socket;
use warren_proto::amqp091::{
    ConnectionCloseOk, Egress, Frame, FrameKind, FrameLimits, FrameSink, Method, ProtocolError, write_heartbeat,
};

use super::heartbeat::Heartbeat;
use super::inbound::Inbound;

/// Unsent output at which deliveries pause. One message can exceed it.
pub const HIGH_WATER: usize = 1 << 20;
/// Unsent replies, confirms and returns at which input pauses too. Deliveries do not count: a client may finish a
/// blocking write before it reads them.
const MAX_UNSENT_REPLIES: usize = 8 << 20;
/// Output after which a batch is written before it ends.
pub const FLUSH_AT: usize = 64 << 10;
/// Unparsed input that is still read while parsing waits, so that a lost peer and a closed socket are noticed. A larger
/// frame is read to its end; what was negotiated bounds it.
const READ_AHEAD: usize = 256 << 10;
/// Parts of one vectored write.
const IO_SLICES: usize = 64;
/// How long a peer may take to close its end after the last words.
const PARTING: Duration = Duration::from_secs(1);
/// How long a client that has got `connection.close-ok` may take to close the socket.
const CLIENT_CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// A socket that reads and writes frames.
pub struct Link {
    socket: Socket,
    inbound: Inbound,
    /// Where frames are written; [`Link::try_flush`] sends them.
    pub egress: Egress,
    /// An upper bound on the bytes of deliveries in `egress`.
    unsent_deliveries: usize,
    limits: FrameLimits,
    /// Nothing is read, whatever room there is.
    paused: bool,
    /// The same, but what the peer sent before it closed the socket is still read afterwards.
    pub throttled: bool,
    /// The peer is gone: nothing is read or written any more.
    ended: bool,
    /// `connection.close-ok` was sent, so closing the socket is up to the client.
    client_closes: bool,
    /// Heartbeats, once they are agreed.
    pub heartbeat: Heartbeat,
    /// What went through the socket.
    pub traffic: Arc<Traffic>,
}

/// Why a connection ended without a goodbye.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The peer closed its end.
    #[error("the client closed the socket")]
    Eof,
    /// Nothing was heard for too long.
    #[error("missed heartbeats from the client")]
    PeerLost,
    /// The socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What [`Link::wait`] woke up for.
pub enum Wake {
    /// Bytes arrived.
    Received,
    /// Output was written.
    Wrote,
}

impl Link {
    /// A link with the limits that hold before tuning.
    pub fn new(socket: Socket, frame_max: u32) -> Self {
        Link {
            socket,
            inbound: Inbound::default(),
            egress: Egress::new(),
            unsent_deliveries: 0,
            limits: FrameLimits::new(frame_max),
            paused: false,
            throttled: false,
            ended: false,
            client_closes: false,
            heartbeat: Heartbeat::new(0, Instant::now()),
            traffic: Arc::default(),
        }
    }

    /// The socket, for its addresses and TLS details.
    pub fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Applies what was negotiated.
    pub fn tuned(&mut self, frame_max: u32, heartbeat: u16) {
        self.limits = FrameLimits::new(frame_max);
        self.heartbeat = Heartbeat::new(heartbeat, Instant::now());
    }

    /// Limits of frames.
    pub fn limits(&self) -> FrameLimits {
        self.limits
    }

    /// Whether anything is read: it is not paused, and there is room to read ahead.
    pub fn can_read(&self) -> bool {
        let unread = self.unread();
        !self.paused && !self.throttled && !self.ended && (unread.len() < READ_AHEAD || self.limits.needs_more(unread))
    }

    /// Reads nothing from now on, or goes on reading. Meanwhile the peer's silence means nothing, and heartbeats are sent.
    pub fn pause(&mut self, paused: bool) {
        self.paused = paused;
    }

    /// The peer is gone. What it sent before can still be taken, and output goes nowhere.
    pub fn end(&mut self) {
        self.ended = true;
    }

    /// Whether the peer has read so little that deliveries should pause.
    pub fn is_clogged(&self) -> bool {
        self.egress.len() >= HIGH_WATER
    }

    /// Whether the peer has left so many replies unread that its requests should wait.
    pub fn is_full(&self) -> bool {
        self.egress.len() >= self.unsent_deliveries + MAX_UNSENT_REPLIES
    }

    /// Appends output that does not count towards [`is_full`](Self::is_full).
    pub fn write_deliveries<T>(&mut self, write: impl FnOnce(&mut Egress) -> T) -> T {
        let before = self.egress.len();
        let result = write(&mut self.egress);
        self.unsent_deliveries += self.egress.len() - before;
        result
    }

    /// Takes the whole frames that were received, as one buffer.
    pub fn take_frames(&mut self) -> Option<Bytes> {
        match self.limits.whole_frames(self.inbound.bytes()) {
            0 => None,
            whole => Some(self.inbound.take(whole)),
        }
    }

    /// Waits until bytes arrive (unless read-ahead is full) or output was written. Cancel safe. No buffer is held
    /// while nothing arrives.
    pub async fn wait(&mut self) -> Result<Wake, LinkError> {
        loop {
            let (can_read, has_output) = (self.can_read(), !self.egress.is_empty());
            tokio::select! {
                ready = self.socket.readable(), if can_read => {
                    ready?;
                    if self.try_read()? {
                        return Ok(Wake::Received);
                    }
                }
                ready = self.socket.writable(), if has_output => {
                    ready?;
                    self.try_flush()?;
                    return Ok(Wake::Wrote);
                }
                // What the peer sent before it closed is not awaited any more.
                closed = self.socket.closed(), if self.paused && !self.ended => {
                    closed?;
                    return Err(LinkError::Eof);
                }
                // Neither can be waited for: whoever calls has something else to wait for.
                () = std::future::pending(), if !can_read && !has_output && (!self.paused || self.ended) => {}
            }
        }
    }

    /// Reads once. False if nothing was there after all.
    fn try_read(&mut self) -> Result<bool, LinkError> {
        match self.socket.try_read_buf(self.inbound.with_room()) {
            Ok(0) => Err(LinkError::Eof),
            Ok(n) => {
                self.inbound.adapt(n);
                self.heartbeat.received();
                self.traffic.read(n);
                Ok(true)
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes as much output as the socket takes now.
    pub fn try_flush(&mut self) -> Result<(), LinkError> {
        if self.ended {
            self.egress.advance(self.egress.len());
        }
        while !self.egress.is_empty() {
            let mut slices = [IoSlice::new(&[]); IO_SLICES];
            let filled = self.egress.chunks_vectored(&mut slices);
            match self.socket.try_write_vectored(&slices[..filled]) {
                Ok(0) => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
                Ok(n) => {
                    self.egress.advance(n);
                    self.heartbeat.wrote();
                    self.traffic.wrote(n);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.unsent_deliveries = self.unsent_deliveries.min(self.egress.len());
        self.traffic.pending.store(self.egress.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Does what the heartbeat wants at `now`.
    pub fn beat(&mut self, now: Instant) -> Result<(), LinkError> {
        let due = self.heartbeat.check(now, self.can_read());
        if due.peer_lost {
            return Err(LinkError::PeerLost);
        }
        if due.send && self.egress.is_empty() {
            write_heartbeat(self.egress.buffer());
            self.try_flush()?;
            self.heartbeat.sent();
        }
        Ok(())
    }

    /// Waits for something slow, and meanwhile writes output and keeps the heart beating. Nothing is read.
    pub async fn while_waiting<T>(&mut self, slow: impl Future<Output = T>) -> Result<T, LinkError> {
        self.try_flush()?;
        let mut slow = pin!(slow);
        loop {
            let deadline = self.heartbeat.deadline();
            let has_output = !self.egress.is_empty();
            tokio::select! {
                biased;
                done = &mut slow => return Ok(done),
                ready = self.socket.writable(), if has_output => {
                    ready?;
                    self.try_flush()?;
                }
                () = sleep_until(deadline), if deadline.is_some() => {
                    // What the peer sends is not read now, so its silence proves nothing.
                    self.heartbeat.received();
                    self.beat(Instant::now())?;
                }
            }
        }
    }

    /// Bytes that were received and not taken.
    pub fn unread(&self) -> &[u8] {
        self.inbound.bytes()
    }

    /// Reads one frame; for the handshake, where one is answered at a time. Heartbeats are skipped.
    pub async fn read_frame(&mut self) -> Result<Result<Frame, ProtocolError>, LinkError> {
        loop {
            match self.inbound.next_frame(&self.limits) {
                Ok(Some(frame)) if frame.kind == FrameKind::Heartbeat => {}
                Ok(Some(frame)) => return Ok(Ok(frame)),
                Ok(None) => {
                    self.wait().await?;
                }
                Err(error) => return Ok(Err(error)),
            }
        }
    }

    /// Appends a method.
    pub fn send(&mut self, channel: u16, method: &Method) {
        method.write_frame(channel, self.egress.buffer());
    }

    /// Replies to the client's `connection.close`.
    pub fn send_close_ok(&mut self) {
        self.send(0, &ConnectionCloseOk::default().into());
        self.client_closes = true;
    }

    /// Writes all output, waiting for the peer to take it.
    pub async fn flush(&mut self) -> Result<(), LinkError> {
        self.try_flush()?;
        while !self.egress.is_empty() {
            self.socket.writable().await?;
            self.try_flush()?;
        }
        Ok(())
    }

    /// Gives memory back; called when the connection has been quiet for a while.
    pub fn rest(&mut self) {
        self.inbound.rest();
        if self.egress.is_empty() {
            self.egress = Egress::new();
        }
    }

    /// Closes the socket in order. A client that asked to close goes first: some report an end of file as an error if
    /// they see it while they still handle `connection.close-ok`.
    pub async fn part(&mut self) {
        if self.client_closes && self.discard_until_closed(CLIENT_CLOSE_TIMEOUT).await {
            return;
        }
        if let Ok(Ok(())) = tokio::time::timeout(PARTING, self.socket.shutdown()).await {
            // Unread input would make the kernel send a reset, which can overtake the last frames.
            self.discard_until_closed(PARTING).await;
        }
    }

    /// Drops input until the peer closes its end. False on timeout.
    async fn discard_until_closed(&mut self, timeout: Duration) -> bool {
        let discard = async {
            self.inbound = Inbound::default();
            while !self.ended && self.wait().await.is_ok() {
                self.inbound = Inbound::default();
            }
        };
        tokio::time::timeout(timeout, discard).await.is_ok()
    }

    /// Makes the kernel drop the connection at once when the link is dropped, with what it has not sent.
    pub fn abort(&self) {
        self.socket.abort();
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
