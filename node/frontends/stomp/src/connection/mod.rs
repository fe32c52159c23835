//! One connection: a task that handles the client's frames in order, and between them the events of its queues.

mod acknowledge;
mod close;
mod deliver;
mod events;
mod hangup;
mod input;
mod send;
mod subscribe;
mod transaction;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rustc_hash::FxHashSet;
use warren_broker::operations::Context;
use warren_broker::stats::Protocol;
use warren_broker::{EventReceiver, Publisher, Session, SessionEvent};
use warren_connection::{DeferredClose, Gate, OpenConnection, Registration};
use warren_env::time::Instant;
use warren_proto::ids::GroupId;

use crate::fault::End;
use crate::framed_socket::{FramedSocket, Reading};
use crate::handshake::{Opened, StompState};
use crate::receipts::Receipts;
use crate::service::Stomp;

/// Bytes of messages between two checks for alarms and slow queues: about one read of the socket.
const BATCH_BYTES: usize = 128 << 10;
/// How long a request still waits once its client has left. An available queue replies sooner.
pub const GRACE: Duration = Duration::from_secs(1);
/// How long an UNSUBSCRIBE or a close waits for a queue without a leader. It then succeeds regardless.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a COMMIT or a DISCONNECT waits for queues. It outlasts elections.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Connection {
    stomp: Arc<Stomp>,
    socket: FramedSocket,
    state: StompState,
    caller: Context,
    registration: Registration,
    session: Session,
    events: EventReceiver,
    /// Events that came while the session was busy.
    postponed: Vec<SessionEvent>,
    gate: Gate,
    /// The client has hung up while a SEND was held, and its consumers have been released.
    has_released: bool,
    next_tick: Instant,
    /// The time between ticks; zero if something has happened since the last.
    pause: Duration,
    /// The client takes no more messages.
    closing: bool,
    /// The receipt that the frame which ended the connection asked for.
    last_receipt: Option<Vec<u8>>,

    publisher: Publisher,
    receipts: Receipts,
    transactions: transaction::Transactions,
    is_committing: bool,
    deferred_close: Option<Box<DeferredClose>>,
    /// The queues that it has declared. Later frames need not repeat their arguments.
    declared: FxHashSet<GroupId>,
    /// By consumer tag.
    subscriptions: HashMap<Bytes, subscribe::Subscription>,
    /// The unsettled delivery tags of each ended subscription with `ack:client`. A consumer tag can be used again.
    ended: HashMap<Bytes, Vec<VecDeque<u64>>>,
    /// The last `prefetch-count`. As in RabbitMQ, it also holds for later subscriptions without one.
    prefetch: u16,
    scratch: Scratch,
}

/// Buffers that are reused from message to message, and freed when the connection is idle.
#[derive(Default)]
struct Scratch {
    /// The heads of published messages are split off it.
    arena: BytesMut,
    properties: BytesMut,
    text: String,
}

impl Connection {
    pub fn new(stomp: Arc<Stomp>, mut socket: FramedSocket, opened: Opened) -> Box<Self> {
        let Opened { user, admission, info, state } = opened;
        let broker = &stomp.broker;
        let vhost = Arc::<str>::from(info.vhost.as_str());
        let (registration, sender, events) = admission.register(broker, info);
        socket.transport.charge_to(&registration);
        let listed = registration.connection();
        listed.set_protocol_state(state.clone());

        let mut session = Session::open(broker.router(), sender);
        session.wait_for_restarts();
        session.report_as(listed, 0);
        session.count_as(Protocol::Stomp, &vhost);

        Box::new(Connection {
            socket,
            state,
            publisher: Publisher::new(Arc::clone(broker), Arc::clone(&user), Arc::clone(&vhost)),
            gate: Gate::new(&registration),
            has_released: false,
            caller: Context { user, vhost, connection: listed.id },
            registration,
            session,
            events,
            postponed: Vec::new(),
            next_tick: Instant::now(),
            pause: Duration::ZERO,
            closing: false,
            last_receipt: None,
            receipts: Receipts::default(),
            transactions: Default::default(),
            is_committing: false,
            deferred_close: None,
            declared: FxHashSet::default(),
            subscriptions: HashMap::new(),
            ended: HashMap::new(),
            prefetch: 0,
            scratch: Scratch::default(),
            stomp,
        })
    }
}

impl OpenConnection for Connection {
    type End = End;

    async fn run(&mut self) -> Result<!, End> {
        loop {
            if !self.socket.transport.input.is_empty() {
                // Boxed, so that an idle connection does not carry the state of every request.
                Box::pin(self.handle_input()).await?;
            }
            self.flush()?;
            self.socket.check_open()?;
            self.wait(Reading::Frames).await?;
        }
    }

    fn close(self: Box<Self>, end: End) -> impl Future<Output = ()> + Send {
        self.finish(end)
    }
}
