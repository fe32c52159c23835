//! Atomic commits, from version 8 on: a session settles deliveries and publishes their *results* in one log entry.
//!
//! The entry has a [`Stage`] for each result, because the state refers to a message by its command, and then a
//! [`Commit`]. The results wait in a second [outbox](crate::outbox) until their targets have them. They are not the
//! queue's own messages, so its limits, purges and inventory leave them out.

pub(super) mod codec;

use warren_proto::ids::{GroupId, Reference, SessionRef};

use super::Reply;
use super::command::Command;
use super::effects::{DeadReason, Effects};
use super::state::{Meta, Queue};
use crate::consumer::ConsumerRef;
use crate::message::StoredMessage;
use crate::msg_ids::MsgIds;
use crate::outbox::{Epoch, Letter, Outbox, OutboxKind};

/// The number of waiting results at which a queue stops delivering. It still takes the commits for earlier deliveries,
/// since refusing them would use up the delivery limits of their messages.
pub const MAX_WAITING_RESULTS: u64 = 65_536;
/// Like [`MAX_WAITING_RESULTS`], for the bytes of the results' bodies.
pub const MAX_WAITING_RESULT_BYTES: u64 = 256 << 20;

/// Log bytes that a commit frees for itself and for each of its settlements.
const COMMIT_BYTES: u64 = 128;

/// One result of the [`Commit`] that follows in the same entry.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stage {
    /// The queues that the publisher's node has routed the message to, each once.
    pub targets: Vec<GroupId>,
    /// The message, with the exchange and keys by which it is routed again if all its targets are deleted.
    pub message: StoredMessage,
}

impl Stage {
    /// A result for `targets`.
    pub fn new(targets: Vec<GroupId>, message: StoredMessage) -> Self {
        Stage { targets, message }
    }
}

/// Applies settlements and accepts the results that were staged just before it, or does neither.
///
/// | Reply | Meaning |
/// |---|---|
/// | `Ok` | The commit is applied, now or by an earlier attempt. |
/// | `NotFound` | The session no longer holds one of the deliveries. No attempt has had an effect. |
/// | `Empty` | The queue is closed, and has forgotten whether an earlier attempt was applied. |
/// | `Unsupported` | A stage is missing, or there are no settlements. |
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Commit {
    /// The session that holds the deliveries.
    pub session: SessionRef,
    /// Counts the session's commits from 1, and stays the same in a resend. A session has one commit under way at most.
    pub number: u64,
    /// The epoch of the results' envelopes. It must differ from that of dead letters, which are numbered separately.
    pub epoch: Epoch,
    /// How many stages belong to the commit.
    pub stages: u32,
    /// Commands of the kinds `Settle`, `Return`, `Discard` and `Modify`, in the client's order.
    pub settlements: Vec<Command>,
}

impl Commit {
    /// A commit with these fields.
    pub fn new(session: SessionRef, number: u64, epoch: Epoch, stages: u32, settlements: Vec<Command>) -> Self {
        Commit { session, number, epoch, stages, settlements }
    }
}

/// The state of a queue's atomic commits. The number of each session's last commit is kept with that session.
#[derive(Debug, Default)]
pub(super) struct Commits {
    /// Whether the queue has ever opted in or applied a commit.
    pub is_used: bool,
    pub results: Outbox,
    /// The stages that await their commit. Snapshots do not store them, since a stage ends with its entry.
    staged: Vec<(Letter, Vec<GroupId>)>,
}

/// The deliveries that a command settles. `None` for a command of another kind.
fn settled_by(command: &Command) -> Option<(&ConsumerRef, &MsgIds)> {
    match command {
        Command::Settle { consumer, ids }
        | Command::Return { consumer, ids, .. }
        | Command::Discard { consumer, ids } => Some((consumer, ids)),
        Command::Modify(modify) => Some((&modify.consumer, &modify.ids)),
        _ => None,
    }
}

impl Queue {
    /// The results of atomic commits that have yet to reach their targets.
    pub fn results(&self) -> &Outbox {
        &self.commits.results
    }

    /// The [`outbox`](Self::outbox) or the [`results`](Self::results).
    pub fn outbox_of(&self, kind: OutboxKind) -> &Outbox {
        match kind {
            OutboxKind::Letters => &self.outbox,
            OutboxKind::Results => &self.commits.results,
        }
    }

    /// Whether the queue has ever opted in to atomic commits, so that later entries of its log may hold results.
    pub fn may_have_results(&self) -> bool {
        self.commits.is_used
    }

    /// Whether so many results wait that the queue delivers nothing.
    #[inline]
    pub(super) fn has_too_many_results(&self) -> bool {
        self.results().len() >= MAX_WAITING_RESULTS || self.results().bytes() >= MAX_WAITING_RESULT_BYTES
    }

    pub(super) fn stage(&mut self, meta: &Meta, Stage { targets, message }: Stage) -> Reply {
        self.drop_interrupted_stages(meta);
        let letter = Letter {
            position: meta.reference.0,
            size: message.body_size(),
            delivery_count: 0,
            expires_at_ms: None,
            // Every letter has a reason, but nothing reads that of a result.
            reason: DeadReason::Expired,
            annotations: None,
            awaits_route: false,
        };
        self.commits.staged.push((letter, targets));
        Reply::Ok
    }

    pub(super) fn commit(&mut self, meta: &Meta, commit: &Commit, fx: &mut Effects) -> Reply {
        self.messages.reclaimed(COMMIT_BYTES * (1 + commit.settlements.len() as u64));
        self.drop_interrupted_stages(meta);
        if let Some(reply) = self.reply_without_effect(commit) {
            self.drop_stages();
            return reply;
        }

        // Record the number first. Settling the last message of a get would otherwise make the queue forget the session.
        self.commits.is_used = true;
        if let Some(session) = self.sessions.get_mut(commit.session) {
            session.last_commit = commit.number;
        }
        for (letter, targets) in std::mem::take(&mut self.commits.staged) {
            self.commits.results.push_routed(letter, commit.epoch, &targets);
        }

        for settlement in &commit.settlements {
            match settlement {
                Command::Settle { consumer, ids } => self.settle(meta, consumer, ids, fx),
                Command::Return { consumer, ids, failed } => self.give_back(meta, consumer, ids, *failed, fx),
                Command::Discard { consumer, ids } => self.discard(meta, consumer, ids, true, &[], fx),
                Command::Modify(modify) => self.modify(meta, modify, fx),
                _ => continue,
            };
        }

        // The next single active consumer may have been waiting for these deliveries to be settled.
        self.activate(fx);
        Reply::Ok
    }

    /// The reply to a commit that is repeated or refused. `None` if the commit is to be applied.
    ///
    /// Refusals need not be remembered. A consumer never gets a message id twice, so a resend is refused as well.
    fn reply_without_effect(&self, commit: &Commit) -> Option<Reply> {
        if self.closed.is_some() {
            return Some(Reply::Empty);
        }
        if self.commits.staged.len() != commit.stages as usize || commit.settlements.is_empty() || commit.number == 0 {
            return Some(Reply::Unsupported);
        }
        if commit.number <= self.sessions.last_commit(commit.session) {
            return Some(Reply::Ok);
        }

        let holds_all = commit.settlements.iter().all(|settlement| self.holds(commit.session, settlement));
        (!holds_all).then_some(Reply::NotFound)
    }

    /// Whether a consumer of `session` holds every delivery that a command settles.
    fn holds(&self, session: SessionRef, settlement: &Command) -> bool {
        let Some((consumer, ids)) = settled_by(settlement) else { return false };
        let Some(consumer) = self.consumers.key_of(consumer).and_then(|key| self.consumers.get(key)) else {
            return false;
        };

        consumer.common.id.session == session
            && ids.runs().iter().all(|run| {
                let held = consumer.held.iter_from(run.start).take_while(|(id, _)| *id - run.start < run.count);
                held.count() as u64 == run.count
            })
    }

    /// Drops the stages unless they come directly before this command in its entry. A member that was restored from a
    /// snapshot lacks the stages of earlier entries, and must decide as the others do.
    fn drop_interrupted_stages(&mut self, meta: &Meta) {
        let Some((last, _)) = self.commits.staged.last() else { return };
        if last.position + 1 != meta.reference.0 || Reference(last.position).index() != meta.reference.index() {
            self.drop_stages();
        }
    }

    fn drop_stages(&mut self) {
        for (letter, _) in std::mem::take(&mut self.commits.staged) {
            self.messages.refused(letter.size);
        }
    }
}
