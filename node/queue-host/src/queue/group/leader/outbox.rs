//! The worker of one of the queue's outboxes, and its calls on their way through the log.

use warren_metastore::records::QueueKind;
use warren_proto::batch::BatchBuilder;
use warren_queues::outbox::{Epoch, OutboxKind, Step};
use warren_queues::quorum::{Encoder, Operation};
use warren_raft::machine::{GroupCx, Refusal};

use crate::outbox::{Call, WorkerHandle};
use crate::queue::group::outbox::worker_spec;
use crate::queue::group::replica::Replica;

/// The leader's side of the outbox worker. Dropping it ends the worker, and leaves the worker's calls unanswered.
pub(in crate::queue::group) struct OutboxLeader {
    kind: OutboxKind,
    worker: WorkerHandle,
    /// The letters with a lower id only wait for a route or a target, as the worker last reported.
    examined_below: u64,
    /// Calls whose steps are in the batch that is being collected.
    staged: Vec<Call>,
    /// Calls whose batch was proposed, each with the index and term of its entry.
    proposed: Vec<((u64, u64), Call)>,
}

impl OutboxLeader {
    pub fn new(kind: OutboxKind) -> Self {
        OutboxLeader {
            kind,
            worker: WorkerHandle::default(),
            examined_below: 0,
            staged: Vec::new(),
            proposed: Vec::new(),
        }
    }

    /// The epoch in which this leader numbers the outbox's envelopes.
    pub fn epoch(&mut self) -> Epoch {
        self.worker.epoch()
    }

    pub fn worker(&self) -> &WorkerHandle {
        &self.worker
    }

    /// Starts or wakes the worker if the outbox has letters.
    pub fn ensure_worker(&mut self, replica: &Replica, cx: &GroupCx<'_>) {
        let name = replica.deleted.as_deref().or(replica.queue.closed());
        self.worker
            .ensure(replica.queue.outbox_of(self.kind), 0, || worker_spec(&replica.context, cx.group, self.kind, name));
    }

    /// Whether expiry should pause, because it makes dead letters faster than the worker takes them. Letters that wait
    /// for a route or a target do not count, or they would block their source.
    pub fn is_crowded(&self, replica: &Replica) -> bool {
        let outbox = replica.queue.outbox();
        let unexamined = outbox.next_id().saturating_sub(self.examined_below).min(outbox.len());
        (replica.context.dead_letters.is_crowded(unexamined) || replica.is_outbox_near_its_limit())
            && replica.kind() == QueueKind::Quorum
            && !replica.queue.config().at_least_once()
    }

    /// Whether dead letters are on their way, for which the queue's own expiry waits. Those without a route do not
    /// count, since they may never get one.
    pub fn has_letters_under_way(&self, replica: &Replica) -> bool {
        let outbox = replica.queue.outbox();
        let are_all_parked = outbox.routed_len() == 0 && self.examined_below >= outbox.next_id();
        replica.has_unanswered_dead_letters() && (!are_all_parked || replica.has_letters_outside_outbox())
    }

    pub fn stop_worker(&mut self) {
        self.worker.stop();
    }

    /// Appends a call's steps, even while the queue is frozen, since a handover waits for the letters with targets.
    pub fn append_steps(&mut self, replica: &Replica, mut call: Call, out: &mut BatchBuilder) {
        // The handover carries the other letters over. If one got a target now, both sides would send it.
        if replica.is_frozen() {
            call.steps.retain(|step| !matches!(step, Step::Route { .. }));
        }
        if call.steps.is_empty() {
            return self.answer(replica, call);
        }
        let steps = std::mem::take(&mut call.steps);
        let operation =
            if self.kind == OutboxKind::Results { Operation::Results(steps) } else { Operation::Outbox(steps) };
        if Encoder::for_group(out.effective()).encode_operation(&operation, out).is_ok() {
            self.staged.push(call);
        }
    }

    fn answer(&mut self, replica: &Replica, call: Call) {
        self.examined_below = call.query.examined_below.unwrap_or(self.examined_below);
        self.worker.stop_if_idle(&call, replica.queue.outbox_of(self.kind), 0);
        call.answer(replica.queue.outbox_of(self.kind), replica.source_config(self.kind), 0);
    }

    pub fn proposed(&mut self, outcome: Result<(u64, u64), Refusal>) {
        let staged = std::mem::take(&mut self.staged);
        if let Ok(entry) = outcome {
            self.proposed.extend(staged.into_iter().map(|call| (entry, call)));
        }
    }

    /// Called with the index and term of each applied entry. Answers the calls whose steps it holds, and drops those
    /// whose entry another leader has replaced.
    pub fn applied(&mut self, replica: &Replica, entry: (u64, u64)) {
        let decided: Vec<_> = self.proposed.extract_if(.., |((index, _), _)| *index <= entry.0).collect();
        for (_, call) in decided.into_iter().filter(|(proposed, _)| *proposed == entry) {
            self.answer(replica, call);
        }
    }

    /// Checks that no call is still staged, and that all waiting calls belong to entries after `applied`.
    pub fn check_invariants(&self, applied: u64) {
        assert!(self.staged.is_empty(), "a call is in no batch");
        assert!(self.proposed.iter().all(|((index, _), _)| *index > applied), "an applied call is unanswered");
    }
}
