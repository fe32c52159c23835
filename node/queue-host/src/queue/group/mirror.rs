//! The extra behaviour of a mirrored classic queue's member: it applies the rules of classic queues, and takes the
//! steps of a [handover](warren_queues::handover).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::oneshot;
use warren_metastore::records::{self, Definition, Handover, QueueKind};
use warren_policy::classic_config;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, Reference, SessionRef};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::handover::{Copies, NotCopied};
use warren_queues::quorum::{Command, Config, Custody, Encoder, Enqueue, MV11, Mirroring, Operation, Queue};
use warren_queues::{ConsumerKey, RecentPurges, StoredMessage, classic};
use warren_raft::defect::Defect;
use warren_raft::machine::{GroupCx, Refusal, Role, StateMachine as _};

use super::QuorumMachine;
use super::replica::Replica;
use super::requests::{append, command};
use crate::queue_rpc::protocol::{Body, BodySource, Delivery, QueueRequest, load};
use crate::queue_rpc::queue_transport::QueueTransport;

/// The `x-queue-type` of a member that must not serve before it has imported its queue. No client can declare it.
const STANDBY: &str = "classic-standby";

/// A step of a handover that goes through the log.
#[derive(Debug)]
pub enum HandoverStep {
    /// Stores messages under consecutive references.
    Copy(Vec<StoredMessage>),
    /// Installs this state and starts serving it. This is the commit point of a handover from the classic store to the
    /// log.
    Import(Bytes),
    /// Makes the leader refuse sessions' requests and stop its timers until the queue is resumed.
    Freeze,
    /// Gives up the queue's messages. This is the commit point of a handover from the log to the classic store.
    Release,
    /// Ends a freeze. Once this step is applied, every earlier step has either been applied or never will be.
    Resume,
}

/// The unreplicated queue that replaces a mirrored one, its recent purges, and the message copies as the export has
/// left them.
pub type Exported = Result<(classic::Machine, RecentPurges, Copies), NotCopied>;

/// A request to the only member of a group, one at a time. If the sender is dropped, the outcome is unknown.
#[derive(Debug)]
pub enum HandoverRequest {
    /// Replies once the step is applied, with the reference of its last command.
    Step(HandoverStep, oneshot::Sender<Reference>),
    /// Converts a frozen queue's state into an unreplicated queue with this configuration and next store position.
    Export(classic::Config, u64, Copies, oneshot::Sender<Exported>),
}

struct PendingStep {
    position: u16,
    /// Index and term, once it is proposed.
    entry: Option<(u64, u64)>,
    resumes: bool,
    done: oneshot::Sender<Reference>,
}

/// The part of a member that was started for a classic queue. None of it is replicated.
pub(super) struct MirrorState {
    declared: classic::Config,
    standby: bool,
    frozen: bool,
    pending: Option<PendingStep>,
    /// Set when this member releases the queue or stops, before its log is deleted.
    retired: Arc<AtomicBool>,
}

/// The arguments that a queue's member is created with, and gets again after each restart. They include a classic
/// queue's type, because the member may become leader before its node has the metadata.
pub(in crate::queue) fn member_arguments(queue: &records::Queue) -> Bytes {
    // Later changes of the arguments reach a member through the log, at the same entry as they reached its peers.
    let founding = if Defect::StartFromCurrentArguments.is_injected() {
        Arc::clone(&queue.arguments)
    } else {
        queue.founding_arguments()
    };
    if queue.kind != QueueKind::Classic {
        return Bytes::copy_from_slice(&founding);
    }

    let mut arguments = FieldTable::decode_bare(&founding).unwrap_or_default();
    let kind = if queue.conversion().handover == Some(Handover::ToLog) { STANDBY } else { queue.kind.name() };
    arguments.set("x-queue-type", FieldValue::text(kind));
    arguments.to_bytes()
}

impl MirrorState {
    /// What [`member_arguments`] says of a classic queue. `None` for a quorum queue.
    pub fn of(arguments: &FieldTable) -> Option<Self> {
        let kind = arguments.get("x-queue-type").and_then(FieldValue::as_str);
        let standby = kind == Some(STANDBY);
        if !standby && kind != Some(QueueKind::Classic.name()) {
            return None;
        }
        let declared = classic_config(arguments, &Definition::new());
        Some(MirrorState { declared, standby, frozen: false, pending: None, retired: Arc::default() })
    }

    /// The configuration that the queue's arguments alone give.
    pub fn declared(&self) -> &classic::Config {
        &self.declared
    }
}

impl QuorumMachine {
    /// Whether this Raft group, rather than the classic store, holds the queue's messages.
    pub fn has_custody(&self) -> bool {
        self.replica.has_custody()
    }

    pub(in crate::queue) fn hand_over(&mut self, request: HandoverRequest, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        match request {
            HandoverRequest::Step(step, done) => {
                let resumes = matches!(step, HandoverStep::Import(_) | HandoverStep::Resume);
                if let (Some(position), Some(mirror)) = (self.append_step(step, out, cx), &mut self.replica.mirror) {
                    mirror.pending = Some(PendingStep { position, entry: None, resumes, done });
                }
            }
            // Do not export an expired queue. It is about to be deleted, and the exported state would not record that.
            HandoverRequest::Export(..) if self.replica.queue.is_expired() => {}
            HandoverRequest::Export(config, next_position, mut copies, done) => {
                let exported = self.replica.queue.to_classic(cx.now_ms, config, next_position, &mut copies);
                let _ = done.send(exported.map(|(machine, purges)| (machine, purges, copies)));
            }
        }
    }

    /// Appends a handover step, and returns the position of its last command.
    fn append_step(&mut self, step: HandoverStep, out: &mut BatchBuilder, cx: &GroupCx<'_>) -> Option<u16> {
        match step {
            HandoverStep::Copy(_) | HandoverStep::Import(_) if self.has_custody() => None,
            HandoverStep::Copy(messages) => {
                // Reset the configuration first, so that no length limit or time to live drops a copied message.
                let before = append(&Command::UpdateConfig(Config::default()), out)?;
                messages.into_iter().try_fold(before, |_, message| {
                    let enqueue = Enqueue { origin: None, delivery_count: 0, priority: None, ttl_ms: None, message };
                    append(&Command::Enqueue(enqueue), out)
                })
            }
            HandoverStep::Import(state) => {
                self.leader.as_mut()?.settings().sync_features(&self.replica, out, cx);
                let state = if out.effective() >= MV11 { state } else { Queue::without_arrivals(state) };
                append_mirroring(Mirroring::Import(state), out)
            }
            HandoverStep::Freeze => {
                self.replica.mirror.as_mut()?.frozen = true;
                append(&Command::Continue, out)
            }
            HandoverStep::Release => append_mirroring(Mirroring::Release, out),
            HandoverStep::Resume => append(&Command::Continue, out),
        }
    }

    /// Called with the index and term of each applied entry. Completes the handover step that the entry holds.
    pub(super) fn step_applied(&mut self, entry: (u64, u64), cx: &GroupCx<'_>) {
        if self.replica.queue.custody() == Some(Custody::Released) {
            self.replica.retire_log();
        }

        let Some(mirror) = &mut self.replica.mirror else { return };
        let Some(step) = mirror.pending.take_if(|step| step.entry == Some(entry)) else { return };
        // Unfreeze the queue when the step is applied, not when it is appended: a release may be ahead of it in the
        // log, and publishes after the release would be confirmed and lost.
        let was_frozen = mirror.frozen;
        mirror.frozen &= !step.resumes;
        // The worker's routes were ignored during the freeze, so a new worker has to try those letters again.
        if was_frozen
            && step.resumes
            && let Some(leader) = &mut self.leader
        {
            leader.outbox().stop_worker();
        }
        if step.resumes && cx.role == Role::Leader && self.replica.serves() {
            // Sets the timers, and has the sessions resend what was refused.
            self.role_changed(cx);
        }
        let _ = step.done.send(Reference::new(entry.0, step.position));
    }
}

impl Replica {
    pub(super) fn has_custody(&self) -> bool {
        match self.queue.custody() {
            None => self.mirror.as_ref().is_none_or(|mirror| !mirror.standby),
            Some(custody) => custody != Custody::Released,
        }
    }

    /// Whether a handover has frozen the queue, and it still exists.
    pub(super) fn is_frozen(&self) -> bool {
        !self.is_deleted() && self.mirror.as_ref().is_some_and(|mirror| mirror.frozen)
    }

    /// Whether the member takes requests of sessions, and runs its timers.
    pub(super) fn serves(&self) -> bool {
        !self.is_deleted() && self.mirror.as_ref().is_none_or(|mirror| !mirror.frozen && self.has_custody())
    }

    /// The queue's type as clients see it. A new mirrored queue counts as classic even before it has applied its
    /// classic rules, which precede all requests in the log.
    pub(super) fn kind(&self) -> QueueKind {
        let is_new = self.mirror.is_some() && self.queue.custody().is_none();
        if is_new || self.queue.classic_rules().is_some() { QueueKind::Classic } else { QueueKind::Quorum }
    }

    /// The log operation for an exclusive attach, or for a request that a mirrored classic queue handles differently from
    /// a quorum queue. `None` for other requests.
    pub(super) fn classic_operation(&self, from: SessionRef, request: &QueueRequest) -> Option<Operation> {
        match request {
            // This also applies after a conversion to a quorum queue, for the consumers that attached before it.
            QueueRequest::Sent { key, count } if self.queue.custody().is_some() => {
                Some(Operation::Mirroring(Mirroring::Sent { key: ConsumerKey(key.0), count: *count }))
            }
            QueueRequest::Attach { exclusive: true, .. } => match command(from, request.clone()) {
                Command::Attach(attach) => Some(Operation::Mirroring(Mirroring::AttachExclusive(attach))),
                _ => None,
            },
            _ if self.kind() != QueueKind::Classic => None,
            &QueueRequest::Withhold { key, from_msg_id, serial } => {
                Some(Operation::Mirroring(Mirroring::Withhold { key: ConsumerKey(key.0), from_msg_id, serial }))
            }
            QueueRequest::Modify { .. } => match command(from, request.clone()) {
                Command::Modify(mut modify) => {
                    modify.deliver_at_ms = None;
                    modify.annotations = Vec::new();
                    Some(Operation::Command(Command::Modify(modify)))
                }
                _ => None,
            },
            _ => None,
        }
    }

    pub(super) fn step_proposed(&mut self, outcome: Result<(u64, u64), Refusal>) {
        if let Some(mirror) = &mut self.mirror
            && let Some(step) = mirror.pending.take_if(|step| step.entry.is_none())
        {
            mirror.pending = outcome.ok().map(|entry| PendingStep { entry: Some(entry), ..step });
        }
    }

    pub(super) fn retire_log(&self) {
        self.mirror.iter().for_each(|mirror| mirror.retired.store(true, Ordering::SeqCst));
    }

    /// Makes unread bodies load through a [`MemberLog`], which reports them as unreadable once this log is retired.
    pub(super) fn guard(&self, messages: &mut [Delivery], group: GroupId) {
        let (Some(mirror), QueueKind::Classic) = (&self.mirror, self.kind()) else { return };
        let transport = &self.context.queue_transport;
        let mut log = None;
        for message in messages {
            let Some(reference) = message.body.in_log() else { continue };
            let new = || {
                Arc::new(MemberLog { group, transport: Arc::clone(transport), retired: Arc::clone(&mirror.retired) })
            };
            message.body = Body::InStore(Arc::<MemberLog>::clone(log.get_or_insert_with(new)), reference.0);
        }
    }
}

fn append_mirroring(step: Mirroring, out: &mut BatchBuilder) -> Option<u16> {
    Encoder::for_group(out.effective()).encode_operation(&Operation::Mirroring(step), out).ok()
}

/// Reads bodies from one member's log, and reports them as unreadable once that log is retired. While a delivery waits
/// for a slow client, its message may move to the classic store. The queue may even be mirrored again, and have another
/// message under the same reference.
struct MemberLog {
    group: GroupId,
    transport: Arc<QueueTransport>,
    retired: Arc<AtomicBool>,
}

impl BodySource for MemberLog {
    fn load(self: Arc<Self>, bodies: &mut [&mut Body]) {
        for body in bodies.iter_mut() {
            if let Body::InStore(_, reference) = **body {
                **body = Body::InLog(Reference(reference), None);
            }
        }
        let read = self.transport.entries.get().map(|entries| load(self.group, bodies, entries));
        if read.is_none() || self.retired.load(Ordering::SeqCst) {
            bodies.iter_mut().for_each(|body| **body = Body::Unreadable);
        }
    }
}

impl std::fmt::Debug for MemberLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("MemberLog").field(&self.group).finish()
    }
}
