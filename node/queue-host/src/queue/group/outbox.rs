//! A member as the source of an [outbox's worker](crate::outbox). The worker's steps go through the log.

use std::sync::Arc;

use warren_metastore::records::QueueKind;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, Reference};
use warren_queues::outbox::{Letter, SourceName};
use warren_queues::quorum::{Encoder, MV5, Operation};
use warren_raft::machine::{GroupCx, Refusal, Role};

use super::{GroupContext, QuorumMachine};
use crate::dead_letter::DeadLetters;
use crate::outbox::{Call, DrainProgress, Source, SourceConfig, Strategy, WorkerHandle, WorkerSpec};
use crate::queue::machine::MemberRequest;
use crate::queue::protocol::Body;

/// What reaches a member about its outbox.
#[derive(Debug)]
pub enum OutboxRequest {
    /// From the worker, or from the holder of a lease.
    Call(Call),
    /// From the worker for a machine version without an outbox.
    LegacyCall(Call),
    /// The queue's record is gone: ends its sessions and, on the leader, closes it. Repeatable.
    Delete(SourceName),
}

/// What a leader has for its outbox. None of it outlasts its term.
#[derive(Default)]
pub(super) struct OutboxLeader {
    pub worker: WorkerHandle,
    /// Calls whose steps are in the batch that is being collected.
    staged: Vec<Call>,
    /// Calls whose batch was proposed, each with the index and term of its entry.
    proposed: Vec<((u64, u64), Call)>,
}

pub(super) struct MemberSource {
    pub node: Arc<DeadLetters>,
    pub group: GroupId,
    pub request: fn(Call) -> OutboxRequest,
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

/// The way to the outbox of this node's member of a group.
pub(crate) fn member_source(context: &GroupContext, group: GroupId) -> Arc<dyn Source> {
    Arc::new(MemberSource { node: Arc::clone(&context.dead_letters), group, request: OutboxRequest::Call })
}

pub(super) fn worker_spec(context: &GroupContext, group: GroupId, name: Option<&SourceName>) -> WorkerSpec {
    WorkerSpec {
        node: Arc::clone(&context.dead_letters),
        totals: Arc::clone(&context.totals),
        source: member_source(context, group),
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
            (OutboxRequest::Call(call), Some(out)) if self.has_custody() => self.append_steps(call, out),
            (OutboxRequest::Call(_), _) => {}
            (OutboxRequest::LegacyCall(call), out) => self.legacy_call(call, out),
            (OutboxRequest::Delete(name), out) => self.delete(name, out, cx),
        }
    }

    /// Appends a call's steps, even while the queue is frozen, since a handover waits for the outbox to drain.
    fn append_steps(&mut self, mut call: Call, out: &mut BatchBuilder) {
        if call.steps.is_empty() {
            return self.answer(call);
        }
        let operation = Operation::Outbox(std::mem::take(&mut call.steps));
        if Encoder::for_group(out.effective()).encode_operation(&operation, out).is_ok() {
            self.outbox.staged.push(call);
        }
    }

    fn answer(&mut self, call: Call) {
        self.outbox.worker.stop_if_idle(&call, self.queue.outbox(), 0);
        call.answer(self.queue.outbox(), self.source_config(), 0);
    }

    pub(super) fn source_config(&self) -> SourceConfig {
        let strategy = match self.declared.hold {
            Some(hold) => Strategy::Release(hold),
            None if self.queue.config().at_least_once() => Strategy::AtLeastOnce,
            None => Strategy::AtMostOnce,
        };
        SourceConfig { kind: self.kind(), strategy, is_deleted: self.is_deleted() }
    }

    pub(super) fn outbox_proposed(&mut self, outcome: Result<(u64, u64), Refusal>) {
        let staged = std::mem::take(&mut self.outbox.staged);
        if let Ok(entry) = outcome {
            self.outbox.proposed.extend(staged.into_iter().map(|call| (entry, call)));
        }
        if let Some(legacy) = &mut self.legacy {
            legacy.proposed(outcome);
        }
    }

    /// Called with the index and term of each applied entry. Answers the calls whose steps it holds, and drops those
    /// whose entry another leader has replaced.
    pub(super) fn outbox_applied(&mut self, entry: (u64, u64), cx: &GroupCx<'_>) {
        let decided: Vec<_> = self.outbox.proposed.extract_if(.., |((index, _), _)| *index <= entry.0).collect();
        for (_, call) in decided.into_iter().filter(|(proposed, _)| *proposed == entry) {
            self.answer(call);
        }
        self.ensure_workers(cx);
    }

    pub(super) fn outbox_role_changed(&mut self, cx: &GroupCx<'_>) {
        if cx.role != Role::Leader {
            self.outbox = OutboxLeader::default();
            // The followers of an older version do not wait for a deleted queue to drain, so it has no next leader.
            if !self.is_deleted() {
                self.detach_legacy_worker();
            }
        }
        self.ensure_workers(cx);
    }

    /// A purge has taken letters that the workers may have fetched.
    pub(super) fn outbox_purged(&mut self) {
        if self.queue.config().at_least_once() {
            self.outbox.worker.stop();
            self.detach_legacy_worker();
        }
    }

    /// Starts or wakes a worker for whatever is owed.
    pub(super) fn ensure_workers(&mut self, cx: &GroupCx<'_>) {
        let name = self.deleted.as_deref().or(self.queue.closed());
        if cx.role == Role::Leader {
            self.outbox.worker.ensure(self.queue.outbox(), 0, || worker_spec(&self.context, cx.group, name));
        }
        if let Some(legacy) = self.legacy.as_deref_mut() {
            legacy.ensure_worker(&self.context, cx.group, name);
        }
    }

    pub(super) fn workers(&self) -> impl Iterator<Item = &WorkerHandle> {
        self.legacy.iter().map(|legacy| &legacy.worker).chain([&self.outbox.worker])
    }

    fn owed_letters(&self) -> u64 {
        self.queue.outbox().len() + self.legacy.as_ref().map_or(0, |legacy| legacy.outbox.len())
    }

    /// Whether expiry should pause because the outbox is crowded. An at-most-once quorum queue would soon drop further
    /// dead letters.
    pub(super) fn is_outbox_crowded(&self) -> bool {
        self.context.dead_letters.is_crowded(self.owed_letters())
            && self.kind() == QueueKind::Quorum
            && !self.queue.config().at_least_once()
    }

    /// Whether dead letters are on their way, for which the queue's expiry and a handover wait. At-least-once ones do
    /// not count, since they may never get a route.
    pub fn has_unanswered_dead_letters(&self) -> bool {
        !self.queue.config().at_least_once() && (self.owed_letters() > 0 || self.has_unclaimed_dead_letters())
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.deleted.is_some() || self.queue.closed().is_some()
    }

    fn delete(&mut self, name: SourceName, out: Option<&mut BatchBuilder>, cx: &GroupCx<'_>) {
        if self.deleted.is_none() {
            self.deleted = Some(Box::new(name.clone()));
            self.end_sessions(cx);
            self.workers().for_each(WorkerHandle::wake);
        }
        if let Some(out) = out.filter(|_| self.queue.closed().is_none()) {
            // A group at an older machine version refuses `Close`. Its leader only finishes what it has in hand.
            let _ = Encoder::for_group(out.effective()).encode_operation(&Operation::Close(name), out);
        }
        self.ensure_workers(cx);
    }

    /// `None` if the queue owes nothing and never will.
    pub(crate) fn drain_progress(&self) -> Option<DrainProgress> {
        let messages = self.owed_letters();
        let may_owe = messages > 0 || self.is_deleted() || self.queue.config().dead_letter.is_some();
        let is_closed = self.queue.closed().is_some() || self.version < MV5;
        (may_owe && self.has_custody()).then_some(DrainProgress { messages, is_closed, applied: self.queue.applied() })
    }
}
