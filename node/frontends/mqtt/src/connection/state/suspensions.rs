//! The subscriptions that deliver nothing for now, because their user lacks a permission.

use std::collections::BTreeSet;

use crate::subscriptions::Subscription;

/// Allocated at the first refusal, and kept from then on.
#[derive(Default)]
pub struct Suspensions(Option<Box<Refusals>>);

/// What the latest review of the user's permissions has refused.
#[derive(Default)]
pub struct Refusals {
    /// Binding keys, of the session's own subscriptions and of shared ones.
    pub keys: BTreeSet<String>,
    /// The names of the queues that the user may not read.
    pub queues: BTreeSet<String>,
    /// The queues of the shared subscriptions whose binding key or queue is refused.
    pub shares: BTreeSet<String>,
    /// Whether one of the session's own queues is refused.
    pub has_own_queue: bool,
}

impl Suspensions {
    /// Takes the outcome of a review.
    pub fn replace(&mut self, refusals: Refusals) {
        if self.0.is_some() || !refusals.keys.is_empty() || !refusals.queues.is_empty() {
            self.0 = Some(Box::new(refusals));
        }
    }

    /// Whether anything was refused during this connection, even if it is permitted again.
    pub fn has_had_refusal(&self) -> bool {
        self.0.is_some()
    }

    /// Whether all deliveries wait, because the user may not read one of the session's own queues.
    #[inline]
    pub fn holds_deliveries(&self) -> bool {
        self.0.as_ref().is_some_and(|refusals| refusals.has_own_queue)
    }

    /// Whether messages may be waiting in a queue for a permission to be granted again.
    pub fn awaits_grant(&self) -> bool {
        self.0.as_ref().is_some_and(|refusals| refusals.has_own_queue || !refusals.shares.is_empty())
    }

    #[inline]
    pub fn has_subscription(&self, subscription: &Subscription) -> bool {
        self.0.as_ref().is_some_and(|refusals| refusals.keys.contains(&subscription.binding_key()))
    }

    pub fn has_key(&self, key: &str) -> bool {
        self.0.as_ref().is_some_and(|refusals| refusals.keys.contains(key))
    }

    pub fn has_queue(&self, name: &str) -> bool {
        self.0.as_ref().is_some_and(|refusals| refusals.queues.contains(name))
    }

    /// Whether the session leaves the messages of a shared subscription to the other members.
    pub fn has_share(&self, queue: &str) -> bool {
        self.0.as_ref().is_some_and(|refusals| refusals.has_own_queue || refusals.shares.contains(queue))
    }

    /// Lifts the refusal of a binding key, for which a SUBSCRIBE has just passed its checks.
    pub fn permit_key(&mut self, key: &str) {
        if let Some(refusals) = &mut self.0 {
            refusals.keys.remove(key);
        }
    }

    /// Lifts the refusal of a shared subscription's queue, for which a SUBSCRIBE has just passed its checks.
    pub fn permit_share(&mut self, queue: &str) {
        if let Some(refusals) = &mut self.0 {
            refusals.queues.remove(queue);
            refusals.shares.remove(queue);
        }
    }
}
