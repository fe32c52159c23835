//! A connection after its handshake, and its event loop.
//!
//! The parts of its state are in [`state`], each with private fields. The other modules are steps of the loop.

mod access;
mod announce;
mod busy;
mod close;
mod events;
mod hangup;
mod input;
mod intake;
mod parked;
mod state;

use std::pin::Pin;
use std::sync::Arc;

use tokio::time::Sleep;
use warren_broker::{Broker, ConnectionInfo, EventReceiver, EventSender, operations};
use warren_connection::{DeferredClose, Gate, OpenConnection, Registration};
use warren_env::time::Instant;
use warren_proto::amqp091::{
    BasicPublish, ChannelClose, ChannelCloseOk, ChannelOpen, ChannelOpenOk, Frame, FrameKind, FrameSink, Frames,
    Method, ProtocolError, ReplyCode, Scope, method_ids,
};

use super::framed_socket::{FLUSH_AT, FramedError, FramedSocket, HIGH_WATER, Wake};
use super::handshake::Opened;
use crate::channel::{Channel, Context, Step};
use crate::settings::Settings;
use announce::AnnouncedClose;
use state::{BackPressure, Backlog, Batch, Channels, Hangup, HeldFrames, Operations, Slot, TICK, Ticker};

/// How the connection is to end.
pub enum End {
    /// The client sent `connection.close`.
    ClosedByClient,
    /// The client has answered the close that the server announced.
    Answered,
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
    channel_max: u16,
    /// The negotiated interval, in seconds; 0 is off.
    heartbeat: u16,
    /// The client understands `connection.blocked`.
    blocked_notify: bool,

    channels: Channels,
    operations: Operations,
    backlog: Backlog,
    hangup: Hangup,
    deferred_close: Option<Box<DeferredClose>>,
    announced: Option<Box<AnnouncedClose>>,
    held: HeldFrames,
    /// Armed for the frames that were last taken from the socket.
    gate: Gate,
    back_pressure: BackPressure,
    ticker: Ticker,
    batch: Batch,
}

impl OpenConnection for Running {
    type End = End;

    fn run(&mut self) -> impl Future<Output = Result<!, End>> + Send {
        self.work()
    }

    async fn close(self: Box<Self>, end: End) {
        let connection = Arc::clone(self.registration.connection());
        let was_lost = matches!(end, End::Lost(_)) && self.announced.is_none();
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
            channel_max: tuning.channel_max,
            heartbeat: tuning.heartbeat,
            blocked_notify: client.connection_blocked,
            channels: Channels::default(),
            operations: Operations::default(),
            backlog: Backlog::default(),
            hangup: Hangup::default(),
            deferred_close: None,
            announced: None,
            held: HeldFrames::default(),
            gate,
            back_pressure: BackPressure::default(),
            ticker: Ticker::new(),
            batch: Batch::default(),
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

            if self.deferred_close.is_some() {
                self.check_deferred_close()?;
                armed = self.arm(timer.as_mut(), armed);
            }
            self.check_announced_close()?;

            // A connection whose socket has ended lasts until its last method has finished, and its last publish
            // is admitted.
            let awaits_routes = self.gate.is_behind() && self.has_held_frames();
            if !self.has_unfinished_methods()
                && !awaits_routes
                && let Some(error) = self.hangup.take_error()
            {
                return Err(error.into());
            }

            // Back-pressure in both directions: stop reading for lack of memory, and stop producing for a slow reader.
            self.throttle()?;
            if !self.ticker.is_active() && self.awaits_hangup() {
                self.ticker.note_activity();
                armed = self.arm(timer.as_mut(), armed);
            }
            self.events.pause_for_output(self.framed.transport.output.len(), HIGH_WATER);
            let may_reply = !self.framed.is_full();
            let blocking = self.blocking();
            tokio::select! {
                wake = self.framed.wait() => match wake {
                    Ok(Wake::Received) => {
                        self.ticker.keep_running();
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
                Some(done) = self.operations.next_done(), if may_reply && !self.operations.is_empty() => {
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
        let next = Instant::now() + self.ticker.interval();
        let close_at = self.deferred_close.as_ref().map(|close| close.deadline);
        let answer_by = self.announced.as_ref().map(|close| close.deadline);
        let due = [self.framed.heartbeat.deadline(), close_at, answer_by, self.registration.access_expiry()]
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
        if self.is_too_late(&frame) {
            return Ok(());
        }
        let number = frame.channel;
        if self.backlog.is_parked(number) {
            self.backlog.keep_parked_frame(frame);
            return Ok(());
        }
        let channel = match self.channels.slot_mut(number) {
            Some(Slot::Open(channel)) => channel,
            Some(Slot::Busy(busy)) if busy.discards(&frame) => {
                self.count_discarded(&frame);
                return Ok(());
            }
            Some(Slot::Busy(busy)) => {
                self.backlog.keep_frame(busy, frame);
                return Ok(());
            }
            Some(Slot::Closing) => return self.closing(frame),
            None => return self.unopened(frame),
        };

        let arena = self.batch.prepare(number);
        let step = channel.frame(frame, &self.context, arena, &mut self.framed.transport.output);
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
        let Some(channel) = self.channels.get_mut(number) else { return Ok(false) };
        let Some(publish) = frames.next_publish() else { return Ok(false) };
        let arena = self.batch.prepare(number);
        self.framed.transport.count_frame();
        let published = channel.publish_whole(publish, &self.context, arena);
        let step = published.map(|()| Step::Done).map_err(|error| error.in_method(BasicPublish::IDS));
        let is_saturated = channel.is_saturated();
        self.handled(number, step, is_saturated).map(|()| true)
    }

    /// Acts on the result of a frame that an open channel has handled. A saturated channel ends the batch early.
    #[inline]
    fn handled(&mut self, number: u16, step: Result<Step, ProtocolError>, is_saturated: bool) -> Result<(), End> {
        self.ticker.note_activity();
        match step {
            Ok(Step::Done) if is_saturated && !self.back_pressure.is_holding() && !self.hangup.has_input_ended() => {
                self.end_batch()
            }
            Ok(Step::Done) => Ok(()),
            step => self.step(number, step),
        }
    }

    fn step(&mut self, number: u16, step: Result<Step, ProtocolError>) -> Result<(), End> {
        match step {
            Ok(Step::Done) => Ok(()),
            Ok(Step::Park) => {
                self.backlog.park(number);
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
        while let Some((number, error)) = self.batch.pop_failure() {
            // The first error closes a channel, and further ones find it closed.
            if self.channels.get(number).is_some() {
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
        if limit != 0 && self.channels.count() >= limit {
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
        if let Err(error) = budget.check_room_beyond_allowance("a channel", self.channels.count()) {
            let error = ProtocolError::new(ReplyCode::ResourceError, error.to_string()).on_connection();
            return Err(error.in_method(ChannelOpen::IDS).into());
        }

        let channel = Channel::open(number, &self.context, self.sender.clone(), self.registration.connection());
        self.channels.open(number, channel);

        // A user's limit counts the channels of all nodes, so checking it is a slow method.
        if self.context.broker.limits_channels_of(&self.context.caller.user.name) {
            return self.begin(number, open.into());
        }
        ChannelOpenOk::default().write_frame(number, self.framed.transport.output.buffer());
        Ok(())
    }

    /// A frame on a channel that was closed with an error.
    fn closing(&mut self, frame: Frame) -> Result<(), End> {
        self.count_discarded(&frame);
        if frame.kind == FrameKind::Method {
            match method_ids(&frame.payload) {
                Some(ChannelCloseOk::IDS) => self.channels.free(frame.channel),
                Some(ChannelClose::IDS) => {
                    ChannelCloseOk::default().write_frame(frame.channel, self.framed.transport.output.buffer());
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Counts a frame that is not handled, if it begins a publish whose client would not notice the loss.
    fn count_discarded(&self, frame: &Frame) {
        if method_of(frame) == Some(BasicPublish::IDS) && !self.channels.reports_outcomes(frame.channel) {
            self.context.broker.sessions().count_dropped_publishes(1);
        }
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
            Method::ConnectionCloseOk(_) if self.announced.is_some() => {
                self.end_batch()?;
                Err(End::Answered)
            }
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
        for number in self.batch.drain_touched() {
            let Some(channel) = self.channels.get_mut(number) else { continue };
            channel.end_batch(&self.context, &mut self.framed.transport.output);
            self.back_pressure.set_channel(number, channel.is_blocked());
            if channel.incomplete_bytes() > 0 {
                self.channels.note_assembling(number);
            }
        }
        self.framed.try_flush()?;
        Ok(())
    }

    fn tick(&mut self) -> Result<(), End> {
        self.framed.beat(Instant::now())?;
        self.check_access()?;

        let quiet = self.ticker.begin_tick();
        for (number, channel) in self.channels.iter_mut().filter(|(_, channel)| channel.needs_tick()) {
            // The channel joins the batch even if it awaits nothing more, since a timeout may have resolved publishes.
            if let Err(error) = channel.tick(&self.context, &mut self.framed.transport.output, self.batch.outputs()) {
                self.batch.fail(number, error);
            }
            if channel.is_waiting() {
                self.ticker.note_activity();
            }
            self.ticker.keep_running();
            self.batch.append(number);
        }

        self.check_hangup()?;
        self.check_held_close();

        // A quiet connection gives its buffers back.
        if quiet {
            self.framed.transport.shrink();
            self.batch.shrink();
        }

        self.end_batch()?;
        self.channels.iter_mut().for_each(|(_, channel)| channel.update_listing());
        Ok(())
    }
}

/// Class and method, if the frame has a method.
fn method_of(frame: &Frame) -> Option<(u16, u16)> {
    if frame.kind == FrameKind::Method { method_ids(&frame.payload) } else { None }
}
