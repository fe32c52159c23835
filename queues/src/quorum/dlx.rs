//! Dead letters before version 5: published once from an effect, or kept and checked out to a worker. This behaviour is
//! released and must not change. Later versions use the [outbox](crate::outbox).

use std::collections::{BTreeMap, VecDeque};

use warren_proto::ids::SessionRef;

use super::Reply;
use super::consumer::{delivered, unnumbered};
use super::effects::{DeadReason, Delivered, Effect, Effects, push_dead, push_dropped, push_kept};
use super::messages::{Message, Messages};
use super::state::Queue;
use super::version::MV5;
use crate::checked_out::CheckedOut;
use crate::defect::{Defect, broken};
use crate::msg_ids::MsgIds;

/// A message that is dead and kept.
pub(super) type Dead = (DeadReason, Message);

/// The session that publishes dead letters to their targets.
#[derive(Debug)]
pub(super) struct Worker {
    pub session: SessionRef,
    pub prefetch: u32,
    pub held: CheckedOut<Dead>,
}

/// The dead messages that are kept. They still count for the queue's limits.
#[derive(Debug, Default)]
pub(super) struct Dlx {
    discards: VecDeque<Dead>,
    worker: Option<Worker>,
    /// Without a worker: the id of the next message for one. Ids are never used again, so that what one worker settles
    /// late is not taken for another message.
    next_id: u64,
    /// Bytes of the bodies of all.
    bytes: u64,
}

impl Dlx {
    /// As decoded from a snapshot.
    pub fn restore(discards: VecDeque<Dead>, worker: Option<Worker>, next_id: u64) -> Self {
        let mut dlx = Dlx { discards, worker, next_id, bytes: 0 };
        dlx.bytes = dlx.iter().map(|(_, m)| u64::from(m.size)).sum();
        dlx
    }

    pub fn discards(&self) -> &VecDeque<Dead> {
        &self.discards
    }

    pub fn worker(&self) -> Option<&Worker> {
        self.worker.as_ref()
    }

    /// The id of the next message for a worker.
    pub fn next_id(&self) -> u64 {
        self.worker.as_ref().map_or(self.next_id, |worker| worker.held.next_id())
    }

    /// All of them.
    pub fn iter(&self) -> impl Iterator<Item = &Dead> {
        self.worker.iter().flat_map(|worker| worker.held.iter().map(|(_, dead)| dead)).chain(&self.discards)
    }

    pub fn len(&self) -> u64 {
        (self.discards.len() + self.worker.as_ref().map_or(0, |worker| worker.held.len())) as u64
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn push(&mut self, reason: DeadReason, message: Message) {
        self.bytes += u64::from(message.size);
        self.discards.push_back((reason, message));
    }

    /// Replaces the worker; what the old one held comes first again.
    fn attach(&mut self, session: SessionRef, prefetch: u32) {
        let next_id = if broken(Defect::WorkerIdsReused) { 0 } else { self.next_id() };
        if let Some(old) = self.worker.take() {
            let mut held = VecDeque::with_capacity(old.held.len());
            let mut old = old.held;
            old.take_all(|dead| held.push_back(dead));
            match broken(Defect::WorkerReturnsLast) {
                true => self.discards.append(&mut held),
                false => {
                    held.append(&mut self.discards);
                    self.discards = held;
                }
            }
        }

        let held = CheckedOut::restore(next_id, BTreeMap::new());
        self.worker = Some(Worker { session, prefetch: prefetch.max(1), held });
    }

    fn settle(&mut self, session: SessionRef, ids: &MsgIds, messages: &mut Messages) {
        let Some(worker) = self.worker.as_mut().filter(|worker| worker.session == session) else { return };
        for run in ids.runs() {
            worker.held.take_run(run.start, run.count, |(_, message)| {
                self.bytes -= u64::from(message.size);
                messages.reclaim_message(&message);
            });
        }
    }

    /// What the worker may be given now.
    fn checkout(&mut self) -> Option<(SessionRef, Vec<(DeadReason, Delivered)>)> {
        let worker = self.worker.as_mut()?;
        let room = (worker.prefetch as usize).saturating_sub(worker.held.len()).min(self.discards.len());
        if room == 0 {
            return None;
        }

        let mut out = Vec::with_capacity(room);
        for (reason, message) in self.discards.drain(..room) {
            out.push((reason, delivered(worker.held.next_id(), &message)));
            worker.held.push((reason, message));
        }
        Some((worker.session, out))
    }

    /// Forgets all messages, and the worker.
    fn stop(&mut self, messages: &mut Messages) {
        self.clear(messages);
        self.next_id = self.next_id();
        self.worker = None;
    }

    /// Forgets all messages. Returns how many.
    fn clear(&mut self, messages: &mut Messages) -> u64 {
        let count = self.len();
        self.iter().for_each(|(_, message)| messages.reclaim_message(message));
        self.discards = VecDeque::new();
        if let Some(worker) = &mut self.worker {
            worker.held.take_all(drop);
        }
        self.bytes = 0;
        count
    }
}

impl Queue {
    /// Whether dead messages stay until a worker has settled them.
    pub(super) fn keeps_dead_letters(&self) -> bool {
        self.config.at_least_once() || (self.config.dead_letter.is_some() && self.classic_rules().is_some())
    }

    /// Whether dead messages are kept that no worker has been given.
    pub fn has_waiting_dead_letters(&self) -> bool {
        !self.dlx.discards.is_empty()
    }

    /// The classic rules have changed. Without them, dead messages that no worker has are published at most once.
    pub(super) fn dlx_rules_changed(&mut self, kept: bool, fx: &mut Effects) {
        if !self.keeps_dead_letters() {
            self.dlx.discards.iter().for_each(|(reason, message)| push_dead(fx, *reason, unnumbered(message)));
        }
        self.dlx_switched(kept, fx);
    }

    /// A message that is in no container any more has died.
    pub(super) fn dlx_dead_letter(&mut self, reason: DeadReason, message: Message, fx: &mut Effects) {
        if self.keeps_dead_letters() {
            push_kept(fx, reason);
            self.dlx.push(reason, message);
            return;
        }
        self.messages.reclaim_message(&message);
        match self.config.dead_letter {
            Some(_) => push_dead(fx, reason, unnumbered(&message)),
            None => push_dropped(fx, reason),
        }
    }

    /// Comes before the first command of version 5. Repeating it after a snapshot was decoded changes nothing.
    pub(super) fn dlx_move_to_outbox(&mut self) {
        for (reason, message) in std::mem::take(&mut self.dlx).iter() {
            self.post(*reason, message);
        }
    }

    pub(super) fn dead_letter_all(&mut self, reason: DeadReason, mut messages: Vec<Message>, fx: &mut Effects) {
        if broken(Defect::DeathsReversed) {
            messages.reverse();
        }
        messages.into_iter().for_each(|message| self.dead_letter(reason, message, fx));
    }

    pub(super) fn dlx_attach(&mut self, session: SessionRef, prefetch: u32) -> Reply {
        if !self.keeps_dead_letters() || self.version >= MV5 {
            return Reply::NotFound;
        }
        self.dlx.attach(session, prefetch);
        Reply::Ok
    }

    pub(super) fn dlx_prefetch(&mut self, session: SessionRef, prefetch: u32) -> Reply {
        match &mut self.dlx.worker {
            Some(worker) if worker.session == session => {
                worker.prefetch = prefetch.max(1);
                Reply::Ok
            }
            _ => self.dlx_attach(session, prefetch),
        }
    }

    pub(super) fn dlx_settle(&mut self, session: SessionRef, ids: &MsgIds) -> Reply {
        self.dlx.settle(session, ids, &mut self.messages);
        Reply::Ok
    }

    /// Delivers dead letters to the worker, as many as it may hold.
    pub(super) fn dlx_checkout(&mut self, fx: &mut Effects) {
        if let Some((session, messages)) = self.dlx.checkout() {
            fx.push(Effect::DlxDeliver { session, messages });
        }
    }

    /// Forgets the dead messages, unless the queue is mirrored. Returns how many.
    pub(super) fn dlx_purge(&mut self) -> u64 {
        if self.classic_rules().is_some() { 0 } else { self.dlx.clear(&mut self.messages) }
    }

    /// Starts or stops the dead-letter worker if the queue now differs in whether it keeps dead letters. `was` is
    /// whether it kept them before.
    pub(super) fn dlx_switched(&mut self, was: bool, fx: &mut Effects) {
        let is = self.keeps_dead_letters();
        if was && !is {
            self.dlx.stop(&mut self.messages);
        }
        if was != is {
            fx.push(Effect::DlxWorker(is));
        }
    }
}
