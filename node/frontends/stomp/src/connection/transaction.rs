//! BEGIN, COMMIT and ABORT. A connection can have many transactions open and work outside them too, which the session's
//! transaction mode does not allow.
//!
//! A commit first publishes, and settles only when every queue has accepted every message. It is not atomic, but an
//! interrupted one never acknowledges a message whose follow-up messages are missing. If the settled queue has opted
//! in, the session commits the transaction atomically instead.

use std::collections::HashMap;

use warren_broker::BrokerError;
use warren_broker::error::Precondition;
use warren_broker::intake::Spool;
use warren_broker::session::AtomicCommit;
use warren_broker::session::unacked::UnknownTag;
use warren_env::time::Instant;
use warren_proto::stomp::{Destination, Frame, Headers};

use super::acknowledge::Acknowledgement;
use super::{BATCH_BYTES, CONFIRM_TIMEOUT, Connection, End, TEARDOWN_TIMEOUT};
use crate::arguments::{self, Defaults, required};
use crate::fault::Fault;

#[derive(Default)]
pub struct Transactions {
    open: HashMap<String, Transaction>,
    /// What all of them count for against `max_transaction_size`.
    bytes: usize,
    /// The name of the one that has no room for more. Every SEND waits meanwhile, so no second one gets that far.
    blocked: Option<String>,
}

impl Transactions {
    pub fn is_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    /// The delivery tags that the open transactions will settle at their commits.
    pub fn settled_tags(&self) -> impl Iterator<Item = u64> {
        self.open.values().flat_map(|transaction| &transaction.acknowledgements).map(|ack| ack.delivery_tag)
    }

    /// Notices when the blocked transaction has room again, or has ended.
    pub fn flush(&mut self) {
        self.blocked.take_if(|name| {
            let Some(transaction) = self.open.get_mut(name) else { return true };
            transaction.sends.flush();
            !transaction.sends.is_blocked()
        });
    }
}

struct Transaction {
    /// The head and the body of each frame.
    sends: Box<Spool<2>>,
    acknowledgements: Vec<Acknowledgement>,
    /// A SEND was refused. The client may have sent its COMMIT before it saw the ERROR.
    incomplete: bool,
    bytes: usize,
}

fn unknown(name: &str) -> Fault {
    Fault::UnknownTransaction { name: name.to_owned() }
}

impl Connection {
    /// A repeated BEGIN is no error in RabbitMQ, and changes nothing here.
    pub(super) fn begin(&mut self, headers: &Headers<'_>) -> Result<(), Fault> {
        let name = required(headers, "transaction")?;
        let open = &mut self.transactions.open;
        if !open.contains_key(name) {
            self.stomp.broker.sessions().budget().check_room_beyond_allowance("a transaction", open.len())?;
            let sends = Box::new(Spool::new(self.stomp.broker.spool_owner(&self.caller, &self.session)));
            open.insert(
                name.to_owned(),
                Transaction { sends, acknowledgements: Vec::new(), incomplete: false, bytes: 0 },
            );
            self.grow_transaction(name, size_of::<(String, Transaction)>() + name.len())?;
        }
        Ok(())
    }

    fn grow_transaction(&mut self, name: &str, bytes: usize) -> Result<&mut Transaction, Fault> {
        let transaction = self.transactions.open.get_mut(name).ok_or_else(|| unknown(name))?;
        let limit = self.stomp.settings.max_transaction_size;
        if self.transactions.bytes + bytes > limit {
            return Err(BrokerError::from(Precondition::TransactionTooLarge { limit }).into());
        }
        self.transactions.bytes += bytes;
        transaction.bytes += bytes;
        Ok(transaction)
    }

    fn take_transaction(&mut self, headers: &Headers<'_>) -> Result<Transaction, Fault> {
        let name = required(headers, "transaction")?;
        let transaction = self.transactions.open.remove(name).ok_or_else(|| unknown(name))?;
        self.transactions.bytes -= transaction.bytes;
        Ok(transaction)
    }

    /// Keeps a SEND, and its receipt, for the commit.
    pub(super) fn defer_send(&mut self, frame: &Frame, headers: &Headers<'_>) -> Result<(), Fault> {
        let name = required(headers, "transaction")?;
        self.buffer_send(name, frame, headers).inspect_err(|_| {
            if let Some(transaction) = self.transactions.open.get_mut(name) {
                transaction.incomplete = true;
            }
        })
    }

    fn buffer_send(&mut self, name: &str, frame: &Frame, headers: &Headers<'_>) -> Result<(), Fault> {
        // All recoverable faults are found now, so that none stops a commit halfway and leaves the connection open.
        if let destination @ Destination::Queue(_) = self.envelope(frame, headers)?.destination {
            arguments::queue(&destination, headers, Defaults::Lasting)?;
        }
        let limit = self.stomp.settings.max_transaction_messages;
        let transaction = self.grow_transaction(name, size_of::<Frame>() + frame.size())?;
        if transaction.sends.len() >= limit {
            return Err(BrokerError::from(Precondition::TransactionTooLong { limit }).into());
        }

        transaction.sends.push([frame.head(), &frame.body]);
        transaction.sends.flush();
        if transaction.sends.is_blocked() {
            self.transactions.blocked = Some(name.to_owned());
        }
        Ok(())
    }

    pub(super) fn defer_acknowledgement(&mut self, name: &str, acknowledgement: Acknowledgement) -> Result<(), Fault> {
        let unsettled = self.session.unacknowledged();
        let deferred = &mut self.grow_transaction(name, size_of::<Acknowledgement>())?.acknowledgements;
        // Allow no more deferred acknowledgements than there are unsettled deliveries, since no alarm limits their
        // memory. More would fail the commit anyway.
        if deferred.len() >= unsettled {
            return Err(UnknownTag(acknowledgement.delivery_tag).into());
        }
        deferred.push(acknowledgement);
        Ok(())
    }

    pub(super) fn abort(&mut self, headers: &Headers<'_>) -> Result<(), Fault> {
        self.take_transaction(headers).map(drop)
    }

    pub(super) async fn commit(&mut self, headers: &Headers<'_>) -> Result<(), End> {
        let Transaction { sends, acknowledgements, incomplete, .. } = self.take_transaction(headers)?;
        if incomplete {
            return Err(Fault::IncompleteTransaction.into());
        }

        let atomic = if sends.is_empty() {
            None
        } else {
            self.session
                .begin_atomic_commit(acknowledgements.iter().map(|ack| ack.delivery_tag))
                .map_err(Fault::from)?
        };
        if let Some(commit) = atomic {
            return Ok(Box::pin(self.commit_atomically(commit, sends, acknowledgements)).await?);
        }

        self.publish_all(sends).await?;
        if acknowledgements.is_empty() {
            return Ok(());
        }
        self.await_queues(|this| this.receipts.is_resolved()).await?;
        acknowledgements.into_iter().try_for_each(|acknowledgement| self.settle(acknowledgement))?;
        if headers.get("receipt").is_some() {
            let checkpoint = self.session.checkpoint();
            self.await_queues(|this| this.session.has_settled(&checkpoint)).await?;
        }
        Ok(())
    }

    async fn commit_atomically(
        &mut self,
        mut commit: AtomicCommit,
        mut sends: Box<Spool<2>>,
        acknowledgements: Vec<Acknowledgement>,
    ) -> Result<(), Fault> {
        if sends.is_on_disk() {
            self.await_commit(|this| this.session.has_room_for_commit()).await?;
        }

        let mut receipts = Vec::new();
        while !sends.is_empty() {
            let Some([head, body]) = sends.pop()? else {
                self.await_commit(|_| !sends.is_reading()).await?;
                continue;
            };
            let frame = Frame::from_parts(head, body);
            let headers = frame.headers_in(self.state.version);
            let (route, message) = self.prepare_send(&frame, &headers).await?;
            self.session.stage(&mut commit, route, message)?;
            receipts.extend(headers.get("receipt").map(<[u8]>::to_vec));
        }

        self.await_queues(|this| this.session.may_send_commit(&commit)).await?;
        let settlements: Vec<_> = acknowledgements.into_iter().flat_map(|ack| self.take_settlements(ack)).collect();
        self.session.send_atomic_commit(commit, &settlements)?;
        self.await_queues(|this| this.session.is_commit_decided()).await?;
        self.session.finish_atomic_commit()?;

        // The receipt of a SEND says that its message is safe, which is true only now.
        for id in receipts {
            self.receipts.push(&id);
        }
        self.send_receipts();
        Ok(())
    }

    async fn publish_all(&mut self, mut sends: Box<Spool<2>>) -> Result<(), End> {
        let mut allowance = 0_usize;
        while !sends.is_empty() {
            // A commit waits for the queues but ignores alarms, because the node holds the messages already.
            if allowance == 0 || self.session.is_saturated() {
                match sends.is_on_disk() {
                    true => self.await_commit(|this| !this.session.is_blocked()).await?,
                    false => self.await_queues(|this| !this.session.is_blocked() || this.is_abandoned()).await?,
                }
                allowance = BATCH_BYTES;
            }
            let Some([head, body]) = sends.pop().map_err(Fault::from)? else {
                self.await_commit(|_| !sends.is_reading()).await?;
                continue;
            };

            let frame = Frame::from_parts(head, body);
            allowance = allowance.saturating_sub(frame.size());
            let headers = frame.headers_in(self.state.version);
            self.send(&frame, &headers).await?;
            self.add_receipt(&headers);

            self.socket.transport.count_frame();
            if self.socket.transport.must_yield() {
                self.socket.transport.cooperate().await;
            }
        }
        Ok(())
    }

    /// Waits as long for a client that has left. What is on disk has no room in the session, and must not be dropped.
    async fn await_commit(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), Fault> {
        self.wait_until(CONFIRM_TIMEOUT, is_done).await?.then_some(()).ok_or(Fault::QueueTimeout)
    }

    /// Gives up sooner once the client has left, whose unsettled messages then return to their queues.
    async fn await_queues(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), Fault> {
        let since = Instant::now();
        let is_overdue = |this: &Self| this.socket.left_at().is_some() && since.elapsed() >= TEARDOWN_TIMEOUT;
        self.wait_until(CONFIRM_TIMEOUT, |this| is_done(this) || is_overdue(this)).await?;
        is_done(self).then_some(()).ok_or(Fault::QueueTimeout)
    }
}
