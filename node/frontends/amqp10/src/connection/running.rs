//! An open connection: its state and its event loop.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt as _;
use rustc_hash::FxHashMap;
use tokio::time::Instant;
use warren_broker::access::Revoked;
use warren_broker::intake::Held;
use warren_broker::limits::ClientClaim;
use warren_broker::queue_rpc::protocol::QueueEvent;
use warren_broker::{Broker, EventReceiver, SessionEvent, operations};
use warren_connection::{Blocking, Demand, Gate, Registration, Transport};
use warren_proto::amqp10::{EMPTY_FRAME, condition};
use warren_proto::egress::FrameSink as _;
use warren_proto::ids::SessionRef;

use super::End;
use super::announce::AnnouncedClose;
use super::frames::Unhandled;
use super::open::{Opened, replaced};
use crate::context::Context;
use crate::fault::Fault;
use crate::session::{Completion, Io, Session};
use crate::settings::Settings;

/// Interval of the timer while the connection is busy. It doubles while nothing happens.
const TICK: Duration = Duration::from_millis(100);
/// Its longest interval with links, whose queues may vanish unannounced, and without.
const LINK_TICK: Duration = Duration::from_millis(3200);
const IDLE_TICK: Duration = Duration::from_secs(3600);
/// The largest frame that is sent, whatever the client allows.
const MAX_FRAME_SIZE: u32 = 1 << 20;
/// Events in one batch at most, so that reading is not starved.
const EVENTS_PER_BATCH: usize = 256;
/// Bytes of output at which a batch of events ends.
const FLUSH_AT: usize = 64 << 10;
/// Bytes of unsent output at which deliveries pause.
const HIGH_WATER: usize = 1 << 20;
/// Bytes of unsent output, besides one message, at which input pauses too.
const MAX_UNSENT: usize = 16 << 20;
/// Operations in progress at which input pauses. They can outlive their sessions.
const MAX_OPERATIONS: usize = 4096;

pub struct Running {
    /// First, so that the connection is unlisted before its socket closes.
    pub(super) registration: Registration,
    pub(super) claim: Option<ClientClaim>,
    pub(super) cx: Arc<Context>,
    pub(super) io: Io,
    /// By channel. `None` from the broker's `end` until the client's.
    pub(super) sessions: FxHashMap<u16, Option<Box<Session>>>,
    /// Channels to flush at the end of the batch.
    touched: Vec<u16>,
    pub(super) unhandled: Option<Box<Unhandled>>,
    /// Armed for the frames that were last taken from the socket.
    pub(super) gate: Gate,
    /// At the last tick, a link had used up its credit and its queues had not earned it more.
    lacks_credit: bool,
    /// The client has hung up while a transfer waited for routes, and its consumers have been released.
    pub(super) has_released: bool,
    /// The client left while frames waited, so they no longer wait for queues.
    pub(super) has_hung_up: bool,
    pub(super) alarm: bool,
    pub(super) announced: Option<Box<AnnouncedClose>>,
    events: EventReceiver,
    idle_timeout: Option<Duration>,
    /// Time to the next tick; zero if something has happened since the last.
    pause: Duration,
}

impl Running {
    pub fn new(mut transport: Transport, opened: Opened, broker: Arc<Broker>, settings: Arc<Settings>) -> Self {
        let Opened { login, info, idle_timeout, admission, claim } = opened;
        tracing::info!(peer = %info.peer, user = info.user, vhost = info.vhost, container_id = info.container_id, "AMQP 1.0 connection opened");
        let (registration, sender, events) = admission.register(&broker, info);
        transport.charge_to(&registration);
        let connection = Arc::clone(registration.connection());
        let vhost = connection.info.vhost.as_str().into();

        let cx = Context {
            broker,
            settings,
            caller: operations::Context { user: login.user, vhost, connection: connection.id },
            max_frame_size: connection.info.frame_max.min(MAX_FRAME_SIZE),
            connection,
            events: sender,
            partial_bytes: 0.into(),
            browsing: Default::default(),
            refused_token: Default::default(),
        };

        Running {
            gate: Gate::new(&registration),
            lacks_credit: false,
            has_released: false,
            registration,
            claim,
            io: Io::new(transport, cx.connection.info.frame_max),
            cx: Arc::new(cx),
            sessions: FxHashMap::default(),
            touched: Vec::new(),
            unhandled: None,
            has_hung_up: false,
            alarm: false,
            announced: None,
            events,
            idle_timeout,
            pause: Duration::ZERO,
        }
    }

    pub(super) async fn work(&mut self) -> Result<!, End> {
        let mut timer = std::pin::pin!(tokio::time::sleep(TICK));
        self.alarm = !self.gate.blockers().is_empty();

        // The client may have sent frames behind its `open`.
        self.handle_frames().await?;

        loop {
            self.check_access()?;
            self.flush()?;
            self.check_announced_close()?;
            let resumes = self.can_resume();
            let reading = self.apply_back_pressure();

            let due = self.next_tick();
            self.io
                .transport
                .check_progress(reading)
                .map_err(|why| Fault::new(condition::RESOURCE_LIMIT_EXCEEDED, why))?;
            if due < timer.deadline() {
                timer.as_mut().reset(due);
            }

            // Socket readiness does not yield to other tasks by itself.
            self.io.transport.cooperate().await;
            let transport = &self.io.transport;
            tokio::select! {
                () = std::future::ready(()), if resumes => self.handle_frames().await?,
                ready = transport.readable(reading), if !self.has_just_paused() && !self.awaits_routes() => {
                    ready.map_err(End::Lost)?;
                    if self.unhandled.is_some() {
                        self.has_hung_up = true;
                    } else {
                        self.io.transport.try_read().map_err(End::Lost)?;
                    }
                    self.handle_frames().await?;
                }
                ready = transport.writable(), if transport.has_output() => ready.map_err(End::Lost)?,
                Some(event) = self.events.recv() => self.handle_events(event)?,
                Some((session, completion)) = self.io.operations.next() => {
                    // The reply to a refresh of the token goes out before the close that a refused token brings.
                    if !matches!(completion, Completion::Responded { .. }) {
                        self.check_access()?;
                    }
                    self.with_owner(session, |session, io| session.complete(completion, io));
                }
                () = self.gate.changed(Blocking::All) => self.refresh_alarm(),
                fault = replaced(self.claim.as_mut()) => return Err(fault.into()),
                () = transport.intake_retry() => {}
                () = &mut timer => {
                    if is_due(self.deadlines()[1]) && self.unhandled.is_none() {
                        // Read the socket before checking for an idle timeout. After a stall of this process, the timer
                        // can fire although frames are waiting in the socket.
                        self.io.transport.try_read().map_err(End::Lost)?;
                        self.handle_frames().await?;
                    }
                    self.tick()?;
                    timer.as_mut().reset(self.next_tick());
                }
            }
        }
    }

    /// Handles a channel's latest transfer, unless the gate does not admit it. While an authorisation backend decides on
    /// the transfer, only heartbeats are sent.
    pub(super) async fn decide(&mut self, channel: u16) {
        loop {
            let [beat, _] = self.deadlines();
            let Some(Some(session)) = self.sessions.get_mut(&channel) else { return };
            if !session.has_undecided() || self.gate.awaits_room() {
                return;
            }

            if session.awaits_backend() {
                let latest = beat.unwrap_or_else(|| Instant::now() + LINK_TICK);
                let is_answered = tokio::time::timeout_at(latest, session.ask_backend()).await.is_ok();
                // The client's frames are not read during the wait, so it must not count towards the idle timeout.
                self.io.transport.last_read = Instant::now();
                if !is_answered {
                    if beat.is_some() {
                        self.io.transport.output.buffer().extend_from_slice(&EMPTY_FRAME);
                    }
                    self.flush_quietly();
                    continue;
                }
            }

            self.touched.push(channel);
            if let Err(fault) = session.publish_undecided(&mut self.gate, &mut self.io) {
                self.end_session(channel, Some(&fault));
            }
            self.flush_quietly();
        }
    }

    /// Leaves errors to the event loop, so that the frames which were read still take effect.
    pub(super) fn flush_quietly(&mut self) {
        self.flush_sessions();
        let _ = self.io.transport.try_write();
    }

    /// Runs `action` on a channel's session, and ends the session if it fails.
    #[inline]
    pub(super) fn with_session(
        &mut self,
        channel: u16,
        action: impl FnOnce(&mut Session, &mut Io) -> Result<(), Fault>,
    ) {
        let Some(Some(session)) = self.sessions.get_mut(&channel) else { return };
        if self.touched.last() != Some(&channel) {
            self.touched.push(channel);
        }
        if let Err(fault) = action(session, &mut self.io) {
            self.end_session(channel, Some(&fault));
        }
    }

    fn with_owner(&mut self, identity: SessionRef, action: impl FnOnce(&mut Session, &mut Io) -> Result<(), Fault>) {
        let owner =
            self.live().find(|(_, s)| s.id() == identity).or_else(|| self.live().find(|(_, s)| s.owns(identity)));
        if let Some((channel, _)) = owner {
            self.with_session(channel, action);
        }
        self.note_activity();
    }

    fn with_all(&mut self, action: impl Fn(&mut Session, &mut Io) -> Result<(), Fault>) {
        for channel in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.with_session(channel, &action);
        }
    }

    fn live(&self) -> impl Iterator<Item = (u16, &Session)> {
        self.sessions.iter().filter_map(|(channel, session)| Some((*channel, session.as_deref()?)))
    }

    pub(super) fn note_activity(&mut self) {
        self.pause = Duration::ZERO;
    }

    fn refresh_alarm(&mut self) {
        let alarm = !self.gate.blockers().is_empty();
        if std::mem::replace(&mut self.alarm, alarm) == alarm {
            return;
        }
        self.sessions.values_mut().flatten().for_each(|session| session.set_alarm(alarm, &mut self.io));
        self.note_activity();
    }

    fn handle_events(&mut self, mut event: SessionEvent) -> Result<(), End> {
        for left in (0..EVENTS_PER_BATCH).rev() {
            // The event may have a message that was published after this batch began, and after a permission ended.
            self.check_access()?;
            match event {
                // Nothing can be sent behind the close. The queue requeues the delivery when the session ends.
                SessionEvent::Queue(to)
                    if self.announced.is_some() && matches!(to.event, QueueEvent::Deliver { .. }) => {}
                SessionEvent::Queue(to) => self.with_owner(to.session, |session, io| session.event(to, io)),
                SessionEvent::Missed { session, group } => self.with_owner(session, |session, _| {
                    session.missed(group);
                    Ok(())
                }),
                SessionEvent::NodeUp(node) => {
                    self.sessions.values_mut().flatten().for_each(|session| session.node_up(node));
                    self.note_activity();
                }
                SessionEvent::Close(reason) if reason.takes_publishes() => self.announce_close(reason),
                SessionEvent::Close(reason) => return Err(self.forced(reason).into()),
            }
            let has_room = left > 0 && self.io.transport.output.len() < FLUSH_AT;
            let Some(next) = has_room.then(|| self.events.try_recv()).flatten() else { break };
            event = next;
        }
        Ok(())
    }

    fn flush_sessions(&mut self) {
        for channel in self.touched.drain(..) {
            if let Some(Some(session)) = self.sessions.get_mut(&channel) {
                session.flush(&mut self.io);
            }
        }
    }

    fn flush(&mut self) -> Result<(), End> {
        self.flush_sessions();
        if let Some(fault) = self.io.oversized.take() {
            return Err(fault.into());
        }
        match self.io.transport.try_write() {
            // Keep the connection despite the write error while transfers that were already read wait for this node's
            // routes to catch up, so that they are still published. The transport discards all further output.
            Err(_) if self.awaits_routes() => Ok(()),
            written => written.map(drop).map_err(End::Lost),
        }
    }

    /// Returns whether to read from the client.
    fn apply_back_pressure(&mut self) -> bool {
        let unsent = self.io.transport.output.len();
        self.events.pause_for_output(unsent, HIGH_WATER);
        let incomplete = self.cx.partial_bytes.load(Relaxed);
        let undecided = || self.live().map(|(_, session)| session.undecided_bytes()).sum::<usize>();
        let buffers = self.unhandled.as_ref().map_or(0, |unhandled| unhandled.bytes() + undecided());
        let admitted = self.io.transport.admit_input(Held { buffers, incomplete }, true);
        // Also limit the unconfirmed bytes. Link credit counts messages, so it does not bound memory.
        let max_unconfirmed = self.cx.broker.sessions().budget().publishes.limit();
        let is_saturated = self.unhandled.is_some()
            || self.live().any(|(_, session)| session.is_saturated())
            || self.live().map(|(_, session)| session.unconfirmed_bytes()).sum::<usize>() >= max_unconfirmed
            || self.io.operations.len() >= MAX_OPERATIONS;
        let is_blocked = self.alarm && self.live().any(|(_, session)| session.publishers() > 0);
        // Reading goes on during an alarm and without link credit, since the client then holds its transfers itself.
        let held = is_saturated || !admitted;
        let demand = Demand {
            blocking: if is_blocked { Blocking::All } else { Blocking::Exempt },
            needs_routes: self.unhandled.is_some(),
            awaits_queues: is_saturated || self.lacks_credit,
            awaits_client: unsent >= MAX_UNSENT + self.cx.settings.max_message_size,
            takes_input: !held,
        };
        self.gate.check(&self.io.transport, demand);

        if held {
            // Restart the idle timeout while reading is paused, since the client's frames cannot be seen.
            self.io.transport.last_read = Instant::now();
        }
        !held && !demand.awaits_client
    }

    /// Applies changes of the token, the user, the virtual host and the permissions.
    fn check_access(&mut self) -> Result<(), End> {
        if let Some(error) = self.cx.refused_token.get().cloned() {
            self.flush()?;
            return Err(Fault::new(condition::UNAUTHORIZED_ACCESS, error).into());
        }
        let changed = match self.registration.check_access(&self.cx.caller) {
            Ok(changed) => changed,
            Err(why @ Revoked::Expired) => return Err(Fault::new(condition::UNAUTHORIZED_ACCESS, why).into()),
            Err(Revoked::Closed(reason)) => return Err(self.forced(reason).into()),
        };
        if changed {
            self.with_all(|session, io| session.check_links(changed, io));
        }
        Ok(())
    }

    /// How long the client may send nothing; zero for no limit.
    fn read_timeout(&self) -> Duration {
        Duration::from_secs(self.cx.settings.heartbeat.into())
    }

    /// When a heartbeat is due, and when the client counts as lost.
    fn deadlines(&self) -> [Option<Instant>; 2] {
        let silence = self.read_timeout();
        [
            self.idle_timeout
                .filter(|_| self.io.transport.output.is_empty() && !self.io.transport.is_muted())
                .map(|idle| self.io.transport.last_write() + idle / 2),
            (!silence.is_zero()).then(|| self.io.transport.last_read + silence),
        ]
    }

    fn next_tick(&self) -> Instant {
        let others = [self.registration.access_expiry(), self.announced.as_ref().map(|close| close.deadline)];
        self.deadlines().into_iter().chain(others).flatten().fold(Instant::now() + self.pause.max(TICK), Instant::min)
    }

    fn tick(&mut self) -> Result<(), End> {
        let [beat, lost] = self.deadlines().map(is_due);
        if lost && self.io.transport.confirm_silence(self.read_timeout()) {
            let text = format!("no frame received for {} seconds", self.cx.settings.heartbeat);
            return Err(Fault::new(condition::RESOURCE_LIMIT_EXCEEDED, text).into());
        }
        if beat {
            self.io.transport.output.buffer().extend_from_slice(&EMPTY_FRAME);
        }
        self.check_hangup();
        self.with_all(Session::tick);
        self.flush()?;
        self.lacks_credit = self.sessions.values().flatten().any(|session| session.lacks_credit());
        if self.pause.is_zero() || self.awaits_routes() || self.live().any(|(_, session)| session.is_waiting()) {
            self.pause = TICK;
            return Ok(());
        }
        let has_links = self.live().any(|(_, session)| session.has_links());
        self.pause = if has_links { (self.pause * 2).min(LINK_TICK) } else { IDLE_TICK };
        self.io.shrink();
        self.sessions.values_mut().flatten().for_each(|session| session.shrink());
        Ok(())
    }
}

fn is_due(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|at| at <= Instant::now())
}
