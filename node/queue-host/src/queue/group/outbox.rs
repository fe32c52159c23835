//! A member as the source of an [outbox's worker](crate::outbox). The worker's steps go through the log.

use std::sync::Arc;

use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, Reference};
use warren_queues::outbox::{Letter, OutboxKind, SourceName};
use warren_queues::quorum::{DeadReason, Encoder, Operation};
use warren_raft::machine::GroupCx;

use super::replica::Replica;
use super::{GroupContext, QuorumMachine};
use crate::dead_letter::{CROWDED, DeadLetters, DropCause, Treatment};
use crate::outbox::{Call, DrainProgress, Source, SourceConfig, Strategy, WorkerSpec};
use crate::queue::machine::MemberRequest;
use crate::queue_rpc::protocol::Body;

/// A request to a member that concerns its outbox.
#[derive(Debug)]
pub enum OutboxRequest {
    /// From the worker, or from the holder of a lease.
    Call(Call),
    /// From the worker for the results of atomic commits.
    ResultsCall(Call),
    /// The queue's record is gone: ends its sessions and, on the leader, closes it. Repeatable.
    Delete(SourceName),
}

struct MemberSource {
    node: Arc<DeadLetters>,
    group: GroupId,
    request: fn(Call) -> OutboxRequest,
}

impl Source for MemberSource {
    fn call(self: Arc<Self>, call: Call) {
        if let Some(hosts) = self.node.hosts() {
            let _ = hosts.quorum.send(self.group, MemberRequest::Outbox(Box::new((self.request)(call))));
        }
    }

    fn body(self: Arc<Self>, letter: &Letter) -> Body {
        Body::InLog(Reference(letter.position), letter.annotations.clone())
    }
}

/// A handle for calling the outbox of this node's member of a group.
pub(crate) fn member_source(context: &GroupContext, group: GroupId) -> Arc<dyn Source> {
    Arc::new(MemberSource { node: Arc::clone(&context.dead_letters), group, request: OutboxRequest::Call })
}

pub(super) fn worker_spec(
    context: &GroupContext,
    group: GroupId,
    kind: OutboxKind,
    name: Option<&SourceName>,
) -> WorkerSpec {
    let request: fn(Call) -> OutboxRequest =
        if kind == OutboxKind::Results { OutboxRequest::ResultsCall } else { OutboxRequest::Call };
    WorkerSpec {
        node: Arc::clone(&context.dead_letters),
        totals: Arc::clone(&context.totals),
        source: Arc::new(MemberSource { node: Arc::clone(&context.dead_letters), group, request }),
        group,
        name: name.cloned(),
        is_replicated: true,
    }
}

impl QuorumMachine {
    /// `out` is `None` if this member cannot append.
    pub(in crate::queue) fn outbox_request(
        &mut self,
        request: OutboxRequest,
        out: Option<&mut BatchBuilder>,
        cx: &GroupCx<'_>,
    ) {
        match (request, out) {
            (OutboxRequest::Call(call), Some(out)) if self.has_custody() => {
                if let Some(leader) = &mut self.leader {
                    leader.outbox().append_steps(&self.replica, call, out);
                }
            }
            (OutboxRequest::ResultsCall(call), Some(out)) => {
                if let Some(leader) = &mut self.leader {
                    leader.results().append_steps(&self.replica, call, out);
                }
            }
            (OutboxRequest::Call(_) | OutboxRequest::ResultsCall(_), _) => {}
            (OutboxRequest::Delete(name), out) => self.delete(name, out, cx),
        }
    }

    /// Stops the worker after a purge of an at-least-once queue, because the purge removes letters that it may
    /// already have fetched.
    pub(super) fn outbox_purged(&mut self) {
        if let Some(leader) = &mut self.leader
            && self.replica.queue.config().at_least_once()
        {
            leader.outbox().stop_worker();
        }
    }

    /// Starts or wakes the worker of each outbox that has letters.
    pub(super) fn ensure_workers(&mut self, cx: &GroupCx<'_>) {
        if let (replica, Some(leader)) = self.parts(cx) {
            leader.outboxes().for_each(|outbox| outbox.ensure_worker(replica, cx));
        }
    }

    /// Has the running workers look at their outboxes again.
    pub(super) fn wake_workers(&mut self) {
        if let Some(leader) = &mut self.leader {
            leader.outboxes().for_each(|outbox| outbox.worker().wake());
        }
    }

    /// Whether the queue has dead letters that a handover cannot carry over, and so waits for.
    pub fn has_unanswered_dead_letters(&self) -> bool {
        let queue = &self.replica.queue;
        let letters =
            if queue.config().dead_letter.is_some() { queue.outbox().routed_len() } else { queue.outbox().len() };
        letters > 0 || self.replica.has_letters_outside_outbox()
    }

    fn delete(&mut self, name: SourceName, out: Option<&mut BatchBuilder>, cx: &GroupCx<'_>) {
        if self.replica.deleted.is_none() {
            self.replica.deleted = Some(Box::new(name.clone()));
            self.replica.end_sessions(cx);
            self.wake_workers();
        }
        if let Some(out) = out.filter(|_| self.replica.queue.closed().is_none()) {
            // Ignore the error of a full batch, since this request is repeated until the queue is closed.
            let _ = Encoder::for_group(out.effective()).encode_operation(&Operation::Close(name), out);
        }
        self.ensure_workers(cx);
    }

    /// How far this member has drained its outboxes. `None` if it has no letters and cannot get any.
    pub(crate) fn drain_progress(&self) -> Option<DrainProgress> {
        let replica = &self.replica;
        let messages = replica.owed_letters() + replica.queue.results().len();
        let may_owe = messages > 0
            || replica.is_deleted()
            || replica.queue.config().dead_letter.is_some()
            || replica.queue.may_have_results();
        let is_closed = replica.queue.closed().is_some();
        (may_owe && self.has_custody()).then_some(DrainProgress {
            messages,
            is_closed,
            applied: replica.queue.applied(),
        })
    }
}

impl Replica {
    pub(super) fn source_config(&self, kind: OutboxKind) -> SourceConfig {
        let strategy = match self.declared.hold {
            _ if kind == OutboxKind::Results => Strategy::Result,
            Some(hold) => Strategy::Release(hold),
            None if self.queue.config().at_least_once() => Strategy::AtLeastOnce,
            None => Strategy::Wait,
        };
        SourceConfig { kind: self.kind(), strategy, is_deleted: self.is_deleted() }
    }

    fn owed_letters(&self) -> u64 {
        self.queue.outbox().len()
    }

    /// Whether the queue would soon drop further dead letters, as machine versions before 10 do.
    pub(super) fn is_outbox_near_its_limit(&self) -> bool {
        self.queue.outbox_room() < CROWDED
    }

    /// Whether the queue has dead letters that do not count as its messages.
    pub(super) fn has_unanswered_dead_letters(&self) -> bool {
        !self.queue.config().at_least_once() && (self.owed_letters() > 0 || self.has_letters_outside_outbox())
    }

    /// Whether the queue still has dead letters where machine versions 1 to 4 kept them. The next command moves them to
    /// the outbox.
    pub(super) fn has_letters_outside_outbox(&self) -> bool {
        self.queue.overview().dead > self.queue.outbox().len()
    }

    /// Counts dead messages that are dropped because there is no dead-letter exchange, or no room in the outbox.
    pub(super) fn count_dropped(&self, reason: DeadReason, count: u64, cx: &GroupCx<'_>) {
        let dead_letters = &self.context.dead_letters;
        if self.queue.config().dead_letter.is_some() && self.is_outbox_near_its_limit() {
            dead_letters.count(self.kind(), reason, Treatment::Disabled, count);
            dead_letters.dropped(cx.group, None, DropCause::Overload, count);
        } else {
            dead_letters.discarded(cx.group, self.kind(), reason, count);
        }
    }
}
