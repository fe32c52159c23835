//! Which requests and events are so small that waking another thread would cost more than handling them.

use super::protocol::{QueueEvent, QueueItem, QueueReply, QueueRequest, QueuedMessage, ToQueue, ToSession};

/// The most messages or commands.
pub(crate) const SMALL_ITEMS: usize = 32;
/// The most bytes.
pub(crate) const SMALL_BYTES: usize = 32 << 10;

impl ToQueue {
    pub(crate) fn is_small(&self) -> bool {
        self.items.len() <= SMALL_ITEMS
            && self.items.iter().all(|item| match item {
                QueueItem::Publishes { messages, .. } => {
                    messages.len() <= SMALL_ITEMS
                        && messages.iter().map(QueuedMessage::len).sum::<usize>() <= SMALL_BYTES
                }
                QueueItem::Command { request, .. } => !matches!(request, QueueRequest::Stream(_)),
                QueueItem::Stat { .. } | QueueItem::Redeliver { .. } | QueueItem::Ended => false,
            })
    }
}

impl ToSession {
    pub(crate) fn is_small(&self) -> bool {
        matches!(self.event, QueueEvent::Enqueued { .. } | QueueEvent::Replied { reply: QueueReply::Done, .. })
    }
}
