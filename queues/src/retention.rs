//! Rules of length and time to live that all queue types share.

/// Whether a queue of `messages` messages with `bytes` body bytes is over either limit.
pub(crate) fn exceeds((messages, bytes): (u64, u64), max_length: Option<u64>, max_bytes: Option<u64>) -> bool {
    max_length.is_some_and(|limit| messages > limit) || max_bytes.is_some_and(|limit| bytes > limit)
}

/// A message's time to live in ms: the lower of its own and its queue's.
pub(crate) fn time_to_live(of_message: Option<u64>, of_queue: Option<u64>) -> Option<u64> {
    of_message.into_iter().chain(of_queue).min()
}

/// When a message expires that reaches a classic queue at `now_ms`.
pub(crate) fn classic_expiry(now_ms: u64, ttl_ms: u64) -> u64 {
    // Add 1 ms to any time but 0, because the clock is rounded down and no message may expire early.
    now_ms.saturating_add(ttl_ms).saturating_add(u64::from(ttl_ms > 0))
}
