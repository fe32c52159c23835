//! Keeps a body from travelling back to the node that published it.
//!
//! A session's node sends a body to a leader on the queue lane, and that leader then replicates the body to the session's
//! node. So the session's node *lends* the body to the leader's append lane: it keeps a copy until that stream either uses
//! the body or returns it. The stream says so in the order of its frames, and therefore never refers to a dropped body.
//!
//! Loans end with the stream that they were made to. They also end when the queue lane reconnects, because their notice may be
//! lost. A late reference then closes the append lane, whose next stream starts without loans.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use rustc_hash::{FxHashMap, FxHashSet};
use warren_proto::batch::BodyKey;

use crate::meter::{Charge, Meter};

/// The bodies that this node has lent to one stream from a peer.
pub(super) struct Loans {
    /// The sequence of that stream's `open`.
    stream: u64,
    /// Nothing more is lent while this is spent.
    room: Meter,
    /// Counts the recent bodies of the whole node.
    meter: Meter,
    bodies: Mutex<FxHashMap<BodyKey, (Bytes, [Charge; 2])>>,
}

impl Loans {
    pub(super) fn new(stream: u64, limit: usize, meter: Meter) -> Arc<Self> {
        Arc::new(Loans { stream, room: Meter::new(limit), meter, bodies: Mutex::default() })
    }

    /// Ends the loan of a body.
    pub(super) fn take(&self, key: BodyKey) -> Option<Bytes> {
        let mut bodies = self.bodies.lock();
        let (body, _) = bodies.remove(&key)?;
        if bodies.is_empty() {
            bodies.shrink_to_fit();
        }
        Some(body)
    }
}

/// Finds the loans of the stream that currently has a lane from a peer.
#[derive(Default)]
pub(super) struct Lender(Mutex<Weak<Loans>>);

impl Lender {
    pub(super) fn serve(&self, loans: &Arc<Loans>) {
        *self.0.lock() = Arc::downgrade(loans);
    }

    /// Lends all of these bodies or none. They are slices of a frame of `frame_bytes`. Returns the borrowing stream.
    pub(super) fn lend(&self, keys: &[BodyKey], bodies: &[Bytes], frame_bytes: usize) -> Option<u64> {
        let loans = self.0.lock().upgrade()?;
        let mut lent = loans.bodies.lock();
        // The end of an earlier loan of the same body may be on its way, and would end the new loan too.
        if keys.is_empty() || loans.room.is_spent() || keys.iter().any(|key| lent.contains_key(key)) {
            return None;
        }

        for (key, body) in keys.iter().zip(bodies) {
            // A small slice would keep the whole frame alive.
            let body = if body.len() < frame_bytes / 2 { Bytes::copy_from_slice(body) } else { body.clone() };
            let charges = [loans.room.charge(body.len()), loans.meter.charge(body.len())];
            lent.insert(*key, (body, charges));
        }
        Some(loans.stream)
    }

    /// Ends all loans.
    pub(super) fn cancel(&self) {
        let loans = self.0.lock().upgrade();
        loans.inspect(|loans| *loans.bodies.lock() = FxHashMap::default());
    }
}

/// The bodies that the listener has lent to a stream, in two generations.
#[derive(Default)]
pub(super) struct Borrowed {
    young: FxHashSet<BodyKey>,
    old: FxHashSet<BodyKey>,
}

impl Borrowed {
    pub(super) fn extend(&mut self, keys: Vec<BodyKey>) {
        self.young.extend(keys);
    }

    /// Uses up the loan of a body. Returns whether there was one.
    pub(super) fn take(&mut self, key: BodyKey) -> bool {
        // Remove the key from both generations: a cancelled loan may have been made again.
        self.young.remove(&key) | self.old.remove(&key)
    }

    /// Gives up the older generation, and returns its encoded keys.
    pub(super) fn age(&mut self) -> Bytes {
        let returned = std::mem::replace(&mut self.old, std::mem::take(&mut self.young));
        let mut encoded = Vec::new();
        returned.difference(&self.old).for_each(|key| key.encode(&mut encoded));
        encoded.into()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.young.is_empty() && self.old.is_empty()
    }
}
