//! Estimates the log bytes that large headers free as their messages leave.
//!
//! The replicated state has only the size of each body, and allows every message a fixed amount beside it. Without this
//! estimate, a queue whose bytes are mostly headers would never find a snapshot worth taking.

use warren_queues::StoredMessage;
use warren_queues::quorum::Modify;

/// The fixed number of bytes, beside the body, that the queue's state counts as reclaimable for each message that
/// leaves.
const COUNTED_BYTES: u64 = 256;
/// Stands in for header bytes of unknown size. It is large enough to make a snapshot due.
const UNKNOWN_BYTES: u64 = 1 << 40;

#[derive(Debug, Default)]
pub(super) struct HeaderBytes {
    /// The header bytes of the messages in the queue, counting only what exceeds [`COUNTED_BYTES`] for each.
    held: u64,
    /// The number of messages that `held` is spread over.
    messages: u64,
    /// Whether the queue was restored from a snapshot with messages, whose header sizes are unknown.
    has_unknown: bool,
    reclaimable: u64,
}

impl HeaderBytes {
    pub fn restored(messages: u64) -> Self {
        HeaderBytes { messages, has_unknown: messages > 0, ..HeaderBytes::default() }
    }

    #[inline]
    pub fn add(&mut self, message: &StoredMessage) {
        self.held += u64::from(message.meta_size()).saturating_sub(COUNTED_BYTES);
        self.messages += 1;
    }

    /// Counts annotations that stay in the log. They may have replaced others, so they also count as reclaimable now.
    pub fn add_annotations(&mut self, modify: &Modify) {
        let bytes: u64 = modify.annotations.iter().map(|(name, value)| (name.len() + value.len()) as u64).sum();
        self.held += bytes;
        self.reclaimable += bytes;
    }

    /// Updates the estimate after an entry, when `remaining` messages are left in the queue. Each message that has left
    /// frees an equal share of `held`.
    #[inline]
    pub fn settle(&mut self, remaining: u64) {
        let before = std::mem::replace(&mut self.messages, remaining);
        if self.held > 0 && before > remaining {
            let kept = (u128::from(self.held) * u128::from(remaining) / u128::from(before)) as u64;
            self.reclaimable += self.held - kept;
            self.held = kept;
        }
        if remaining == 0 && std::mem::take(&mut self.has_unknown) {
            self.reclaimable += UNKNOWN_BYTES;
        }
    }

    pub fn reclaimable(&self) -> u64 {
        self.reclaimable
    }

    pub fn take_reclaimable(&mut self) -> u64 {
        std::mem::take(&mut self.reclaimable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_freed_as_their_messages_leave() {
        let size = COUNTED_BYTES as u32 + 20_000;
        let message = StoredMessage::new(size, vec![0; size as usize].into()).unwrap();
        let mut headers = HeaderBytes::default();
        (0..100).for_each(|_| headers.add(&message));

        let freed = [100, 75, 0].map(|remaining| {
            headers.settle(remaining);
            headers.take_reclaimable()
        });
        assert_eq!(freed, [0, 500_000, 1_500_000]);
    }

    #[test]
    fn a_restored_backlog_is_worth_one_snapshot_once_it_is_gone() {
        let mut headers = HeaderBytes::restored(100);
        let is_worth = [50, 0, 0].map(|remaining| {
            headers.settle(remaining);
            headers.take_reclaimable() > 0
        });
        assert_eq!(is_worth, [false, true, false]);
    }
}
