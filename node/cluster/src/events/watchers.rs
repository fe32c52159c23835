//! Readers of this node's events beside the event exchange.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{BoundedQueue, Event};

/// The most watchers at a time. Each has a backlog of its own, so this also bounds their memory.
const MAX_WATCHERS: usize = 4;

/// Gets the node's events until it is dropped.
#[derive(Debug)]
pub struct Watcher(Arc<BoundedQueue<Event>>);

impl Watcher {
    /// Waits until there is an event.
    pub async fn ready(&self) {
        self.0.ready().await;
    }

    /// The oldest event that has not been read.
    pub fn pop(&self) -> Option<Event> {
        self.0.pop()
    }

    /// Events that it missed by reading too slowly.
    pub fn dropped(&self) -> u64 {
        self.0.dropped()
    }
}

#[derive(Debug, Default)]
pub(super) struct Watchers {
    backlogs: Mutex<Vec<Weak<BoundedQueue<Event>>>>,
    /// Whether there may be watchers, so that events need not take the lock while there are none. The first event after
    /// the last watcher has left clears it.
    any: AtomicBool,
}

impl Watchers {
    pub fn any(&self) -> bool {
        self.any.load(Relaxed)
    }

    pub fn add(&self) -> Option<Watcher> {
        let mut backlogs = self.backlogs.lock();
        backlogs.retain(|backlog| backlog.strong_count() > 0);
        if backlogs.len() >= MAX_WATCHERS {
            return None;
        }

        let backlog = Arc::default();
        backlogs.push(Arc::downgrade(&backlog));
        self.any.store(true, Relaxed);
        Some(Watcher(backlog))
    }

    pub fn push(&self, event: &Event) {
        let mut backlogs = self.backlogs.lock();
        backlogs.retain(|backlog| {
            backlog.upgrade().inspect(|backlog| backlog.push(|| (event.fields.len(), event.clone()))).is_some()
        });
        self.any.store(!backlogs.is_empty(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::table::FieldTable;

    use super::*;
    use crate::events::{EventKind, Events};

    #[test]
    fn watchers_are_few_and_get_events_without_the_event_exchange() {
        let events = Events::default();
        let watchers: Vec<_> = std::iter::from_fn(|| events.watch()).take(100).collect();
        assert_eq!(watchers.len(), MAX_WATCHERS);
        events.emit(EventKind::AlarmSet, FieldTable::new);
        assert!(watchers.iter().all(|watcher| watcher.pop().is_some_and(|event| event.kind == EventKind::AlarmSet)));
        assert!(events.backlog.pop().is_none());
        drop(watchers);
        events.emit(EventKind::AlarmCleared, FieldTable::new);
        assert!(!events.is_enabled() && events.watch().is_some());
    }
}
