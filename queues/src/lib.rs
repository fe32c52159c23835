//! The queue state machines: pure, deterministic, without I/O, clock or randomness.
//!
//! This publishes a message to a quorum queue, and gets it:
//!
//! ```
//! use warren_proto::ids::{NodeId, Reference, SessionRef};
//! use warren_queues::quorum::{Command, Config, Effects, Enqueue, LATEST, Meta, Queue};
//! use warren_queues::{ConsumerId, Reply, StoredMessage};
//!
//! let mut queue = Queue::new(Config::default());
//! let mut effects = Effects::new();
//! // The log gives each command its place and its time.
//! let at = |index| Meta { reference: Reference::new(index, 0), term: 1, ts_ms: 1_000, version: LATEST };
//!
//! let message = StoredMessage::new(0, "hello".into()).expect("it is under 4 GiB");
//! let publish = Enqueue { origin: None, delivery_count: 0, priority: None, ttl_ms: None, message };
//! assert_eq!(queue.apply(&at(1), Command::Enqueue(publish), &mut effects), Reply::Ok);
//!
//! let session = SessionRef { node: NodeId(1), incarnation: 1, id: 1 };
//! let consumer = ConsumerId { session, tag: "worker".into() };
//! let get = Command::Dequeue { consumer, settled: false, default_timeout_ms: None };
//! let Reply::Got { message, .. } = queue.apply(&at(2), get, &mut effects) else { panic!("the queue is empty") };
//!
//! // The queue keeps no body. It names the command in the log that has it.
//! assert_eq!(message.reference, at(1).reference);
//! assert_eq!(queue.overview().unacked, 1);
//! ```
//!
//! [`quorum::Queue`] is replicated: every member of a Raft group applies the same commands and gets the same state;
//! bodies stay in the log. [`classic::Machine`] lives on one node and leaves its bodies to its host. Both take a
//! command, change their state, return a [`Reply`] and push what must happen outside into an [`Effects`] buffer.
//! [`stream::Stream`] is replicated too: it assigns offsets and segments to chunks, and decides what retention deletes.
//!
//! Start at [`quorum::Queue::apply`]. A message is *ready* until it is delivered, and then *unsettled* until its
//! consumer settles it. One that is *requeued* is ready again. One that is rejected, expires or exceeds a limit is
//! *dead-lettered*: it leaves the queue, through its [`outbox`] if there is a dead-letter exchange.

pub mod classic;
pub mod handover;
pub mod outbox;
pub mod quorum;
pub mod stream;

mod annotations;
mod arrivals;
mod backlog;
mod checked_out;
mod consumer;
mod consumers;
mod credit;
mod defect;
mod drops;
mod early_expiry;
mod effects;
mod enqueuer;
mod inventory;
mod message;
mod msg_ids;
mod pause;
mod purges;
mod put;
mod reply;
mod retention;
mod selection;
mod service;
mod session;
mod sessions;
mod wire;
mod withholding;

#[cfg(feature = "defects")]
pub use defect::{Defect, break_rule};

pub use backlog::{Arrival, Depth, OldestDelivery, Outlook};
pub use consumer::{ConsumerId, ConsumerKey, ConsumerMeta, ConsumerRef};
pub use credit::CreditState;
pub use drops::Drops;
pub use effects::{Carries, Deliver, Effects};
pub use enqueuer::Origin;
pub use inventory::{Inventory, Listed, Standing};
pub use message::StoredMessage;
pub use msg_ids::{MsgIds, Run};
pub use pause::PauseEpoch;
pub use purges::RecentPurges;
pub use put::Put;
pub use reply::Reply;
pub use selection::Selection;
pub use session::SessionLoss;
pub use wire::DecodeError;
