//! A lane to one peer: a bounded queue of frames that wait to be sent on one gRPC stream.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::Stream;
use parking_lot::Mutex;
use prost::Message;
use warren_env::time::Instant;
use warren_proto::batch::{BodyKey, MIN_SHARED_BYTES};
use warren_proto::peer::{Frame, LaneOpen, frame};

use super::bodies::BodySender;
use super::fragment;
use super::marks::Marker;
use super::receipt::Position;

/// What travels together to a peer. Small things never wait behind big ones: each lane has its own connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Heartbeats, votes, read index requests and responses to appends.
    Control,
    /// Raft appends, and the requests to hibernate that must not overtake them.
    Append,
    /// Requests and events between sessions and queue leaders.
    Queue,
    /// Snapshots.
    Bulk,
    /// The metadata's appends and snapshots. Publishes wait for them, so they must not queue behind messages. This lane
    /// has to be [enabled](super::Transport::enable_metadata_lane).
    Metadata,
}

impl Lane {
    /// The number of lanes.
    pub const COUNT: usize = 5;
    /// All lanes, in the order of their numbers on the wire.
    pub const ALL: [Lane; Lane::COUNT] = [Lane::Control, Lane::Append, Lane::Queue, Lane::Bulk, Lane::Metadata];

    pub(crate) fn number(self) -> usize {
        match self {
            Lane::Control => 0,
            Lane::Append => 1,
            Lane::Queue => 2,
            Lane::Bulk => 3,
            Lane::Metadata => 4,
        }
    }

    pub(crate) fn from_number(n: u32) -> Option<Lane> {
        Lane::ALL.get(n as usize).copied()
    }

    /// Whether clients' messages travel on it, so that it needs [marks](super::marks).
    pub(crate) fn carries_messages(self) -> bool {
        matches!(self, Lane::Append | Lane::Queue | Lane::Bulk)
    }

    fn bounds(self) -> Bounds {
        match self {
            Lane::Control => Bounds { frames: 16 << 10, bytes: 16 << 20 },
            Lane::Append | Lane::Metadata => Bounds { frames: 64 << 10, bytes: 64 << 20 },
            Lane::Queue => Bounds { frames: 64 << 10, bytes: 64 << 20 },
            Lane::Bulk => Bounds { frames: 1 << 10, bytes: 32 << 20 },
        }
    }
}

#[derive(Clone, Copy)]
struct Bounds {
    frames: usize,
    bytes: usize,
}

/// How long a lane without a stream still accepts frames. It is long enough for a redial, and short enough that a dead
/// peer does not hold on to memory.
pub(crate) const REDIAL_HOLD_TIMEOUT: Duration = Duration::from_secs(2);

/// What may wait in a lane although the node's limit is reached: a snapshot must not shut out appends.
const GUARANTEED_BYTES: usize = 4 << 20;
/// Frames up to this size, such as acknowledgements, are subject only to the lane's own bounds.
const SMALL_FRAME: usize = 256;

/// What becomes of a frame when its connection breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnBreak {
    Drop,
    Resend,
}

#[derive(Clone)]
struct Queued {
    frame: Frame,
    /// What it counts for in the lane's bound.
    len: usize,
    on_break: OnBreak,
    /// Where it was last sent, if it is retained.
    position: Option<Position>,
}

impl Queued {
    fn is_covered_by(&self, delivered: Position) -> bool {
        self.position.is_some_and(|position| position <= delivered)
    }

    fn retained_len(&self) -> usize {
        if self.on_break == OnBreak::Resend { self.len } else { 0 }
    }
}

/// Frames on their way into one lane of one peer.
pub(crate) struct Outbox {
    lane: Lane,
    state: Mutex<State>,
    frames: AtomicUsize,
    bytes: AtomicUsize,
    /// Bytes of the frames that streams have sent, without the bodies that they left out.
    sent: AtomicU64,
}

struct State {
    waiting: VecDeque<Queued>,
    /// Retained frames that the open stream has taken. HTTP/2's window bounds those that have left it.
    in_flight: VecDeque<Queued>,
    /// Whether that stream's listener sends receipts. Without them a resend could repeat a frame, so there is none.
    receipts: bool,
    phase: LaneState,
    /// Identifies the stream that may take frames; see [`next_attempt`].
    attempt: u64,
    waker: Option<Waker>,
    /// Whether that stream's listener takes fragments.
    fragments: bool,
    /// Set if that stream's listener takes abridged frames, until the open stream takes it.
    body_sender: Option<BodySender>,
    /// The bodies that were lent to that stream since it last looked.
    borrowed: Vec<BodyKey>,
    /// Bytes of the retained frames in `waiting` and `in_flight`.
    retained_bytes: usize,
}

enum LaneState {
    Open,
    DownSince(Instant),
    Closed,
}

/// Numbers attempts in one sequence for the whole process: the listener takes no stream that is older than the one it
/// has, and a peer whose address changed has new lanes.
fn next_attempt() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    // Count per simulated host. The number goes on the wire, so it must not depend on earlier simulations in this
    // process.
    #[cfg(feature = "simulation")]
    if let Some(host) = warren_env::simulation::Host::current() {
        #[derive(Default)]
        struct Last(AtomicU64);
        return host.device::<Last>().0.fetch_add(1, Ordering::Relaxed) + 1;
    }
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

impl Outbox {
    pub(crate) fn new(lane: Lane) -> Self {
        Outbox {
            lane,
            state: Mutex::new(State {
                waiting: VecDeque::new(),
                in_flight: VecDeque::new(),
                retained_bytes: 0,
                receipts: false,
                phase: LaneState::DownSince(Instant::now()),
                attempt: next_attempt(),
                waker: None,
                fragments: false,
                body_sender: None,
                borrowed: Vec::new(),
            }),
            frames: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            sent: AtomicU64::new(0),
        }
    }

    /// Whether the frame needs room within the limit that all lanes share.
    pub(crate) fn needs_shared_room(&self, frame: &Frame) -> bool {
        self.waiting_bytes() >= GUARANTEED_BYTES && frame.encoded_len() > SMALL_FRAME
    }

    /// Takes a frame, or gives it back: the lane is full, or has had no stream for [`REDIAL_HOLD_TIMEOUT`] and
    /// the frame is not to be retained.
    #[allow(clippy::result_large_err, reason = "giving the frame back is the point")]
    pub(crate) fn push(&self, frame: Frame, on_break: OnBreak) -> Result<(), Frame> {
        let bounds = self.lane.bounds();
        // Count a huge frame as at most three quarters of the lane's bound, so that it fits and leaves room for later
        // frames.
        let len = frame.encoded_len().min(bounds.bytes / 4 * 3);

        let mut state = self.state.lock();
        match state.phase {
            LaneState::Open => {}
            LaneState::DownSince(at) if on_break == OnBreak::Resend || at.elapsed() < REDIAL_HOLD_TIMEOUT => {}
            LaneState::DownSince(_) | LaneState::Closed => return Err(frame),
        }
        let frames = self.frames.load(Ordering::Relaxed);
        let bytes = self.bytes.load(Ordering::Relaxed);
        if frames >= bounds.frames || bytes + len > bounds.bytes {
            return Err(frame);
        }

        self.frames.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(len, Ordering::Relaxed);
        let queued = Queued { frame, len, on_break, position: None };
        state.retained_bytes += queued.retained_len();
        state.waiting.push_back(queued);

        // Release the lock before waking the stream, which needs the lock next.
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// A stream of the frames, for one attempt at the lane; earlier attempts' streams end.
    pub(crate) fn attach(self: &Arc<Self>, marker: Option<Marker>) -> LaneStream {
        let mut state = self.state.lock();
        state.attempt = next_attempt();
        state.borrowed = Vec::new();
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        LaneStream {
            outbox: self.clone(),
            attempt: state.attempt,
            opened: false,
            taken: VecDeque::new(),
            count: 0,
            fragments: false,
            bodies: None,
            parts: VecDeque::new(),
            marker,
        }
    }

    /// Bytes of the frames that wait.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Bytes of the retained frames that wait for a stream or a receipt.
    pub(crate) fn retained_bytes(&self) -> usize {
        self.state.lock().retained_bytes
    }

    pub(crate) fn sent_bytes(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Number of frames that wait for a stream or a receipt.
    #[cfg(all(test, feature = "simulation"))]
    pub(crate) fn waiting(&self) -> usize {
        self.frames.load(Ordering::Relaxed) + self.state.lock().in_flight.len()
    }

    /// Whether a stream takes frames.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self.state.lock().phase, LaneState::Open)
    }

    /// Says whether the listener takes fragments, before the stream is [opened](Self::opened).
    pub(crate) fn set_fragments(&self, fragments: bool) {
        self.state.lock().fragments = fragments;
    }

    /// Says whether the listener takes abridged frames, before the stream is [opened](Self::opened).
    pub(super) fn set_body_sender(&self, sender: Option<BodySender>) {
        self.state.lock().body_sender = sender;
    }

    /// Tells a stream of the bodies that its listener has [lent](super::loans) to it, unless that stream has ended.
    pub(super) fn borrow_bodies(&self, stream: u64, keys: Vec<BodyKey>) {
        let mut state = self.state.lock();
        if state.attempt != stream {
            return;
        }
        state.borrowed.extend(keys);

        // The stream has to return the bodies even if it gets no frame to send.
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Says how far earlier streams got, if the listener sends receipts, before the stream is [opened](Self::opened).
    pub(crate) fn resume(&self, delivered: Option<Position>) {
        let mut state = self.state.lock();
        state.receipts = delivered.is_some();
        self.remove(&mut state, |queued| {
            delivered.map_or(queued.position.is_some(), |last| queued.is_covered_by(last))
        });
    }

    /// Drops the frames that the listener has delivered: all up to number `frames` of the open stream.
    pub(crate) fn acknowledge(&self, frames: u64) {
        let mut state = self.state.lock();
        let delivered = Position { stream: state.attempt, frame: frames };
        let count = state.in_flight.partition_point(|queued| queued.is_covered_by(delivered));
        state.retained_bytes -= state.in_flight.drain(..count).map(|queued| queued.len).sum::<usize>();
    }

    /// Gives up the retained frames that have no receipt.
    pub(crate) fn take_retained(&self) -> Vec<Frame> {
        let mut state = self.state.lock();
        self.requeue(&mut state);
        let removed = self.remove(&mut state, |queued| queued.on_break == OnBreak::Resend);
        removed.into_iter().map(|queued| queued.frame).collect()
    }

    /// Drops the waiting frames that are not retained.
    pub(crate) fn drop_unretained(&self) {
        self.remove(&mut self.state.lock(), |queued| queued.on_break == OnBreak::Drop);
    }

    /// The listener accepted the stream.
    pub(crate) fn opened(&self) {
        let mut state = self.state.lock();
        if !matches!(state.phase, LaneState::Closed) {
            state.phase = LaneState::Open;
        }
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Ends an attempt, and returns whether the lane had been open.
    ///
    /// If so, its waiting frames are dropped, so that none arrives after a gap of which the sender was not told.
    /// Otherwise they wait for the next attempt, for up to [`REDIAL_HOLD_TIMEOUT`]. Retained frames always stay.
    pub(crate) fn detach(&self) -> bool {
        let mut state = self.state.lock();
        state.attempt = next_attempt();
        match state.phase {
            LaneState::Open => {
                state.phase = LaneState::DownSince(Instant::now());
                self.requeue(&mut state);
                self.remove(&mut state, |queued| queued.on_break == OnBreak::Drop);
                true
            }
            LaneState::DownSince(at) => {
                if at.elapsed() >= REDIAL_HOLD_TIMEOUT {
                    self.remove(&mut state, |queued| queued.on_break == OnBreak::Drop);
                }
                false
            }
            LaneState::Closed => false,
        }
    }

    /// The peer is forgotten: nothing is taken any more and the stream ends.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.phase = LaneState::Closed;
        state.attempt = next_attempt();
        self.requeue(&mut state);
        self.remove(&mut state, |_| true);
        debug_assert_eq!(state.retained_bytes, 0);
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Puts the frames without a receipt back in front of those that wait.
    fn requeue(&self, state: &mut State) {
        while let Some(queued) = state.in_flight.pop_back() {
            self.frames.fetch_add(1, Ordering::Relaxed);
            self.bytes.fetch_add(queued.len, Ordering::Relaxed);
            state.waiting.push_front(queued);
        }
    }

    fn remove(&self, state: &mut State, unwanted: impl Fn(&Queued) -> bool) -> VecDeque<Queued> {
        let (removed, kept): (VecDeque<_>, _) = std::mem::take(&mut state.waiting).into_iter().partition(unwanted);
        state.waiting = kept;
        state.retained_bytes -= removed.iter().map(Queued::retained_len).sum::<usize>();
        self.frames.fetch_sub(removed.len(), Ordering::Relaxed);
        self.bytes.fetch_sub(removed.iter().map(|queued| queued.len).sum(), Ordering::Relaxed);
        removed
    }
}

/// The frames of one lane as a gRPC request stream: `open` first, then everything pushed.
pub(crate) struct LaneStream {
    outbox: Arc<Outbox>,
    attempt: u64,
    opened: bool,
    /// Taken from the outbox in one go, so that its lock is held once for many frames.
    taken: VecDeque<Queued>,
    /// Frames taken so far.
    count: u64,
    fragments: bool,
    bodies: Option<BodySender>,
    /// What is left of a fragmented frame.
    parts: VecDeque<Frame>,
    marker: Option<Marker>,
}

impl Stream for LaneStream {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        let this = &mut *self;
        if !this.opened {
            this.opened = true;
            let open = LaneOpen { lane: this.outbox.lane.number() as u32, sequence: this.attempt };
            return Poll::Ready(Some(Frame { kind: Some(frame::Kind::Open(open)) }));
        }
        if let Some(part) = this.parts.pop_front() {
            return Poll::Ready(Some(part));
        }

        if this.taken.is_empty() {
            let mut state = this.outbox.state.lock();
            if state.attempt != this.attempt {
                return Poll::Ready(None);
            }
            let is_open = matches!(state.phase, LaneState::Open);
            if is_open {
                this.bodies = this.bodies.take().or_else(|| state.body_sender.take());
                let lent = std::mem::take(&mut state.borrowed);
                if let Some(bodies) = &mut this.bodies {
                    bodies.borrowed.extend(lent);
                }
            }

            // Send nothing until the listener has accepted the stream. An earlier frame could be lost without a gap
            // being reported.
            if !is_open || state.waiting.is_empty() {
                state.waker = Some(cx.waker().clone());
                drop(state);
                return this.bodies.as_mut().map_or(Poll::Pending, |bodies| bodies.poll_aging(cx).map(Some));
            }

            this.fragments = state.fragments;
            std::mem::swap(&mut state.waiting, &mut this.taken);
            for queued in &this.taken {
                this.count += 1;
                if queued.on_break == OnBreak::Resend && state.receipts {
                    let position = Some(Position { stream: this.attempt, frame: this.count });
                    state.in_flight.push_back(Queued { position, ..queued.clone() });
                } else {
                    state.retained_bytes -= queued.retained_len();
                }
            }
            drop(state);

            // The mark is made after the frames were taken, so it covers all that this node knew when it queued them.
            // Neither end counts it for receipts.
            if let Some(mark) = this.marker.as_mut().and_then(Marker::next_frame) {
                return Poll::Ready(Some(mark));
            }
        }

        let Some(Queued { mut frame, len, .. }) = this.taken.pop_front() else {
            return Poll::Pending;
        };
        this.outbox.frames.fetch_sub(1, Ordering::Relaxed);
        this.outbox.bytes.fetch_sub(len, Ordering::Relaxed);
        if let Some(bodies) = this.bodies.as_mut().filter(|_| len > MIN_SHARED_BYTES) {
            frame = bodies.abridge(frame);
        }

        // Measure the frame again if it has shrunk, or if `push` may have capped its recorded length.
        let is_abridged = matches!(frame.kind, Some(frame::Kind::Abridged(_)));
        let size = if is_abridged || len > fragment::LARGE { frame.encoded_len() } else { len };
        this.outbox.sent.fetch_add(size as u64, Ordering::Relaxed);
        if this.fragments && size > fragment::LARGE {
            this.parts = fragment::split(frame);
            return Poll::Ready(this.parts.pop_front());
        }
        Poll::Ready(Some(frame))
    }
}

impl Drop for LaneStream {
    fn drop(&mut self) {
        for Queued { len, .. } in std::mem::take(&mut self.taken) {
            self.outbox.frames.fetch_sub(1, Ordering::Relaxed);
            self.outbox.bytes.fetch_sub(len, Ordering::Relaxed);
        }
    }
}
