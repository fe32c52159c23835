//! Transactions: publishes and settlements that are held back until a commit.
//!
//! A commit first publishes, and settles only when every queue has accepted every message. It is not atomic, but an
//! interrupted one never acknowledges a delivery whose follow-up messages are missing. If the settled queue has opted
//! in, the commit is [`atomic`] instead.

pub(super) mod atomic;
mod publishes;

use std::sync::Arc;

use warren_error::{BrokerError, Precondition};
use warren_memory::intake::{Spool, SpoolOwner};
use warren_proto::ids::GroupId;

use super::Checkpoint;
use super::consume::unacked::Unacked;
use super::driver::table::StreamTable;
use super::ordered::OrderedStream;
use crate::queue_rpc::protocol::{QueuedMessage, Settlement};
use crate::route::Route;
pub(super) use publishes::BufferedPublish;
use publishes::Publishes;

/// How far a transaction's commit is. A commit keeps its kind even if a policy changes meanwhile.
#[derive(Default)]
pub(super) enum Phase {
    /// No commit has begun.
    #[default]
    Open,
    /// A commit that is not atomic is publishing or settling.
    InSteps,
    /// An atomic commit is collecting the publishes.
    Staging(atomic::AtomicCommit),
    /// An atomic commit awaits its queue's reply.
    Sent,
}

/// The current transaction of a session.
///
/// Invariant: the buffered publishes are within both limits, except that a single one may have any size.
pub(super) struct Transaction {
    pub phase: Phase,
    publishes: Publishes,
    /// What the publishes count for against `max_bytes`, until the transaction ends.
    bytes: usize,
    max_bytes: usize,
    max_messages: usize,
    /// The buffered settlements with their delivery tags. Their number is bounded by the unacknowledged deliveries.
    settlements: Vec<(u64, Unacked, Settlement)>,
    /// The checkpoint that passes once the queues have applied the commit's settlements.
    settling: Checkpoint,
    /// A publish of the commit was rejected by a queue, or could not be read.
    rejected: bool,
}

impl Transaction {
    pub fn new(owner: Arc<SpoolOwner>, max_bytes: usize, max_messages: usize) -> Self {
        Transaction {
            phase: Phase::Open,
            publishes: Publishes::new(owner),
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
        (self.spool().len(), self.settlements.len())
    }

    pub fn spool(&self) -> &Spool<3> {
        &self.publishes.spool
    }

    /// See [`Spool::flush`].
    pub fn flush(&mut self) {
        self.publishes.spool.flush();
    }

    /// Buffers a publish. The first always fits, so that any message the node accepts can be committed.
    pub fn publish(&mut self, route: &Route, message: QueuedMessage, mandatory: bool) -> Result<(), BrokerError> {
        let route_bytes = size_of_val(&route.queues[..]) + size_of_val(&route.replies[..]);
        let bytes = size_of::<BufferedPublish>() + route_bytes + message.len();
        if !self.spool().is_empty() && self.bytes + bytes > self.max_bytes {
            return Err(Precondition::TransactionTooLarge { limit: self.max_bytes }.into());
        }
        if self.spool().len() >= self.max_messages {
            return Err(Precondition::TransactionTooLong { limit: self.max_messages }.into());
        }

        self.publishes.push(route, &message, mandatory);
        self.bytes += bytes;
        Ok(())
    }

    /// Buffers the settlement of the delivery with this tag.
    pub fn settle(&mut self, tag: u64, delivery: Unacked, settlement: Settlement) {
        self.settlements.push((tag, delivery, settlement));
    }

    /// Drops what is buffered. Returns the deliveries that are unacknowledged again, with their tags.
    pub fn rollback(&mut self) -> impl Iterator<Item = (u64, Unacked)> + use<> {
        self.publishes.clear();
        self.bytes = 0;
        std::mem::take(&mut self.settlements).into_iter().map(|(tag, delivery, _)| (tag, delivery))
    }

    /// The queue of each buffered settlement.
    pub fn settled_queues(&self) -> Vec<GroupId> {
        self.settlements.iter().map(|(_, delivery, _)| delivery.group).collect()
    }

    pub fn take_settlements(&mut self) -> Vec<(u64, Unacked, Settlement)> {
        std::mem::take(&mut self.settlements)
    }

    pub fn has_publishes(&self) -> bool {
        !self.spool().is_empty()
    }

    /// Takes the oldest publish. `None` if there is none, or until it has been read from disk.
    pub fn next_publish(&mut self) -> Result<Option<BufferedPublish>, BrokerError> {
        let publish = self.publishes.pop().inspect_err(|_| self.rejected = true)?;
        if !self.has_publishes() {
            self.publishes.clear();
            self.bytes = 0;
        }
        Ok(publish)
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
        if self.rejected { Err(Precondition::PartialCommit.into()) } else { Ok(true) }
    }

    /// Gives the buffered settlements, if there are any, to `send`, which returns a checkpoint that covers them.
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
        assert!(self.bytes <= self.max_bytes || self.spool().len() <= 1, "a transaction is too large");
        assert!(self.spool().len() <= self.max_messages, "a transaction is too long");
    }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records::QueueKind;

    use super::*;
    use crate::direct_reply::ReplyAddress;
    use crate::queue_rpc::protocol::Attributes;
    use crate::session::fixtures::{SESSION, message, spool_owner, target};

    #[test]
    fn each_publish_keeps_its_route_and_attributes() {
        let [a, b] = [1, 2].map(|group| target(QueueKind::Quorum, GroupId(group)));
        let replies = vec![ReplyAddress::generate(SESSION, "/").unwrap()];
        let routes = [
            Route { exchange: Some("x".into()), queues: vec![a, b.clone()].into(), generation: 5, ..Route::default() },
            Route { exchange: Some("".into()), queues: vec![b].into(), replies, narrowed: true, ..Route::default() },
        ];
        let attributes = Attributes { delivery_count: 1, priority: Some(2), ttl_ms: Some(3) };
        let message = QueuedMessage { head: "head".into(), body: "body".into(), attributes };

        let mut tx = Transaction::new(spool_owner(), usize::MAX, 10);
        for route in &routes {
            tx.publish(route, message.clone(), route.narrowed).unwrap();
        }
        for route in routes {
            let expected = BufferedPublish { mandatory: route.narrowed, route, message: message.clone() };
            assert_eq!(format!("{:?}", tx.next_publish().unwrap().unwrap()), format!("{expected:?}"));
        }
    }

    #[test]
    fn only_the_first_publish_may_exceed_the_size_limit() {
        let mut tx = Transaction::new(spool_owner(), 100, 10);
        for _ in 0..2 {
            assert!(tx.publish(&Route::default(), message(1000), false).is_ok());
            assert!(tx.publish(&Route::default(), message(1), false).is_err());
            tx.check_invariants();
            assert_eq!(tx.rollback().count(), 0);
        }
    }

    #[test]
    fn a_commit_fails_after_one_rejection() {
        let mut tx = Transaction::new(spool_owner(), usize::MAX, 10);
        for _ in 0..2 {
            tx.publish(&Route::default(), message(10), false).unwrap();
        }
        assert!(tx.next_publish().unwrap().is_some());
        assert!(!tx.poll_published(0).unwrap());
        tx.check_invariants();

        tx.note_outcomes(true);
        assert!(tx.next_publish().unwrap().is_some());
        assert!(!tx.poll_published(1).unwrap());
        tx.note_outcomes(false);
        assert!(tx.poll_published(0).is_err());
    }
}
