//! The deterministic half of the Raft host: the groups of one shard, without threads, clocks or sockets.
//!
//! A [`Driver`] is told what happens (requests, messages, ticks, writes that became durable) and, when
//! [polled](Driver::poll), says what is to be done ([`Output`]). A message that depends on a write, such as a vote, is
//! held back until that write is reported [durable](Driver::persisted). The same inputs and seed give the same outputs.

mod config;
mod defects;
mod group;
mod hibernation;
mod leadership;
mod load;
mod log;
pub mod mem_store;
mod members;
mod monitoring;
mod open;
mod output;
mod receive;
mod replica;
mod replication;
mod requests;
mod shared;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use rustc_hash::{FxHashMap, FxHashSet};
use warren_proto::ids::{GroupId, NodeId};

pub use config::DriverConfig;
pub use log::entry_cache::{EntryCache, shard_of};
pub use log::gap::AdoptError;
pub use members::alone::make_alone;
pub(crate) use members::membership::{decode_change, encode_change};
pub use members::removal::Removal;
pub use monitoring::counters::Counters;
pub use monitoring::stats::DriverStats;
pub use monitoring::status::{GroupStatus, MemberStatus};
pub use open::{GroupSpec, OpenError};
pub use output::{
    ChangeError, Event, MemberChange, Outgoing, Output, Proposed, StopReason, TrafficClass, Work, WorkDone, WriteBatch,
};
pub(crate) use replication::catch_up::CatchUpLimits;
pub use replication::full_disk::STAGING_BYTES;
pub use replication::read_quota::ReadQuota;
pub(crate) use snapshot::receive::meta_of as snapshot_of_offer;
pub(crate) use snapshot::send::offer_of;

use crate::disk::DiskHealth;
use crate::log_store::{LogStore, SnapshotMeta, Write};
use crate::machine::StateMachine;
use crate::meter::Meter;
use group::Group;
use hibernation::Timers;
use load::Load;
use receive::EarlyVotes;
use shared::Shared;

/// The groups of one shard, with their machines.
pub struct Driver<M: StateMachine> {
    shared: Shared,
    /// A slab. The other lists name a group by its *slot* here.
    groups: Vec<Option<Box<Group<M>>>>,
    index: FxHashMap<GroupId, usize>,
    free: Vec<usize>,
    /// Groups with work, in the order in which they got it.
    dirty: VecDeque<usize>,
    /// Groups that are ticked: those that do not sleep, and a few that just fell asleep.
    awake: Vec<usize>,
    load: Load,
    timers: Timers,
    deadlines: state::deadlines::Deadlines,
    /// The writes that are not durable yet: their number, the time at which they were handed out, and their groups.
    in_flight: VecDeque<(u64, u64, Vec<GroupId>)>,
    disk_advanced_ms: u64,
    early: EarlyVotes,
    /// Groups whose data could not be opened and stays as it is.
    unopened: FxHashSet<GroupId>,
}

impl<M: StateMachine> Driver<M> {
    /// A driver without groups.
    pub fn new(config: DriverConfig, store: Arc<dyn LogStore>, cache: Arc<EntryCache>) -> Self {
        let tail_keep = config.tail_bytes;
        // Transfer numbers start from the seed and the node id. A late result of one transfer then cannot be mistaken
        // for that of another, which a different node or a restarted process has begun.
        let transfers = config::mix(&[config.seed, config.node.0, 0x7472_616e]) >> 1;
        Driver {
            shared: Shared {
                counters: Counters::default(),
                catch_up: Arc::new(CatchUpLimits::new(&config)),
                append_reads: Meter::new(config.max_read_bytes.min(config.max_catch_up_bytes)),
                transfer_reads: Meter::new(config.max_read_bytes),
                config,
                store,
                cache,
                now_ms: 0,
                cluster_offset_ms: 0,
                is_time_unconfirmed: false,
                tick: 0,
                stalled: false,
                disk: Arc::default(),
                disk_is_slow: false,
                disk_is_tight: false,
                connected_since_ms: None,
                slow_peers: Vec::new(),
                window_scale: 1,
                backlog: Meter::new(usize::MAX),
                unsynced: Default::default(),
                persisted: 0,
                number: 1,
                writes: Vec::new(),
                writers: Vec::new(),
                messages: Vec::new(),
                work: Vec::new(),
                events: Vec::new(),
                busy_groups: 0,
                groups: 0,
                tail_keep,
                tails: 0,
                transfers,
                down: FxHashSet::default(),
                elections: 0,
                abstains: false,
                deferral: Default::default(),
                transfer_budget: 0,
                sending: 0,
                sending_bytes: 0,
            },
            groups: Vec::new(),
            index: FxHashMap::default(),
            free: Vec::new(),
            dirty: VecDeque::new(),
            awake: Vec::new(),
            load: Load::default(),
            timers: Timers::default(),
            deadlines: Default::default(),
            in_flight: VecDeque::new(),
            disk_advanced_ms: 0,
            early: EarlyVotes::default(),
            unopened: FxHashSet::default(),
        }
    }

    /// Makes the driver share its limits and its disk with the other shards of a host. To be called before it has a
    /// group.
    pub(crate) fn join_host(&mut self, limits: Arc<CatchUpLimits>, disk: Arc<DiskHealth>) {
        self.shared.disk = disk;
        self.shared.catch_up = limits;
    }

    /// Sets the node's time for what follows, in ms since 1970. It neither jumps nor goes back.
    pub fn set_clock(&mut self, now_ms: u64) {
        if std::mem::replace(&mut self.shared.now_ms, now_ms) != now_ms {
            self.end_due_deferrals();
        }
    }

    /// Sets how far cluster time, which entries carry, is ahead of the node's time.
    pub fn set_cluster_offset(&mut self, offset_ms: i64) {
        if std::mem::replace(&mut self.shared.cluster_offset_ms, offset_ms) != offset_ms {
            // Every group is marked as having work, so that the next poll reschedules the timers of hibernating groups.
            self.each(|group, shared| {
                group.follow_cluster_time(shared);
                true
            });
        }
    }

    /// Sets whether cluster time may still be far off. Only the metadata's member campaigns meanwhile.
    pub fn set_time_unconfirmed(&mut self, is_unconfirmed: bool) {
        self.shared.is_time_unconfirmed = is_unconfirmed;
    }

    /// Widens the windows of replication by this factor, for followers that are far away.
    pub fn set_window_scale(&mut self, scale: usize) {
        debug_assert!(scale > 0);
        self.shared.window_scale = scale;
    }

    /// Runs `f` on a group and marks it as having work. A panic stops that group alone. `None`: no such group, or it
    /// panicked.
    fn with<R>(&mut self, group: GroupId, f: impl FnOnce(&mut Group<M>, &mut Shared) -> R) -> Option<R> {
        let slot = *self.index.get(&group)?;
        let result = self.guarded(slot, f);
        self.mark(slot);
        result
    }

    /// Runs `f` on the group in `slot`, and turns a panic into a fault of that group.
    fn guarded<R>(&mut self, slot: usize, f: impl FnOnce(&mut Group<M>, &mut Shared) -> R) -> Option<R> {
        let group = self.groups.get_mut(slot)?.as_mut()?;
        let shared = &mut self.shared;
        match catch_unwind(AssertUnwindSafe(|| f(group, shared))) {
            Ok(result) => Some(result),
            Err(panic) => {
                let reason = format!("{} (applied index {})", panic_text(&*panic), group.replica.state.applied);
                group.fault(reason, shared);
                // Lets the machine reply to its pending requests, which may panic again.
                if catch_unwind(AssertUnwindSafe(|| group.stop_machine(shared))).is_err() {
                    tracing::error!(
                        group = group.replica.id.0,
                        "stopped state machine failed to reply to pending requests"
                    );
                }
                None
            }
        }
    }

    /// Has the next poll run the group in `slot`.
    fn mark(&mut self, slot: usize) {
        if let Some(group) = self.groups.get_mut(slot).and_then(Option::as_mut)
            && !group.schedule.dirty
        {
            group.schedule.dirty = true;
            self.dirty.push_back(slot);
        }
    }

    /// Requests for a group. What cannot be appended goes back through the machine's
    /// [`refuse`](StateMachine::refuse); false = no such group, and the requests are dropped.
    pub fn requests(&mut self, group: GroupId, requests: impl IntoIterator<Item = M::Request>) -> bool {
        let requests = requests.into_iter();
        self.with(group, |g, shared| g.proposals.enqueue(&mut g.replica, requests, shared)).is_some()
    }

    /// Reports that the disk has finished a write, possibly another shard's. A long queue is then no stall.
    pub fn disk_advanced(&mut self) {
        self.disk_advanced_ms = self.shared.now_ms;
    }

    /// Whether a write waits, and the disk has finished none for too long.
    fn has_stalled(&self, now_ms: u64) -> bool {
        let oldest = self.in_flight.front().map_or(now_ms, |(_, at, _)| *at);
        now_ms.saturating_sub(oldest.max(self.disk_advanced_ms)) > self.shared.config.disk_stall_ms
    }

    /// One tick of Raft's clock, at the node's time `now_ms`.
    pub fn tick(&mut self, now_ms: u64) {
        self.set_clock(now_ms);
        self.shared.tick += 1;
        self.load.tick();

        let stalled = self.has_stalled(now_ms);
        if stalled != self.shared.stalled {
            tracing::error!(stalled, "log writes stalled");
            self.shared.stalled = stalled;
        }
        if stalled {
            // A hibernating leader has to wake in order to step down, or its followers would trust it for ever.
            self.each(|group, shared| {
                let leads = group.replica.is_raft_leader() && group.sleep.is_asleep();
                if leads {
                    group.wake(shared);
                }
                leads
            });
        }

        let tick = self.shared.tick;
        self.early.expire(tick);
        if tick.is_multiple_of(10) {
            self.share_tails();
        }
        if tick.is_multiple_of(RECHECK_TICKS) {
            self.recheck_leaders();
        }
        self.tick_disk_health();
        self.tick_disk_space();
        self.tick_timers();
        self.budget_elections();
        self.budget_transfers();

        let mut awake = std::mem::take(&mut self.awake);
        awake.retain(|slot| {
            let slot = *slot;
            // Staggered by slot, so that no tick has the upkeep of all groups.
            let does_upkeep = (tick + slot as u64).is_multiple_of(10);
            let Some(group) = self.groups.get_mut(slot).and_then(Option::as_mut) else { return false };
            if group.sleep.is_asleep() || group.replica.is_faulted() {
                group.schedule.listed = false;
                return false;
            }
            let work = self.guarded(slot, |group, shared| group.tick(does_upkeep, shared));
            if work != Some(false) {
                self.mark(slot);
            }
            true
        });
        self.awake = awake;
    }

    /// Limits the elections that may begin in this tick. Thousands at once would time out together, again and again.
    fn budget_elections(&mut self) {
        let held = self.awake.iter().filter_map(|slot| self.groups.get(*slot)?.as_ref());
        let held = held.filter(|g| g.replica.is_candidate()).count();
        self.shared.elections = self.shared.config.max_elections.saturating_sub(held);
    }

    /// Snapshot transfers share what a tick may send, and the memory for their states.
    fn budget_transfers(&mut self) {
        self.shared.transfer_budget = self.shared.config.snapshot_tick_bytes.max(1);
        let awake = self.awake.iter().filter_map(|slot| self.groups.get(*slot)?.as_ref());
        let (count, bytes) = awake.fold((0, 0), |(count, bytes), g| {
            let (more, state) = g.sender.stats();
            (count + more, bytes + state)
        });
        self.shared.sending = count;
        self.shared.sending_bytes = bytes;
    }

    /// Divides the memory for applied entries among the groups that are busy.
    fn share_tails(&mut self) {
        let tick = self.shared.tick;
        let busy = self.groups.iter().flatten().filter(|g| g.tail.is_busy(tick)).count();
        self.shared.busy_groups = busy;
        self.shared.groups = self.groups.iter().flatten().count();
        let config = &self.shared.config;
        self.shared.tail_keep = (config.tails_bytes / busy.max(1)).min(config.tail_bytes);

        self.shared.tails = 0;
        for group in self.groups.iter_mut().flatten() {
            self.shared.tails += group.tail.recount(group.replica.raw.store());
        }
    }

    /// Writes up to `number` are durable.
    pub fn persisted(&mut self, number: u64) {
        self.shared.persisted = self.shared.persisted.max(number);
        self.shared.unsynced.persisted(number, &self.shared.cache);
        while self.in_flight.front().is_some_and(|(n, ..)| *n <= number) {
            let Some((n, _, groups)) = self.in_flight.pop_front() else { break };
            for group in groups {
                self.with(group, |g, shared| g.persisted(n, shared));
            }
        }
    }

    /// Asks for an index that covers everything committed in the group before now: the reply is [`Event::Read`] once it
    /// is applied here. Works on any member.
    pub fn read_index(&mut self, group: GroupId, ctx: u64) {
        if self.with(group, |g, shared| g.read_index(ctx, shared)).is_none() {
            self.shared.events.push(Event::Read { group, ctx, index: None });
        }
    }

    /// Makes the local member the only one of its group, which has lost its majority for good.
    pub fn make_alone(&mut self, group: GroupId) -> Result<(), ChangeError> {
        self.with(group, |g, shared| g.make_alone(shared)).unwrap_or(Err(ChangeError::NoSuchGroup))
    }

    /// Changes members; one change is simple, several at once go through a joint configuration. The reply is
    /// [`Event::Changed`] with `token`.
    pub fn change_members(&mut self, group: GroupId, token: u64, change: Vec<MemberChange>) {
        self.begin_change(group, token, |g, shared| g.changes.propose(&mut g.replica, token, change, g.alone, shared));
    }

    /// Like [`change_members`](Self::change_members), but refused unless the group keeps a working majority.
    pub fn remove_safely(&mut self, group: GroupId, token: u64, removal: Removal) {
        self.begin_change(group, token, |g, shared| g.changes.hold(&mut g.replica, token, removal, g.alone, shared));
    }

    fn begin_change(&mut self, group: GroupId, token: u64, begin: impl FnOnce(&mut Group<M>, &mut Shared)) {
        let asked = self.with(group, |g, shared| {
            g.wake(shared);
            begin(g, shared);
        });
        if asked.is_none() {
            let outcome = Err(ChangeError::NoSuchGroup);
            self.shared.events.push(Event::Changed { group, token, outcome });
        }
    }

    /// Starts handing leadership to the voter on `to`, or with `None` to the most advanced other voter.
    pub fn transfer_leader(&mut self, group: GroupId, to: Option<NodeId>) -> Result<(), ChangeError> {
        self.with(group, |g, shared| {
            g.wake(shared);
            match to {
                Some(node) => g.replica.transfer_leader(node),
                None => g.replica.step_down(shared),
            }
        })
        .unwrap_or(Err(ChangeError::NoSuchGroup))
    }

    /// Stands for election in the group at once.
    pub fn campaign(&mut self, group: GroupId) {
        self.with(group, |g, shared| g.campaign(shared));
    }

    /// Sets whether this node's members leave leadership to others, as long as one of those can take it.
    pub fn set_abstains(&mut self, abstains: bool) {
        self.shared.abstains = abstains;
    }

    /// Takes a snapshot now, whatever it frees.
    pub fn force_snapshot(&mut self, group: GroupId) {
        self.with(group, |g, shared| g.maybe_snapshot(true, shared));
    }

    /// Has a member that waits for a damaged entry take its state from another member's snapshot beyond that entry.
    pub fn adopt_snapshot(&mut self, group: GroupId, meta: &SnapshotMeta, state: &[u8]) -> Result<(), AdoptError> {
        self.with(group, |g, shared| g.adopt(meta, state, shared)).unwrap_or(Err(AdoptError::NotNow))
    }

    /// A node is reported down: groups that it led elect another leader soon.
    pub fn peer_down(&mut self, node: NodeId) {
        self.shared.down.insert(node);
        self.each(|group, shared| group.node_changed(node, false, shared));
    }

    /// A node can be reached again: leaders go on with its members at once.
    pub fn peer_up(&mut self, node: NodeId) {
        self.shared.down.remove(&node);
        self.shared.connected_since_ms = None;
        self.each(|group, shared| group.node_changed(node, true, shared));
    }

    /// Messages to a node were dropped: leaders find out anew what its members have.
    pub fn peer_lost(&mut self, node: NodeId) {
        // Leaders have probed the node's members since it was reported down. In a failover every new leader sends one
        // an append in vain, and visiting all groups each time would take quadratic work.
        if !self.shared.down.contains(&node) {
            self.each(|group, _| group.peer_unreachable(node));
        }
    }

    /// Does something to every group; `f` returns whether that gave the group work.
    fn each(&mut self, mut f: impl FnMut(&mut Group<M>, &mut Shared) -> bool) {
        for slot in 0..self.groups.len() {
            if self.guarded(slot, &mut f) != Some(false) {
                self.mark(slot);
            }
        }
    }

    /// Store access for a snapshot transfer was done.
    pub fn work_done(&mut self, group: GroupId, number: u64, done: WorkDone) {
        self.with(group, |g, shared| g.work_done(number, done, shared));
    }

    /// Whether the next round will be quick if it also has input for the groups in `addressed`, and gains nothing from
    /// waiting for more input.
    pub fn is_brief(&self, addressed: impl Iterator<Item = GroupId>) -> bool {
        // However heavy the load on a few groups is, each batches its own requests, and a wake-up only delays them.
        let has_few_groups = self.awake.len() + self.dirty.len() <= BRIEF_GROUPS;
        if !has_few_groups && self.load.is_heavy() {
            return false;
        }

        let writing = self.in_flight.iter().flat_map(|(.., groups)| groups);
        let named = addressed.chain(writing.chain(self.shared.deferral.until_ms.keys()).copied());
        let slots = named.filter_map(|group| self.index.get(&group)).chain(&self.dirty);
        let mut working = slots.filter_map(|slot| self.groups.get(*slot)?.as_ref()).enumerate();
        working.all(|(count, group)| (has_few_groups || count < BRIEF_GROUPS) && group.is_brief(&self.shared))
    }

    /// Whether anything waits for [`poll`](Self::poll).
    pub fn has_work(&self) -> bool {
        !self.dirty.is_empty() || !self.shared.events.is_empty() || !self.shared.writes.is_empty()
    }

    /// Lets groups work and collects what is to be done. Returns whether there is more to do at once.
    pub fn poll(&mut self, out: &mut Output) -> bool {
        out.clear();

        // Run each group at most once. A group that gets more work waits for the next poll, so that it cannot delay the
        // output of the others.
        for _ in 0..self.dirty.len() {
            let Some(slot) = self.dirty.pop_front() else { break };
            let Some(group) = self.groups.get_mut(slot).and_then(Option::as_mut) else { continue };
            group.schedule.dirty = false;
            self.run(slot, out);
        }
        self.release_deferred(out);

        let shared = &mut self.shared;
        std::mem::swap(&mut out.messages, &mut shared.messages);
        std::mem::swap(&mut out.work, &mut shared.work);
        std::mem::swap(&mut out.events, &mut shared.events);

        if !shared.writes.is_empty() {
            let number = shared.number;
            shared.number += 1;
            // Reserve room for as many writes as this round had, because growing the list would copy its large items.
            let next = Vec::with_capacity(shared.writes.len().min(RESERVED_WRITES));
            let writes: Vec<Write> = std::mem::replace(&mut shared.writes, next);
            let mut writers = std::mem::take(&mut shared.writers);
            writers.sort_unstable();
            writers.dedup();
            self.in_flight.push_back((number, shared.now_ms, writers));
            out.write = Some(WriteBatch { number, writes });
        }

        if warren_env::is_simulated() {
            self.check_invariants(out);
        }
        !self.dirty.is_empty()
    }

    /// Lets the group in `slot` work.
    fn run(&mut self, slot: usize, out: &mut Output) {
        self.load.count_run();
        let unfinished = self.guarded(slot, |group, shared| {
            out.touched.push(group.replica.id);
            let from = shared.messages.len();
            let unfinished = group.run(shared);
            group.writes.report_applied(&group.replica, from, shared);
            group.writes.send_receipts(&group.replica, shared);
            group.snapshot_if_wanted(shared);
            unfinished
        });
        if unfinished == Some(true) {
            self.mark(slot);
        }
        self.schedule(slot);
        self.note_deadline(slot);
    }

    /// Panics if a group that has just run is inconsistent. For tests, directly after the [`poll`](Self::poll) that
    /// filled `out`.
    pub fn check_invariants(&self, out: &Output) {
        for group in out.touched.iter().filter_map(|group| self.groups[*self.index.get(group)?].as_ref()) {
            group.check_invariants(&self.shared);
        }
    }
}

/// The most writes for which a round reserves room in advance.
const RESERVED_WRITES: usize = 256;
/// The work of more groups belongs on the shard's thread, where their messages and writes are batched.
const BRIEF_GROUPS: usize = 16;
/// Ticks between two checks for followers that hibernate although their leader's node is down.
const RECHECK_TICKS: u64 = 50;

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    match (panic.downcast_ref::<&str>(), panic.downcast_ref::<String>()) {
        (Some(text), _) => (*text).to_owned(),
        (_, Some(text)) => text.clone(),
        (None, None) => "panic".to_owned(),
    }
}
