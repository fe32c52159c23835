//! The loop of an open connection.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use warren_broker::access::{Permission, Resource, Revoked};
use warren_broker::intake::Held;
use warren_broker::stats::{Protocol, Recorder};
use warren_broker::{Broker, CloseReason, EventReceiver, HoldReason, Session, SessionEvent, operations};
use warren_connection::{
    Blocking, ClientNames, Demand, Gate, OpenConnection, Registration, Slots, close_text, log_client,
};
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_net::{Handler, Socket};
use warren_proto::stream::{Call, Code, FrameWriter, Request, key};

use crate::context::Context;
use crate::handshake::{Handshake, Opened, out_of_order};
use crate::login::reauthenticate;
use crate::publish::Publishers;
use crate::subscribe::Subscriptions;
use crate::subscription::Notice;
use crate::transport::{End, Wire};
use crate::{Settings, calls};

/// Unwritten bytes above which no chunk is taken from subscriptions.
const DELIVERY_BACKLOG: usize = 1 << 20;
/// Unwritten bytes above which no request is handled.
const RESPONSE_BACKLOG: usize = 4 << 20;
const MAX_CALLS: usize = 32;
/// Stored offsets that may wait for their streams.
const MAX_PENDING_OFFSETS: usize = 1024;
/// Chunks on their way from subscriptions.
const NOTICES: usize = 8;
const BUSY_TICK: Duration = Duration::from_millis(100);
const IDLE_TICK: Duration = Duration::from_millis(500);

/// Serves the sockets of stream listeners.
pub fn handler(broker: Arc<Broker>, settings: Settings) -> Handler {
    let slots = Arc::new(Slots::new(settings.tuning.max_connections.map_or(usize::MAX, |limit| limit as usize)));
    let settings = Arc::new(settings);
    Handler::new(move |socket| {
        warren_connection::serve(open(socket, Arc::clone(&broker), Arc::clone(&settings), Arc::clone(&slots)))
    })
}

async fn open(
    socket: Socket,
    broker: Arc<Broker>,
    settings: Arc<Settings>,
    slots: Arc<Slots>,
) -> Option<Box<Connection>> {
    let mut wire = Wire::new(socket, settings.initial_frame_max as usize, Arc::clone(broker.stats()));
    let peer = wire.transport.peer_addr();
    let deadline = wire.transport.login_deadline(settings.handshake_timeout);
    let mut names = ClientNames::default();
    let handshake =
        Handshake { wire: &mut wire, broker: &broker, settings: &settings, slots: &slots, names: &mut names };
    let opened = warren_connection::handshake_until(deadline, handshake.run()).await;
    match opened {
        Ok(Ok(opened)) => {
            let connection = Box::new(Connection::new(wire, opened, broker, settings));
            let caller = &connection.cx.caller;
            tracing::info!(%peer, user = &*caller.user.name, vhost = &*caller.vhost, "stream connection opened");
            return Some(connection);
        }
        Ok(Err(End::Refused(_, reason))) => {
            tracing::warn!(%peer, user = names.user, name = names.name, reason, "stream connection refused")
        }
        Ok(Err(end)) => tracing::debug!(%peer, %end, "connection lost during the handshake"),
        Err(_) => tracing::info!(%peer, "handshake timed out"),
    }
    wire.close().await;
    None
}

impl OpenConnection for Connection {
    type End = End;

    fn run(&mut self) -> impl Future<Output = Result<!, End>> + Send {
        self.work()
    }

    fn close(self: Box<Self>, end: End) -> impl Future<Output = ()> + Send {
        self.finish(end)
    }
}

pub struct Connection {
    pub cx: Arc<Context>,
    pub wire: Wire,
    pub gate: Gate,
    pub session: Session,
    pub recorder: Recorder,
    pub publishers: Publishers,
    pub subscriptions: Subscriptions,
    events: EventReceiver,
    notices: mpsc::Receiver<Notice>,
    calls: JoinSet<FrameWriter>,
    /// A request that has to wait. Nothing is read meanwhile.
    held: Option<Request>,
    /// Of the metadata, when the streams in use were last checked.
    generation: u64,
    registration: Registration,
}

impl Connection {
    fn new(mut wire: Wire, opened: Opened, broker: Arc<Broker>, settings: Arc<Settings>) -> Self {
        let Opened { user, info, admission } = opened;
        let (registration, sender, events) = admission.register(&broker, info);
        wire.transport.charge_to(&registration);
        let connection = Arc::clone(registration.connection());
        let caller =
            operations::Context { user, vhost: connection.info.vhost.as_str().into(), connection: connection.id };
        let cx = Arc::new(Context { broker, settings, caller, connection });
        let (notify, notices) = mpsc::channel(NOTICES);
        Connection {
            wire,
            gate: Gate::new(&registration),
            session: Session::open(cx.broker.router(), sender),
            recorder: Recorder::new(cx.broker.stats(), Protocol::Stream, &cx.caller.vhost, None),
            publishers: Publishers::default(),
            subscriptions: Subscriptions::new(notify),
            events,
            notices,
            calls: JoinSet::new(),
            held: None,
            generation: 0,
            registration,
            cx,
        }
    }

    async fn work(&mut self) -> Result<!, End> {
        let mut ticked = Instant::now();
        loop {
            self.wire.transport.cooperate().await;
            self.check_access()?;
            self.session.flush();
            self.write_confirms();
            self.take_requests().await?;
            self.session.flush();
            self.write_confirms();
            self.recorder.flush();

            // A held request is complete, but stays charged to the intake as an incomplete one. Otherwise every
            // connection could hold a large request beyond the budget.
            let parsing = self.held.is_none();
            let incomplete = if parsing { 0 } else { self.wire.request_bytes };
            let admitted = self.wire.transport.admit_input(Held { incomplete, ..Held::default() }, parsing);
            self.wire
                .transport
                .check_progress(admitted && parsing)
                .map_err(|why| End::Refused(Code::InternalError, why.to_string()))?;
            if parsing {
                self.gate.check(&self.wire.transport, Demand::default());
            }
            let blocking = if parsing { Blocking::Exempt } else { Blocking::StorageOnly };

            self.subscriptions.release_written(self.wire.transport.output.len());
            let delivers = self.wire.transport.output.len() < DELIVERY_BACKLOG;
            let tick = ticked + if self.session.needs_tick() { BUSY_TICK } else { IDLE_TICK };
            tokio::select! {
                result = self.wire.transport.exchange(admitted && self.held.is_none()) => result?,
                Some(event) = self.events.recv() => self.event(event)?,
                Some(notice) = self.notices.recv(), if delivers => self.notice_if_permitted(notice)?,
                Some(response) = self.calls.join_next() => self.wire.send(response.map_err(io::Error::from)?),
                () = self.gate.changed(blocking) => {}
                () = tokio::time::sleep_until(tick) => {
                    ticked = Instant::now();
                    self.tick()?;
                }
            }
            while self.wire.transport.output.len() < DELIVERY_BACKLOG
                && let Ok(notice) = self.notices.try_recv()
            {
                self.notice_if_permitted(notice)?;
            }
        }
    }

    /// Checks the permissions first, since a chunk may have been published after they changed.
    fn notice_if_permitted(&mut self, notice: Notice) -> Result<(), End> {
        self.check_access()?;
        self.notice(notice);
        Ok(())
    }

    async fn take_requests(&mut self) -> Result<(), End> {
        while let Some(request) = self.held.take().map_or_else(|| self.wire.buffered(), |held| Ok(Some(held)))? {
            let queues = |awaits_queues| Demand { awaits_queues, ..Demand::default() };
            let mut demand = match request {
                Request::Publish { .. } => self.publish_demand(),
                Request::Call { .. } => queues(self.calls.len() >= MAX_CALLS),
                Request::StoreOffset { .. } => queues(self.session.pending_commands() >= MAX_PENDING_OFFSETS),
                _ => Demand::default(),
            };
            demand.awaits_client = self.wire.transport.output.len() > RESPONSE_BACKLOG;
            // The intake only stops reading. Handling a request frees its memory.
            if self.gate.check(&self.wire.transport, demand).is_some_and(|reason| reason != HoldReason::Intake) {
                self.held = Some(request);
                break;
            }
            match request {
                Request::Publish { publisher, filtered, entries } => self.publish(publisher, filtered, entries),
                Request::Credit { subscription, credit } => self.credit(subscription, credit),
                Request::StoreOffset { reference, stream, offset } => {
                    self.store_offset(reference, &stream, offset).await
                }
                Request::ConsumerUpdated { correlation, offset } => self.consumer_updated(correlation, offset),
                Request::Call { key, correlation, call } => Box::pin(self.call(key, correlation, call)).await?,
                Request::Heartbeat | Request::Tune { .. } | Request::Closed => {}
            }
        }
        Ok(())
    }

    async fn call(&mut self, key: u16, correlation: u32, call: Call) -> Result<(), End> {
        // A call must not overtake earlier publishes and stored offsets.
        self.session.flush();
        let response = FrameWriter::response(key, correlation);
        let mut end = None;

        let outcome = match call {
            Call::DeclarePublisher { publisher, reference, stream } => {
                self.declare_publisher(publisher, reference, &stream).await
            }
            Call::DeletePublisher(id) => self.publishers.by_id.remove(&id).map(drop).ok_or(Code::PublisherDoesNotExist),
            Call::Subscribe { subscription, stream, offset, credit, properties } => {
                match self.subscribe(correlation, subscription, &stream, offset, credit, properties).await {
                    Ok(()) => return Ok(()),
                    refused => refused,
                }
            }
            Call::Unsubscribe(id) => {
                self.subscriptions.by_id.remove(&id).map(drop).ok_or(Code::SubscriptionIdDoesNotExist)
            }
            Call::SaslAuthenticate { mechanism, response } => {
                end = reauthenticate(&self.cx, &mut self.wire.transport, &mechanism, &response).await.err();
                if let Some(End::Refused(code, _)) = &end { Err(*code) } else { Ok(()) }
            }
            Call::Close => {
                end = Some(End::Closed);
                Ok(())
            }
            Call::PeerProperties(_) | Call::Open(_) => return Err(out_of_order()),
            call => {
                if let Call::ExchangeCommandVersions(versions) = &call {
                    self.subscriptions.deliver_v2 =
                        versions.iter().any(|known| known[0] == key::DELIVER && known[2] >= 2);
                }
                self.calls.spawn(calls::respond(Arc::clone(&self.cx), call, response));
                return Ok(());
            }
        };

        self.wire.send(response.code(outcome.err().unwrap_or(Code::Ok)));
        end.map_or(Ok(()), Err)
    }

    fn event(&mut self, event: SessionEvent) -> Result<(), End> {
        match event {
            SessionEvent::Queue(to) => self.session.handle(to, &mut Vec::new()),
            SessionEvent::NodeUp(node) => self.session.node_up(node),
            SessionEvent::Missed { .. } => {}
            SessionEvent::Close(reason) => return Err(forced(reason)),
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), End> {
        self.session.tick(&mut Vec::new());
        // A client that has left keeps its connection until its held requests are handled. End its subscriptions now, so
        // that another member of their groups becomes active.
        if self.gate.reason().is_some() && self.wire.transport.has_hung_up() {
            self.subscriptions.by_id.clear();
        }
        self.recorder.set_consumers(self.subscriptions.by_id.len());
        let heartbeat = Duration::from_secs(self.cx.connection.info.heartbeat.into());
        self.wire.transport.shrink();
        if heartbeat.is_zero() {
            return Ok(());
        }
        if self.wire.transport.output.is_empty() && self.wire.transport.last_write().elapsed() >= heartbeat / 2 {
            self.wire.send(FrameWriter::new(key::HEARTBEAT));
        }

        let timeout = heartbeat * 3;
        let transport = &mut self.wire.transport;
        if self.held.is_some() || transport.is_throttled() {
            // The client's heartbeats are not being read, so count a successful write to it as a sign of life instead.
            transport.last_read = transport.last_read.max(transport.last_write());
        } else if transport.last_read.elapsed() >= timeout {
            // The timer can fire although input is waiting in the socket.
            transport.try_read()?;
        }
        if transport.confirm_silence(timeout) { Err(io::Error::other("missed heartbeats").into()) } else { Ok(()) }
    }

    /// Ends the use of streams that are deleted or no longer permitted.
    fn check_access(&mut self) -> Result<(), End> {
        let cx = &self.cx;
        let metadata = self.cx.broker.metadata();
        let changed = self.registration.check_access(&cx.caller).map_err(|revoked| match revoked {
            Revoked::Expired => End::Refused(Code::AuthenticationFailure, revoked.to_string()),
            Revoked::Closed(reason) => forced(reason),
        })?;
        let generation = metadata.projections().generation();
        if std::mem::replace(&mut self.generation, generation) == generation && !changed {
            return Ok(());
        }
        let written = self.publishers.by_id.values().map(|publisher| (Permission::Write, &publisher.target));
        let used = written.chain(self.subscriptions.by_id.values().map(|handle| (Permission::Read, &handle.target)));
        let access = cx.broker.access();
        let recheck = |permission, target: &QueueTarget| match permission {
            Permission::Read => access.recheck_queue(&cx.caller.user, target),
            _ => access.recheck(&cx.caller.user, &cx.caller.vhost, permission, Resource::Queue(&target.name)),
        };
        let lost = used.filter(|(permission, target)| {
            !metadata.has_queue(target.group) || (changed && recheck(*permission, target).is_err())
        });
        for stream in lost.map(|(_, target)| Arc::clone(&target.name)).collect::<BTreeSet<_>>() {
            self.leave_stream(&stream);
        }
        Ok(())
    }

    /// Removes a stream's publishers and subscriptions, and tells the client.
    pub fn leave_stream(&mut self, stream: &str) {
        self.publishers.by_id.retain(|_, publisher| &*publisher.target.name != stream);
        self.subscriptions.by_id.retain(|_, handle| &*handle.target.name != stream);
        self.wire.send(FrameWriter::new(key::METADATA_UPDATE).code(Code::StreamNotAvailable).string(stream));
    }

    async fn finish(mut self: Box<Self>, end: End) {
        let client = &self.cx.connection.info;
        match &end {
            // The code is `Ok` if a stop, a drain or an operator closes the connection.
            End::Closed | End::Refused(Code::Ok, _) => {
                log_client!(info, client, reason = %end, "stream connection closed")
            }
            End::Refused(..) | End::Lost(_) => log_client!(warn, client, reason = %end, "stream connection closed"),
        }

        drop(self.session.close());
        drop((self.publishers, self.subscriptions));
        // Let running calls finish, so that no super stream is left half created.
        self.calls.detach_all();
        // RabbitMQ sends `Close` only for a frame that it cannot take, and some clients crash on it. For any other
        // reason it just closes the socket, and they reconnect.
        if let End::Refused(code @ (Code::UnknownFrame | Code::FrameTooLarge), reason) = end {
            self.wire.announce_close(code, &reason).await;
        }
        self.wire.close().await;
    }
}

fn forced(reason: CloseReason) -> End {
    End::Refused(Code::Ok, close_text(&reason))
}
