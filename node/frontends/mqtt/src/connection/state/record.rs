//! A connection's copy of its session's record in the metadata, and the session's expiry interval.

use warren_broker::clock::now_ms;
use warren_metastore::machine::Write;
use warren_metastore::records::{MqttSession, MqttShare, Stored};

use crate::flows::Flows;

/// A session has a record if it persists, or has joined a shared subscription. Changes of the copy reach the metadata
/// with the next [`save`](Self::save).
pub struct SessionRecord {
    /// The session expiry interval, in seconds. A DISCONNECT can change it, and the record gets it only at the end.
    expiry: u32,
    stored: Option<Box<Stored<MqttSession>>>,
    /// What a clean start has yet to write, because there was no majority. No record is acquired before that.
    deferred: Option<Vec<Write>>,
}

impl SessionRecord {
    pub fn new(expiry: u32) -> Self {
        SessionRecord { expiry, stored: None, deferred: None }
    }

    /// The session expiry interval, in seconds.
    pub fn expiry(&self) -> u32 {
        self.expiry
    }

    pub fn set_expiry(&mut self, seconds: u32) {
        self.expiry = seconds;
    }

    /// Whether the session outlasts its connection.
    #[inline]
    pub fn is_persistent(&self) -> bool {
        self.expiry > 0
    }

    /// The record, if this connection owns one.
    pub fn stored(&self) -> Option<&Stored<MqttSession>> {
        self.stored.as_deref()
    }

    pub fn is_stored(&self) -> bool {
        self.stored.is_some()
    }

    /// Whether a later connection could resume the flows in the record, so that each change of them has to be saved.
    #[inline]
    pub fn keeps_flows(&self) -> bool {
        self.stored.as_ref().is_some_and(|stored| stored.expiry > 0)
    }

    /// Takes the record that this connection has just written as its owner.
    pub fn acquire(&mut self, stored: Stored<MqttSession>) {
        debug_assert!(self.deferred.is_none(), "the writes of a clean start must precede the session's new record");
        self.stored = Some(Box::new(stored));
    }

    /// Drops the copy after a failed write. It may be ahead of the stored record, and must never be saved.
    pub fn abandon(&mut self) {
        self.stored = None;
    }

    /// Returns the write that saves the record with these flows, unless another connection has taken the session.
    pub fn save(&mut self, flows: &mut Flows) -> Option<Write> {
        let stored = self.stored.as_mut()?;
        flows.unsaved = false;
        stored.record.flows = flows.encode();
        Some(stored.require_created(stored.create_revision).and(stored.put()))
    }

    /// Starts the expiry interval of a session that outlasts its connection.
    pub fn disconnect(&mut self) {
        debug_assert!(self.is_persistent(), "a session that ends with its connection is deleted instead");
        if let Some(stored) = &mut self.stored {
            stored.record.expiry = self.expiry;
            stored.record.disconnected_ms = Some(now_ms());
        }
    }

    /// Leaves a will in the record, to be published in `seconds`.
    pub fn delay_will(&mut self, will: Vec<u8>, seconds: u32) {
        debug_assert!(seconds <= self.expiry, "a will is due when its session ends, at the latest");
        if let Some(stored) = &mut self.stored {
            stored.record.will = will;
            stored.record.will_due_ms = Some(now_ms() + u64::from(seconds) * 1000);
        }
    }

    /// Counts a new queue of the session's own, so that the next connection notices if it was deleted.
    pub fn count_queue(&mut self) {
        if let Some(stored) = &mut self.stored {
            stored.record.queues += 1;
        }
    }

    /// The session's shared subscriptions, each with another queue.
    pub fn shares(&self) -> &[MqttShare] {
        self.stored.as_ref().map_or(&[], |stored| &stored.shares)
    }

    /// Whether the session is a member of the shared subscription with this queue.
    pub fn has_share(&self, queue: &str) -> bool {
        self.shares().iter().any(|share| share.queue == queue)
    }

    /// Adds a shared subscription, or replaces the one with the same queue.
    pub fn put_share(&mut self, share: MqttShare) {
        debug_assert!(self.is_stored(), "only a session with a record can join a shared subscription");
        let Some(stored) = &mut self.stored else { return };
        match stored.record.shares.iter_mut().find(|joined| joined.queue == share.queue) {
            Some(joined) => *joined = share,
            None => stored.record.shares.push(share),
        }
    }

    pub fn remove_share(&mut self, queue: &str) -> Option<MqttShare> {
        let shares = &mut self.stored.as_mut()?.record.shares;
        let at = shares.iter().position(|share| share.queue == queue)?;
        Some(shares.remove(at))
    }

    /// Keeps the writes of a clean start until there is a majority.
    pub fn defer(&mut self, writes: Vec<Write>) {
        debug_assert!(!self.is_persistent(), "a persistent session cannot begin without a majority");
        self.deferred = Some(writes);
    }

    pub fn deferred(&self) -> Option<&[Write]> {
        self.deferred.as_deref()
    }

    pub fn take_deferred(&mut self) -> Option<Vec<Write>> {
        self.deferred.take()
    }
}
