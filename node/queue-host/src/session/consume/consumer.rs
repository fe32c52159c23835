//! The state that a session keeps for each consumer.

use std::time::Duration;

use bytes::Bytes;
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId, Reference};

use super::flow::credit::Credit;
use crate::queue_rpc::protocol::QueueRequest;
use crate::session::driver::Requests;

/// The parameters of `basic.consume`, or of its equivalent in another protocol.
#[derive(Debug, Clone)]
pub struct ConsumerSpec {
    /// Unique in the session.
    pub tag: Bytes,
    /// Deliveries count as acknowledged when they are sent.
    pub no_ack: bool,
    /// Sole consumer of a classic queue.
    pub exclusive: bool,
    /// The most unsettled deliveries that the client allows; 0 means no limit.
    pub prefetch: u16,
    /// Higher is served first.
    pub priority: i32,
    /// The client's arguments as it sent them, for listings.
    pub arguments: Bytes,
    /// Who consumes, for listings.
    pub user: String,
    /// The consumer's own acknowledgement timeout in ms, if it has set one.
    pub timeout_ms: Option<u64>,
}

/// The tag that the client chose, taken from the tag that a queue knows.
///
/// The session appends a zero byte and a number, because a client may reuse a tag while events for its previous
/// subscription are still on their way.
pub fn client_tag(tag: &[u8]) -> &[u8] {
    tag.iter().rposition(|byte| *byte == 0).map_or(tag, |end| &tag[..end])
}

/// The names by which a queue knows a consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::session) struct ConsumerHandle {
    /// Chosen by the session.
    pub tag: Bytes,
    /// Chosen by the queue. A queue that has forgotten the consumer assigns a new key when it attaches again.
    pub key: Reference,
}

/// A subscription, or the holder of one message from `basic.get`.
#[derive(Debug)]
pub(in crate::session) struct SessionConsumer {
    pub group: GroupId,
    /// The client's tag.
    pub tag: Bytes,
    pub handle: ConsumerHandle,
    /// The session acknowledges each delivery as it hands it to the client.
    pub no_ack: bool,
    /// Whether the client sends no acknowledgements. If `no_ack` is false, the frontend acknowledges each message after
    /// writing it.
    pub presettled: bool,
    /// Whether the session tells the queue how many deliveries it has sent to the client. A classic queue uses these
    /// reports to pace a consumer that has no prefetch limit.
    pub reports_sent: bool,
    /// The number of deliveries that were sent to the client and not yet reported to the queue.
    pub unreported: u32,
    /// Deliveries that the client has not settled. A cancelled consumer is forgotten once there are none.
    pub unsettled: usize,
    /// The time for which the connection's input may still be held before the queue has to postpone the timeouts again.
    pub advance: Duration,
    /// The next message id that is expected.
    pub next_msg_id: u64,
    /// Set while deliveries may be missing. The consumer then ignores all deliveries except the reply to `Redeliver`.
    pub resync: Option<Resync>,
    /// Whether a cancel is on its way to the queue. The consumer still takes deliveries meanwhile.
    pub cancelling: bool,
    /// Whether the consumer has ended. It is then kept only so that its deliveries can be settled.
    pub cancelled: bool,
    /// Its own prefetch limit; 0 is none.
    pub prefetch: u16,
    /// Whether the session's shared prefetch window applies. The consumer's unacknowledged deliveries then count
    /// against that window, and it gets no deliveries while the window is full.
    pub shares_window: bool,
    /// Whether the queue was sent `Withhold` because the shared window was full. The queue assigns the consumer no
    /// messages until it attaches again.
    pub is_withheld: bool,
    /// The correlation of the unanswered `Withhold` request, if any. The reply gives the message id from which
    /// deliveries are valid again.
    pub withholding: Option<u64>,
    /// The request that subscribed the consumer, kept for reattaching. `None` for the holder of a `basic.get` message.
    pub attach: Option<Box<QueueRequest>>,
    /// The correlation of the attach command that awaits the queue's reply, if there is one.
    pub attaching: Option<u64>,
    /// Set if the consumer grants credit instead of having a prefetch limit.
    pub credit: Option<Box<Credit>>,
    /// Set if the consumer reads a stream.
    pub feed: Option<super::feed::Feed>,
}

/// A consumer's pending request for deliveries that it has missed.
#[derive(Debug, Clone, Copy)]
pub(in crate::session) struct Resync {
    /// When the queue was asked.
    pub asked: Instant,
    /// The node that was asked, if one was.
    pub node: Option<NodeId>,
    /// Whether deliveries were ignored while this request was pending. The reply may lack them, so another request has
    /// to follow.
    pub passed_over: bool,
    /// The queue has sent the deliveries, but the shared window was full. Asking again is useless until there is room.
    pub awaits_room: bool,
}

impl Resync {
    pub fn new(node: Option<NodeId>) -> Self {
        Resync { asked: Instant::now(), node, passed_over: false, awaits_room: false }
    }
}

impl SessionConsumer {
    /// The holder of a message from `basic.get`. It is already cancelled, so settling the message removes it.
    pub fn holder(group: GroupId, handle: ConsumerHandle, msg_id: u64) -> Self {
        SessionConsumer {
            group,
            tag: Bytes::new(),
            handle,
            no_ack: false,
            presettled: false,
            reports_sent: false,
            unreported: 0,
            unsettled: 1,
            advance: Duration::ZERO,
            next_msg_id: msg_id + 1,
            resync: None,
            cancelling: false,
            cancelled: true,
            prefetch: 0,
            shares_window: false,
            is_withheld: false,
            withholding: None,
            attach: None,
            attaching: None,
            credit: None,
            feed: None,
        }
    }

    /// Asks the queue to resend this consumer's deliveries, starting at the next expected message id.
    pub fn request_missed(&mut self, leader: NodeId, requests: &mut Requests) {
        if let Some(feed) = &self.feed {
            return feed.resend();
        }
        tracing::debug!(group = %self.group, %leader, from = self.next_msg_id, "asking for missed deliveries");
        self.resync = Some(Resync::new(Some(leader)));
        requests.redeliver(leader, self.group, self.handle.tag.clone(), self.next_msg_id);
    }
}
