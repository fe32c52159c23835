//! STOMP on the shared transport: frames, heartbeats and timeouts.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use tokio::sync::watch;
use tokio::time::Sleep;
use warren_broker::CloseReason;
use warren_broker::intake::{Held, LARGE};
use warren_connection::websocket::{CloseStatus, MessageKind};
use warren_connection::{Framing, Transport, TransportOptions};
use warren_env::time::Instant;
use warren_proto::egress::FrameSink;
use warren_proto::stomp::{Decoder, Frame, FrameError, FrameWriter, Version};

use crate::connection::GRACE;
use crate::fault::{End, Fault};
use crate::service::Stomp;

pub const OPTIONS: TransportOptions = TransportOptions {
    min_read: 1 << 10,
    max_read: 128 << 10,
    read_headroom: 2,
    large_frame: LARGE,
    close_timeout: Duration::from_secs(3),
};
/// Input that is still read while a frame waits, so that a client that leaves or falls silent is noticed.
const READ_AHEAD: usize = 64 << 10;
/// Unsent receipts and errors at which input pauses. Messages do not count: a client may finish a blocking write before
/// it reads them.
const MAX_UNSENT_REPLIES: usize = 4 << 20;
/// Intervals of silence after which a client is lost. RabbitMQ waits for two to three.
const MISSED_HEARTBEATS: u32 = 3;
/// The longest that the timer is set for.
pub const IDLE: Duration = Duration::from_secs(3600);

/// The negotiated intervals, in ms; 0 is none.
#[derive(Debug, Clone, Copy, Default)]
pub struct Heartbeats {
    pub send: u32,
    pub receive: u32,
}

fn interval(ms: u32) -> Option<Duration> {
    (ms > 0).then(|| Duration::from_millis(ms.into()))
}

/// Why input is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reading {
    /// The next frame is incomplete.
    Frames,
    /// A frame waits, and those behind it are only buffered.
    Ahead,
}

pub struct FramedSocket {
    pub transport: Transport,
    pub heartbeats: Heartbeats,
    /// The size of a frame that has left the input, and waits to be admitted.
    pub held_bytes: usize,
    stomp: Arc<Stomp>,
    decoder: Decoder,
    timer: Pin<Box<Sleep>>,
    /// An upper bound on the bytes of receipts and errors in the output.
    unsent_replies: usize,
    /// The last wait did not read.
    paused: bool,
    last_ping: Instant,
    /// When the client hung up. What it sent before may still be in the socket, and counts.
    left_at: Option<Instant>,
    /// Why there will be no more input.
    ended: Option<io::Error>,
    /// Whether the input has ended without a further frame that publishes or settles.
    is_abandoned: watch::Sender<bool>,
}

impl FramedSocket {
    pub fn new(stomp: Arc<Stomp>, transport: Transport) -> Self {
        FramedSocket {
            last_ping: transport.last_read,
            transport,
            heartbeats: Heartbeats::default(),
            held_bytes: 0,
            stomp,
            decoder: Decoder::default(),
            timer: Box::pin(tokio::time::sleep(IDLE)),
            unsent_replies: 0,
            paused: true,
            left_at: None,
            ended: None,
            is_abandoned: watch::Sender::new(false),
        }
    }

    /// Whether the next frame, which may be incomplete, is a SEND.
    pub fn is_at_send(&mut self) -> bool {
        Decoder::skip_padding(&mut self.transport.input);
        self.transport.input.starts_with(b"SEND")
    }

    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        let frame = self.decoder.decode(&mut self.transport.input, self.stomp.settings.max_frame_size)?;
        Ok(frame.inspect(|frame| self.transport.took(frame.size())))
    }

    /// Fails once all input has been read.
    pub fn check_open(&self) -> Result<(), End> {
        self.ended.as_ref().map_or(Ok(()), |error| Err(End::Lost(io::Error::new(error.kind(), error.to_string()))))
    }

    pub fn left_at(&self) -> Option<Instant> {
        self.left_at
    }

    /// Completes a moment after the client has left, unless it has sent frames that must still take effect.
    pub fn abandoned(&self) -> impl Future<Output = ()> + use<> {
        let mut is_abandoned = self.is_abandoned.subscribe();
        async move {
            let _ = is_abandoned.wait_for(|is_abandoned| *is_abandoned).await;
            tokio::time::sleep(GRACE).await;
        }
    }

    /// Whether the client left at least this long ago.
    pub fn has_been_gone(&self, time: Duration) -> bool {
        self.left_at.is_some_and(|at| at.elapsed() >= time)
    }

    /// Whether the rest of the input is at most a socket's buffer. That of a WebSocket may inflate a thousandfold.
    pub fn has_bounded_rest(&self) -> bool {
        self.ended.is_some() || (self.left_at.is_some() && self.transport.framing() == Framing::Stream)
    }

    /// Whether the client has left so many replies unread that its frames should wait.
    pub fn is_full(&self) -> bool {
        self.unsent_replies >= MAX_UNSENT_REPLIES
    }

    /// Appends a frame. Over WebSocket each is a message of its own, which many clients rely on.
    pub fn send(&mut self, command: &str, body: &Bytes, headers: impl FnOnce(&mut FrameWriter<'_>)) {
        let settings = &self.stomp.settings;
        let is_web = self.transport.framing() == Framing::WebSocket;
        let out = &mut self.transport.output;
        let start = out.buffer().len();
        let mut frame = FrameWriter::new(out.buffer(), command);
        headers(&mut frame);
        frame.end_head(body.len());
        // A browser drops the connection at a text message that is not UTF-8.
        let is_text = is_web && str::from_utf8(&out.buffer()[start..]).and(str::from_utf8(body)).is_ok();
        out.put_body(body);
        out.buffer().put_slice(if settings.trailing_lf { b"\0\n" } else { b"\0" });
        self.transport.end_message(if is_text { settings.websocket_messages } else { MessageKind::Binary });
    }

    fn reply(&mut self, command: &str, body: &Bytes, headers: impl FnOnce(&mut FrameWriter<'_>)) {
        let before = self.transport.output.len();
        self.send(command, body, headers);
        self.unsent_replies += self.transport.output.len() - before;
    }

    pub fn send_receipt(&mut self, id: &[u8]) {
        self.reply("RECEIPT", &Bytes::new(), |frame| _ = frame.header("receipt-id", id));
    }

    /// `receipt` is the one that the frame at fault asked for.
    pub fn send_error(&mut self, fault: &Fault, receipt: Option<&[u8]>) {
        self.reply("ERROR", &fault.to_string().into(), |frame| {
            frame.header("message", fault.message());
            frame.header("content-type", "text/plain").header("version", Version::SUPPORTED);
            match (fault, receipt) {
                (Fault::Cancelled { subscription: Some(id), .. }, _) => _ = frame.header("subscription", &**id),
                (Fault::Rejected { receipt: Some(id) }, _) => _ = frame.header("receipt-id", id),
                (_, Some(id)) => _ = frame.header("receipt-id", id),
                (_, None) => {}
            }
        });
    }

    /// Writes what the socket takes. A failure does not end the input: a client may send and leave without reading.
    pub fn write(&mut self) {
        if self.transport.try_write().is_err() {
            self.note_departure();
        }
        self.unsent_replies = self.unsent_replies.min(self.transport.output.len());
    }

    fn read(&mut self) {
        if let Err(error) = self.transport.try_read() {
            self.end_input(error);
        }
    }

    fn note_departure(&mut self) {
        self.left_at.get_or_insert_with(Instant::now);
    }

    fn end_input(&mut self, error: io::Error) {
        self.note_departure();
        self.ended.get_or_insert(error);
        let has = |command: &str| self.transport.input.windows(command.len()).any(|word| word == command.as_bytes());
        self.is_abandoned.send_replace(!["SEND", "ACK", "COMMIT"].into_iter().any(has));
    }

    fn give_up(&mut self, error: io::Error) {
        self.end_input(error);
        // Abort the connection if output is left, or the kernel would keep trying to send it to a client that does not
        // read.
        if self.transport.has_output() {
            self.transport.abort();
        }
        self.transport.mute();
        self.write();
    }

    /// Charges the input to the node's intake. To be called before each [`wait`](Self::wait) for frames.
    pub fn admit_input(&mut self, reading: Reading) -> Result<(), Fault> {
        // Count a large input as an incomplete frame even while frames are held. It must be a SEND that was held before
        // it was complete, since read-ahead is never that large.
        let parsing = reading == Reading::Frames || self.transport.input.len() > LARGE;
        let admitted = self.transport.admit_input(Held { buffers: self.held_bytes, incomplete: 0 }, parsing);
        Ok(self.transport.check_progress(admitted && reading == Reading::Frames)?)
    }

    /// Reads, writes or keeps the connection alive once, and returns at `latest` otherwise. Cancel safe.
    pub async fn wait(&mut self, reading: Reading, latest: Instant) {
        if self.paused {
            // Restart the heartbeat timeout after a pause in reading, during which the client's heartbeats could not be
            // seen.
            self.transport.last_read = Instant::now();
        }
        let has_room = reading == Reading::Frames || self.transport.may_read_ahead(READ_AHEAD);
        self.paused = !has_room || self.ended.is_some() || self.transport.is_throttled();
        let deadlines = [self.read_deadline(), self.write_deadline(), self.heartbeat_time(), self.ping_time()];
        let due = deadlines.into_iter().flatten().fold(latest, Instant::min);
        if due < self.timer.deadline() {
            self.timer.as_mut().reset(due);
        }
        tokio::select! {
            ready = self.transport.readable(!self.paused), if !self.paused || self.left_at.is_none() => match ready {
                Ok(()) if self.paused => self.note_departure(),
                Ok(()) => self.read(),
                Err(error) => self.end_input(error),
            },
            ready = self.transport.writable(), if self.transport.has_output() => match ready {
                Ok(()) => self.write(),
                Err(error) => self.give_up(error),
            },
            () = self.transport.intake_retry() => {}
            () = self.timer.as_mut() => self.keep_alive(),
        }
    }

    /// Runs `work` to its end, whatever the client does, and meanwhile writes output and heartbeats.
    pub async fn while_waiting<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            self.transport.cooperate().await;
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = self.wait(Reading::Ahead, Instant::now() + IDLE) => {}
            }
        }
    }

    fn websocket_timeout(&self) -> Option<Duration> {
        (self.transport.framing() == Framing::WebSocket).then_some(self.stomp.settings.websocket.idle_timeout)
    }

    /// How long the client may send nothing.
    fn read_timeout(&self) -> Option<Duration> {
        let missed = interval(self.heartbeats.receive).map(|interval| interval * MISSED_HEARTBEATS);
        missed.into_iter().chain(self.websocket_timeout()).min().filter(|_| !self.paused)
    }

    fn read_deadline(&self) -> Option<Instant> {
        self.read_timeout().map(|timeout| self.transport.last_read + timeout)
    }

    fn write_deadline(&self) -> Option<Instant> {
        Some(
            self.transport.stalled_since().filter(|_| self.transport.has_output())?
                + self.stomp.settings.send_timeout?,
        )
    }

    /// At half the interval, because some clients allow no delay at all.
    fn heartbeat_time(&self) -> Option<Instant> {
        let is_idle = self.left_at.is_none() && !self.transport.has_output();
        interval(self.heartbeats.send).filter(|_| is_idle).map(|interval| self.transport.last_write() + interval / 2)
    }

    fn ping_time(&self) -> Option<Instant> {
        self.websocket_timeout().map(|timeout| self.transport.last_read.max(self.last_ping) + timeout / 2)
    }

    fn keep_alive(&mut self) {
        let now = Instant::now();
        let has_passed = |deadline: Option<Instant>| deadline.is_some_and(|at| at <= now);
        self.timer.as_mut().reset(now + IDLE);
        if has_passed(self.read_deadline()) {
            // Read before giving up. After a stall of this process, the timer can fire although input is waiting in the
            // socket.
            self.read();
            if self.read_timeout().is_some_and(|timeout| self.transport.confirm_silence(timeout)) {
                return self.give_up(io::Error::other("missed heartbeats from the client"));
            }
        }
        if has_passed(self.heartbeat_time()) {
            self.transport.output.buffer().put_u8(b'\n');
            self.transport.end_message(self.stomp.settings.websocket_messages);
        }
        if has_passed(self.ping_time()) {
            self.last_ping = now;
            self.transport.ping();
        }
        self.write();
        if has_passed(self.write_deadline()) {
            self.give_up(io::Error::other("send timeout: the client does not read"));
        }
    }

    /// Discards the remaining input, and returns the number of SENDs whose client would not notice that.
    pub fn count_unread_sends(&mut self, version: Version) -> u64 {
        let max_size = self.stomp.settings.max_frame_size;
        self.transport.count_unread(|input| {
            let frame = self.decoder.decode(input, max_size).ok()??;
            let headers = frame.headers_in(version);
            Some(frame.command() == b"SEND" && headers.get("receipt").or(headers.get("transaction")).is_none())
        })
    }

    /// Tells the client why the connection ends. `receipt` is the one that the client's last frame asked for.
    pub fn send_last_frame(&mut self, end: &End, receipt: Option<&[u8]>) {
        match (end, receipt) {
            (End::Fault(fault), _) => self.send_error(fault, receipt),
            (End::Disconnected, Some(id)) => self.send_receipt(id),
            (End::Disconnected, None) | (End::Lost(_), _) => {}
        }
    }

    /// Writes the remaining output, and closes the socket.
    pub async fn close(mut self, end: &End) {
        let status = match end {
            End::Fault(Fault::Forced(CloseReason::Shutdown)) => CloseStatus::GoingAway,
            End::Fault(Fault::Frame(_)) => CloseStatus::ProtocolError,
            End::Fault(_) | End::Disconnected | End::Lost(_) => CloseStatus::Normal,
        };
        if !self.transport.is_muted() {
            self.transport.close(status).await;
        }
    }
}
