//! Transactions: publishes and settlements that are held back until a commit.
//!
//! A commit first publishes, and settles only when every queue has accepted every message. It is not atomic, but an
//! interrupted one never acknowledges a delivery whose follow-up messages are missing.

use std::collections::VecDeque;

use bytes::Bytes;

use super::consume::settle::settle_one;
use super::consume::unacked::Unacked;
use super::ordered::OrderedStream;
use super::publish::PublishOptions;
use super::publish::mail::is_mailbox;
use super::{Checkpoint, Session};
use crate::error::{BrokerError, Precondition};
use crate::queue_rpc::protocol::{QueuedMessage, Settlement};
use crate::route::Route;

/// Bytes that a commit publishes between two checks for back-pressure: about one read of a socket.
const COMMIT_CHUNK_BYTES: usize = 128 << 10;

/// The current transaction of a session.
#[derive(Debug)]
pub(super) struct Transaction {
    publishes: VecDeque<BufferedPublish>,
    /// Memory that `publishes` takes.
    bytes: usize,
    max_bytes: usize,
    max_messages: usize,
    /// The buffered settlements with their delivery tags. Their number is bounded by the unacknowledged deliveries.
    pub settlements: Vec<(u64, Unacked, Settlement)>,
    /// The point behind the commit's settlements.
    settling: Checkpoint,
    /// A queue has rejected a publish of the commit.
    pub rejected: bool,
}

#[derive(Debug)]
struct BufferedPublish {
    route: Route,
    message: QueuedMessage,
    mandatory: bool,
    /// Memory that it takes.
    bytes: usize,
}

impl Transaction {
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

    fn next_publish(&mut self) -> Option<BufferedPublish> {
        let publish = self.publishes.pop_front()?;
        self.bytes -= publish.bytes;
        Some(publish)
    }
}

impl Session {
    /// Makes the session transactional, with a buffer of `max_bytes` for publishes. Repeatable. Fails in confirm mode.
    pub fn select_transactions(&mut self, max_bytes: usize, max_messages: usize) -> Result<(), BrokerError> {
        if self.confirms_selected() {
            return Err(Precondition::ConfirmMode.into());
        }
        self.transaction.get_or_insert_with(|| {
            Box::new(Transaction {
                publishes: VecDeque::new(),
                bytes: 0,
                max_bytes,
                max_messages,
                settlements: Vec::new(),
                settling: Checkpoint::default(),
                rejected: false,
            })
        });
        Ok(())
    }

    /// Whether publishes and settlements wait for a commit.
    pub fn is_transactional(&self) -> bool {
        self.transaction.is_some()
    }

    /// The numbers of publishes and of settlements that wait for a commit.
    pub fn uncommitted(&self) -> (usize, usize) {
        self.transaction.as_ref().map_or((0, 0), |tx| (tx.publishes.len(), tx.settlements.len()))
    }

    /// Drops the buffered publishes. Settled deliveries become unacknowledged again; they are not redelivered.
    pub fn rollback(&mut self) -> Result<(), BrokerError> {
        let tx = self.transaction.as_mut().ok_or_else(not_transactional)?;
        tx.publishes = VecDeque::new();
        tx.bytes = 0;
        for (tag, delivery, _) in std::mem::take(&mut tx.settlements) {
            self.unacked.restore(tag, delivery);
        }
        Ok(())
    }

    /// Starts or advances a commit, and returns whether it is complete. Until it is, call this again after
    /// [`handle`](Self::handle) and [`tick`](Self::tick), and neither publish nor settle.
    ///
    /// Fails with `PreconditionFailed` if a queue rejects a publish or has lost its only node. Close the session then.
    pub fn poll_commit(&mut self) -> Result<bool, BrokerError> {
        let mut tx = self.transaction.take().ok_or_else(not_transactional)?;
        let outcome = match self.commit_publishes(&mut tx) {
            Ok(true) => self.commit_settlements(&mut tx),
            unfinished => unfinished,
        };
        self.transaction = Some(tx);
        outcome
    }

    /// Publishes as far as back-pressure allows. Returns whether all queues have accepted everything.
    fn commit_publishes(&mut self, tx: &mut Transaction) -> Result<bool, BrokerError> {
        while !tx.publishes.is_empty() && !self.is_blocked() {
            let rest = tx.bytes.saturating_sub(COMMIT_CHUNK_BYTES);
            while tx.bytes > rest
                && !self.is_saturated()
                && let Some(BufferedPublish { mut route, message, mandatory, .. }) = tx.next_publish()
            {
                // A mailbox never replies, so nothing else would show that it was deleted since the message was routed.
                route.queues.retain(|queue| !is_mailbox(queue) || self.driver.router.metadata().has_queue(queue.group));
                // A transaction's publishes succeed or fail together, so one token serves for all.
                self.dispatch(&route, message, PublishOptions { token: Some(0), mandatory });
            }
            self.strand_deleted();
            self.flush();
        }

        tx.rejected |= self.confirms.discard_tokens();
        if !tx.publishes.is_empty() || self.confirms.unresolved() > 0 {
            return Ok(false);
        }
        tx.publishes.shrink_to_fit();
        if tx.rejected { Err(partial_completion()) } else { Ok(true) }
    }

    /// Sends the settlements on the first call. Returns whether all queues have applied them.
    fn commit_settlements(&mut self, tx: &mut Transaction) -> Result<bool, BrokerError> {
        if !tx.settlements.is_empty() {
            let mut queues = Vec::new();
            for (_, delivery, settlement) in std::mem::take(&mut tx.settlements) {
                settle_one(
                    &mut self.driver.streams,
                    &mut self.consumers,
                    &mut self.window,
                    &mut self.reporting,
                    delivery,
                    settlement,
                );
                queues.push(delivery.group);
            }

            queues.sort_unstable();
            queues.dedup();
            self.serve_waiting();
            tx.settling = self.checkpoint_of(&queues);
        }

        if self.unsettled(&tx.settling).any(OrderedStream::is_home_lost) {
            return Err(partial_completion());
        }
        Ok(self.has_settled(&tx.settling))
    }
}

fn not_transactional() -> BrokerError {
    BrokerError::from(Precondition::NotTransactional)
}

fn partial_completion() -> BrokerError {
    BrokerError::from(Precondition::PartialCommit)
}
