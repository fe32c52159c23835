//! A connection after its handshake: its state and its event loop.

mod access;
mod busy;
mod close;
mod events;
mod hangup;
mod input;
mod intake;
mod parked;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::time::Sleep;
use warren_broker::quota::Blockers;
use warren_broker::{Broker, ConnectionInfo, EventReceiver, EventSender, Output, operations};
use warren_connection::{DeferredClose, Gate, OpenConnection, Registration};
use warren_env::time::Instant;
use warren_proto::amqp091::{
    BasicPublish, ChannelClose, ChannelCloseOk, ChannelOpen, ChannelOpenOk, Frame, FrameKind, FrameSink, Frames,
    Method, ProtocolError, ReplyCode, Scope, method_ids,
};
use warren_proto::ids::SessionRef;

use super::framed_socket::{FLUSH_AT, FramedError, FramedSocket, HIGH_WATER, Wake};
use super::handshake::Opened;
use crate::channel::{Channel, Context, Step};
use crate::settings::Settings;
use busy::{Busy, Late, Operation};

/// Interval of the timer while a channel waits for a reply.
const TICK: Duration = Duration::from_millis(100);
/// The interval doubles up to this while nothing happens.
const LONGEST_TICK: Duration = Duration::from_millis(3200);
/// The longest that the timer is set for.
const IDLE: Duration = Duration::from_secs(3600);
/// Size of the buffers in which the heads of published messages are built, so that many share one allocation.
const ARENA: usize = 16 << 10;

/// A channel number in use.
enum Slot {
    Open(Box<Channel>),
    /// The channel runs a slow method or is closing, and its frames and events wait here.
    Busy(Box<Busy>),
    /// `channel.close` was sent: everything is ignored until the client has replied.
    Closing,
}

/// How the connection is to end.
pub enum End {
    /// The client sent `connection.close`.
    ClosedByClient,
    /// The server closes it with this error.
    Error(ProtocolError),
    /// The socket is gone.
    Lost(FramedError),
}

impl From<FramedError> for End {
    fn from(error: FramedError) -> Self {
        End::Lost(error)
    }
}

impl From<ProtocolError> for End {
    fn from(error: ProtocolError) -> Self {
        End::Error(error)
    }
}

/// An open connection with its channels.
pub struct Running {
    framed: FramedSocket,
    context: Arc<Context>,
    registration: Registration,
    events: EventReceiver,
    sender: EventSender,
    channels: FxHashMap<u16, Slot>,
    /// The slow methods and closes of the busy channels.
    operations: FuturesUnordered<Operation>,
    /// Parked channels, with the frames that wait for them.
    parked: FxHashMap<u16, VecDeque<Frame>>,
    /// Bytes of frames that wait for busy and parked channels.
    backlog: usize,
    /// Bytes of delivered message bodies that wait for busy channels.
    bodies: usize,
    /// Set if the socket has ended while methods that the client sent before are unfinished.
    left: Option<FramedError>,
    /// The client has hung up while a publish was held, and its consumers have been released.
    has_released: bool,
    deferred_close: Option<Box<DeferredClose>>,
    /// A new token is being verified, and later frames wait for it.
    updates_secret: bool,
    /// Frames that waited for a channel which is ready again. They come before [`held`](Self::held).
    late: VecDeque<Late>,
    /// The channel of each session.
    sessions: FxHashMap<SessionRef, u16>,
    channel_max: u16,
    heartbeat: u16,
    /// Frames that were received and are not handled yet, because a queue or the client is slow.
    held: Option<(Frame, Frames)>,
    /// The size of the buffer that the latest frames are slices of.
    batch_bytes: usize,
    /// Channels with an incomplete message, oldest first.
    assembling: Vec<u16>,
    /// Channels that the current batch touched.
    touched: Vec<u16>,
    /// Channels to which a queue applies back-pressure.
    blocking: FxHashSet<u16>,
    /// Armed for the frames that were last taken from the socket.
    gate: Gate,
    /// What the gate said when the socket was last read. Unless it is empty, the client may not publish.
    blockers: Blockers,
    /// Whether publishes are held back, by the gate or by back-pressure.
    holding: bool,
    /// Set while the socket is not read because the client has published while the gate was shut.
    blocked: bool,
    /// The client understands `connection.blocked`.
    blocked_notify: bool,
    /// Whether a channel was used since the last tick or waits for a reply. The timer then runs every `TICK`.
    active: bool,
    /// Whether the timer must keep running, at growing intervals, because a channel needs ticks or buffers are still to
    /// be freed.
    waiting: bool,
    /// The timer's current interval while nothing happens.
    pause: Duration,
    arena: BytesMut,
    outputs: Vec<Output>,
    /// Channels to be ended, and why.
    faulty: Vec<(u16, ProtocolError)>,
    peer: std::net::SocketAddr,
}

impl OpenConnection for Running {
    type End = End;

    fn run(&mut self) -> impl Future<Output = Result<!, End>> + Send {
        self.work()
    }

    async fn close(self: Box<Self>, end: End) {
        let connection = Arc::clone(self.registration.connection());
        let was_lost = matches!(end, End::Lost(_));
        super::log_end(&connection.info, self.finish(end).await, was_lost);
    }
}

impl Running {
    /// Registers the connection.
    pub fn new(mut framed: FramedSocket, opened: Opened, broker: Arc<Broker>, settings: Arc<Settings>) -> Self {
        let Opened { user, vhost, mechanism, tuning, client, admission } = opened;
        let info = ConnectionInfo {
            client_name: client.name,
            client_properties: client.encoded,
            channel_max: tuning.channel_max,
            frame_max: tuning.frame_max,
            heartbeat: tuning.heartbeat,
            ..framed.transport.connection_info(framed.protocol(), &user.name, &vhost, mechanism.name())
        };
        let peer = info.peer;
        let (registration, sender, events) = admission.register(&broker, info);
        framed.transport.charge_to(&registration);
        let connection = registration.connection().id;
        let gate = Gate::new(&registration);
        Running {
            framed,
            context: Arc::new(Context {
                caller: operations::Context { user, vhost: vhost.as_str().into(), connection },
                broker,
                settings,
                frame_max: tuning.frame_max,
                cancel_notify: client.consumer_cancel_notify,
                retries_rejected: client.retries_rejected,
                departure: Default::default(),
                abandonment: Default::default(),
            }),
            registration,
            events,
            sender,
            channels: FxHashMap::default(),
            operations: FuturesUnordered::new(),
            parked: FxHashMap::default(),
            backlog: 0,
            bodies: 0,
            left: None,
            has_released: false,
            deferred_close: None,
            updates_secret: false,
            late: VecDeque::new(),
            sessions: FxHashMap::default(),
            channel_max: tuning.channel_max,
            heartbeat: tuning.heartbeat,
            held: None,
            batch_bytes: 0,
            assembling: Vec::new(),
            touched: Vec::new(),
            blocking: FxHashSet::default(),
            gate,
            blockers: Blockers::default(),
            holding: false,
            blocked: false,
            blocked_notify: client.connection_blocked,
            active: false,
            waiting: false,
            pause: TICK,
            arena: BytesMut::new(),
            outputs: Vec::new(),
            faulty: Vec::new(),
            peer,
        }
    }

    /// The event loop. It returns only when the connection has to end.
    async fn work(&mut self) -> Result<!, End> {
        let mut timer = Box::pin(tokio::time::sleep(TICK));
        let mut armed = None;
        // Frames may have arrived in the same packet as `connection.open`.
        self.received()?;

        loop {
            // If frames were held only so that this task could yield, handle them right after the yield, before any
            // event can end the connection.
            let was_interrupted = self.framed.transport.must_yield();
            self.framed.transport.cooperate().await;
            if was_interrupted {
                self.resume_held()?;
                // The yield left the batch open. End it here unless another yield is due, since the remaining frames
                // may now be held for a different reason.
                if !self.framed.transport.must_yield() {
                    self.end_batch()?;
                    self.resume()?;
                }
                armed = self.arm(timer.as_mut(), armed);
                continue;
            }

            self.check_deferred_close()?;

            // A connection whose socket has ended lasts until its last method has finished, and its last publish
            // is admitted.
            let awaits_routes = self.gate.is_behind() && self.has_held_frames();
            if !self.has_unfinished_methods()
                && !awaits_routes
                && let Some(error) = self.left.take()
            {
                return Err(error.into());
            }

            // Back-pressure in both directions: stop reading for lack of memory, and stop producing for a slow reader.
            self.throttle()?;
            if !self.active && self.awaits_hangup() {
                self.active = true;
                armed = self.arm(timer.as_mut(), armed);
            }
            self.events.pause_for_output(self.framed.transport.output.len(), HIGH_WATER);
            let may_reply = !self.framed.is_full();
            let blocking = self.blocking();
            tokio::select! {
                wake = self.framed.wait() => match wake {
                    Ok(Wake::Received) => {
                        self.waiting = true;
                        self.check_access()?;
                        self.received()?;
                    }
                    Ok(Wake::Wrote | Wake::Budget) => self.resume()?,
                    // The socket has ended, but earlier frames still wait for a busy channel or a queue. Keep the
                    // connection until they have taken effect.
                    Err(error) if self.has_unfinished_methods() || self.has_held_frames() => {
                        self.end_input(error);
                        self.resume()?;
                    }
                    Err(error) => return Err(error.into()),
                },
                event = self.events.recv() => {
                    self.check_access()?;
                    if let Some(event) = event {
                        self.event(event)?;
                        self.more_events()?;
                    }
                    self.end_batch()?;
                    self.end_faulty()?;
                    self.resume()?;
                }
                Some(done) = self.operations.next(), if may_reply && !self.operations.is_empty() => {
                    self.done(done)?;
                    self.end_batch()?;
                    self.resume()?;
                }
                () = self.gate.changed(blocking) => self.resume()?,
                () = timer.as_mut() => {
                    self.tick()?;
                    self.end_faulty()?;
                    armed = None;
                    self.resume()?;
                }
            }
            armed = self.arm(timer.as_mut(), armed);
        }
    }

    /// Sets the timer to the next deadline, unless the timer is already set to an earlier one.
    fn arm(&self, timer: Pin<&mut Sleep>, armed: Option<Instant>) -> Option<Instant> {
        let pause = match (self.active, self.waiting) {
            (true, _) => TICK,
            (false, true) => self.pause,
            // An idle connection without heartbeats sleeps until something else wakes it.
            (false, false) => IDLE,
        };

        let next = Instant::now() + pause;
        let close_at = self.deferred_close.as_ref().map(|close| close.deadline);
        let due = [self.framed.heartbeat.deadline(), close_at, self.registration.access_expiry()]
            .into_iter()
            .flatten()
            .fold(next, Instant::min);
        if armed.is_some_and(|at| at <= due) {
            return armed;
        }
        timer.reset(due);
        Some(due)
    }

    /// Hands a frame to its channel, or keeps it while that is parked or busy.
    fn frame(&mut self, frame: Frame) -> Result<(), End> {
        self.framed.transport.count_frame();
        if frame.channel == 0 {
            return self.connection_frame(frame);
        }
        let number = frame.channel;
        if !self.parked.is_empty()
            && let Some(frames) = self.parked.get_mut(&number)
        {
            frames.push_back(busy::detach(frame, &mut self.backlog));
            return Ok(());
        }
        let channel = match self.channels.get_mut(&number) {
            Some(Slot::Open(channel)) => channel,
            Some(Slot::Busy(busy)) => {
                busy.keep_frame(frame, &mut self.backlog);
                return Ok(());
            }
            Some(Slot::Closing) => return self.closing(frame),
            None => return self.unopened(frame),
        };

        prepare(number, &mut self.touched, &mut self.arena);
        let step = channel.frame(frame, &self.context, &mut self.arena, &mut self.framed.transport.output);
        let is_saturated = channel.is_saturated();
        self.handled(number, step, is_saturated)
    }

    /// Handles the next frames at once if they are a whole publish that need not wait, and returns whether it did.
    #[inline]
    fn whole_publish(&mut self, frames: &mut Frames) -> Result<bool, End> {
        if self.may_hold() {
            return Ok(false);
        }
        let Some(number) = frames.next_channel() else { return Ok(false) };
        let Some(Slot::Open(channel)) = self.channels.get_mut(&number) else { return Ok(false) };
        let Some(publish) = frames.next_publish() else { return Ok(false) };
        prepare(number, &mut self.touched, &mut self.arena);
        self.framed.transport.count_frame();
        let published = channel.publish_whole(publish, &self.context, &mut self.arena);
        let step = published.map(|()| Step::Done).map_err(|error| error.in_method(BasicPublish::IDS));
        let is_saturated = channel.is_saturated();
        self.handled(number, step, is_saturated).map(|()| true)
    }

    /// Acts on the result of a frame that an open channel has handled. A saturated channel ends the batch early.
    #[inline]
    fn handled(&mut self, number: u16, step: Result<Step, ProtocolError>, is_saturated: bool) -> Result<(), End> {
        self.active = true;
        match step {
            Ok(Step::Done) if is_saturated && !self.holding && self.left.is_none() => self.end_batch(),
            Ok(Step::Done) => Ok(()),
            step => self.step(number, step),
        }
    }

    fn step(&mut self, number: u16, step: Result<Step, ProtocolError>) -> Result<(), End> {
        match step {
            Ok(Step::Done) => Ok(()),
            Ok(Step::Park) => {
                self.parked.entry(number).or_default();
                Ok(())
            }
            Ok(Step::Slow(method)) => self.begin(number, method),
            Ok(Step::Close) => self.close_channel(number, None),
            Err(error) => match self.undecided_step(number) {
                Some(step) => self.step(number, Ok(step)),
                None => self.fault(number, error),
            },
        }
    }

    /// Closes the channels for which an event or a tick has failed.
    fn end_faulty(&mut self) -> Result<(), End> {
        while let Some((number, error)) = self.faulty.pop() {
            // The first error closes a channel, and further ones find it closed.
            if matches!(self.channels.get(&number), Some(Slot::Open(_))) {
                self.fault(number, error)?;
            }
        }
        Ok(())
    }

    /// Closes the channel or the connection, by the error's scope.
    fn fault(&mut self, number: u16, error: ProtocolError) -> Result<(), End> {
        match error.scope {
            Scope::Channel => self.close_channel(number, Some(error)),
            Scope::Connection => {
                self.end_batch()?;
                Err(error.into())
            }
        }
    }

    /// Handles a frame on a channel number that is not in use.
    fn unopened(&mut self, frame: Frame) -> Result<(), End> {
        let number = frame.channel;
        if frame.kind == FrameKind::Method {
            match Method::decode(&frame.payload)? {
                Method::ChannelOpen(open) => return self.open_channel(number, open),
                // Both sides closed the channel at the same time, and this is the client's reply to the server's close.
                Method::ChannelCloseOk(_) => return Ok(()),
                _ => {}
            }
        }

        let text = format!("expected 'channel.open' on channel {number}");
        let error = match frame.kind {
            FrameKind::Method => {
                let ids = method_ids(&frame.payload).unwrap_or_default();
                ProtocolError::new(ReplyCode::ChannelError, text).in_method(ids)
            }
            FrameKind::Header | FrameKind::Body | FrameKind::Heartbeat => {
                ProtocolError::new(ReplyCode::UnexpectedFrame, text)
            }
        };
        Err(error.into())
    }

    fn open_channel(&mut self, number: u16, open: ChannelOpen) -> Result<(), End> {
        let limit = usize::from(self.channel_max);
        if limit != 0 && self.channels.len() >= limit {
            let text = format!("number of channels opened ({limit}) has reached the negotiated channel_max ({limit})");
            let error = ProtocolError::new(ReplyCode::NotAllowed, text);
            return Err(error.in_method(ChannelOpen::IDS).into());
        }

        if let Some(limit) = self.context.settings.channel_max_per_node
            && self.context.broker.connections().channel_count() >= limit
        {
            let node = self.context.broker.name();
            let text = format!(
                "number of channels opened on node '{node}' has reached the maximum allowed limit of ({limit})"
            );
            let error = ProtocolError::new(ReplyCode::NotAllowed, text).on_connection();
            return Err(error.in_method(ChannelOpen::IDS).into());
        }

        let budget = self.context.broker.sessions().budget();
        if let Err(error) = budget.check_room_beyond_allowance("a channel", self.channels.len()) {
            let error = ProtocolError::new(ReplyCode::ResourceError, error.to_string()).on_connection();
            return Err(error.in_method(ChannelOpen::IDS).into());
        }

        let channel = Channel::open(number, &self.context, self.sender.clone(), self.registration.connection());
        self.sessions.insert(channel.session_id(), number);
        self.channels.insert(number, Slot::Open(Box::new(channel)));

        // A user's limit counts the channels of all nodes, so checking it is a slow method.
        if self.context.broker.limits_channels_of(&self.context.caller.user.name) {
            return self.begin(number, open.into());
        }
        ChannelOpenOk::default().write_frame(number, self.framed.transport.output.buffer());
        Ok(())
    }

    /// A frame on a channel that was closed with an error.
    fn closing(&mut self, frame: Frame) -> Result<(), End> {
        if frame.kind == FrameKind::Method {
            match method_ids(&frame.payload) {
                Some(ChannelCloseOk::IDS) => {
                    self.channels.remove(&frame.channel);
                }
                Some(ChannelClose::IDS) => {
                    ChannelCloseOk::default().write_frame(frame.channel, self.framed.transport.output.buffer());
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn connection_frame(&mut self, frame: Frame) -> Result<(), End> {
        if frame.kind != FrameKind::Method {
            // This can only be a heartbeat, because the codec refuses content frames on channel 0.
            return Ok(());
        }
        match Method::decode(&frame.payload)? {
            Method::ConnectionClose(_) => {
                self.end_batch()?;
                Err(End::ClosedByClient)
            }
            Method::ConnectionUpdateSecret(update) => self.update_secret(update),
            // The server has sent no close, so a stray reply is ignored.
            Method::ConnectionCloseOk(_) => Ok(()),
            other => {
                let (class, id) = other.ids();
                let text = format!("method {class}.{id} is out of turn on channel 0");
                Err(ProtocolError::new(ReplyCode::CommandInvalid, text).in_method(other.ids()).into())
            }
        }
    }

    /// Sends what the batch gathered: requests to queues, confirms and frames to the client.
    fn end_batch(&mut self) -> Result<(), End> {
        for number in self.touched.drain(..) {
            if let Some(Slot::Open(channel)) = self.channels.get_mut(&number) {
                channel.end_batch(&self.context, &mut self.framed.transport.output);
                if channel.incomplete_bytes() > 0 && !self.assembling.contains(&number) {
                    self.assembling.push(number);
                }
                match channel.is_blocked() {
                    true => self.blocking.insert(number),
                    false => self.blocking.remove(&number),
                };
            }
        }
        self.update_holding();
        self.framed.try_flush()?;
        Ok(())
    }

    fn tick(&mut self) -> Result<(), End> {
        self.framed.beat(Instant::now())?;
        self.check_access()?;

        let quiet = !self.active;
        self.active = false;
        self.waiting = !quiet;
        for (number, slot) in &mut self.channels {
            if let Slot::Open(channel) = slot
                && channel.needs_tick()
            {
                // The channel joins the batch even if it awaits nothing more, since a timeout may have resolved
                // publishes.
                if let Err(error) = channel.tick(&self.context, &mut self.framed.transport.output, &mut self.outputs) {
                    self.faulty.push((*number, error));
                }
                self.active |= channel.is_waiting();
                self.waiting = true;
                self.touched.push(*number);
            }
        }

        self.check_hangup()?;

        // A quiet connection wakes less and less often, and gives its buffers back.
        self.pause = match quiet {
            true => (self.pause * 2).min(LONGEST_TICK),
            false => TICK,
        };
        if quiet {
            self.framed.transport.shrink();
            self.arena = BytesMut::new();
            self.outputs = Vec::new();
        }

        self.end_batch()?;
        for slot in self.channels.values_mut() {
            if let Slot::Open(channel) = slot {
                channel.update_listing();
            }
        }
        Ok(())
    }
}

/// Adds a channel to the batch, and makes room for the heads of its messages.
#[inline]
fn prepare(number: u16, touched: &mut Vec<u16>, arena: &mut BytesMut) {
    if touched.last() != Some(&number) && !touched.contains(&number) {
        touched.push(number);
    }
    if arena.capacity() == 0 {
        arena.reserve(ARENA);
    }
}

/// Class and method, if the frame has a method.
fn method_of(frame: &Frame) -> Option<(u16, u16)> {
    if frame.kind == FrameKind::Method { method_ids(&frame.payload) } else { None }
}
