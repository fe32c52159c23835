//! Sessions. A session represents one AMQP channel, or its equivalent in another protocol, to the queues.
//!
//! A session lives inside its connection's task. Publishing, acknowledging and consuming only gather work; `flush`
//! sends each queue what it got since the last flush as one request. Replies of queues arrive through the connection's
//! [`EventReceiver`](registry::EventReceiver) and are given to [`Session::handle`].
//!
//! The state is in the parts below, each with its invariant. [`Session`] passes calls (`api`, `close`) and events
//! (`events`) between them, and is the only one that flushes.
//!
//! | Module | Type | Its part |
//! |---|---|---|
//! | `ordered` | `OrderedStream` | Brings operations to one queue, once and in order. Start here. |
//! | `driver` | `Driver` | Connects the streams to the transport, the memory budget and admission control. |
//! | `publish` | `Publishing` | Hands a message to its queues, and joins their replies into one confirm. |
//! | `consume` | `Consuming` | Consumers, gets, deliveries and settlements, with credit and prefetch. |
//! | `transaction` | `Transaction` | Holds publishes and settlements until a commit. |
//! | `barrier` | [`Barrier`], [`Checkpoint`] | Points in the streams that a caller can wait for. |
//! | `report` | `Reporting` | Statistics, events and traces. |
//! | `linger` | `Linger` | Leaves the queues once the session has ended. |
//! | `closed` | [`ClosedChannels`] | Keeps what ended sessions leave for absent nodes. |

mod api;
mod barrier;
mod close;
mod closed;
mod consume;
mod driver;
mod events;
#[cfg(test)]
mod fixtures;
mod linger;
mod ordered;
mod outstanding;
mod publish;
mod report;
mod transaction;

use std::sync::Arc;

use warren_env::time::Instant;
use warren_error::{BrokerError, Failure};
use warren_proto::ids::SessionRef;

use crate::queue_rpc::protocol::QueueReply;
pub use crate::queue_rpc::registry;
use crate::queue_rpc::router::QueueRouter;
use consume::Consuming;
use driver::Driver;
use publish::Publishing;
use registry::EventSender;
use report::Reporting;
use transaction::Transaction;
use transaction::atomic::Committing;

pub use barrier::{Barrier, Checkpoint};
pub use closed::{ClosedChannels, Obstacle, Pressure, Undelivered};
pub use consume::consumer::{ConsumerSpec, client_tag};
pub use consume::deliver::{Delivered, Output};
pub use consume::flow::credit::{CreditEvent, CreditGrant};
pub use consume::unacked;
pub use outstanding::Outstanding;
pub use publish::dropped::DroppedPublish;
pub use publish::{PublishOptions, confirms};
pub use report::events::Owner;
pub use transaction::atomic::AtomicCommit;

/// One channel's publishes, consumers and unacknowledged deliveries.
pub struct Session {
    /// Dropped first, so that the session is unregistered before its end is reported.
    driver: Driver,
    publishing: Publishing,
    transaction: Option<Box<Transaction>>,
    /// Set by the first commit that publishes.
    committing: Option<Box<Committing>>,
    consuming: Consuming,
    reporting: Reporting,
}

impl Session {
    /// A session whose events go to `events`.
    pub fn open(router: &Arc<QueueRouter>, events: EventSender) -> Self {
        Session {
            driver: Driver::open(router, events),
            publishing: Publishing::default(),
            transaction: None,
            committing: None,
            consuming: Consuming::new(router.sessions().budget()),
            reporting: Reporting::default(),
        }
    }

    /// Makes `consume` and `get` wait up to a minute for a classic queue whose node has crashed. Use this only if the
    /// wait blocks no other work of the caller.
    pub fn wait_for_crashed_nodes(&mut self) {
        self.driver.options.waits_for_homes = true;
    }

    /// The identity by which queues know this session.
    pub fn id(&self) -> SessionRef {
        self.driver.id()
    }

    /// Whether an event for `session` is this session's.
    pub fn owns(&self, session: SessionRef) -> bool {
        session == self.driver.id() || self.driver.streams.values().any(|stream| stream.enqueuer() == session)
    }

    /// The session's own identity, and those under which its streams currently publish.
    pub fn identities(&self) -> Vec<SessionRef> {
        self.driver.identities()
    }

    /// Returns a function that sends the session an event without effect, so that its connection wakes and flushes it.
    pub fn waker(&self) -> impl Fn() + Send + Sync + use<> {
        self.driver.waker()
    }

    /// Sends every queue what was gathered for it.
    pub fn flush(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.flush();
        }

        self.publishing.reroute(&mut self.driver);
        let (_, uncommitted) = self.uncommitted();
        self.consuming.review_overdraft(&mut self.driver, uncommitted);
        self.consuming.request_credit(&mut self.driver);
        self.flush_counts();
        self.publishing.flush_unconfirmed(&self.driver);

        let consumers = self.consuming.consumers();
        let exists = |tag: &[u8]| consumers.number_of(tag).is_some();
        self.reporting.report_consumers(self.driver.router.metadata(), consumers.tags().len(), exists);

        self.driver.streams.recount();
        if self.driver.streams.has_dirty() || self.publishing.has_backlog() {
            let now = Instant::now();
            self.flush_streams(now);
            self.serve_backlog(now);
        }
        self.send();
    }

    fn flush_counts(&mut self) {
        self.reporting.flush_counts(&self.driver.router.stats, self.consumer_count(), self.publishing.confirms());
    }

    /// Moves publishes from the fan-out backlog to their queues' streams, one queue at a time, while there is room. If
    /// it stops early, a pending reply will wake the session to continue.
    fn serve_backlog(&mut self, now: Instant) {
        let Some(mut round) = self.publishing.start_round(now) else { return };
        self.admit();
        while self.publishing.serve_turn(&mut self.driver, &mut round, now) {
            self.flush_streams(now);
        }
    }

    /// Checks each part, and that the parts agree. Holds after [`send`](Self::send), outside a commit.
    fn check_invariants(&self) {
        let (_, uncommitted) = self.uncommitted();
        self.driver.check_invariants();
        self.publishing.check_invariants(&self.driver.streams);
        self.consuming.check_invariants(&self.driver.streams, uncommitted);
        self.reporting.check_invariants();
        if let Some(transaction) = &self.transaction {
            transaction.check_invariants();
        }
    }
}

fn unexpected(reply: &QueueReply) -> BrokerError {
    BrokerError::from(Failure::UnexpectedSessionReply { reply: format!("{reply:?}") })
}
