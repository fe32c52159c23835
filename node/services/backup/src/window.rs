//! Bounds the bytes of the pages that a tool has under way.
//!
//! A page has at least one message, so its size is known only once it is read. Until then it counts with the most that
//! it can have, or with the whole window if that is unknown. No read begins while the window is full, so the window is
//! exceeded by at most one page.

use parking_lot::{Condvar, Mutex};

use crate::format::page::{CONCURRENT_PAGES, PAGE_BYTES};

/// Room for as many ordinary pages as travel at a time.
pub const WINDOW_BYTES: usize = CONCURRENT_PAGES * PAGE_BYTES;

/// The bytes of the pages that are being read or written.
#[derive(Default)]
pub struct PageWindow {
    bytes: Mutex<usize>,
    changed: Condvar,
}

/// The right to read one page, and that page's share of the window.
pub struct Slot<'a> {
    window: &'a PageWindow,
    bytes: usize,
}

impl PageWindow {
    /// Blocks until a page may be read. The slot fills the window until it is resized. The caller must hold no other
    /// slot.
    pub fn reserve(&self) -> Slot<'_> {
        let mut bytes = self.bytes.lock();
        self.changed.wait_while(&mut bytes, |bytes| *bytes >= WINDOW_BYTES);
        *bytes += WINDOW_BYTES;
        Slot { window: self, bytes: WINDOW_BYTES }
    }
}

impl Slot<'_> {
    /// Sets the page's share, and lets further reads begin if that leaves room.
    pub fn resize(&mut self, bytes: usize) {
        let mut total = self.window.bytes.lock();
        *total = *total - self.bytes + bytes;
        self.bytes = bytes;
        self.window.changed.notify_all();
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.resize(0);
    }
}
