//! The state of a quorum queue, and how commands are applied to it.

use bytes::Bytes;
use warren_proto::ids::{MachineVersion, Reference};

use super::Reply;
use super::codec::Decoder;
use super::command::Command;
use super::commit::Commits;
use super::config::{Config, PriorityMode};
use super::consumer::Consumer;
use super::dispatch::MAX_WORK;
use super::dlx::Dlx;
use super::effects::{Effect, Effects, TimerKey};
use super::handling::{Features, Operation};
use super::messages::{Compare, Messages, ReturnRule};
use super::mirror::Mirror;
use super::moved::Moves;
use super::options::Options;
use super::put::Puts;
use super::version::{MV1, MV2, MV3, MV4, MV5, MV6, MV8, MV9, MV10};
use crate::consumer::ConsumerKey;
use crate::consumers::Consumers;
use crate::drops::Drops;
use crate::outbox::{Outbox, OutboxKind, Receipts, SourceName};
use crate::purges::RecentPurges;
use crate::sessions::Sessions;

/// Log bytes that a command other than an enqueue frees when it is dead.
const CONFIG_BYTES: u64 = 512;
const ATTACH_BYTES: u64 = 300;
const REGISTER_BYTES: u64 = 200;
const OUTCOME_BYTES: u64 = 128;
const MODIFY_BYTES: u64 = 256;
const OTHER_BYTES: u64 = 64;

/// What an apply knows besides its command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Meta {
    /// The command's place in the log; ascends from apply to apply.
    pub reference: Reference,
    /// The entry's term.
    pub term: u64,
    /// The leader's time stamp of the entry in ms; never goes backwards in a log.
    pub ts_ms: u64,
    /// The group's effective machine version at the entry.
    pub version: MachineVersion,
}

/// What a command leaves to [`Queue::finish`].
struct FollowUp {
    budget: usize,
    turns_may_change: bool,
    /// The consumer that got credit.
    granted: Option<ConsumerKey>,
    /// Whether an earlier command had left work.
    owed: bool,
}

/// A quorum queue's replicated state. See the [module](super) for what it is and how it changes.
#[derive(Debug)]
pub struct Queue {
    pub(super) config: Config,
    /// The last command applied.
    pub(super) applied: Reference,
    /// When the queue was last used, or a consumer or session went.
    pub(super) last_active_ms: u64,
    pub(super) messages: Messages,
    pub(super) sessions: Sessions,
    pub(super) consumers: Consumers<Consumer>,
    pub(super) dlx: Dlx,
    pub(super) outbox: Outbox,
    pub(super) commits: Commits,
    pub(super) receipts: Receipts,
    /// Set once the queue is deleted, and only drains its outbox.
    pub(super) closed: Option<Box<SourceName>>,
    /// Unused for too long, and waiting to be deleted.
    pub(super) expired: bool,
    pub(super) moves: Moves,
    pub(super) puts: Puts,
    pub(super) purges: RecentPurges,
    pub(super) drops: Drops,
    pub(super) mirror: Option<Box<Mirror>>,
    /// When the timers for message expiry and consumer timeouts fire, which may be early but is never late. Both are
    /// recomputed when a snapshot is read.
    pub(super) armed_expiry: Option<u64>,
    pub(super) armed_deadline: Option<u64>,
    /// The machine version of the command that is being applied. Snapshots do not store it.
    pub(super) version: MachineVersion,
    /// The number of commands that this process could not decode. Snapshots do not store it.
    pub(super) undecodable: u64,
}

impl Queue {
    /// An empty queue. Every member of a group must start from an equal configuration.
    pub fn new(config: Config) -> Self {
        Queue {
            config,
            applied: Reference::default(),
            last_active_ms: 0,
            messages: Messages::default(),
            sessions: Sessions::default(),
            consumers: Consumers::default(),
            dlx: Dlx::default(),
            outbox: Outbox::default(),
            commits: Commits::default(),
            receipts: Receipts::default(),
            closed: None,
            expired: false,
            moves: Moves::default(),
            puts: Puts::default(),
            purges: RecentPurges::default(),
            drops: Drops::default(),
            mirror: None,
            armed_expiry: None,
            armed_deadline: None,
            version: MV1,
            undecodable: 0,
        }
    }

    /// Applies one command of the log. Total: there is a reply in every state, and no panic. What must happen outside
    /// is added to `fx`; it happens after the reply has been given.
    pub fn apply(&mut self, meta: &Meta, command: Command, fx: &mut Effects) -> Reply {
        if !self.begin(meta) {
            return Reply::AlreadyApplied;
        }

        // Choosing the active consumer looks at all of them. The frequent commands skip that: neither a publish nor a
        // settlement by the active consumer can change the choice.
        let turns_may_change = match &command {
            Command::Enqueue(_) => false,
            Command::Settle { consumer, .. } | Command::Return { consumer, .. } | Command::Discard { consumer, .. } => {
                self.config.single_active && !self.is_active_consumer(consumer)
            }
            _ => true,
        };
        // If an earlier command used up its work budget, a consumer's drain request may still be waiting for its reply.
        let owed = self.work_owed();
        let mut budget = MAX_WORK;
        let mut granted = None;

        let reply = match command {
            Command::PurgeOnce { .. }
            | Command::Renew
            | Command::Expire
            | Command::SetPriorityMode(_)
            | Command::DlxPrefetch { .. }
                if meta.version < MV3 =>
            {
                Reply::Unsupported
            }
            Command::Attach(_) | Command::Dequeue { .. } | Command::Renew if self.expired => {
                self.messages.reclaimed(OTHER_BYTES);
                Reply::NotFound
            }
            Command::RegisterEnqueuer { session } => {
                self.messages.reclaimed(REGISTER_BYTES);
                self.register(session, fx)
            }
            Command::Enqueue(enqueue) => self.enqueue(meta, &enqueue, None, None, fx),
            Command::Attach(attach) => {
                self.messages.reclaimed(ATTACH_BYTES);
                self.attach_by_rules(meta, &attach, false, fx)
            }
            Command::Dequeue { consumer, settled, default_timeout_ms } => {
                self.messages.reclaimed(OTHER_BYTES);
                self.dequeue(meta, &consumer, settled, default_timeout_ms, &mut budget, fx)
            }
            Command::Settle { consumer, ids } => {
                self.messages.reclaimed(OUTCOME_BYTES);
                self.settle(meta, &consumer, &ids, fx)
            }
            Command::Return { consumer, ids, failed } => {
                self.messages.reclaimed(OUTCOME_BYTES);
                self.give_back(meta, &consumer, &ids, failed, fx)
            }
            Command::Discard { consumer, ids } => {
                self.messages.reclaimed(OUTCOME_BYTES);
                self.discard(meta, &consumer, &ids, true, &[], fx)
            }
            Command::Modify(modify) => {
                self.messages.reclaimed(MODIFY_BYTES);
                self.modify(meta, &modify, fx)
            }
            Command::Credit { consumer, credit, delivery_count, drain } => {
                self.messages.reclaimed(OUTCOME_BYTES);
                granted = self.credit(&consumer, credit, delivery_count, drain);
                Reply::Ok
            }
            Command::Cancel { consumer } => {
                self.messages.reclaimed(OTHER_BYTES);
                self.cancel(meta, &consumer, fx)
            }
            Command::Remove { consumer } => {
                self.messages.reclaimed(OTHER_BYTES);
                self.remove(meta, &consumer, fx)
            }
            Command::Purge => {
                self.messages.reclaimed(OTHER_BYTES);
                Reply::Purged { count: self.purge(meta, fx) }
            }
            Command::SessionDown { session, loss } => {
                self.messages.reclaimed(OTHER_BYTES);
                self.session_down(meta, session, loss, fx)
            }
            Command::NodeUp { node } => {
                self.messages.reclaimed(OTHER_BYTES);
                self.node_up(node, fx)
            }
            Command::PurgeNodes { nodes } => {
                self.messages.reclaimed(OTHER_BYTES);
                self.purge_nodes(meta, &nodes, fx)
            }
            Command::UpdateConfig(config) => {
                self.messages.reclaimed(CONFIG_BYTES);
                self.update_config(meta, config, fx)
            }
            Command::Timeout(TimerKey::ConsumerDisconnected(key)) => {
                self.messages.reclaimed(OTHER_BYTES);
                self.consumer_disconnected(meta, key, fx)
            }
            Command::Timeout(TimerKey::ConsumerDeadlines) => {
                self.messages.reclaimed(OTHER_BYTES);
                self.consumer_deadlines(meta, fx)
            }
            Command::Timeout(TimerKey::ExpireMessages) => {
                self.messages.reclaimed(OTHER_BYTES);
                self.armed_expiry = None;
                Reply::Ok
            }
            Command::DlxAttach { session, prefetch } => {
                self.messages.reclaimed(OTHER_BYTES);
                self.dlx_attach(session, prefetch)
            }
            Command::DlxSettle { session, ids } => {
                self.messages.reclaimed(OUTCOME_BYTES);
                self.dlx_settle(session, &ids)
            }
            Command::DelayedRetryNow { count } => {
                self.messages.reclaimed(OTHER_BYTES);
                self.retry_now(meta, count, &mut budget, fx)
            }
            Command::PurgeOnce { id } => {
                self.messages.reclaimed(OTHER_BYTES);
                Reply::Purged { count: self.purge_once(meta, id, fx) }
            }
            Command::Renew => {
                self.messages.reclaimed(OTHER_BYTES);
                self.renew(meta);
                Reply::Ok
            }
            Command::Expire => {
                self.messages.reclaimed(OTHER_BYTES);
                self.expired |= self.expires_at().is_some_and(|at| at <= meta.ts_ms);
                Reply::Ok
            }
            Command::SetPriorityMode(mode) => {
                self.messages.reclaimed(OTHER_BYTES);
                self.messages.set_priority_mode(mode);
                Reply::Ok
            }
            Command::DlxPrefetch { session, prefetch } => {
                self.messages.reclaimed(OTHER_BYTES);
                self.dlx_prefetch(session, prefetch)
            }
            Command::Continue => {
                self.messages.reclaimed(OTHER_BYTES);
                Reply::Ok
            }
        };

        self.finish(meta, FollowUp { budget, turns_may_change, granted, owed }, fx);
        reply
    }

    /// [`apply`](Self::apply) for all that a log can hold.
    #[inline]
    pub fn apply_operation(&mut self, meta: &Meta, operation: Operation, fx: &mut Effects) -> Reply {
        match operation {
            Operation::Command(command) => self.apply(meta, command, fx),
            Operation::Enqueue(enqueue, handling) => {
                self.apply_mv4(meta, fx, |queue, fx| queue.enqueue(meta, &enqueue, Some(&handling), None, fx))
            }
            Operation::Put(..) if meta.version < MV5 => Reply::Unsupported,
            Operation::Put(enqueue, handling, put) => {
                self.apply_mv4(meta, fx, |queue, fx| queue.put(meta, enqueue, (handling, put), None, fx))
            }
            Operation::Outbox(_) | Operation::Stamped(_) | Operation::Close(_) if meta.version < MV5 => {
                Reply::Unsupported
            }
            Operation::Stamped(publish) => {
                self.apply_mv4(meta, fx, |queue, fx| queue.enqueue_stamped(meta, &publish, None, fx))
            }
            Operation::Close(name) => self.apply_mv4(meta, fx, |queue, _| queue.close(name)),
            // Check the length limits after the steps: at-least-once dead letters count towards them, so settling some
            // may unblock publishers.
            Operation::Outbox(steps) if self.config.at_least_once() => {
                self.apply_mv4(meta, fx, |queue, _| queue.apply_steps(OutboxKind::Letters, &steps))
            }
            // This skips `finish`, so nothing expires: a queue that is frozen for a handover drains its outbox, and
            // must not fill it again.
            Operation::Outbox(steps) => {
                if !self.begin(meta) {
                    return Reply::AlreadyApplied;
                }
                self.arm_expiry(fx);
                self.apply_steps(OutboxKind::Letters, &steps)
            }
            Operation::Delete(selection) => self.apply_mv4(meta, fx, |queue, _| {
                queue.messages.reclaimed(OUTCOME_BYTES);
                queue.note_deleted(meta, &selection);
                Reply::Purged { count: queue.messages.delete(&selection) }
            }),
            Operation::Pause(pause) => self.apply_mv4(meta, fx, |queue, _| {
                queue.messages.reclaimed(OTHER_BYTES);
                queue.messages.set_features(meta, Features { pause, ..queue.features() });
                Reply::Ok
            }),
            Operation::Mirroring(operation) if meta.version < operation.min_version() => Reply::Unsupported,
            Operation::Mirroring(operation) => self.apply_mv4(meta, fx, |queue, fx| {
                queue.messages.reclaimed(OTHER_BYTES);
                queue.mirroring(meta, operation, fx)
            }),
            Operation::SetFeatures(features) => self.apply_mv4(meta, fx, |queue, _| {
                queue.messages.reclaimed(OTHER_BYTES);
                queue.messages.set_features(meta, features);
                Reply::Ok
            }),
            Operation::SetOptions(_) | Operation::Scheduled(_) | Operation::CancelScheduled { .. }
                if meta.version < MV6 =>
            {
                Reply::Unsupported
            }
            Operation::Scheduled(publish) if meta.version < publish.schedule.min_version() => Reply::Unsupported,
            Operation::SetOptions(options) if meta.version < options.min_version() => Reply::Unsupported,
            Operation::SetOptions(options) => self.apply_mv4(meta, fx, |queue, _| {
                queue.messages.reclaimed(OTHER_BYTES);
                queue.messages.set_options(meta, options);
                queue.commits.is_used |= options.atomic_commit;
                Reply::Ok
            }),
            Operation::Scheduled(publish) => {
                self.apply_mv4(meta, fx, |queue, fx| queue.enqueue_scheduled(meta, *publish, fx))
            }
            Operation::CancelScheduled { id, call } => self.apply_mv4(meta, fx, |queue, _| {
                queue.messages.reclaimed(OTHER_BYTES);
                Reply::Purged { count: queue.messages.cancel_scheduled_once(meta, &id, call).into() }
            }),
            Operation::Stage(_) | Operation::Commit(_) | Operation::Results(_) if meta.version < MV8 => {
                Reply::Unsupported
            }
            Operation::Stage(stage) => self.apply_mv4(meta, fx, |queue, _| queue.stage(meta, *stage)),
            Operation::Commit(commit) => self.apply_mv4(meta, fx, |queue, fx| queue.commit(meta, &commit, fx)),
            Operation::Results(steps) => {
                self.apply_mv4(meta, fx, |queue, _| queue.apply_steps(OutboxKind::Results, &steps))
            }
            Operation::Defer(..) | Operation::Claim(_) if meta.version < MV9 => Reply::Unsupported,
            Operation::Defer(modify, token) => self.apply_mv4(meta, fx, |queue, fx| {
                queue.messages.reclaimed(MODIFY_BYTES);
                queue.defer(meta, &modify, token, fx)
            }),
            Operation::Claim(claim) => self.apply_mv4(meta, fx, |queue, _| {
                queue.messages.reclaimed(OUTCOME_BYTES + size_of_val(&claim.tokens[..]) as u64);
                queue.claim(meta, &claim)
            }),
            Operation::Postpone { .. } if meta.version < MV10 => Reply::Unsupported,
            Operation::Postpone { key, by_ms } => self.apply_mv4(meta, fx, |queue, _| {
                queue.messages.reclaimed(OTHER_BYTES);
                queue.postpone(meta, key, by_ms)
            }),
        }
    }

    fn apply_mv4(
        &mut self,
        meta: &Meta,
        fx: &mut Effects,
        change: impl FnOnce(&mut Self, &mut Effects) -> Reply,
    ) -> Reply {
        if meta.version < MV4 {
            return Reply::Unsupported;
        }
        if !self.begin(meta) {
            return Reply::AlreadyApplied;
        }

        let follow_up = FollowUp { budget: MAX_WORK, turns_may_change: false, granted: None, owed: self.work_owed() };
        let reply = change(self, fx);
        self.finish(meta, follow_up, fx);
        reply
    }

    /// Returns whether the command is new.
    #[inline]
    pub(super) fn begin(&mut self, meta: &Meta) -> bool {
        if meta.reference <= self.applied {
            return false;
        }

        self.applied = meta.reference;
        if self.last_active_ms == 0 {
            self.last_active_ms = meta.ts_ms;
        }
        self.messages.begin(meta);
        if std::mem::replace(&mut self.version, meta.version) < MV5 && meta.version >= MV5 {
            self.dlx_move_to_outbox();
        }
        true
    }

    /// What follows every command: time passes, messages are handed out, and limits are enforced.
    #[inline]
    fn finish(&mut self, meta: &Meta, follow_up: FollowUp, fx: &mut Effects) {
        let FollowUp { mut budget, turns_may_change, granted, owed } = follow_up;
        self.keep_classic_rules(meta);
        self.pass_time(meta, &mut budget, fx);

        // Credit is reported after the deliveries that it has allowed.
        if turns_may_change {
            self.activate(fx);
        }
        self.checkout(meta, &mut budget, fx);
        if let Some(key) = granted {
            self.report_credit(key, fx);
        }
        if owed {
            self.finish_drains(fx);
        }

        // Enforce the length limits last, so that messages which were just delivered do not count.
        self.dlx_checkout(fx);
        self.enforce_limits(meta, &mut budget, fx);
        if self.mirror.is_some() {
            // Serve the dead-letter worker again, because a mirrored queue keeps the messages that the limit has just
            // dropped as dead letters.
            self.dlx_checkout(fx);
        }
        self.arm_expiry(fx);
    }

    /// Decodes and applies one command of the entry that `decoder` reads. A command that is invalid at the group's
    /// version is counted and changes nothing else.
    pub fn apply_encoded(&mut self, meta: &Meta, decoder: &mut Decoder, command: Bytes, fx: &mut Effects) -> Reply {
        match decoder.decode_operation(command) {
            Ok(operation) => self.apply_operation(meta, operation, fx),
            Err(_) => {
                self.undecodable += 1;
                Reply::Unsupported
            }
        }
    }

    /// The configuration in force.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The features in force.
    pub fn features(&self) -> Features {
        self.messages.gates().map(|gates| gates.features).unwrap_or_default()
    }

    /// The options in force.
    #[inline]
    pub fn options(&self) -> Options {
        self.messages.optional().map(|state| state.options).unwrap_or_default()
    }

    /// How priorities order messages from version 2 on.
    pub fn priority_mode(&self) -> PriorityMode {
        self.messages.bands().mode
    }

    /// Whether the queue has expired. That is final: it takes no consumers, and its host is to delete it.
    pub fn is_expired(&self) -> bool {
        self.expired
    }

    /// The last command applied.
    pub fn applied(&self) -> Reference {
        self.applied
    }

    /// How many commands could not be read, since this process started.
    pub fn undecodable(&self) -> u64 {
        self.undecodable
    }

    /// Estimated log bytes that a snapshot taken now would free since the last one.
    pub fn reclaimable_bytes(&self) -> u64 {
        self.messages.reclaimable()
    }

    /// Bytes of memory that the references to ready, delayed, unacknowledged and owed messages take. Members may
    /// differ.
    pub fn memory_bytes(&self) -> u64 {
        self.messages.memory() as u64 + (self.outbox.len() + self.results().len()) * Outbox::LETTER_BYTES
    }

    /// The part of [`memory_bytes`](Self::memory_bytes) that delayed messages, their ids and message groups take.
    pub fn delay_and_group_memory_bytes(&self) -> u64 {
        self.messages.delay_and_group_memory() as u64
    }

    /// A snapshot was taken.
    pub fn reset_reclaimable_bytes(&mut self) {
        self.messages.reset_reclaimable();
    }

    /// How messages come back under the configuration and version in force.
    pub(super) fn return_rule(&self, meta: &Meta, failed: bool) -> ReturnRule {
        let new = meta.version >= MV2;
        ReturnRule {
            failed,
            limit: self.config.delivery_limit.filter(|_| self.classic_rules().is_none()),
            compare: if new { Compare::Deliveries } else { Compare::Acquired },
            retry: self.config.delayed_retry.filter(|_| new),
            deliver_at: None,
            token: None,
            to_back: false,
            crashed: false,
            keeps_poison: self.config.keeps_poison,
            now_ms: meta.ts_ms,
        }
    }

    /// See [`RecentPurges::latest`].
    pub fn latest_purge(&self) -> Option<u64> {
        self.purges.latest()
    }

    /// What its limits have removed since version 5.
    pub fn drops(&self) -> Drops {
        self.drops
    }

    /// Counts on from the totals of a classic queue. Members that lack version 5 cannot read such a state.
    pub fn with_drops(self, drops: Drops) -> Self {
        Queue { drops, ..self }
    }

    /// The states of earlier versions are frozen, so they count nothing.
    pub(super) fn count_drop(&mut self, count: impl FnOnce(&mut Drops)) {
        if self.version >= MV5 {
            count(&mut self.drops);
        }
    }

    fn purge_once(&mut self, meta: &Meta, id: u64, fx: &mut Effects) -> u64 {
        self.purges.get(id).unwrap_or_else(|| {
            let count = self.purge(meta, fx);
            self.purges.record(id, count, meta.ts_ms);
            count
        })
    }

    fn purge(&mut self, meta: &Meta, fx: &mut Effects) -> u64 {
        fx.push(Effect::ForceSnapshot);
        let mut count = self.messages.purge();
        if meta.version >= MV2 {
            count += self.messages.purge_delayed() + self.dlx_purge() + self.purge_outbox();
        }
        let held = self.consumers.iter().flat_map(|c| c.held.iter()).map(|(_, message)| message.reference);
        count += self.messages.purge_gated(held);
        self.find_poison();
        count
    }

    fn update_config(&mut self, meta: &Meta, config: Config, fx: &mut Effects) -> Reply {
        let kept_dead = self.keeps_dead_letters();
        let rearm = config.consumer_disconnected_timeout_ms != self.config.consumer_disconnected_timeout_ms;
        let is_retimed = config.consumer_timeout_ms != self.config.consumer_timeout_ms;

        if meta.version >= MV2 && config.expires_ms != self.config.expires_ms {
            // A new expiry counts from now, so that a queue that has long been idle is not deleted at once.
            self.renew(meta);
        }
        if (config.max_length, config.max_length_bytes) != (self.config.max_length, self.config.max_length_bytes) {
            self.puts.allowance = Default::default();
        }
        if meta.version >= MV5 {
            let limits = |config: &Config| [config.max_length, config.max_length_bytes, config.message_ttl_ms];
            self.drops.count_raises(limits(&self.config), limits(&config));
        }

        // Keep the setting for a single active consumer, which is fixed when the queue is declared.
        let single_active = self.config.single_active;
        let kept_poison = self.config.keeps_poison;
        self.config = Config { single_active, ..config };
        if self.config.keeps_poison != kept_poison {
            self.find_poison();
        }

        if self.outbox.next_id() > 0 {
            self.outbox.set_address(self.config.dead_letter.as_ref());
        }
        self.dlx_switched(kept_dead, fx);
        if rearm {
            self.arm_timers(fx);
        }
        if is_retimed && meta.version >= MV9 {
            self.retime_consumers(meta, fx);
        }
        Reply::Ok
    }
}
