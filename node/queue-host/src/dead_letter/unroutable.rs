//! Bounds the dead letters that a TTL or a length limit has removed, and that have no route.
//!
//! Their queue's owner set a cap, which would cap nothing if these letters waited without bound. All queues whose
//! outboxes a node drains share one limit.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

/// The default limit is the disk's size divided by this number.
const SHARES_PER_DISK: u64 = 20;
/// The default limit if the disk's size is unknown.
const FALLBACK_BYTES: u64 = 1 << 30;

/// The default limit in bytes for a node that keeps its queues in `directory`.
pub fn disk_share(directory: &Path) -> u64 {
    warren_files::total_space(directory).map_or(FALLBACK_BYTES, |size| size / SHARES_PER_DISK)
}

/// A number of letters, which take memory, and their size on disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub letters: u64,
    pub bytes: u64,
}

/// What all outboxes of the node keep of such letters.
#[derive(Default)]
pub(crate) struct UnroutableLetters(Arc<Mutex<Usage>>);

/// One outbox's part of [`UnroutableLetters`], until it is dropped.
pub(crate) struct Share {
    node: Arc<Mutex<Usage>>,
    /// The letters that were admitted since the last recount began.
    counted: Usage,
    /// What the node's total includes for this outbox. It exceeds `counted` during a recount, so that other outboxes
    /// cannot take the room of letters that have been waiting.
    charged: Usage,
}

impl UnroutableLetters {
    /// An empty share.
    pub fn share(&self) -> Share {
        Share { node: Arc::clone(&self.0), counted: Usage::default(), charged: Usage::default() }
    }
}

impl Share {
    /// Counts a letter of this size, unless the node's total would exceed `limit`. Returns whether it may wait.
    pub fn admit(&mut self, bytes: u64, limit: Usage) -> bool {
        let counted = Usage { letters: self.counted.letters + 1, bytes: self.counted.bytes + bytes };
        let charged =
            Usage { letters: counted.letters.max(self.charged.letters), bytes: counted.bytes.max(self.charged.bytes) };

        let mut node = self.node.lock();
        let total = replaced(*node, self.charged, charged);
        if total.letters > limit.letters || total.bytes > limit.bytes {
            return false;
        }
        *node = total;
        self.counted = counted;
        self.charged = charged;
        true
    }

    /// Starts to count the outbox's letters anew, because some may have a route by now.
    pub fn begin_recount(&mut self) {
        self.counted = Usage::default();
    }

    /// Frees the room of the letters that the recount has not met.
    pub fn end_recount(&mut self) {
        if self.charged != self.counted {
            let mut node = self.node.lock();
            *node = replaced(*node, self.charged, self.counted);
            self.charged = self.counted;
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.begin_recount();
        self.end_recount();
    }
}

/// `total` with its part `old` replaced by `new`.
fn replaced(total: Usage, old: Usage, new: Usage) -> Usage {
    Usage { letters: total.letters - old.letters + new.letters, bytes: total.bytes - old.bytes + new.bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Usage = Usage { letters: 3, bytes: 100 };

    #[test]
    fn outboxes_share_a_limit_in_bytes_and_in_letters() {
        let node = UnroutableLetters::default();
        let [mut first, mut second] = [(); 2].map(|()| node.share());
        assert!(first.admit(90, LIMIT));
        assert_eq!([11, 1, 1, 1].map(|bytes| second.admit(bytes, LIMIT)), [false, true, true, false]);

        drop(first);
        assert!(second.admit(98, LIMIT));
    }

    #[test]
    fn waiting_letters_keep_their_room_during_a_recount() {
        let node = UnroutableLetters::default();
        let [mut first, mut second] = [(); 2].map(|()| node.share());
        assert!(first.admit(50, LIMIT) && first.admit(50, LIMIT));

        first.begin_recount();
        assert!(!second.admit(50, LIMIT));
        assert!(first.admit(50, LIMIT));
        first.end_recount();
        assert!(second.admit(50, LIMIT));
    }
}
