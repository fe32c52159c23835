//! Bounds the bytes of the pages that a tool has under way.
//!
//! A page has at least one message, so its size is known only once it is read. Pages are therefore read one at a time,
//! and no read begins while the window is full. It is exceeded by at most one page.

use parking_lot::{Condvar, Mutex};

use crate::format::page::{CONCURRENT_PAGES, PAGE_BYTES};

/// Room for as many ordinary pages as travel at a time.
pub const WINDOW_BYTES: usize = CONCURRENT_PAGES * PAGE_BYTES;

#[derive(Default)]
pub struct Window {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    is_reading: bool,
    bytes: usize,
}

/// The right to read one page, and then that page's share of the window.
pub struct Slot<'a> {
    window: &'a Window,
    /// `None` until the page is read.
    bytes: Option<usize>,
}

impl Window {
    /// Blocks until a page may be read. The caller must hold no other slot.
    pub fn reserve(&self) -> Slot<'_> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.is_reading || state.bytes >= WINDOW_BYTES);
        state.is_reading = true;
        Slot { window: self, bytes: None }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }
}

impl Slot<'_> {
    /// Counts the page that was read, and lets the next read begin if there is room.
    pub fn fill(&mut self, bytes: usize) {
        debug_assert!(self.bytes.is_none());
        self.bytes = Some(bytes);
        self.window.change(|state| {
            state.is_reading = false;
            state.bytes += bytes;
        });
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.window.change(|state| match self.bytes {
            Some(bytes) => state.bytes -= bytes,
            None => state.is_reading = false,
        });
    }
}
