//! The task of a subscription.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use warren_broker::meter::{Charge, Meter};
use warren_broker::stream::Reader;
use warren_broker::{BrokerError, QueueRouter};
use warren_metastore::projections::QueueTarget;
use warren_proto::peer::StreamActivity;
use warren_proto::stream::{Chunk, ChunkFilter, Code, OffsetSpec};

use crate::registration::Registration;

/// A client that does not reply to `ConsumerUpdate` for so long loses its subscription, so that its group goes on.
const UPDATE_TIMEOUT: Duration = Duration::from_mins(1);
/// Bytes of chunks that one connection has yet to write, unless a single one is larger. While the node's budget is
/// spent it has one chunk.
pub const WINDOW_BYTES: usize = 2 << 20;

/// A chunk's place in its connection's window and in the node's budget.
pub struct ChunkPermit {
    _window: OwnedSemaphorePermit,
    pub charge: Charge,
}

/// What a subscription has for its connection.
pub struct Notice {
    pub id: u8,
    pub serial: u32,
    pub event: Event,
}

pub enum Event {
    Subscribed { correlation: u32, code: Code },
    Chunk { chunk: Chunk, committed: u64, room: ChunkPermit },
    Update { active: bool, reply: oneshot::Sender<Option<OffsetSpec>> },
    Ended,
}

pub struct Subscription {
    pub id: u8,
    pub serial: u32,
    pub router: Arc<QueueRouter>,
    pub target: Arc<QueueTarget>,
    pub offset: OffsetSpec,
    pub filter: ChunkFilter,
    /// One permit for each chunk.
    pub credit: Arc<Semaphore>,
    /// One permit for each of [`WINDOW_BYTES`].
    pub window: Arc<Semaphore>,
    pub budget: Meter,
    pub notify: mpsc::Sender<Notice>,
}

impl Subscription {
    pub async fn run(self, correlation: u32, registration: Registration) {
        if registration.is_in_group() {
            self.take_turns(correlation, registration).await;
        } else {
            self.read_alone(correlation, registration).await;
        }
        self.say(Event::Ended).await;
    }

    async fn say(&self, event: Event) -> Option<()> {
        self.notify.send(Notice { id: self.id, serial: self.serial, event }).await.ok()
    }

    async fn respond<T>(&self, correlation: u32, outcome: Result<T, BrokerError>) -> Option<T> {
        let code = if outcome.is_ok() { Code::Ok } else { Code::StreamNotAvailable };
        self.say(Event::Subscribed { correlation, code }).await.and(outcome.ok())
    }

    /// Reading does not wait for the registration, which needs a majority.
    async fn read_alone(&self, correlation: u32, mut registration: Registration) -> Option<()> {
        let reader = self.respond(correlation, self.router.read_stream(&self.target, self.offset).await).await?;
        tokio::select! {
            ended = self.deliver(reader) => ended,
            () = registration.stay_listed() => None,
        }
    }

    async fn take_turns(&self, correlation: u32, mut registration: Registration) -> Option<()> {
        let mut activity = self.respond(correlation, registration.register().await).await?;
        loop {
            activity = match activity {
                StreamActivity::Unregistered => registration.register().await.ok()?,
                StreamActivity::Waiting => registration.change_from(activity).await,
                StreamActivity::SteppingDown => registration.step_down().await.ok()?,
                StreamActivity::Active => {
                    let offset = self.update(true).await?.unwrap_or(self.offset);
                    let reader = self.router.read_stream(&self.target, offset).await.ok()?;
                    let next = tokio::select! {
                        _ = self.deliver(reader) => return None,
                        next = registration.change_from(activity) => next,
                    };
                    self.update(false).await?;
                    next
                }
            };
        }
    }

    /// Tells the client, and returns the offset in its reply.
    async fn update(&self, active: bool) -> Option<Option<OffsetSpec>> {
        let (reply, replied) = oneshot::channel();
        let exchange = async {
            self.say(Event::Update { active, reply }).await?;
            replied.await.ok()
        };
        tokio::time::timeout(UPDATE_TIMEOUT, exchange).await.ok()?
    }

    /// Runs until the stream is deleted or a chunk is lost. Cancelling it costs no credit.
    async fn deliver(&self, mut reader: Reader) -> Option<()> {
        loop {
            drop(self.credit.acquire().await);
            reader.fill().await.ok()?;
            let local = self.router.streams().local_status(self.target.group).and_then(|status| status.extent);
            let committed = local.unwrap_or_default().last_chunk;
            while let Some(next) = reader.front() {
                if !self.filter.matches(next.bloom()) {
                    reader.pop();
                    continue;
                }
                let bytes =
                    if self.budget.is_spent() { WINDOW_BYTES } else { next.stored().len().min(WINDOW_BYTES) } as u32;
                let turn = async {
                    let credit = self.credit.acquire().await.ok()?;
                    let room = Arc::clone(&self.window).acquire_many_owned(bytes).await.ok()?;
                    Some((credit, room, self.notify.reserve().await.ok()?))
                };
                let (credit, room, slot) = reader.wait_for(turn).await?;
                let Some(chunk) = reader.pop() else { break };
                let room = ChunkPermit { _window: room, charge: self.budget.charge(chunk.stored().len()) };
                let event = Event::Chunk { committed: committed.max(chunk.first_offset()), chunk, room };
                slot.send(Notice { id: self.id, serial: self.serial, event });
                credit.forget();
            }
        }
    }
}
