//! A spool that takes records while earlier ones are popped.

use std::sync::Arc;

use bytes::Bytes;

use super::{Spool, SpoolOwner};

/// A FIFO queue of records. A [`Spool`] accepts no further record once one has been popped, so two spools take turns.
///
/// Invariant: all records in `draining` are older than those in `filling`.
pub struct SpoolQueue<const N: usize> {
    draining: Spool<N>,
    filling: Spool<N>,
}

impl<const N: usize> SpoolQueue<N> {
    /// An empty queue, whose records count against the account of `owner`.
    pub fn new(owner: Arc<SpoolOwner>) -> Self {
        SpoolQueue { draining: Spool::new(Arc::clone(&owner)), filling: Spool::new(owner) }
    }

    /// The number of records, in memory and on disk.
    pub fn len(&self) -> usize {
        self.draining.len() + self.filling.len()
    }

    /// Whether all records have been popped.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// See [`Spool::push`].
    pub fn push(&mut self, record: [&[u8]; N]) {
        self.filling.push(record);
    }

    /// See [`Spool::flush`].
    pub fn flush(&mut self) {
        self.filling.flush();
    }

    /// See [`Spool::is_blocked`].
    pub fn is_blocked(&self) -> bool {
        self.filling.is_blocked()
    }

    /// See [`Spool::refused_bytes`].
    pub fn refused_bytes(&self) -> usize {
        self.filling.refused_bytes()
    }

    /// See [`Spool::pop`]. The error is the number of records that were lost with a damaged file.
    pub fn pop(&mut self) -> Result<Option<[Bytes; N]>, usize> {
        if self.draining.is_empty() {
            std::mem::swap(&mut self.draining, &mut self.filling);
        }
        let records = self.draining.len();
        self.draining.pop().map_err(|_| records)
    }
}
