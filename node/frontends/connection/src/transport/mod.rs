//! A client's byte stream, with or without WebSocket framing. An idle one holds no buffers.

mod carrier;
mod closing;
mod intake;
mod options;
#[cfg(test)]
pub(crate) mod tests;
mod time_slice;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::FutureExt as _;
use tokio::time::timeout;
use warren_broker::access::unless_departed;
use warren_broker::intake::{Inflow, SMALL_READ};
use warren_broker::{ConnectionInfo, Traffic};
use warren_env::time::Instant;
use warren_net::Socket;
use warren_proto::egress::{Egress, FrameSink};

pub(crate) use carrier::Carrier;
pub use carrier::Peer;
pub use options::TransportOptions;
use time_slice::TimeSlice;

use crate::websocket::{CloseStatus, ForeignPage, MessageKind, WebSocket};

/// How long a connection keeps its read size without reading.
const READ_SIZE_TIMEOUT: Duration = Duration::from_millis(100);
/// Bytes of unsent replies at which a handshake waits for the client to read. Anyone can send requests before login,
/// and a reply can be many times the size of its request.
const MAX_UNSENT_BEFORE_LOGIN: usize = 16 << 10;
/// The input up to which [`Transport::read_rest`] reads, whatever the intake says.
const MAX_REST: usize = 1 << 20;

/// How long a lost client's socket stays open while its connection ends. A client that has only closed its sending side
/// can usually still take the end of the stream as the sign that its queues are gone.
const RELEASE_AFTER: Duration = Duration::from_millis(500);

/// How long a client waits for a backend before its hangup is looked for. A client that has only closed its sending
/// side usually has its reply by then.
const HANGUP_GRACE: Duration = Duration::from_millis(500);

/// The least time that a silent client gets beyond its timeout. See [`Transport::confirm_silence`].
const MIN_GRACE: Duration = Duration::from_millis(50);

/// How a protocol's bytes are wrapped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// Not at all.
    Stream,
    /// In WebSocket frames.
    WebSocket,
}

/// How [`Transport::close`] ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Linger {
    /// The client closed its end, or the socket failed.
    Ended,
    /// The client's end was still open after the close timeout.
    TimedOut,
}

/// A socket with its two buffers.
///
/// A handshake uses [`receive`](Self::receive) and [`flush`](Self::flush). An open connection waits for
/// [`readable`](Self::readable) and [`writable`](Self::writable) beside its other events, and then calls
/// [`try_read`](Self::try_read) and [`try_write`](Self::try_write); or it uses [`exchange`](Self::exchange) for all
/// four.
pub struct Transport {
    /// What was read and not yet taken.
    pub input: BytesMut,
    /// What is yet to be written.
    pub output: Egress,
    /// When bytes last arrived; at first, when the connection was accepted. A frontend that does not read moves it
    /// forward.
    pub last_read: Instant,
    /// The client has had its grace period since bytes last arrived.
    has_had_grace: bool,
    last_write: Instant,
    stalled_since: Option<Instant>,
    carrier: Carrier,
    websocket: Option<Box<WebSocket>>,
    options: &'static TransportOptions,
    traffic: Arc<Traffic>,
    inflow: Inflow,
    read_size: usize,
    /// The room that was last made for reads. The input keeps it allocated, however little of it is left.
    reserved: usize,
    slice: TimeSlice,
    /// Output is discarded. Input is still read: a client may publish and leave without reading.
    muted: bool,
    /// While the output is [sealed](Self::seal), how many of its bytes are still to be written.
    sealed_len: Option<usize>,
}

impl Transport {
    /// Takes over an accepted socket.
    pub fn new(socket: Socket, options: &'static TransportOptions) -> Self {
        let opened_at = socket.opened_at();
        Transport::over(Carrier::Socket(socket), opened_at, None, options)
    }

    pub(crate) fn over(
        carrier: Carrier,
        opened_at: Instant,
        websocket: Option<Box<WebSocket>>,
        options: &'static TransportOptions,
    ) -> Self {
        Transport {
            input: BytesMut::new(),
            output: Egress::new(),
            last_read: opened_at,
            has_had_grace: false,
            last_write: opened_at,
            stalled_since: None,
            carrier,
            websocket,
            options,
            traffic: Arc::default(),
            inflow: Inflow::default(),
            read_size: options.min_read,
            reserved: 0,
            slice: TimeSlice::default(),
            muted: false,
            sealed_len: None,
        }
    }

    /// Switches to WebSocket framing. What came behind the upgrade request is framed already.
    pub(crate) fn start_websocket(&mut self, websocket: Box<WebSocket>) -> io::Result<()> {
        let websocket = self.websocket.insert(websocket);
        websocket.input = std::mem::take(&mut self.input);
        websocket.decode(&mut self.input)
    }

    /// Changes the sizes of the reads to come.
    #[inline]
    pub fn set_options(&mut self, options: &'static TransportOptions) {
        self.options = options;
        self.read_size = self.read_size.min(options.max_read);
    }

    /// How the bytes are wrapped now.
    pub fn framing(&self) -> Framing {
        if self.websocket.is_some() { Framing::WebSocket } else { Framing::Stream }
    }

    /// Where the client connects from, and how. Parses or copies its certificate at each call.
    pub fn peer(&self) -> Peer {
        let mut peer = self.carrier.peer();
        peer.loopback &= self
            .websocket
            .as_ref()
            .is_none_or(|websocket| websocket.foreign_page.is_none() && !websocket.is_remote_request);
        peer
    }

    /// The page because of which a client on this machine counts as remote.
    pub(crate) fn foreign_local_page(&self) -> Option<&ForeignPage> {
        self.websocket.as_ref()?.foreign_page.as_deref().filter(|_| self.carrier.peer().loopback)
    }

    /// The client's address.
    pub fn peer_addr(&self) -> SocketAddr {
        self.carrier.peer_addr()
    }

    /// The counts of reads and writes.
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// The connection's entry in the listings, with nothing negotiated. The frontend fills in what its protocol has.
    pub fn connection_info(&self, protocol: &'static str, user: &str, vhost: &str, mechanism: &str) -> ConnectionInfo {
        let peer = self.peer();
        ConnectionInfo {
            user: user.to_owned(),
            vhost: vhost.to_owned(),
            protocol,
            peer: peer.address,
            local: peer.local,
            tls: peer.tls.map(Box::new),
            client_name: None,
            container_id: None,
            client_properties: Bytes::new(),
            channel_max: 0,
            frame_max: 0,
            heartbeat: 0,
            auth_mechanism: mechanism.to_owned(),
            traffic: Arc::clone(&self.traffic),
        }
    }

    /// When the handshake must be over. It counts from the accept, so a PROXY header and TLS get no time of their own.
    /// Call it before the first read.
    pub fn login_deadline(&self, timeout: Duration) -> Instant {
        self.last_read + timeout
    }

    /// Lifts the limits that an HTTP/2 connection puts on anonymous streams.
    pub(crate) fn set_logged_in(&self) {
        self.carrier.set_logged_in();
    }

    /// Reads until `parse` finds something in the input; for handshakes. A client that does not read its replies is not
    /// read either, so it cannot make them pile up.
    pub async fn receive<T>(&mut self, mut parse: impl FnMut(&mut BytesMut) -> Option<T>) -> io::Result<T> {
        if self.output.len() >= MAX_UNSENT_BEFORE_LOGIN {
            self.flush().await?;
        }
        loop {
            if let Some(parsed) = parse(&mut self.input) {
                return Ok(parsed);
            }
            if self.has_output() {
                self.flush().await?;
            }
            self.read().await?;
        }
    }

    async fn read(&mut self) -> io::Result<()> {
        self.cooperate().await;
        self.readable(true).await?;
        self.try_read().map(drop)
    }

    /// Waits until a read may make progress. While not `reading`, only the client's hangup does. Cancel safe.
    pub async fn readable(&self, reading: bool) -> io::Result<()> {
        match (reading, self.has_backlog()) {
            (true, false) => self.carrier.readable().await,
            (false, false) => self.carrier.closed().await,
            (true, true) => Ok(()),
            // A close frame is a hangup too.
            (false, true) if self.websocket.as_ref().is_some_and(|websocket| websocket.has_ended()) => Ok(()),
            // Report no hangup while reading is paused and WebSocket input is still undecoded. The caller would then
            // read the remaining input, which may inflate a thousandfold.
            (false, true) => std::future::pending().await,
        }
    }

    /// Whether the client has closed its end or the socket has failed. Input may still be unread.
    pub fn has_hung_up(&self) -> bool {
        self.muted || self.readable(false).now_or_never().is_some()
    }

    /// Completes once the client has hung up, but not within a grace period after the first poll.
    pub async fn hung_up(&self) {
        tokio::time::sleep(HANGUP_GRACE).await;
        let _ = self.readable(false).await;
    }

    /// Runs a step of the handshake, which leaves a backend's line if the client hangs up. A client that has sent
    /// more keeps its place, since its publishes still have to be checked and routed.
    pub async fn unless_abandoned<T>(&mut self, step: impl Future<Output = T>) -> io::Result<T> {
        self.unless_abandoned_with(|input| !input.is_empty(), step).await
    }

    /// Like [`unless_abandoned`](Self::unless_abandoned), for a protocol that can tell whether the rest of the input
    /// `may_publish`.
    pub async fn unless_abandoned_with<T>(
        &mut self,
        may_publish: fn(&[u8]) -> bool,
        step: impl Future<Output = T>,
    ) -> io::Result<T> {
        let abandoned = async {
            self.hung_up().await;
            if !self.read_rest() || may_publish(&self.input) {
                std::future::pending().await
            }
        };
        let left = || io::Error::new(ErrorKind::ConnectionAborted, "the client left while it waited for its login");
        unless_departed(abandoned, step).await.ok_or_else(left)
    }

    /// Reads what a client sent before it [hung up](Self::has_hung_up), so that its last acknowledgements can be found.
    /// Returns whether the input now holds all of it.
    pub fn read_rest(&mut self) -> bool {
        while self.input.len() < MAX_REST {
            match self.try_read() {
                Ok(true) => {}
                Ok(false) => return false,
                Err(_) => return true,
            }
        }
        false
    }

    /// Waits until a write may make progress. Cancel safe.
    pub fn writable(&self) -> impl Future<Output = io::Result<()>> {
        self.carrier.writable()
    }

    /// To be called before each frame is handled, so that the time which frames take is measured.
    #[inline]
    pub fn count_frame(&mut self) {
        self.slice.count_frame();
    }

    /// Whether the frames since the last [`cooperate`](Self::cooperate) took so long that the next must wait for another.
    #[inline]
    pub fn must_yield(&self) -> bool {
        self.slice.is_overrun()
    }

    /// Lets the thread's other tasks run: now and then, after much input or work, and after each step of a large
    /// compressed message. Readiness does not yield by itself.
    pub async fn cooperate(&mut self) {
        if self.slice.end_batch() || self.has_backlog() || self.is_between_fragments() {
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

    /// Reads once, and returns whether anything was there. The end of the stream is `UnexpectedEof`. A call that
    /// fails adds nothing to `input`.
    pub fn try_read(&mut self) -> io::Result<bool> {
        if let Some(websocket) = self.websocket.as_mut().filter(|websocket| websocket.has_backlog()) {
            self.last_read = Instant::now();
            return websocket.decode(&mut self.input).map(|()| true);
        }

        let max_read = if self.is_short_of_buffers() { SMALL_READ } else { self.options.max_read };
        self.read_size = self.read_size.min(max_read);
        let buffer = self.websocket.as_mut().map_or(&mut self.input, |websocket| &mut websocket.input);
        // Reserve more only when less than a quarter of the read size is free. A read into that much space is still
        // worth its system call, and not every read has to allocate.
        if buffer.capacity() - buffer.len() < self.read_size / 4 {
            buffer.reserve(self.read_size);
            self.reserved = self.read_size;
        }
        let room = (buffer.capacity() - buffer.len()).min(max_read);

        let len = match self.carrier.try_read_buf(&mut buffer.limit(room)) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            // An interrupted read leaves the socket ready, so the caller's next wait returns at once.
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return Ok(false),
            result => result?,
        };
        self.read_size = self.options.next_read_size(self.read_size, len, room);
        self.traffic.read(len);
        self.slice.count_bytes(len);
        self.last_read = Instant::now();
        self.has_had_grace = false;
        self.websocket.as_mut().map_or(Ok(()), |websocket| websocket.decode(&mut self.input)).map(|()| true)
    }

    /// Whether a client that must send something within `timeout` is lost.
    ///
    /// After a stall of this process, timers fire before the runtime has polled the sockets, and until then a read finds
    /// nothing. So the first call after the timeout only moves [`last_read`](Self::last_read) forward, which gives the
    /// client as much more time as the call was late, and at most another `timeout`.
    pub fn confirm_silence(&mut self, timeout: Duration) -> bool {
        let now = Instant::now();
        let Some(overdue) = now.checked_duration_since(self.last_read + timeout) else { return false };
        if std::mem::replace(&mut self.has_had_grace, true) {
            return true;
        }
        self.last_read += overdue + overdue.max(MIN_GRACE).min(timeout);
        false
    }

    /// To be called after `len` bytes were split off the input, so that a large frame's memory can go when the frame
    /// does.
    #[inline]
    pub fn took(&mut self, len: usize) {
        // Move the remaining input to a new buffer if small reads have grown the old one to the frame's size. Once the
        // frame is gone, no budget would account for that allocation.
        let has_outgrown_reads = len > SMALL_READ && self.input.len() <= SMALL_READ && self.is_short_of_buffers();
        if len > self.options.large_frame || has_outgrown_reads {
            self.input = self.input[..].into();
        }
    }

    /// Whether anything waits to be written.
    #[inline]
    pub fn has_output(&self) -> bool {
        !self.muted
            && (!self.output.is_empty() || self.websocket.as_ref().is_some_and(|websocket| websocket.has_output()))
    }

    /// Writes what the socket takes now, or one fragment of a compressed message, and returns the number of bytes. An
    /// error [mutes](Self::mute) the transport.
    pub fn try_write(&mut self) -> io::Result<usize> {
        self.drop_output_behind_seal();
        let mut total = 0;
        let mut blocked = false;
        let mut failure = None;
        while self.has_output() && !blocked {
            let written = match &mut self.websocket {
                Some(websocket) => websocket.write(&mut self.carrier, &mut self.output),
                None => self.carrier.try_write_buf(&mut self.output),
            };
            match written {
                Ok(len) => {
                    self.traffic.wrote(len);
                    total += len;
                    self.stalled_since = None;
                    if self.is_between_fragments() {
                        break;
                    }
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => blocked = true,
                Err(error) => (self.muted, self.stalled_since, failure) = (true, None, Some(error)),
            }
        }

        if total > 0 {
            self.last_write = Instant::now();
        }
        if blocked {
            self.stalled_since.get_or_insert_with(Instant::now);
        }
        if self.muted {
            self.output = Egress::new();
        }
        self.sealed_len = self.sealed_len.map(|_| self.output.len());
        self.traffic.pending.store(self.output.len() as u64, Relaxed);
        failure.map_or(Ok(total), Err)
    }

    /// Like [`try_write`](Self::try_write), but holds back the output that was added since the last write, and puts
    /// `urgent` ahead of it. Not for protocols that [mark their messages](Self::end_message).
    pub fn try_write_ahead(&mut self, urgent: &[u8]) -> io::Result<usize> {
        // What the last write left over may begin in the middle of a frame, so it goes first.
        let left_over = self.traffic.pending.load(Relaxed) as usize;
        let mut held = std::mem::replace(&mut self.output, Egress::new());
        self.output.buffer().put((&mut held).take(left_over));
        self.output.buffer().put_slice(urgent);

        let result = self.try_write();
        if self.output.is_empty() {
            self.output = held;
        } else {
            self.output.buffer().put(held);
        }
        result
    }

    /// Lets `edit` change a copy of the output that was added since the last write, which then replaces that output.
    pub fn edit_held_output<T>(&mut self, edit: impl FnOnce(&mut BytesMut) -> T) -> T {
        let mut left_over = BytesMut::new();
        left_over.put(std::mem::replace(&mut self.output, Egress::new()));
        let mut held = left_over.split_off(left_over.len().min(self.traffic.pending.load(Relaxed) as usize));

        let result = edit(&mut held);
        self.output.buffer().put(left_over.chain(held));
        result
    }

    /// When the socket last took bytes.
    pub fn last_write(&self) -> Instant {
        self.last_write
    }

    /// Since when the socket has taken nothing of the pending output.
    pub fn stalled_since(&self) -> Option<Instant> {
        self.stalled_since
    }

    /// Writes all output, waiting for the client to take it.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.try_write()?;
        while self.has_output() {
            self.cooperate().await;
            self.writable().await?;
            self.try_write()?;
        }
        Ok(())
    }

    /// Waits until the socket is ready, then writes and, if `reading`, reads once. Also returns at
    /// [`intake_retry`](Self::intake_retry). Cancel safe.
    pub async fn exchange(&mut self, reading: bool) -> io::Result<()> {
        tokio::select! {
            biased;
            ready = self.readable(true), if reading => ready?,
            ready = self.writable(), if self.has_output() => ready?,
            () = self.intake_retry() => return Ok(()),
        }
        self.try_write()?;
        if reading {
            self.try_read()?;
        }
        Ok(())
    }

    /// Discards all pending and future output.
    pub fn mute(&mut self) {
        self.muted = true;
    }

    /// Whether output is discarded.
    pub fn is_muted(&self) -> bool {
        self.muted
    }

    /// Makes one WebSocket message of the output since the last call. A protocol marks either all of its output, before
    /// the next write, or none. Does nothing on a plain stream.
    #[inline]
    pub fn end_message(&mut self, kind: MessageKind) {
        if let Some(websocket) = self.websocket.as_mut().filter(|_| !self.muted) {
            websocket.end_message(&self.output, kind);
        }
    }

    /// The `Authorization` header of a WebSocket's upgrade request.
    pub fn take_authorization(&mut self) -> Option<Box<str>> {
        self.websocket.as_mut()?.authorization.take()
    }

    /// Sends a WebSocket ping. Does nothing on a plain stream.
    pub fn ping(&mut self) {
        if let Some(websocket) = &mut self.websocket {
            websocket.ping();
        }
    }

    /// Frees the empty buffers of a connection that has been quiet.
    pub fn shrink(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
            self.reserved = 0;
            // Reset the read size only after a pause in the input. A busy connection whose buffer happens to be empty
            // would need several reads to grow the size again.
            if self.last_read.elapsed() >= READ_SIZE_TIMEOUT {
                self.read_size = self.options.min_read;
            }
        }
        if let Some(websocket) = &mut self.websocket {
            websocket.shrink();
        }
        if self.output.is_empty() {
            self.output = Egress::new();
        }
    }

    /// Drops input until the client closes its end or the socket fails. The caller bounds the time.
    pub async fn discard_input(&mut self) {
        self.input = BytesMut::new();
        while self.read().await.is_ok() {
            self.input.clear();
        }
    }

    /// Sends the remaining output, ends the stream, and waits for the client to end its own, all within the close
    /// timeout. A client that has not taken the output by then is [aborted](Self::abort). A WebSocket's close frame has
    /// `status`.
    pub async fn close(&mut self, status: CloseStatus) -> Linger {
        // Release the input and its intake budget first. Nothing more is parsed, and a client that closes slowly must
        // not keep other connections waiting for that budget.
        self.input = BytesMut::new();
        self.release_intake();
        let close_timeout = self.options.close_timeout;
        let closing = async {
            self.flush().await?;
            if let Some(websocket) = &mut self.websocket {
                websocket.close(status);
            }
            self.flush().await?;
            self.carrier.shutdown().await
        };
        if timeout(close_timeout, closing).await.is_ok() {
            return Linger::Ended;
        }
        if self.has_output() {
            self.abort();
        }
        Linger::TimedOut
    }

    /// Closes the socket of a client that has left. The input stays, and further reads find the end of the stream.
    pub fn release_socket(&mut self) {
        if self.has_output() {
            self.abort();
        }
        self.carrier = Carrier::Released(Box::new(self.carrier.peer()));
        self.stalled_since = None;
        self.mute();
    }

    /// Awaits the `cleanup` after a lost client, and closes the socket if that lasts. A crowd that reconnects needs the
    /// descriptors while its old connections wait for the metadata.
    pub async fn release_socket_during(&mut self, cleanup: impl Future) {
        let mut cleanup = std::pin::pin!(cleanup);
        if timeout(RELEASE_AFTER, &mut cleanup).await.is_err() {
            self.release_socket();
            cleanup.await;
        }
    }

    /// Makes dropping the transport reset the connection and discard what the kernel has not sent.
    pub fn abort(&mut self) {
        self.carrier.abort();
    }
}
