//! The items of an outbox.

use std::num::NonZeroU64;

use super::stamp::Epoch;
use crate::classic::Entry;
use crate::inventory::{Listed, Standing};
use crate::quorum::{Annotations, DeadReason, Delivered};

/// A message that has left its queue for others. Its content stays in the queue's storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Letter {
    /// Its reference in a quorum queue's log, or its position in a classic queue.
    pub position: u64,
    /// Bytes of its body.
    pub size: u32,
    /// Its failed deliveries, in this queue and in earlier ones.
    pub delivery_count: u32,
    /// The deadline that it had in the queue, in cluster ms. A backup restores it there, and must not prolong its wait.
    pub expires_at_ms: Option<NonZeroU64>,
    /// Why it left. What an exchange's queue releases counts as expired.
    pub reason: DeadReason,
    /// What consumers noted on it.
    pub annotations: Option<Annotations>,
    /// Its route may have been lost with a standby's primary, so it is not dropped for want of one.
    pub awaits_route: bool,
}

impl Letter {
    /// The letter for a message of a quorum queue, without its deadline.
    pub fn new(reason: DeadReason, message: Delivered) -> Self {
        let Delivered { reference, size, delivery_count, annotations, .. } = message;
        Letter {
            position: reference.0,
            size,
            delivery_count,
            expires_at_ms: None,
            reason,
            annotations,
            awaits_route: false,
        }
    }

    /// The letter for a message of a classic queue.
    pub fn of_entry(reason: DeadReason, entry: Entry) -> Self {
        let Entry { position, body_size: size, delivery_count, expires_at_ms, .. } = entry;
        let expires_at_ms = NonZeroU64::new(expires_at_ms).filter(|at| at.get() != Entry::NEVER);
        Letter { position, size, delivery_count, expires_at_ms, reason, annotations: None, awaits_route: false }
    }

    /// Its form in a [handover](crate::handover). The head size and durability are left unset, because a letter lacks them.
    pub(crate) fn entry(&self) -> Entry {
        Entry {
            position: self.position,
            expires_at_ms: self.expires_at_ms.map_or(Entry::NEVER, NonZeroU64::get),
            body_size: self.size,
            delivery_count: self.delivery_count,
            ..Entry::default()
        }
    }

    /// Its form in an [`Inventory`](crate::Inventory).
    pub fn listed(&self) -> Listed {
        Listed {
            id: self.position,
            size: self.size,
            standing: Standing::Dead,
            delivery_count: self.delivery_count,
            expires_at_ms: self.expires_at_ms.map(NonZeroU64::get),
            annotations: self.annotations.clone(),
            ..Listed::default()
        }
    }
}

/// The copy of a letter that one target is owed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// Ascends among the envelopes for that target.
    pub seq: u64,
    /// The epoch in which it was numbered.
    pub epoch: Epoch,
    /// Shared with the envelopes for other targets.
    pub letter: Letter,
}

/// Where letters are published.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Address {
    /// An exchange in the source's virtual host.
    pub exchange: String,
    /// Replaces a message's own keys.
    pub routing_key: Option<String>,
}

/// What a source queue is called. An outbox needs it after the queue's record is deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceName {
    /// The virtual host in which letters are routed.
    pub vhost: String,
    /// The name that `x-death` records.
    pub queue: String,
}
