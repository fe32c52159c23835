//! Reads the bodies of several waiting events in one blocking task, because starting such a task costs more than a
//! cached read.

use std::sync::Arc;

use tokio::task::JoinHandle;
use warren_raft::machine::EntryReader;

use super::protocol::{Body, Delivery, QueueEvent, ToSession, load_bodies};

/// A read takes no further event once it has this many bytes.
pub(super) const READ_AHEAD_BYTES: usize = 1 << 20;
/// Events behind the first that a read looks at.
pub(super) const READ_AHEAD_EVENTS: usize = 32;

/// The result of a read.
#[derive(Debug)]
pub(super) struct Loaded {
    pub first: ToSession,
    /// The loaded messages of later events, each with its event's index among the waiting events.
    pub later: Vec<(usize, Vec<Delivery>)>,
}

/// The events of one read. The later events are only copied and stay queued, so a read that panics loses only the
/// first.
pub(super) struct ReadAhead(Loaded);

impl ReadAhead {
    /// A read of `first`, and of the same consumer's deliveries among the `waiting` events.
    pub fn new<'a>(first: ToSession, waiting: impl Iterator<Item = Option<&'a ToSession>>) -> Self {
        let unread = |to: &ToSession| match (&first.event, &to.event) {
            (QueueEvent::Deliver { key: wanted, .. }, QueueEvent::Deliver { key, messages, .. })
                if (first.session, first.group, wanted) == (to.session, to.group, key) && to.event.needs_bodies() =>
            {
                Some(messages.clone())
            }
            _ => None,
        };
        let waiting = waiting.take(READ_AHEAD_EVENTS).enumerate();
        let later = waiting.filter_map(|(place, to)| Some((place, unread(to?)?))).collect();
        ReadAhead(Loaded { first, later })
    }

    pub fn first(&self) -> &ToSession {
        &self.0.first
    }

    /// Whether there are later events to read.
    pub fn has_later(&self) -> bool {
        !self.0.later.is_empty()
    }

    /// Reads the first event, and later ones until it has `limit` bytes.
    pub fn start(self, entries: Arc<dyn EntryReader>, limit: usize) -> JoinHandle<Loaded> {
        let Loaded { mut first, mut later } = self.0;
        warren_env::blocking::spawn(move || {
            first.event.load(first.group, &entries);
            let mut bytes = first.event.body_bytes();
            let mut failed = first.event.is_unreadable();
            later.retain_mut(|(_, messages)| {
                if failed || bytes >= limit {
                    return false;
                }
                load_bodies(first.group, messages, &entries);
                bytes += messages.iter().map(|message| message.body.len()).sum::<usize>();
                // Stop at an unreadable body. It is read again when its event comes first, and the failure is handled
                // then.
                failed = messages.iter().any(|message| matches!(message.body, Body::Unreadable));
                // Discard a result that far exceeds the limit, since sizes are not known before the read. A very large
                // body must not fill the inbox while its event waits.
                !failed && bytes < 2 * limit
            });
            Loaded { first, later }
        })
    }
}

/// Gives a waiting event its messages with their bodies, and returns the bytes by which it grew.
pub(super) fn fill(to: &mut ToSession, loaded: Vec<Delivery>) -> usize {
    let before = to.event.body_bytes();
    if let QueueEvent::Deliver { messages, .. } = &mut to.event {
        *messages = loaded;
    }
    to.event.body_bytes() - before
}
