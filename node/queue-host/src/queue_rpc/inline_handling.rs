//! Which requests and events are so small that waking another thread would cost more than handling them.

use super::protocol::{Body, QueueEvent, QueueItem, QueueReply, QueueRequest, QueuedMessage, ToQueue, ToSession};

/// The most messages and commands in a small request.
pub(crate) const SMALL_ITEMS: usize = 32;
/// The most message bytes in a small request or event.
pub(crate) const SMALL_BYTES: usize = 32 << 10;

impl ToQueue {
    pub(crate) fn is_small(&self) -> bool {
        let mut items = 0;
        let mut bytes = 0;
        self.items.iter().all(|item| {
            match item {
                QueueItem::Publishes { messages, .. } => {
                    items += messages.len();
                    bytes += messages.iter().take(SMALL_ITEMS).map(QueuedMessage::len).sum::<usize>();
                }
                QueueItem::Command { request: QueueRequest::Commit(commit), .. } => {
                    items += commit.results.len() + commit.settlements.len();
                    bytes += commit.bytes();
                }
                QueueItem::Command { request: QueueRequest::Stream(_), .. }
                | QueueItem::Stat { .. }
                | QueueItem::Redeliver { .. }
                | QueueItem::Ended => return false,
                QueueItem::Command { .. } => items += 1,
            }
            items <= SMALL_ITEMS && bytes <= SMALL_BYTES
        })
    }
}

impl ToSession {
    pub(crate) fn is_small(&self) -> bool {
        match &self.event {
            QueueEvent::Enqueued { .. } | QueueEvent::Replied { reply: QueueReply::Done | QueueReply::Empty, .. } => {
                true
            }
            QueueEvent::Replied { reply: QueueReply::Got { message, .. }, .. } => {
                matches!(&message.body, Body::Here(container) if container.len() <= SMALL_BYTES)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::ids::{GroupId, NodeId, Reference, SessionRef};

    use super::*;
    use crate::queue_rpc::protocol::Delivery;

    fn got(body: Body) -> ToSession {
        let message = Delivery { msg_id: 0, acquired_count: 0, delivery_count: 0, body };
        let reply = QueueReply::Got { key: Reference(1), message, ready: 0 };
        let session = SessionRef { node: NodeId(1), incarnation: 1, id: 1 };
        let event = QueueEvent::Replied { correlation: 1, reply };
        ToSession { session, group: GroupId(7), leader: NodeId(2), term: 1, event }
    }

    #[test]
    fn the_reply_to_a_get_is_small_only_with_a_short_body_in_memory() {
        assert!(got(Body::Here(vec![0; SMALL_BYTES].into())).is_small());
        assert!(!got(Body::Here(vec![0; SMALL_BYTES + 1].into())).is_small());
        assert!(!got(Body::InLog(Reference(1), None)).is_small());
    }
}
