//! AMQP 0-9-1 on the shared transport: frames, their limits and heartbeats.

use std::future::Future;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use warren_broker::intake::SMALL_READ;
use warren_connection::websocket::CloseStatus;
use warren_connection::{Framing, Transport, TransportOptions};
use warren_env::time::Instant;
use warren_proto::amqp091::{
    ConnectionCloseOk, Egress, FRAME_OVERHEAD, Frame, FrameKind, FrameLimits, FrameSink, Method, ProtocolError,
    write_heartbeat,
};

use super::heartbeat::Heartbeat;

/// Unsent output at which deliveries pause. One message can exceed it.
pub const HIGH_WATER: usize = 1 << 20;
/// Unsent replies, confirms and returns at which input pauses too. Deliveries do not count: a client may finish a
/// blocking write before it reads them.
const MAX_UNSENT_REPLIES: usize = 8 << 20;
/// Output after which a batch is written before it ends.
pub const FLUSH_AT: usize = 64 << 10;
/// Unparsed input that is still read while parsing waits, so that a lost peer and a closed socket are noticed.
const READ_AHEAD: usize = 256 << 10;
/// How long a client that has got `connection.close-ok` may take to close the socket.
const CLIENT_CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

pub const OPTIONS: TransportOptions = TransportOptions {
    min_read: 2 << 10,
    max_read: 128 << 10,
    read_headroom: 2,
    large_frame: 128 << 10,
    close_timeout: Duration::from_secs(1),
};

/// Options for larger reads. Each read costs a request to its queues, and a copy of the frame that it cuts in two. With
/// large bodies, fewer reads save most of both costs.
const LARGE_READS: TransportOptions = TransportOptions { max_read: 512 << 10, large_frame: 1 << 20, ..OPTIONS };

/// A transport that reads and writes frames.
pub struct FramedSocket {
    /// Frames are written to its output; [`FramedSocket::try_flush`] sends them. It is muted once the peer is gone.
    pub transport: Transport,
    /// An upper bound on the bytes of deliveries in the output.
    unsent_deliveries: usize,
    limits: FrameLimits,
    /// An alarm stops all reading. If the client hangs up meanwhile, its unread input is dropped.
    paused: bool,
    /// The memory budget stops all reading. If the client hangs up meanwhile, its input is still read afterwards.
    pub throttled: bool,
    /// No frame waits, so the input is needed and is not read ahead.
    pub parsing: bool,
    /// `connection.close-ok` was sent, so closing the socket is up to the client.
    client_closes: bool,
    /// Heartbeats, once they are agreed.
    pub heartbeat: Heartbeat,
}

/// Why a connection ended without the close handshake.
#[derive(Debug, thiserror::Error)]
pub enum FramedError {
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

/// What [`FramedSocket::wait`] woke up for.
pub enum Wake {
    /// Bytes arrived.
    Received,
    /// Output was written.
    Wrote,
    /// The node's budget may have room for more input.
    Budget,
}

/// The length of the frame at the start of `input`: its type, channel, size, payload and end octet.
fn first_frame_len(input: &[u8]) -> Option<usize> {
    let [_, _, _, size @ ..] = *input.first_chunk::<7>()?;
    Some(FRAME_OVERHEAD + u32::from_be_bytes(size) as usize)
}

impl FramedSocket {
    /// Wraps a transport, with the limits that hold before tuning.
    pub fn new(transport: Transport, frame_max: u32) -> Self {
        FramedSocket {
            transport,
            unsent_deliveries: 0,
            limits: FrameLimits::new(frame_max),
            paused: false,
            throttled: false,
            parsing: true,
            client_closes: false,
            heartbeat: Heartbeat::new(0, Instant::now()),
        }
    }

    /// Applies what was negotiated.
    pub fn tuned(&mut self, frame_max: u32, heartbeat: u16) {
        self.limits = FrameLimits::new(frame_max);
        self.heartbeat = Heartbeat::new(heartbeat, Instant::now());
    }

    /// The connection's protocol in listings.
    pub fn protocol(&self) -> &'static str {
        match self.transport.framing() {
            Framing::Stream => "AMQP 0-9-1",
            Framing::WebSocket => "Web AMQP 0-9-1",
        }
    }

    /// Limits of frames.
    pub fn limits(&self) -> FrameLimits {
        self.limits
    }

    /// Whether anything is read: it is not paused, and there is room to read ahead.
    pub fn can_read(&self) -> bool {
        !self.paused
            && !self.throttled
            && !self.transport.is_muted()
            && (self.transport.may_read_ahead(READ_AHEAD) || (self.parsing && self.limits.needs_more(self.unread())))
    }

    /// Stops or resumes reading. A paused socket still sends heartbeats, and does not expect any.
    pub fn pause(&mut self, paused: bool) {
        self.paused = paused;
    }

    /// Lets reads grow beyond their usual size, or no longer.
    pub fn allow_large_reads(&mut self, allowed: bool) {
        self.transport.set_options(if allowed { &LARGE_READS } else { &OPTIONS });
    }

    /// The peer is gone. What it sent before can still be taken, and output goes nowhere.
    pub fn end(&mut self) {
        self.transport.mute();
    }

    /// Whether the peer has read so little that deliveries should pause.
    pub fn is_clogged(&self) -> bool {
        self.transport.output.len() >= HIGH_WATER
    }

    /// Whether the peer has left so many replies unread that its requests should wait.
    pub fn is_full(&self) -> bool {
        self.transport.output.len() >= self.unsent_deliveries + MAX_UNSENT_REPLIES
    }

    /// Appends output that does not count towards [`is_full`](Self::is_full).
    pub fn write_deliveries<T>(&mut self, write: impl FnOnce(&mut Egress) -> T) -> T {
        let before = self.transport.output.len();
        let result = write(&mut self.transport.output);
        self.unsent_deliveries += self.transport.output.len() - before;
        result
    }

    /// Takes whole frames that were received, as one buffer. Call it until there are none.
    pub fn take_frames(&mut self) -> Option<Bytes> {
        let input = &self.transport.input;
        let mut whole = self.limits.whole_frames(input);
        if whole == 0 {
            return None;
        }

        // While buffers are scarce, take a long frame by itself. The frames that arrived with its last read may have to
        // wait, and would keep the long frame's allocation alive if they shared it.
        if self.transport.is_short_of_buffers()
            && let Some(first) = first_frame_len(input)
            && first > SMALL_READ
            && input.len() <= first + SMALL_READ
        {
            whole = whole.min(first);
        }

        let frames = self.transport.input.split_to(whole).freeze();
        self.transport.took(whole);
        Some(frames)
    }

    /// Waits until bytes arrive (unless read-ahead is full), output was written, or the budget should be asked again.
    /// Cancel safe. No buffer is held while nothing arrives.
    pub async fn wait(&mut self) -> Result<Wake, FramedError> {
        loop {
            let can_read = self.can_read();
            let has_output = self.has_output();
            let awaits_hangup = self.paused && !self.transport.is_muted();

            tokio::select! {
                ready = self.transport.readable(can_read), if can_read || awaits_hangup => {
                    ready?;
                    if !can_read {
                        // The client hung up while an alarm blocked it, so its unread input is dropped.
                        return Err(FramedError::Eof);
                    }
                    if self.try_read()? {
                        return Ok(Wake::Received);
                    }
                }
                ready = self.transport.writable(), if has_output => {
                    ready?;
                    self.try_flush()?;
                    return Ok(Wake::Wrote);
                }
                () = self.transport.intake_retry() => return Ok(Wake::Budget),
            }
        }
    }

    /// Whether a write has work to do: it discards a muted transport's output, and a WebSocket has bytes of its own.
    fn has_output(&self) -> bool {
        !self.transport.output.is_empty() || self.transport.has_output()
    }

    /// Reads once. False if nothing was there after all.
    fn try_read(&mut self) -> Result<bool, FramedError> {
        match self.transport.try_read() {
            Ok(true) => {
                self.heartbeat.received();
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(FramedError::Eof),
            result => Ok(result?),
        }
    }

    /// Writes as much output as the socket takes now.
    pub fn try_flush(&mut self) -> Result<(), FramedError> {
        if self.transport.try_write()? > 0 {
            self.heartbeat.wrote();
        }
        self.unsent_deliveries = self.unsent_deliveries.min(self.transport.output.len());
        Ok(())
    }

    /// Sends a heartbeat if one is due, and fails if the client has missed its own.
    pub fn beat(&mut self, now: Instant) -> Result<(), FramedError> {
        let due = self.heartbeat.check(now, self.can_read());
        if due.peer_lost {
            return Err(FramedError::PeerLost);
        }

        if due.send && self.transport.output.is_empty() {
            write_heartbeat(self.transport.output.buffer());
            self.try_flush()?;
            self.heartbeat.sent();
        }
        Ok(())
    }

    /// Awaits `slow` while it goes on writing output and heartbeats. Nothing is read.
    pub async fn while_waiting<T>(&mut self, slow: impl Future<Output = T>) -> Result<T, FramedError> {
        self.try_flush()?;
        let mut slow = pin!(slow);
        loop {
            let deadline = self.heartbeat.deadline();
            let has_output = self.has_output();
            tokio::select! {
                biased;
                done = &mut slow => return Ok(done),
                ready = self.transport.writable(), if has_output => {
                    ready?;
                    self.try_flush()?;
                }
                () = sleep_until(deadline), if deadline.is_some() => {
                    // Count the peer as alive: the socket is not being read, so its heartbeats cannot be seen.
                    self.heartbeat.received();
                    self.beat(Instant::now())?;
                }
            }
        }
    }

    /// Bytes that were received and not taken.
    pub fn unread(&self) -> &[u8] {
        &self.transport.input
    }

    /// Reads one frame; for the handshake, where each waits for the reply to the one before. Heartbeats are skipped.
    pub async fn read_frame(&mut self) -> Result<Result<Frame, ProtocolError>, FramedError> {
        loop {
            match self.limits.decode(&mut self.transport.input) {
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
        method.write_frame(channel, self.transport.output.buffer());
    }

    /// Replies to the client's `connection.close`.
    pub fn send_close_ok(&mut self) {
        self.send(0, &ConnectionCloseOk::default().into());
        self.client_closes = true;
    }

    /// Writes all output, waiting for the peer to take it.
    pub async fn flush(&mut self) -> Result<(), FramedError> {
        self.try_flush()?;
        Ok(self.transport.flush().await?)
    }

    /// Closes the socket gracefully. A client that sent `connection.close` gets time to close its end first: some
    /// clients report an error if they see an end of file while they handle `connection.close-ok`. A WebSocket's close
    /// frame still needs its reply.
    pub async fn close(&mut self) {
        if self.client_closes
            && tokio::time::timeout(CLIENT_CLOSE_TIMEOUT, self.transport.discard_input()).await.is_ok()
            && self.transport.framing() == Framing::Stream
        {
            return;
        }
        self.transport.close(CloseStatus::Normal).await;
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
