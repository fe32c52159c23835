//! Marks the first delivery of a message that another broker had already delivered.

use bytes::Bytes;
use warren_proto::message::Message;

/// Whether a cutover has moved this message into `queue` as a redelivery. Such a message always carries a failed
/// delivery, so ordinary messages are not parsed here.
#[inline]
pub(super) fn was_delivered_elsewhere(container: &Bytes, delivery_count: u32, queue: &str) -> bool {
    delivery_count > 0 && Message::parse(container.clone()).is_ok_and(|message| message.is_redelivered_in(queue))
}
