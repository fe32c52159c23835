//! Stands in for the outbox that machine versions 1 to 4 lack, as while a queue has a member on a node of Warren 0.3.
//!
//! Those versions hand their dead letters to the leader in effects. The leader puts them into an outbox in its own
//! memory, which the usual [worker](crate::outbox) drains. A *forgotten* letter is no longer in the replicated state,
//! and is lost if this process ends. A *kept* letter stays in that state, checked out to the leader, until it is
//! settled through the log. The next leader resends the unsettled ones, without stamps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use warren_env::time::Instant;
use warren_metastore::records::QueueKind;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::SessionRef;
use warren_queues::MsgIds;
use warren_queues::outbox::{Letter, Outbox, OutboxKind, Step};
use warren_queues::quorum::{Command, Config, DeadReason, Delivered, Encoder, MV5};
use warren_raft::machine::{GroupCx, Refusal};

use super::QuorumMachine;
use super::outbox::{MemberSource, OutboxRequest, worker_spec};
use super::replica::Replica;
use super::requests::append;
use crate::dead_letter::DropCause;
use crate::outbox::{Call, WorkerHandle, WorkerSpec};
use crate::queue::pins::Pinned;

/// The outbox length at which further forgotten letters are dropped. Machine version 5 has the same limit.
const MAX_LETTERS: u64 = 1 << 20;
/// How long an upgrade waits for targets to confirm. One that is down or full must not keep the queue from upgrading.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct LegacyOutbox {
    pub outbox: Outbox,
    pub worker: WorkerHandle,
    /// Keeps the log entry with each dead letter's content from being compacted away, keyed by [`Letter::position`].
    /// Even a letter that is still in the replicated state needs a pin: a policy change or a queue conversion can
    /// remove it from that state while this outbox still has to read it.
    pins: BTreeMap<u64, Arc<Pinned>>,
    checkout: Option<Checkout>,
    /// When the leader began to wait for the letters in flight, to raise the machine version.
    draining_since: Option<Instant>,
}

/// The leader in the role of the machine's dead-letter worker.
struct Checkout {
    session: SessionRef,
    /// The id under which the replicated queue checked each dead letter out to this leader, by the letter's position.
    msg_ids: BTreeMap<u64, u64>,
    /// Whether the queue has checked letters out to this leader. Until then, an earlier leader may hold some.
    has_taken_over: bool,
    /// Its commands that are not proposed yet, of which the first `staged` are in the current batch.
    commands: Vec<Command>,
    staged: usize,
}

impl LegacyOutbox {
    pub fn has_commands(&self) -> bool {
        self.checkout.as_ref().is_some_and(|checkout| checkout.commands.len() > checkout.staged)
    }

    pub fn append_commands(&mut self, out: &mut BatchBuilder) {
        let Some(checkout) = &mut self.checkout else { return };
        while let Some(command) = checkout.commands.get(checkout.staged)
            && Encoder::for_group(out.effective()).encode(command, out).is_ok()
        {
            checkout.staged += 1;
        }
    }

    pub fn proposed(&mut self, outcome: Result<(u64, u64), Refusal>) {
        let Some(checkout) = &mut self.checkout else { return };
        let staged = std::mem::take(&mut checkout.staged);
        if outcome.is_ok() {
            checkout.commands.drain(..staged);
        }
    }

    /// Whether the machine version may rise. Version 5 sends all kept letters that the log does not show as settled,
    /// and targets cannot recognise those that came from here. So routing stops until the letters in flight are
    /// settled.
    pub fn drain_for_upgrade(&mut self, now: Instant) -> bool {
        let Some(checkout) = &self.checkout else { return true };
        let is_drained = self.outbox.targets().next().is_none() && checkout.commands.is_empty();

        let since = self.draining_since.filter(|_| self.is_draining(now)).unwrap_or(now);
        let may_upgrade = is_drained || now.duration_since(since) >= DRAIN_TIMEOUT;
        self.draining_since = (!may_upgrade).then_some(since);
        may_upgrade
    }

    /// Whether routing is stopped for an upgrade. This times out, because nothing reports that an upgrade was called
    /// off, for example by an old node joining.
    fn is_draining(&self, now: Instant) -> bool {
        self.draining_since.is_some_and(|since| now.duration_since(since) < 2 * DRAIN_TIMEOUT)
    }

    /// Applies a worker's steps, except new routes while it drains. Returns whether it applied all.
    fn apply(&mut self, mut steps: Vec<Step>, now: Instant) -> bool {
        let count = steps.len();
        if self.is_draining(now) {
            steps.retain(|step| !matches!(step, Step::Route { .. }));
        }

        let freed = self.outbox.apply(&steps);
        self.release(&freed);
        steps.len() == count
    }

    fn release(&mut self, letters: &[Letter]) {
        for letter in letters {
            self.pins.remove(&letter.position);
        }

        let Some(checkout) = &mut self.checkout else { return };
        for letters in letters.chunks(MsgIds::MAX_RUNS) {
            let ids: MsgIds = letters.iter().filter_map(|letter| checkout.msg_ids.remove(&letter.position)).collect();
            if !ids.is_empty() {
                checkout.commands.push(Command::DlxSettle { session: checkout.session, ids });
            }
        }
    }
}

impl QuorumMachine {
    /// Ends the checkout. If the queue needs another, the leader begins it when it has compared the settings.
    pub(super) fn detach_legacy_worker(&mut self) {
        if self.replica.end_legacy_checkout() {
            self.reconfigure();
        }
    }

    /// Handles a call from the legacy worker. A former leader still does so, since no other member has the forgotten
    /// letters.
    pub(super) fn legacy_call(&mut self, mut call: Call, mut out: Option<&mut BatchBuilder>) {
        // Stop the legacy worker once the log has reached version 5. That version ignores its settlements, so any
        // further letter that it sent would arrive twice.
        if let Some(out) = out.as_deref_mut()
            && out.effective() >= MV5
            && self.replica.legacy_checkout().is_some()
        {
            self.detach_legacy_worker();
            return self.replica.leave_kept_to_outbox(out);
        }

        let config = self.replica.source_config(OutboxKind::Letters);
        // Append nothing while the queue is frozen. In these versions every command advances the queue's time, which
        // could change its messages.
        let out = out.filter(|_| self.replica.serves());
        let Some(legacy) = self.replica.legacy.as_deref_mut() else { return };

        let is_applied = legacy.apply(std::mem::take(&mut call.steps), Instant::now());
        if let Some(out) = out {
            legacy.append_commands(out);
        }
        // Leave the call unanswered if its routes were skipped. The worker then repeats it, together with its newer
        // settlements.
        if !is_applied {
            return;
        }

        legacy.outbox.set_address(self.replica.queue.config().dead_letter.as_ref());
        legacy.worker.stop_if_idle(&call, &legacy.outbox, 0);
        call.answer(&legacy.outbox, config, 0);
    }
}

impl Replica {
    /// Starts or wakes the worker if the legacy outbox has letters.
    pub(super) fn ensure_legacy_worker(&mut self, cx: &GroupCx<'_>) {
        let Some(legacy) = self.legacy.as_deref_mut() else { return };
        legacy.worker.ensure(&legacy.outbox, 0, || {
            let node = Arc::clone(&self.context.dead_letters);
            let source = MemberSource { node, group: cx.group, request: OutboxRequest::LegacyCall };
            let name = self.deleted.as_deref().or(self.queue.closed());
            WorkerSpec {
                source: Arc::new(source),
                is_replicated: false,
                ..worker_spec(&self.context, cx.group, OutboxKind::Letters, name)
            }
        });
    }

    /// Attaches this leader as the queue's dead-letter worker, if the latest configuration makes the queue keep dead
    /// letters. `appended` is the last configuration that this leader has appended.
    pub(super) fn attach_legacy_worker(&mut self, appended: Option<&Config>, out: &mut BatchBuilder) {
        debug_assert!(out.effective() < MV5, "the queue has an outbox of its own");
        let config = appended.unwrap_or(self.queue.config());
        let keeps = config.at_least_once() || (config.dead_letter.is_some() && self.kind() == QueueKind::Classic);
        if !keeps || self.legacy_checkout().is_some() {
            return;
        }

        // The top bit keeps this id apart from those of real sessions, whose ids count up.
        let id = warren_env::random::id() | 1 << 63;
        let session = SessionRef { node: self.context.me, incarnation: self.context.sessions.incarnation(), id };
        let commands = vec![Command::DlxAttach { session, prefetch: u32::MAX }];
        let legacy = self.legacy.get_or_insert_default();
        legacy.checkout =
            Some(Checkout { session, msg_ids: BTreeMap::new(), has_taken_over: false, commands, staged: 0 });
        legacy.append_commands(out);
    }

    /// Appends a `Continue` if kept dead letters are in neither outbox. From version 5 on, any command moves them to
    /// the queue's own outbox, but an idle queue would get no command.
    pub(super) fn leave_kept_to_outbox(&self, out: &mut BatchBuilder) {
        if self.has_unclaimed_dead_letters() {
            append(&Command::Continue, out);
        }
    }

    /// Stops the worker, and leaves the dead letters that the queue keeps to the next worker that attaches. Returns
    /// whether one was attached.
    pub(super) fn end_legacy_checkout(&mut self) -> bool {
        let Some(legacy) = self.legacy.as_deref_mut() else { return false };
        let Some(checkout) = legacy.checkout.take() else { return false };

        let returned = legacy.outbox.purge(|letter| checkout.msg_ids.contains_key(&letter.position));
        legacy.release(&returned);
        legacy.worker.stop();
        true
    }

    /// Ends the checkout if the queue no longer keeps dead letters. The letters that are already in the legacy outbox
    /// are still passed on.
    pub(super) fn legacy_keeping_changed(&mut self, keeps: bool) {
        if let Some(legacy) = self.legacy.as_deref_mut().filter(|_| !keeps) {
            legacy.checkout = None;
        }
    }

    /// Takes dead letters that the queue has forgotten.
    pub(super) fn post_forgotten(&mut self, reason: DeadReason, messages: Vec<Delivered>, cx: &GroupCx<'_>) {
        let is_full = self.legacy.as_ref().is_some_and(|legacy| legacy.outbox.len() >= MAX_LETTERS);
        if is_full || self.queue.config().dead_letter.is_none() {
            return self.count_dropped(reason, messages.len() as u64, cx);
        }
        self.post_legacy(messages.into_iter().map(|message| (reason, message)).collect());
    }

    /// Takes dead letters that the queue has checked out to `session`.
    pub(super) fn post_kept(&mut self, session: SessionRef, messages: Vec<(DeadReason, Delivered)>, cx: &GroupCx<'_>) {
        let checkout = self.legacy.as_mut().and_then(|legacy| legacy.checkout.as_mut());
        let Some(checkout) = checkout.filter(|checkout| checkout.session == session) else { return };

        // The same entry went on to remove the exchange, and the queue has dropped these letters.
        if self.queue.config().dead_letter.is_none() {
            return self.context.dead_letters.dropped(
                cx.group,
                None,
                DropCause::StrategyChanged,
                messages.len() as u64,
            );
        }

        checkout.has_taken_over = true;
        checkout.msg_ids.extend(messages.iter().map(|(_, message)| (message.reference.0, message.msg_id)));
        self.post_legacy(messages);
    }

    fn post_legacy(&mut self, messages: Vec<(DeadReason, Delivered)>) {
        let pinned = Arc::new(self.pins.pin(messages.iter().map(|(_, message)| message.reference.index()).collect()));
        let legacy = self.legacy.get_or_insert_default();
        legacy.outbox.set_address(self.queue.config().dead_letter.as_ref());
        for (reason, message) in messages {
            legacy.pins.insert(message.reference.0, Arc::clone(&pinned));
            legacy.outbox.push(Letter::new(reason, message));
        }
    }

    /// Whether the queue keeps dead letters that are in neither outbox.
    pub(super) fn has_unclaimed_dead_letters(&self) -> bool {
        self.legacy_checkout().is_none_or(|checkout| !checkout.has_taken_over)
            && self.queue.overview().dead > self.queue.outbox().len()
    }

    fn legacy_checkout(&self) -> Option<&Checkout> {
        self.legacy.as_ref()?.checkout.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::ids::{GroupId, NodeId};
    use warren_queues::outbox::Epoch;
    use warren_queues::quorum::MV4;

    use super::*;

    const TARGET: GroupId = GroupId(7);

    fn route(id: u64) -> Step {
        Step::Route { epoch: Epoch(1), ids: id.into(), targets: vec![TARGET] }
    }

    /// Two kept letters, of which the first is on its way.
    fn with_a_letter_in_flight(now: Instant) -> LegacyOutbox {
        let checkout = Checkout {
            session: SessionRef { node: NodeId(1), incarnation: 1, id: 1 },
            msg_ids: BTreeMap::from([(0, 0), (1, 1)]),
            has_taken_over: true,
            commands: Vec::new(),
            staged: 0,
        };
        let mut legacy = LegacyOutbox { checkout: Some(checkout), ..LegacyOutbox::default() };
        for position in 0..2 {
            legacy.outbox.push(Letter {
                position,
                size: 0,
                delivery_count: 0,
                expires_at_ms: None,
                reason: DeadReason::Expired,
                annotations: None,
                awaits_route: false,
            });
        }
        assert!(legacy.apply(vec![route(0)], now));
        legacy
    }

    #[test]
    fn an_upgrade_waits_until_the_letters_in_flight_are_settled_in_the_log() {
        let now = Instant::now();
        let mut legacy = with_a_letter_in_flight(now);
        assert!(!legacy.drain_for_upgrade(now));

        assert!(!legacy.apply(vec![route(1), Step::Settle { target: TARGET, seqs: 0.into() }], now));
        assert!(!legacy.drain_for_upgrade(now));

        legacy.append_commands(&mut BatchBuilder::new(MV4));
        legacy.proposed(Ok((1, 1)));
        assert!(legacy.drain_for_upgrade(now));
        assert_eq!(legacy.outbox.unrouted(0).count(), 1);
    }

    #[test]
    fn a_silent_target_only_delays_an_upgrade() {
        let now = Instant::now();
        let mut legacy = with_a_letter_in_flight(now);
        assert!(!legacy.drain_for_upgrade(now));
        assert!(legacy.drain_for_upgrade(now + DRAIN_TIMEOUT));
    }

    #[test]
    fn routing_resumes_if_the_upgrade_does_not_come() {
        let now = Instant::now();
        let mut legacy = with_a_letter_in_flight(now);
        assert!(!legacy.drain_for_upgrade(now));
        assert!(legacy.apply(vec![route(1)], now + 2 * DRAIN_TIMEOUT));
    }
}
