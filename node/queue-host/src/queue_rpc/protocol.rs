//! What sessions and queues say to each other. Inside a node these types travel as they are; between nodes as the
//! protobuf messages of `proto/peer/broker.proto` (see [`wire`](super::wire)).

use std::sync::Arc;

use bytes::Bytes;
use warren_proto::amqp10::Value;
use warren_proto::ids::{GroupId, NodeId, Reference, SessionRef};
use warren_proto::message::directives::{DEFERRAL_TOKEN, deferral_digest};
pub use warren_queues::quorum::{Attributes, ConsumerStatus};
use warren_queues::{CreditState, MsgIds, PauseEpoch, Selection};
use warren_raft::machine::EntryReader;

pub(crate) use super::body::load;
pub use super::body::{Body, BodySource, load_bodies};
pub use super::commit::{CommitRequest, CommitResult, SettledDeliveries};
pub use super::stats::{ConsumerStats, Continuity, QueueStats};

/// One request from a session to a queue. It typically holds the operations from one read of the client's socket.
#[derive(Debug)]
pub struct ToQueue {
    /// The queue.
    pub group: GroupId,
    /// The session that asks and will get a reply.
    pub from: SessionRef,
    /// In the session's order.
    pub items: Vec<QueueItem>,
    /// The request's place in the session's ordered stream. `None` for a request outside that stream.
    pub position: Option<Position>,
    /// Whether the messages come from a queue's outbox, and so may use the disk space that is kept for those.
    pub is_from_outbox: bool,
}

impl ToQueue {
    /// A request that depends on no other.
    pub fn new(group: GroupId, from: SessionRef, items: Vec<QueueItem>) -> Self {
        ToQueue { group, from, items, position: None, is_from_outbox: false }
    }

    /// Whether the request publishes or subscribes, which a sealed queue must refuse.
    pub(crate) fn publishes_or_subscribes(&self) -> bool {
        self.items.iter().any(|item| match item {
            QueueItem::Publishes { .. }
            | QueueItem::Command { request: QueueRequest::Attach { .. } | QueueRequest::Commit(_), .. } => true,
            QueueItem::Command { request: QueueRequest::Stream(operation), .. } => {
                matches!(**operation, warren_queues::stream::Operation::Subscribe(_))
            }
            _ => false,
        })
    }
}

/// The place of a request among those of one session to one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The id of the session. It differs from that of [`ToQueue::from`] where the session publishes under a new
    /// identity.
    pub session: u64,
    /// Counts the session's requests to the queue. A resend gets a new number.
    pub number: u64,
    /// Earlier operations have no reply yet, so the queue must refuse this request unless it accepted the one before.
    pub chained: bool,
}

/// One thing that a session asks of a queue.
#[derive(Debug)]
pub enum QueueItem {
    /// Messages with consecutive sequence numbers from `first_seq`.
    Publishes {
        /// Sequence number of the first.
        first_seq: u64,
        /// The messages.
        messages: Vec<QueuedMessage>,
        /// Whether the queue may have stored these messages before it forgot the session. A classic queue marks them as
        /// redelivered.
        may_repeat: bool,
        /// Whether someone lets go of one of these messages on the queue's reply. Otherwise a classic queue replies
        /// before it has synced them.
        needs_sync: bool,
    },
    /// A command of the queue machine, whose reply is [`QueueEvent::Replied`] with the same correlation.
    Command {
        /// Chosen by the session.
        correlation: u64,
        /// What to do.
        request: QueueRequest,
    },
    /// Asks for the queue's stats.
    Stat {
        /// Chosen by the session.
        correlation: u64,
        /// Set by declares: restarts the queue's expiry. A queue that is being deleted replies
        /// [`QueueReply::NotFound`].
        renew: bool,
    },
    /// Asks for the deliveries of a consumer again, from a message id on, because the session missed them. The session
    /// repeats the request, starting after the last id of each reply, until a reply is empty.
    Redeliver {
        /// The consumer's tag.
        tag: Bytes,
        /// The first id that the session did not get.
        from_msg_id: u64,
    },
    /// The session no longer exists. Its node sends this when it receives an event for an unknown session.
    Ended,
}

impl QueueItem {
    /// Whether the item gives the queue messages to store.
    pub(crate) fn has_messages(&self) -> bool {
        matches!(self, QueueItem::Publishes { .. } | QueueItem::Command { request: QueueRequest::Commit(_), .. })
    }
}

/// A command for a queue, in a form that is independent of the queue's machine version. All commands are
/// safe to apply twice. A repeated `Sent` merely allows a few extra deliveries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueRequest {
    /// Subscribe, or change a subscription.
    Attach {
        /// The consumer's tag.
        tag: Bytes,
        /// Deliveries count as acknowledged once they are sent.
        no_ack: bool,
        /// Sole consumer (classic queues).
        exclusive: bool,
        /// Deliveries are bounded by [`Credit`](Self::Credit), not by `prefetch`.
        credited: bool,
        /// The most unsettled deliveries that the client allows; 0 means no limit.
        prefetch: u32,
        /// Higher is served first.
        priority: i32,
        /// The client's arguments, for listings.
        arguments: Bytes,
        /// Who consumes, for listings.
        user: String,
        /// The consumer's own acknowledgement timeout, in ms.
        timeout_ms: Option<u64>,
        /// The node's timeout, which applies if neither the consumer nor the queue has one.
        default_timeout_ms: Option<u64>,
    },
    /// Take one message.
    Dequeue {
        /// Unique in the session; a repeat gets the same message again until the message is settled.
        tag: Bytes,
        /// The acknowledgement timeout in ms that applies if the queue has none of its own.
        default_timeout_ms: Option<u64>,
    },
    /// Register the session as a publisher. The reply says whether the queue is full.
    Register,
    /// Settle deliveries.
    Settle {
        /// The consumer's key.
        key: Reference,
        /// What the client did with them.
        settlement: Settlement,
        /// In the client's order.
        ids: MsgIds,
    },
    /// Report that deliveries were sent to a consumer without a prefetch limit, so that a classic queue may assign
    /// more.
    Sent {
        /// The consumer's key.
        key: Reference,
        /// The deliveries since the last such report.
        count: u32,
    },
    /// Take back deliveries that the client has not seen, without marking them as redelivered, and assign none until
    /// the next attach. Replies `Credited` with the next message id, or `NotFound`. Only classic queues support it.
    Withhold {
        /// The consumer's key.
        key: Reference,
        /// The first id that the client has not seen.
        from_msg_id: u64,
        /// Grows with each such request of the session, so that the queue recognises a resend.
        serial: u64,
    },
    /// Give a consumer more time for the messages that it holds, but no more than a whole timeout from now. A resend
    /// only makes a timeout later. A replicated queue needs machine version 10 for it.
    Postpone {
        /// The consumer's key.
        key: Reference,
        /// The additional time.
        by_ms: u64,
    },
    /// Set a consumer's credit. Replies `Credited` or `NotFound`.
    Credit {
        /// The consumer's key.
        key: Reference,
        /// Messages that the consumer may be given, counted from `delivery_count`.
        credit: u32,
        /// The queue's delivery count as far as the session has seen deliveries.
        delivery_count: u32,
        /// Credit that cannot be used now is given up.
        drain: bool,
    },
    /// Requeue or dead-letter deliveries, with annotations.
    Modify {
        /// The consumer's key.
        key: Reference,
        /// In the client's order.
        ids: MsgIds,
        /// The outcome.
        modification: Box<Modification>,
    },
    /// Deliver the messages that are deferred under some tokens to a consumer. Only quorum queues support it.
    Claim {
        /// The consumer's tag. Its key is unknown until the attach has been answered, which a claim need not await.
        tag: Bytes,
        /// Grows with each claim of the consumer, so that the queue recognises a resend.
        serial: u64,
        /// The digests of the tokens.
        tokens: Vec<warren_queues::quorum::Key>,
    },
    /// End a subscription and requeue what it holds.
    Remove {
        /// The consumer's tag.
        tag: Bytes,
    },
    /// End a subscription; what it holds can still be settled.
    Cancel {
        /// The consumer's tag.
        tag: Bytes,
    },
    /// Drop the ready messages; a repeat drops nothing and gets the first reply.
    PurgeOnce {
        /// Drawn at random for each purge, and the same in its repeats.
        id: u64,
    },
    /// Replies `NotFound` if the queue has irrevocably decided to be deleted, otherwise `Done`. Changes nothing.
    Probe,
    /// Drop waiting messages of a replicated queue by their references. Replies `Purged`.
    Delete(Selection),
    /// Stop or resume deliveries.
    Pause(PauseEpoch),
    /// Drop the delayed message with a schedule id, unless it is due. Replies `Purged` with 1 or 0. Only quorum queues
    /// support it.
    CancelScheduled {
        /// The digest of the id.
        id: warren_queues::quorum::Key,
        /// Drawn at random for each call, and the same in its repeats.
        call: u64,
    },
    /// Settle deliveries and publish their results in one log entry. Only quorum queues support it.
    Commit(Arc<CommitRequest>),
    /// An operation that only streams have.
    Stream(Box<warren_queues::stream::Operation>),
    /// A session ended.
    SessionGone {
        /// The sender itself, or another identity under which it has published.
        session: SessionRef,
    },
}

/// The outcome `modified` of AMQP 1.0. Classic queues apply only its two flags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Modification {
    /// Whether it counts as a failed delivery.
    pub failed: bool,
    /// Dead-letter rather than requeue.
    pub undeliverable_here: bool,
    /// When the message is ready again, in ms since 1970.
    pub deliver_at_ms: Option<u64>,
    /// Names with encoded AMQP 1.0 values.
    pub annotations: Vec<(Bytes, Bytes)>,
}

impl Modification {
    /// The digest of the token by which the messages can be claimed until their delivery time, if they have both.
    pub(crate) fn deferral_token(&self) -> Option<warren_queues::quorum::Key> {
        self.deliver_at_ms.filter(|_| !self.undeliverable_here)?;
        let (_, encoded) = self.annotations.iter().find(|(name, _)| name[..] == *DEFERRAL_TOKEN.as_bytes())?;
        let Value::String(token) = Value::read(&mut &encoded[..]).ok()? else { return None };
        deferral_digest(token)
    }
}

/// How a client settles deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    /// The client has processed the message.
    Ack,
    /// Back to the queue; `failed` if it counts as a failed delivery.
    Requeue {
        /// Whether the attempt failed.
        failed: bool,
    },
    /// Dead-letter or drop; `failed` as above.
    Discard {
        /// Whether the attempt failed.
        failed: bool,
    },
}

/// The reply to a [`QueueRequest`].
#[derive(Debug, Clone)]
pub enum QueueReply {
    /// Applied.
    Done,
    /// Subscribed.
    Attached {
        /// The consumer's key in later requests.
        key: Reference,
    },
    /// One message.
    Got {
        /// Key of the temporary consumer that holds it.
        key: Reference,
        /// The message.
        message: Delivery,
        /// The number of messages that are still ready.
        ready: u64,
    },
    /// The reply to `Credit`: the consumer's state after the queue has made the deliveries that the credit allows.
    Credited(CreditState),
    /// Nothing to take.
    Empty,
    /// Purged.
    Purged {
        /// Messages dropped.
        count: u64,
    },
    /// No such consumer, or the queue is being deleted.
    NotFound,
    /// The queue's machine version does not support the request; nothing changed.
    Unsupported,
    /// There is an exclusive consumer, or the new consumer is exclusive and the queue has others.
    ExclusiveUse,
    /// The queue has a single active consumer, which a dequeue must not bypass.
    SingleActive,
    /// A stream's reply.
    Stream(Box<warren_proto::peer::StreamReply>),
    /// The session is known.
    Registered {
        /// Whether the queue is full, so that the session must refuse publishes.
        reject: bool,
    },
}

impl QueueReply {
    /// The reply to [`QueueRequest::Withhold`]. An unknown consumer has no next message id.
    pub(crate) fn withheld(next_msg_id: Option<u64>) -> Self {
        next_msg_id.map_or(QueueReply::NotFound, |next_msg_id| {
            QueueReply::Credited(CreditState { next_msg_id, delivery_count: 0, credit: 0, available: 0, active: false })
        })
    }
}

/// A message on its way to a queue: the container's head and body.
#[derive(Debug, Clone, Default)]
pub struct QueuedMessage {
    /// Exchange, routing keys and properties, encoded.
    pub head: Bytes,
    /// The body.
    pub body: Bytes,
    /// The message's priority, time to live and delivery count, which quorum queues need.
    pub attributes: Attributes,
}

impl QueuedMessage {
    /// Bytes that it occupies in buffers and logs.
    pub fn len(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// Whether head and body are both empty, which is never true of a valid message.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Body bytes that one [`QueueEvent::Deliver`] carries, unless its first message alone has more.
pub const DELIVERY_BYTES: usize = 128_000;

/// A byte limit for a batch of messages. The first message always fits, so that a large one cannot block progress.
#[derive(Debug)]
pub struct BatchRoom {
    left: usize,
    used: bool,
}

impl BatchRoom {
    /// Room for `bytes`.
    pub fn new(bytes: usize) -> Self {
        BatchRoom { left: bytes, used: false }
    }

    /// Counts `bytes`, and returns whether they fit.
    pub fn take(&mut self, bytes: u32) -> bool {
        let bytes = bytes as usize;
        let fits = !self.used || bytes <= self.left;
        self.used = true;
        self.left = self.left.saturating_sub(bytes);
        fits
    }
}

/// The term of events from a queue without elections, or from a node that sends no terms.
pub const NO_TERM: u64 = 0;

/// What a queue tells a session.
#[derive(Debug)]
pub struct ToSession {
    /// The session.
    pub session: SessionRef,
    /// The queue.
    pub group: GroupId,
    /// The node that led the queue when the event was sent.
    pub leader: NodeId,
    /// The Raft term in which the event was sent, or [`NO_TERM`].
    pub term: u64,
    /// What happened.
    pub event: QueueEvent,
}

/// How publishes ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnqueueOutcome {
    /// The messages were enqueued, now or by an earlier attempt, and can be confirmed.
    Enqueued,
    /// A gap: the session resends everything that is pending.
    OutOfSequence,
    /// The queue does not know this enqueuer (any more).
    UnknownEnqueuer,
    /// The queue refuses messages.
    Rejected,
    /// The queue's members cannot decode the publish, so it was not enqueued.
    Unsupported,
}

impl<M> From<&warren_queues::Reply<M>> for EnqueueOutcome {
    /// What the queue's reply to a publish means to its session.
    fn from(reply: &warren_queues::Reply<M>) -> Self {
        match reply {
            warren_queues::Reply::Ok => EnqueueOutcome::Enqueued,
            warren_queues::Reply::OutOfSequence { .. } => EnqueueOutcome::OutOfSequence,
            warren_queues::Reply::UnknownEnqueuer => EnqueueOutcome::UnknownEnqueuer,
            // `NotFound` comes from a full queue that refuses each publish itself, or means that the schedule id is
            // invalid.
            warren_queues::Reply::NotFound => EnqueueOutcome::Rejected,
            _ => EnqueueOutcome::Unsupported,
        }
    }
}

/// Something that happened at a queue and concerns one session.
#[derive(Debug)]
pub enum QueueEvent {
    /// Publishes `first_seq..=last_seq` were applied.
    Enqueued {
        /// First sequence number.
        first_seq: u64,
        /// Last sequence number.
        last_seq: u64,
        /// The outcome of every publish in the range.
        outcome: EnqueueOutcome,
    },
    /// A command was applied.
    Replied {
        /// The number that the session gave the command.
        correlation: u64,
        /// The reply.
        reply: QueueReply,
    },
    /// Messages were assigned to one of the session's consumers.
    Deliver {
        /// The consumer's tag.
        tag: Bytes,
        /// The consumer's key at the queue.
        key: Reference,
        /// In ascending message id.
        messages: Vec<Delivery>,
        /// Whether this is the reply to [`QueueItem::Redeliver`]. It then has the consumer's unsettled deliveries from
        /// the requested id on, as many as fit into one event.
        again: bool,
    },
    /// Another member leads now: resend what is pending. Publishes are not refused any more, unless the new leader
    /// reports that the queue is full.
    LeaderChanged,
    /// The queue has exceeded its length limit, or has room again. The session refuses publishes while the queue is
    /// full.
    Status {
        /// True while the queue is full.
        reject: bool,
    },
    /// Messages were taken from a consumer that held them too long; late settlements of them mean nothing.
    Released {
        /// The consumer's tag.
        tag: Bytes,
        /// The consumer's key at the queue.
        key: Reference,
        /// The deliveries that were requeued.
        ids: MsgIds,
        /// Whether a `basic.get` held them.
        dequeue: bool,
    },
    /// The node refused the request, and appended none of the listed operations to the log.
    NotLeader {
        /// The leader that it knows of.
        leader: Option<NodeId>,
        /// Commands that were refused.
        correlations: Vec<u64>,
        /// Lowest publish that was refused.
        first_seq: Option<u64>,
        /// Whether the node is the leader but is not ready or is overloaded, so that the session should retry there.
        busy: bool,
    },
    /// The node refused a whole request, because a disk of the queue has no room for its messages at the moment.
    NoRoom {
        /// Lowest publish that was refused. `None` if the messages were those of a commit.
        first_seq: Option<u64>,
    },
    /// Asks whether the session is still there; the session itself need not reply.
    Ping,
    /// A consumer that grants credit became, or ceased to be, the single active one.
    ActivityChanged {
        /// The consumer's tag.
        tag: Bytes,
    },
    /// The queue is gone.
    Eol,
    /// The queue's stats.
    Stats {
        /// The session's number for the question.
        correlation: u64,
        /// The stats.
        stats: Box<QueueStats>,
    },
}

/// One message handed to a consumer.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// Its number within the consumer.
    pub msg_id: u64,
    /// Times it was handed out and requeued before.
    pub acquired_count: u32,
    /// Times it failed before.
    pub delivery_count: u32,
    /// The stored container.
    pub body: Body,
}

impl QueueEvent {
    /// Bytes of message bodies that it keeps in memory.
    pub fn body_bytes(&self) -> usize {
        match self {
            QueueEvent::Deliver { messages, .. } => messages.iter().map(|m| m.body.len()).sum(),
            _ => 0,
        }
    }

    /// Whether a body has to be read before a client can have it.
    pub fn needs_bodies(&self) -> bool {
        match self {
            QueueEvent::Deliver { messages, .. } => messages.iter().any(|m| m.body.needs_read()),
            QueueEvent::Replied { reply: QueueReply::Got { message, .. }, .. } => message.body.needs_read(),
            _ => false,
        }
    }

    /// Whether a body could not be read. Such an event must not be sent to another node, which would decode the body as
    /// [`Body::Gone`] and skip the message.
    pub fn is_unreadable(&self) -> bool {
        let unreadable = |message: &Delivery| matches!(message.body, Body::Unreadable);
        match self {
            QueueEvent::Deliver { messages, .. } => messages.iter().any(unreadable),
            QueueEvent::Replied { reply: QueueReply::Got { message, .. }, .. } => unreadable(message),
            _ => false,
        }
    }

    /// Reads the bodies that are missing. Blocks on disk reads.
    pub fn load(&mut self, group: GroupId, entries: &Arc<dyn EntryReader>) {
        match self {
            QueueEvent::Deliver { messages, .. } => load_bodies(group, messages, entries),
            QueueEvent::Replied { reply: QueueReply::Got { message, .. }, .. } => {
                load(group, &mut [&mut message.body], entries);
            }
            _ => {}
        }
    }
}
