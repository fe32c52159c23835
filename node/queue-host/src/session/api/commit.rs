//! Starts, commits and rolls back a [transaction](crate::session::transaction).

use std::sync::Arc;

use warren_error::{BrokerError, Precondition};
use warren_memory::intake::SpoolOwner;

use crate::session::publish::qos0_publish::is_mailbox;
use crate::session::transaction::atomic::AtomicCommit;
use crate::session::transaction::{BufferedPublish, Phase, Transaction};
use crate::session::{PublishOptions, Session};

/// Bytes that a commit publishes between two checks for back-pressure: about one read of a socket.
const COMMIT_CHUNK_BYTES: usize = 128 << 10;

impl Session {
    /// Makes the session transactional, with a buffer of `max_bytes` for publishes. Repeatable. Fails in confirm mode.
    pub fn select_transactions(
        &mut self,
        owner: Arc<SpoolOwner>,
        max_bytes: usize,
        max_messages: usize,
    ) -> Result<(), BrokerError> {
        if self.confirms_selected() {
            return Err(Precondition::ConfirmMode.into());
        }
        self.transaction.get_or_insert_with(|| Box::new(Transaction::new(owner, max_bytes, max_messages)));
        Ok(())
    }

    /// Whether publishes and settlements wait for a commit.
    pub fn is_transactional(&self) -> bool {
        self.transaction.is_some()
    }

    /// The numbers of publishes and of settlements that wait for a commit.
    pub fn uncommitted(&self) -> (usize, usize) {
        self.transaction.as_ref().map_or((0, 0), |tx| tx.uncommitted())
    }

    /// Whether the transaction has no room for more. The connection should then read no publishes, also during a commit.
    pub fn is_transaction_blocked(&self) -> bool {
        self.transaction.as_ref().is_some_and(|tx| tx.spool().is_blocked())
    }

    /// Whether a commit has yet to read publishes from disk.
    pub fn is_transaction_on_disk(&self) -> bool {
        self.transaction.as_ref().is_some_and(|tx| tx.spool().is_on_disk())
    }

    /// Drops the buffered publishes. Settled deliveries become unacknowledged again; they are not redelivered.
    pub fn rollback(&mut self) -> Result<(), BrokerError> {
        let tx = self.transaction.as_mut().ok_or_else(not_transactional)?;
        self.consuming.restore(tx.rollback());
        Ok(())
    }

    /// Starts or advances a commit, and returns whether it is complete. Until it is, call this again after
    /// [`handle`](Self::handle) and [`tick`](Self::tick), and neither publish nor settle.
    ///
    /// Fails with `PreconditionFailed` if a queue rejects a publish or has lost its only node, or if an atomic commit
    /// is refused. Close the session then.
    pub fn poll_commit(&mut self) -> Result<bool, BrokerError> {
        let mut tx = self.transaction.take().ok_or_else(not_transactional)?;
        let outcome = self.advance_commit(&mut tx);
        if outcome.is_err() {
            // Drop the rest of the transaction, so that no later call can commit a part of it.
            self.consuming.restore(tx.rollback());
        }
        self.transaction = Some(tx);
        outcome
    }

    fn advance_commit(&mut self, tx: &mut Transaction) -> Result<bool, BrokerError> {
        match std::mem::take(&mut tx.phase) {
            Phase::Open if tx.has_publishes() => match self.begin_commit_on(tx.settled_queues())? {
                Some(commit) => self.stage_and_send(tx, commit),
                None => self.commit_in_steps(tx),
            },
            Phase::Open | Phase::InSteps => self.commit_in_steps(tx),
            Phase::Staging(commit) => self.stage_and_send(tx, commit),
            Phase::Sent if self.is_commit_decided() => self.finish_atomic_commit().map(|()| true),
            Phase::Sent => {
                tx.phase = Phase::Sent;
                Ok(false)
            }
        }
    }

    /// Moves the publishes into an atomic commit as the spool yields them, and sends the commit once it has all.
    fn stage_and_send(&mut self, tx: &mut Transaction, mut commit: AtomicCommit) -> Result<bool, BrokerError> {
        let may_read = !commit.publishes.is_empty() || !tx.spool().is_on_disk() || self.has_room_for_commit();
        while may_read && let Some(publish) = tx.next_publish()? {
            self.stage_buffered(&mut commit, publish)?;
        }

        if tx.has_publishes() || !self.may_send_commit(&commit) {
            tx.phase = Phase::Staging(commit);
        } else {
            self.send_commit(commit, tx.take_settlements())?;
            tx.phase = Phase::Sent;
        }
        Ok(false)
    }

    /// Advances a commit that is not atomic. Returns whether it is complete.
    fn commit_in_steps(&mut self, tx: &mut Transaction) -> Result<bool, BrokerError> {
        let is_done = self.commit_publishes(tx)? && self.commit_settlements(tx)?;
        tx.phase = if is_done { Phase::Open } else { Phase::InSteps };
        Ok(is_done)
    }

    /// Publishes as far as back-pressure allows. Returns whether all queues have accepted everything.
    fn commit_publishes(&mut self, tx: &mut Transaction) -> Result<bool, BrokerError> {
        while tx.has_publishes() && !self.is_blocked() {
            let mut bytes = 0;
            while bytes < COMMIT_CHUNK_BYTES
                && !self.is_saturated()
                && let Some(BufferedPublish { mut route, message, mandatory }) = tx.next_publish()?
            {
                bytes += size_of::<BufferedPublish>() + message.len();
                // Remove deleted mailboxes (MQTT QoS 0 queues) from the route. A mailbox never replies, so only the
                // metadata shows that it was deleted after the message was routed.
                route.queues.retain(|queue| !is_mailbox(queue) || self.driver.router.metadata().has_queue(queue.group));
                // Use the same token for every publish, because the commit only needs to know whether any was rejected.
                let options = PublishOptions { token: Some(0), mandatory };
                self.publishing.dispatch(&mut self.driver, &mut self.reporting, &route, message, options);
            }
            self.publishing.strand_deleted(&mut self.driver);
            self.flush();

            // Stop until the spool has read its next block from disk, so that the caller can write returned messages
            // and yield.
            if tx.spool().awaits_block() {
                break;
            }
        }

        tx.note_outcomes(self.publishing.discard_tokens());
        tx.poll_published(self.publishing.confirms().unresolved())
    }

    /// Sends the settlements on the first call. Returns whether all queues have applied them.
    fn commit_settlements(&mut self, tx: &mut Transaction) -> Result<bool, BrokerError> {
        tx.send_settlements(|settlements| {
            let queues = self.consuming.commit(&mut self.driver, &mut self.reporting, settlements);
            self.checkpoint_of(&queues)
        });
        tx.poll_settled(&self.driver.streams)
    }
}

fn not_transactional() -> BrokerError {
    BrokerError::from(Precondition::NotTransactional)
}
