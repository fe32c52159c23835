//! The retained messages that a connection owes to new subscriptions.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::filter::Filter;
use crate::flows::Identity;
use crate::overtaking::QueuedReplays;

/// Both halves are allocated on demand, since most connections need neither.
#[derive(Default)]
pub struct Replay {
    /// Set from a SUBSCRIBE until its last retained message is sent or enqueued.
    pending: Option<Box<Pending>>,
    /// The retained messages that are on their way through a persistent session's queue.
    queued: Option<Box<QueuedReplays>>,
}

/// Filters are searched one at a time, so a client that does not read holds one list of references.
#[derive(Default)]
struct Pending {
    /// The filters that have yet to be searched, in their order and each once.
    filters: VecDeque<Filter>,
    /// The same filters as a set.
    requested: BTreeSet<Filter>,
    /// The filter that `messages` were found for.
    current: Filter,
    messages: VecDeque<Arc<[u8]>>,
    /// Each replay of a QoS 2 message is a new message.
    last_identity: Option<Identity>,
}

impl Replay {
    /// Whether retained messages have yet to be found or sent. Live messages wait meanwhile.
    #[inline]
    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Asks for the retained messages of a filter, unless it waits for its search already.
    pub fn request(&mut self, filter: Filter) {
        let pending = self.pending.get_or_insert_default();
        if pending.requested.insert(filter.clone()) {
            pending.filters.push_back(filter);
        }
    }

    /// Whether all messages that were found are sent, and another filter waits for its search.
    pub fn needs_search(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| pending.messages.is_empty() && !pending.filters.is_empty())
    }

    /// Removes the next filter. Pass the result of its search to [`begin_filter`](Self::begin_filter).
    pub fn next_filter(&mut self) -> Option<Filter> {
        let pending = self.pending.as_mut()?;
        let filter = pending.filters.pop_front()?;
        pending.requested.remove(&filter);
        debug_assert_eq!(pending.filters.len(), pending.requested.len());
        Some(filter)
    }

    /// Takes the stored messages that were found for `filter`.
    pub fn begin_filter(&mut self, filter: Filter, messages: VecDeque<Arc<[u8]>>) {
        let pending = self.pending.get_or_insert_default();
        debug_assert!(pending.messages.is_empty(), "the previous filter has unsent messages");
        pending.current = filter;
        pending.messages = messages;
    }

    /// The filter whose messages are being sent. It is empty before the first search, and `None` if nothing is pending.
    #[inline]
    pub fn current_filter(&self) -> Option<&Filter> {
        self.pending.as_ref().map(|pending| &pending.current)
    }

    /// The next message of the current filter.
    pub fn front(&self) -> Option<&Arc<[u8]>> {
        self.pending.as_ref()?.messages.front()
    }

    pub fn pop_front(&mut self) {
        if let Some(pending) = &mut self.pending {
            pending.messages.pop_front();
        }
    }

    /// Drops what is left of the current filter's messages. The replay ends unless another filter waits.
    pub fn end_filter(&mut self) {
        if let Some(pending) = &mut self.pending {
            pending.messages = VecDeque::new();
        }
        self.pending.take_if(|pending| pending.filters.is_empty());
    }

    /// The identity for the next message that goes through the session's queue.
    pub fn next_identity(&mut self) -> Identity {
        debug_assert!(self.is_pending(), "no retained message is being sent");
        let last = self.pending.get_or_insert_default().last_identity.get_or_insert_with(Identity::random);
        last.sequence += 1;
        *last
    }

    /// Notes a retained message that was sent to the session's queue. Up to `limit` topics are tracked.
    pub fn enqueued(&mut self, topic: &str, payload: &[u8], limit: usize) {
        self.queued.get_or_insert_default().enqueued(topic, payload, limit);
    }

    /// Notes that the client gets a live message from the same queue.
    #[inline]
    pub fn sent_live(&mut self, topic: &str, payload: &[u8]) {
        if let Some(queued) = &mut self.queued {
            queued.sent_live(topic, payload);
        }
    }

    /// Notes that a subscription has ended, so that the queue may have a topic's older messages and lack the newest.
    pub fn note_unsubscribe(&mut self) {
        self.queued.get_or_insert_default().has_gaps = true;
    }

    /// Whether the client has had a newer value than a retained message from its queue. See
    /// [`QueuedReplays::is_outdated`].
    pub fn is_outdated(&mut self, topic: &str, payload: &[u8], is_current: impl FnOnce() -> bool) -> bool {
        self.queued.get_or_insert_default().is_outdated(topic, payload, is_current)
    }
}
