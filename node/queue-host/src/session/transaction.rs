//! Transactions: publishes and settlements that are held back until a commit.
//!
//! A commit first publishes, and settles only when every queue has accepted every message. It is not atomic, but an
//! interrupted one never acknowledges a delivery whose follow-up messages are missing.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Checkpoint;
use super::consume::unacked::Unacked;
use super::driver::table::StreamTable;
use super::ordered::OrderedStream;
use crate::error::{BrokerError, Precondition};
use crate::queue_rpc::protocol::{QueuedMessage, Settlement};
use crate::route::Route;

/// Bytes that a commit publishes between two checks for back-pressure: about one read of a socket.
const COMMIT_CHUNK_BYTES: usize = 128 << 10;

/// The current transaction of a session.
///
/// Invariant: the buffered publishes are within both limits, except that a single one may have any size.
#[derive(Debug)]
pub(super) struct Transaction {
    publishes: VecDeque<BufferedPublish>,
    /// Memory that `publishes` takes.
    bytes: usize,
    max_bytes: usize,
    max_messages: usize,
    /// The buffered settlements with their delivery tags. Their number is bounded by the unacknowledged deliveries.
    settlements: Vec<(u64, Unacked, Settlement)>,
    /// The point behind the commit's settlements.
    settling: Checkpoint,
    /// A queue has rejected a publish of the commit.
    rejected: bool,
}

#[derive(Debug)]
pub(super) struct BufferedPublish {
    pub route: Route,
    pub message: QueuedMessage,
    pub mandatory: bool,
    /// Memory that it takes.
    bytes: usize,
}

impl Transaction {
    pub fn new(max_bytes: usize, max_messages: usize) -> Self {
        Transaction {
            publishes: VecDeque::new(),
            bytes: 0,
            max_bytes,
            max_messages,
            settlements: Vec::new(),
            settling: Checkpoint::default(),
            rejected: false,
        }
    }

    /// The numbers of buffered publishes and settlements.
    pub fn uncommitted(&self) -> (usize, usize) {
        (self.publishes.len(), self.settlements.len())
    }

    /// Memory that the buffered publishes take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Buffers a publish. The first always fits, so that any message the node accepts can be committed.
    pub fn publish(&mut self, route: &Route, message: QueuedMessage, mandatory: bool) -> Result<(), BrokerError> {
        let route_bytes = size_of_val(&route.queues[..]) + size_of_val(&route.replies[..]);
        let bytes = size_of::<BufferedPublish>() + route_bytes + message.len();
        if !self.publishes.is_empty() && self.bytes + bytes > self.max_bytes {
            return Err(Precondition::TransactionTooLarge { limit: self.max_bytes }.into());
        }
        if self.publishes.len() >= self.max_messages {
            return Err(Precondition::TransactionTooLong { limit: self.max_messages }.into());
        }

        // Copied, because slices would pin socket buffers that the bound does not count.
        let mut head = Bytes::from([&message.head[..], &message.body].concat());
        let body = head.split_off(message.head.len());
        let message = QueuedMessage { head, body, ..message };
        self.publishes.push_back(BufferedPublish { route: route.clone(), message, mandatory, bytes });
        self.bytes += bytes;
        Ok(())
    }

    /// Buffers the settlement of the delivery with this tag.
    pub fn settle(&mut self, tag: u64, delivery: Unacked, settlement: Settlement) {
        self.settlements.push((tag, delivery, settlement));
    }

    /// Drops what is buffered. Returns the deliveries that are unacknowledged again, with their tags.
    pub fn rollback(&mut self) -> impl Iterator<Item = (u64, Unacked)> + use<> {
        self.publishes = VecDeque::new();
        self.bytes = 0;
        std::mem::take(&mut self.settlements).into_iter().map(|(tag, delivery, _)| (tag, delivery))
    }

    pub fn has_publishes(&self) -> bool {
        !self.publishes.is_empty()
    }

    /// The oldest publishes, up to [`COMMIT_CHUNK_BYTES`]. Those that the caller does not take stay buffered.
    pub fn next_chunk(&mut self) -> impl Iterator<Item = BufferedPublish> {
        let rest = self.bytes.saturating_sub(COMMIT_CHUNK_BYTES);
        std::iter::from_fn(move || {
            let publish = self.publishes.pop_front_if(|_| self.bytes > rest)?;
            self.bytes -= publish.bytes;
            Some(publish)
        })
    }

    /// Notes whether a queue has rejected a publish. One rejection fails the commit.
    pub fn note_outcomes(&mut self, any_rejected: bool) {
        self.rejected |= any_rejected;
    }

    /// Whether all queues have accepted all publishes, of which `unconfirmed` are still on their way.
    pub fn poll_published(&mut self, unconfirmed: usize) -> Result<bool, BrokerError> {
        if self.has_publishes() || unconfirmed > 0 {
            return Ok(false);
        }
        self.publishes.shrink_to_fit();
        if self.rejected { Err(Precondition::PartialCommit.into()) } else { Ok(true) }
    }

    /// Gives the buffered settlements, if there are any, to `send`, which returns the point behind them.
    pub fn send_settlements(&mut self, send: impl FnOnce(Vec<(u64, Unacked, Settlement)>) -> Checkpoint) {
        if !self.settlements.is_empty() {
            self.settling = send(std::mem::take(&mut self.settlements));
        }
    }

    /// Whether all queues have applied the settlements that were sent.
    pub fn poll_settled(&self, streams: &StreamTable) -> Result<bool, BrokerError> {
        if self.settling.unsettled(streams).any(OrderedStream::is_home_lost) {
            return Err(Precondition::PartialCommit.into());
        }
        Ok(self.settling.unsettled(streams).next().is_none())
    }

    pub fn check_invariants(&self) {
        let bytes: usize = self.publishes.iter().map(|publish| publish.bytes).sum();
        assert_eq!(self.bytes, bytes, "wrong size of the buffered publishes");
        assert!(self.bytes <= self.max_bytes || self.publishes.len() == 1, "a transaction is too large");
        assert!(self.publishes.len() <= self.max_messages, "a transaction is too long");
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::session::fixtures::message;

    #[test]
    fn only_the_first_publish_may_exceed_the_size_limit() {
        let mut tx = Transaction::new(100, 10);
        for _ in 0..2 {
            assert!(tx.publish(&Route::default(), message(1000), false).is_ok());
            assert!(tx.publish(&Route::default(), message(1), false).is_err());
            tx.check_invariants();
            assert_eq!(tx.rollback().count(), 0);
        }
    }

    #[test]
    fn a_commit_publishes_in_chunks_and_fails_after_one_rejection() {
        let mut tx = Transaction::new(usize::MAX, 10);
        for _ in 0..3 {
            tx.publish(&Route::default(), message(COMMIT_CHUNK_BYTES / 2), false).unwrap();
        }
        assert_eq!(tx.next_chunk().count(), 2);
        assert!(!tx.poll_published(0).unwrap());
        tx.check_invariants();

        tx.note_outcomes(true);
        assert_eq!(tx.next_chunk().count(), 1);
        assert!(!tx.poll_published(1).unwrap());
        tx.note_outcomes(false);
        assert!(tx.poll_published(0).is_err());
    }
}
