//! A queue with many writers and one reader, bounded in bytes.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Bytes at which further items are dropped: some 50,000 events. One item of any size fits below it.
const MAX_BYTES: usize = 16 << 20;

/// A queue of what waits to be published or stored, which is full at `LIMIT` bytes.
#[derive(Debug)]
pub struct BoundedQueue<T, const LIMIT: usize = MAX_BYTES> {
    items: Mutex<VecDeque<(usize, T)>>,
    bytes: AtomicUsize,
    dropped: AtomicU64,
    added: Notify,
}

impl<T, const LIMIT: usize> Default for BoundedQueue<T, LIMIT> {
    fn default() -> Self {
        BoundedQueue { items: Mutex::default(), bytes: 0.into(), dropped: 0.into(), added: Notify::new() }
    }
}

impl<T, const LIMIT: usize> BoundedQueue<T, LIMIT> {
    /// `make` returns the item's heap size and the item. It does not run if the backlog is full.
    pub fn push(&self, make: impl FnOnce() -> (usize, T)) {
        if self.bytes.load(Relaxed) >= LIMIT {
            return self.count_dropped();
        }

        let (heap, item) = make();
        let bytes = heap + size_of::<(usize, T)>();
        self.bytes.fetch_add(bytes, Relaxed);
        self.items.lock().push_back((bytes, item));
        self.added.notify_one();
    }

    /// Takes the oldest item.
    pub fn pop(&self) -> Option<T> {
        let (bytes, item) = self.items.lock().pop_front()?;
        self.bytes.fetch_sub(bytes, Relaxed);
        Some(item)
    }

    /// Takes all items, oldest first, and frees their room.
    pub fn take_all(&self) -> Vec<T> {
        let items = std::mem::take(&mut *self.items.lock());
        self.bytes.fetch_sub(items.iter().map(|(bytes, _)| bytes).sum(), Relaxed);
        items.into_iter().map(|(_, item)| item).collect()
    }

    /// Waits until there is an item.
    pub async fn ready(&self) {
        while self.items.lock().is_empty() {
            self.added.notified().await;
        }
    }

    /// Counts an item that was taken and could not be published.
    pub fn count_dropped(&self) {
        self.dropped.fetch_add(1, Relaxed);
    }

    /// Items that were dropped since the node started.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_backlog_drops_new_items_until_it_is_read() {
        let backlog = BoundedQueue::<u8>::default();
        (1..=3).for_each(|item| backlog.push(|| (MAX_BYTES / 2, item)));
        assert_eq!((backlog.dropped(), backlog.pop()), (1, Some(1)));
        backlog.push(|| (0, 4));
        assert_eq!([backlog.pop(), backlog.pop(), backlog.pop()], [Some(2), Some(4), None]);
    }
}
