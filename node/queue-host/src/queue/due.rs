//! Tells a quorum queue when a restored message is due, whatever delay its headers asked for when it was published.
//!
//! Such a message is not deduplicated either: the queue may still know its key from before a purge. That is all that
//! it means to a classic queue, which takes it once `warren_0.4.0` is enabled.
//!
//! The time travels before the message's head, and the leader takes it off. Warren 0.2 would store it.

use bytes::Bytes;

/// No message format begins with it.
const MARK: u8 = 0xf0;

/// The head to publish for a message that is due at this cluster time, or at once with 0.
pub fn prefix(due_at_ms: u64, head: &[u8]) -> Bytes {
    [&[MARK][..], &due_at_ms.to_be_bytes(), head].concat().into()
}

/// The time and the message's own head.
#[inline]
pub(super) fn split(head: &[u8]) -> Option<(u64, &[u8])> {
    let (time, head) = head.strip_prefix(&[MARK])?.split_first_chunk()?;
    Some((u64::from_be_bytes(*time), head))
}
