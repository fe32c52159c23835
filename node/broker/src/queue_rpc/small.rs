//! Which requests and events are so small that waking another thread would cost more than handling them.

use super::protocol::{QueueEvent, QueueItem, QueueReply, QueueRequest, QueuedMessage, ToQueue, ToSession};

/// The most messages or commands.
pub(crate) const SMALL_ITEMS: usize = 32;
/// The most bytes.
pub(crate) const SMALL_BYTES: usize = 32 << 10;

impl ToQueue {
    pub(crate) fn is_small(&self) -> bool {
        let (mut items, mut bytes) = (0, 0);
        self.items.iter().all(|item| {
            match item {
                QueueItem::Publishes { messages, .. } => {
                    items += messages.len();
                    bytes += messages.iter().take(SMALL_ITEMS).map(QueuedMessage::len).sum::<usize>();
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
        matches!(self.event, QueueEvent::Enqueued { .. } | QueueEvent::Replied { reply: QueueReply::Done, .. })
    }
}
