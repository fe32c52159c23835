//! Methods that wait until queues have applied what the channel sent earlier.
//!
//! The channel is *parked* meanwhile: it handles events from queues, but no frames from the client.

use std::time::Duration;

use warren_broker::node::QUEUE_TIMEOUT;
use warren_broker::session::Barrier;
use warren_env::time::Instant;
use warren_proto::amqp091::{
    BasicCancel, BasicCancelOk, Egress, Method, ProtocolError, ReplyCode, ShortStr, TxCommit, TxCommitOk,
};

use super::{Channel, Context, Step};
use crate::errors::from_broker;

/// How long a cancel, delete or close waits for a queue without a leader. It then succeeds regardless.
pub const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a commit may go without publishing. It outlasts elections, and ends the wait for a queue that has lost its
/// majority.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a channel is parked, and until when at most.
pub struct Wait {
    reason: Reason,
    deadline: Instant,
}

enum Reason {
    /// The method waits for earlier publishes and settlements. After its timeout it runs anyway if `may_overtake` is
    /// set, and fails otherwise.
    Order { barrier: Barrier, queue: ShortStr, method: Method, may_overtake: bool },
    /// `basic.cancel-ok` is due once the queue has removed the consumer.
    Cancel { barrier: Barrier, cancel: BasicCancel },
    /// `tx.commit-ok` is due once the queues have applied the transaction.
    Commit,
}

impl Wait {
    /// Moves the deadline while the method waits for a queue whose only node is suspected, since a timeout would
    /// close the connection. It does so early, so that the queue has time to reply once the node is back.
    fn outlast_pause(&mut self, context: &Context) {
        let now = Instant::now();
        let is_paused = |queue: &ShortStr| {
            let target = context.broker.metadata().queue_target(&context.caller.vhost, queue);
            target.is_some_and(|target| !target.location().is_group() && context.broker.router().is_paused(&target))
        };
        if let Reason::Order { queue, may_overtake: false, .. } = &self.reason
            && now + QUEUE_TIMEOUT / 2 >= self.deadline
            && is_paused(queue)
        {
            self.deadline = now + QUEUE_TIMEOUT;
        }
    }
}

impl Channel {
    /// Starts a slow method, or parks it behind what its queue has not applied yet.
    pub(super) fn in_order(&mut self, method: Method, context: &Context) -> Step {
        let Some(queue) = self.observed_queue(&method) else { return Step::Slow(method) };
        let target = context.broker.metadata().queue_target(&context.caller.vhost, &queue);
        let barrier = target.map(|target| self.session.barrier(target.group));
        match barrier.map(|barrier| if matches!(method, Method::BasicGet(_)) { barrier.for_get() } else { barrier }) {
            Some(barrier) if !self.session.has_passed(barrier) => {
                self.session.expedite(barrier);

                // A teardown method may go ahead after its timeout, unless a rejection is still pending. Deleting the
                // queue first would lose the rejected message before it reaches the dead-letter exchange.
                let may_overtake = is_teardown(&method) && !self.session.awaits_rejection(barrier);
                let timeout = if may_overtake { TEARDOWN_TIMEOUT } else { QUEUE_TIMEOUT };
                self.park(Reason::Order { barrier, queue, method, may_overtake }, timeout)
            }
            _ => Step::Slow(method),
        }
    }

    /// The queue whose messages a method reads, counts or removes.
    fn observed_queue(&self, method: &Method) -> Option<ShortStr> {
        let name = match method {
            Method::QueueDeclare(declare) if !declare.nowait => return Some(declare.queue.clone()),
            Method::QueuePurge(purge) => &purge.queue,
            Method::QueueDelete(delete) => &delete.queue,
            Method::BasicConsume(consume) => &consume.queue,
            Method::BasicGet(get) => &get.queue,
            _ => return None,
        };
        self.queue_name(name).ok()
    }

    /// Handles `basic.cancel`, which succeeds whatever became of the consumer or its queue.
    pub(super) fn cancel(&mut self, cancel: BasicCancel, context: &Context, egress: &mut Egress) -> Step {
        if self.is_reply_consumer(cancel.consumer_tag.as_bytes()) {
            self.replies = None;
        }
        match self.session.cancel(cancel.consumer_tag.as_bytes()) {
            Some(barrier) if !self.session.has_passed(barrier) => {
                self.park(Reason::Cancel { barrier, cancel }, TEARDOWN_TIMEOUT)
            }
            _ => self.finish_cancel(cancel, context, egress),
        }
    }

    fn finish_cancel(&mut self, cancel: BasicCancel, context: &Context, egress: &mut Egress) -> Step {
        self.session.cancelled(cancel.consumer_tag.as_bytes());
        if !cancel.nowait {
            self.reply(BasicCancelOk { consumer_tag: cancel.consumer_tag }.into(), context, egress);
        }
        Step::Done
    }

    /// Handles `tx.commit`.
    pub(super) fn commit(&mut self, context: &Context, egress: &mut Egress) -> Result<Step, ProtocolError> {
        self.park(Reason::Commit, COMMIT_TIMEOUT);
        self.poll_wait(context, egress)
    }

    /// Whether a commit has begun and has not finished.
    pub fn is_committing(&self) -> bool {
        self.wait.as_ref().is_some_and(|wait| matches!(wait.reason, Reason::Commit))
    }

    /// Advances the commit. Progress renews its deadline, since many large commits may share the queues and the disk.
    fn poll_commit(&mut self) -> Result<bool, ProtocolError> {
        let (before, _) = self.session.uncommitted();
        let is_done = self.session.poll_commit().map_err(|e| from_broker(e).in_method(TxCommit::IDS))?;
        let (after, _) = self.session.uncommitted();
        if let Some(wait) = self.wait.as_mut().filter(|_| after < before) {
            wait.deadline = Instant::now() + COMMIT_TIMEOUT;
        }
        Ok(is_done)
    }

    fn park(&mut self, reason: Reason, timeout: Duration) -> Step {
        self.wait = Some(Box::new(Wait { reason, deadline: Instant::now() + timeout }));
        Step::Park
    }

    /// Continues the method that parked the channel. [`Step::Park`] while it still has to wait.
    pub fn poll_wait(&mut self, context: &Context, egress: &mut Egress) -> Result<Step, ProtocolError> {
        let ready = match self.wait.as_ref().map(|wait| &wait.reason) {
            None => return Ok(Step::Done),
            Some(Reason::Commit) => self.poll_commit()?,
            Some(Reason::Order { method, .. }) if only_reads(method) && context.departure.is_overdue() => true,
            Some(Reason::Order { barrier, .. } | Reason::Cancel { barrier, .. }) => self.session.has_passed(*barrier),
        };
        if !ready && let Some(wait) = &mut self.wait {
            wait.outlast_pause(context);
        }

        let Some(wait) = self.wait.take_if(|wait| ready || Instant::now() >= wait.deadline) else {
            return Ok(Step::Park);
        };

        // The wait is over, either because the queues have caught up or because its time has run out.
        match wait.reason {
            Reason::Order { method, may_overtake, .. } if ready || may_overtake => Ok(Step::Slow(method)),
            Reason::Order { method, queue, .. } => {
                let vhost = &context.caller.vhost;
                let text = format!("queue '{queue}' in vhost '{vhost}' has no leader: the operation timed out");
                Err(ProtocolError::new(ReplyCode::InternalError, text).in_method(method.ids()))
            }
            Reason::Commit if ready => {
                self.reply(TxCommitOk::default().into(), context, egress);
                Ok(Step::Done)
            }
            Reason::Commit => {
                let text = "tx.commit timed out: a queue does not respond, and the transaction may be partly applied";
                Err(ProtocolError::new(ReplyCode::InternalError, text).in_method(TxCommit::IDS))
            }
            Reason::Cancel { cancel, .. } => Ok(self.finish_cancel(cancel, context, egress)),
        }
    }
}

/// Whether the method's order among earlier publishes matters only to a client that gets its reply.
fn only_reads(method: &Method) -> bool {
    matches!(method, Method::QueueDeclare(_) | Method::BasicConsume(_) | Method::BasicGet(_))
}

/// Whether the method has the same effect if earlier publishes never arrive.
fn is_teardown(method: &Method) -> bool {
    matches!(method, Method::QueueDelete(delete) if !delete.if_empty)
}
