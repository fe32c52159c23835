//! Wraps the machine of a queue or stream, so that its Raft group can be a standby's copy or the source of one.
//!
//! While the group is a copy, the machine is always called as a follower, and so sets no timer, runs no outbox and
//! serves no session. For a group that never was a copy, all calls go straight through.

use std::cell::RefCell;
use std::hash::BuildHasher;
use std::ops::{Deref, RangeInclusive};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use tokio::sync::oneshot;
use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::{GroupId, MachineVersion, NodeId};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::stream::Operation;
use warren_raft::live_commands::LiveCommands;
use warren_raft::log_store::Membership;
use warren_raft::machine::{
    Applied, Checkpoint, Frozen, GroupCx, MachineSnapshot, Refusal, RestoreError, Role, State, StateMachine,
};

use super::StandbyContext;
use super::content::{Content, Image};
use super::copy::{CopyLog, Target};
use super::feed::Feed;
use super::index_map::Location;
use super::reader::MappedLog;
use super::wire::{Action, Head, Position, Record, Status, Succession, without_record};
use crate::queue::group::{GroupContext, GroupRequest};
use crate::queue::machine::MemberRequest;
use crate::queue_rpc::protocol::{QueueItem, QueueRequest};

/// The argument that marks a member as started in a standby's virtual host.
const COPY_ARGUMENT: &str = "x-warren-standby-copy";
/// The simulation checks a copy's invariants only once in this many copied entries, because a check visits every
/// message.
const CHECK_INTERVAL: u64 = 32;

/// Sets [`COPY_ARGUMENT`] in a member's arguments, overriding any value that a client has declared.
pub(crate) fn mark_as_copy(arguments: Bytes, is_copy: bool) -> Bytes {
    let mut table = FieldTable::decode_bare(&arguments).unwrap_or_default();
    if is_marked(&table) == is_copy {
        return arguments;
    }
    table.set(COPY_ARGUMENT, FieldValue::Bool(is_copy));
    table.to_bytes()
}

pub(crate) fn is_marked(arguments: &FieldTable) -> bool {
    matches!(arguments.get(COPY_ARGUMENT), Some(FieldValue::Bool(true)))
}

/// Entries for a copy's log.
#[derive(Debug)]
pub struct AppendRecords {
    pub(super) entries: Vec<Bytes>,
    /// The token of the last record in `entries`.
    pub(super) token: u64,
    /// Notified when that record is applied. Dropped if the outcome is unknown.
    pub(super) applied: oneshot::Sender<()>,
}

/// The machine `M` in a group that can be, or be the source of, a standby's copy.
pub struct Member<M> {
    machine: M,
    context: Arc<GroupContext>,
    head: Head,
    copy: Option<Box<CopyLog>>,
    /// Whether the member is passive from its start, so that it does not act as a leader before the first standby
    /// record arrives. It is not replicated, and may differ between members.
    starts_as_copy: bool,
    /// The last leader that this member knew of.
    leader: Option<NodeId>,
    /// On the leader, one buffer of recent log entries for each standby to fetch from.
    feeds: RefCell<Vec<Weak<Feed>>>,
    /// On the leader, the entries that the Raft host has yet to take. `waiting` has the callers that wait for them, by
    /// token.
    prepared: Vec<Bytes>,
    waiting: Vec<(u64, oneshot::Sender<()>)>,
}

impl<M> Deref for Member<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}

impl<M: Content> Member<M> {
    pub(crate) fn new(machine: M, context: &Arc<GroupContext>, starts_as_copy: bool) -> Self {
        Member {
            machine,
            context: Arc::clone(context),
            head: Head::default(),
            copy: None,
            starts_as_copy,
            leader: None,
            feeds: RefCell::default(),
            prepared: Vec::new(),
            waiting: Vec::new(),
        }
    }

    /// Whether the group is a copy, or about to become one.
    pub(crate) fn is_passive(&self) -> bool {
        self.copy.as_ref().map_or(self.starts_as_copy && self.head.position.index == 0, |copy| copy.is_copy())
    }

    /// The machine's index of the last entry that it has applied.
    pub(crate) fn applied_index(&self) -> u64 {
        self.head.position.index
    }

    pub(super) fn copy_status(&self) -> (Status, Vec<(u64, Location)>) {
        let (status, probes) = self.copy.as_ref().map(|copy| copy.status(&self.machine)).unwrap_or_default();
        let missing = status.transfer.as_ref().and_then(|transfer| transfer.missing.first());
        let lacks_from = match (self.machine.extent(), missing) {
            (Some(extent), _) => extent.next_offset,
            (None, Some(span)) => span.first,
            // An empty copy may lack everything. If it is new, its index is its own and says nothing about the
            // primary's.
            (None, None) if self.machine.backlog_bytes() == 0 => 0,
            (None, None) => self.head.position.index + 1,
        };
        (Status { position: self.head.position, lacks_from, ..status }, probes)
    }

    /// A feed of the entries from now on. `None` if there is nothing to copy from.
    pub(super) fn open_feed(&self) -> Option<Arc<Feed>> {
        if !self.machine.is_source() {
            return None;
        }
        let meter = self.context.standby.subscriptions.meter(self.context.sessions.budget());
        let feed = Arc::new(Feed::new(self.head, meter));
        let mut feeds = self.feeds.borrow_mut();
        feeds.retain(|feed| feed.strong_count() > 0);
        feeds.push(Arc::downgrade(&feed));
        Some(feed)
    }

    /// The state for a transfer.
    pub(super) fn offer(&self) -> Option<(Head, Image)> {
        self.machine.is_source().then(|| (self.head, self.machine.image()))
    }

    fn each_feed(&mut self, visit: impl Fn(&Feed)) {
        self.feeds.get_mut().retain(|feed| feed.upgrade().inspect(|feed| visit(feed)).is_some());
    }

    fn close_feeds(&mut self) {
        self.each_feed(Feed::close);
        self.feeds.get_mut().clear();
    }

    /// Adds the entry that was just applied, which follows `previous`, to all feeds. Closes the feeds instead if there
    /// is no `batch` or the machine can no longer be copied.
    fn feed(&mut self, previous: Position, batch: Option<Batch>) {
        let succession = Succession { previous, head: self.head };
        match batch.filter(|_| self.machine.is_source()) {
            Some(batch) => self.each_feed(|feed| feed.push(succession, batch.clone())),
            None => self.close_feeds(),
        }
    }

    /// Calls the machine with an adjusted context: a copy is always a follower, and a group that is or was a copy reads
    /// its log through the index map.
    #[inline]
    fn call<R>(&mut self, cx: &GroupCx<'_>, call: impl FnOnce(&mut M, &GroupCx<'_>) -> R) -> R {
        let is_passive = self.is_passive();
        let log = mapped_log(&self.context.standby, cx, is_passive);
        let mut seen = GroupCx { role: if is_passive { Role::Follower } else { cx.role }, ..*cx };
        if self.copy.is_some() {
            seen.entries = &log;
        }
        call(&mut self.machine, &seen)
    }

    fn renumber(&self, entry: (u64, u64)) -> (u64, u64) {
        self.copy.as_ref().map_or(entry, |copy| copy.renumber(entry))
    }

    fn apply_own(&mut self, entry: Applied, cx: &GroupCx<'_>) {
        let previous = self.head.position;
        if previous.index == 0 {
            // Remove any index map that an earlier member of the group has left on this node.
            self.context.standby.maps.set(cx.group, None);
        }
        let (index, term) = self.renumber((entry.index, entry.term));
        let head =
            Head { position: Position { index, mark: entry.batch.ts_ms() }, term, version: entry.version.0.into() };
        self.head = head;

        // Announce the new head before applying the entry, so that no standby is told that it is up to date while it
        // lacks a confirmed publish. Add the entry itself afterwards, and only if the queue can still be copied.
        self.each_feed(|feed| feed.announce(head));
        let fed = (!self.feeds.get_mut().is_empty()).then(|| entry.batch.clone());
        self.call(cx, |machine, cx| machine.apply(Applied { index, term, ..entry }, cx));
        self.feed(previous, fed);
    }

    fn apply_record(&mut self, record: Record, entry: Applied, cx: &GroupCx<'_>) {
        let standby = &self.context.standby;
        let copy = self.copy.get_or_insert_with(|| {
            let copy = Box::new(CopyLog::new());
            standby.maps.set(cx.group, Some(&copy.map));
            copy
        });
        let token = record.token;
        let previous = self.head.position;
        // A planned demotion does not change the machine, so feed it to standbys as an empty entry.
        let is_fed = !copy.is_copy() && !record.round.is_unplanned;
        let fed = is_fed.then(|| without_record(&entry.batch, entry.batch.ts_ms())).flatten();

        let log = mapped_log(standby, cx, true);
        let passive = GroupCx { role: Role::Follower, entries: &log, ..*cx };
        let is_copied_entry = matches!(record.step.action, Some(Action::Apply(_) | Action::Body(_)));
        let is_check_due = !is_copied_entry || entry.index.is_multiple_of(CHECK_INTERVAL);
        copy.apply(record, entry, Target { machine: &mut self.machine, head: &mut self.head, cx: &passive });
        if is_check_due && warren_env::is_simulated() {
            copy.check_invariants(self.head, &self.machine);
        }

        if self.head.position != previous {
            self.feed(previous, fed);
        }
        for (_, applied) in self.waiting.extract_if(.., |(awaited, _)| *awaited == token) {
            let _ = applied.send(());
        }
    }
}

fn mapped_log<'a>(standby: &'a StandbyContext, cx: &GroupCx<'a>, is_passive: bool) -> MappedLog<'a> {
    MappedLog { log: cx.entries, maps: &standby.maps, shares_blobs: !is_passive }
}

fn asks_for_statistics(item: &QueueItem) -> bool {
    match item {
        QueueItem::Stat { renew, .. } => !renew,
        QueueItem::Command { request: QueueRequest::Stream(query), .. } => matches!(**query, Operation::QueryStatus(_)),
        _ => false,
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide the machine's own")]
impl<M: Content> StateMachine for Member<M> {
    type Request = MemberRequest;

    fn supported(&self) -> RangeInclusive<MachineVersion> {
        self.machine.supported()
    }

    fn prepare(&mut self, request: MemberRequest, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        match request {
            MemberRequest::Standby(append) => {
                let AppendRecords { entries, token, applied } = *append;
                self.prepared = entries;
                self.waiting.retain(|(_, applied)| !applied.is_closed());
                self.waiting.push((token, applied));
            }
            MemberRequest::Group(GroupRequest::Session(to))
                if self.is_passive() && to.items.iter().all(asks_for_statistics) =>
            {
                self.call(cx, |machine, cx| machine.report(to, out, cx));
            }
            request if self.is_passive() => self.refuse(request, Refusal::Busy, cx),
            MemberRequest::Group(request) => self.call(cx, |machine, cx| machine.prepare(request, out, cx)),
            request => self.call(cx, |machine, cx| machine.request(request, Some(out), cx)),
        }
    }

    fn proposed(&mut self, outcome: Result<(u64, u64), Refusal>, cx: &GroupCx<'_>) {
        let outcome = outcome.map(|entry| self.renumber(entry));
        self.call(cx, |machine, cx| machine.proposed(outcome, cx));
    }

    fn take_entries(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.prepared)
    }

    fn refuse(&mut self, request: MemberRequest, why: Refusal, cx: &GroupCx<'_>) {
        self.call(cx, |machine, cx| match request {
            MemberRequest::Group(request) => machine.refuse(request, why, cx),
            request => machine.request(request, None, cx),
        });
    }

    fn apply(&mut self, entry: Applied, cx: &GroupCx<'_>) {
        let was_passive = self.is_passive();
        match Record::of(&entry.batch) {
            Some(record) => self.apply_record(record, entry, cx),
            // Skip an ordinary entry that was appended behind the demotion. Its requests get no confirm or reply.
            None if self.copy.as_ref().is_some_and(|copy| copy.is_copy()) => {}
            None => self.apply_own(entry, cx),
        }
        if self.is_passive() != was_passive && cx.role != Role::Follower {
            self.call(cx, M::role_changed);
        }
    }

    fn needs_current_followers(&self) -> bool {
        self.machine.needs_current_followers()
    }

    fn waits_for_disk(&self, batch: &Bytes) -> bool {
        self.machine.waits_for_disk(batch)
    }

    fn applies_unsynced(&self) -> bool {
        self.machine.applies_unsynced()
    }

    fn is_brief(&self, batch: &Bytes) -> bool {
        !self.is_passive() && self.machine.is_brief(batch)
    }

    fn is_small(request: &MemberRequest) -> bool {
        matches!(request, MemberRequest::Group(GroupRequest::Session(to)) if to.is_small())
    }

    fn is_deferrable(&self, request: &MemberRequest) -> bool {
        matches!(request, MemberRequest::Group(request) if self.machine.is_deferrable(request))
    }

    fn role_changed(&mut self, cx: &GroupCx<'_>) {
        if let Some(leader) = cx.leader
            && let Some(before) = self.leader.replace(leader)
            && leader == self.context.me
            && before != leader
        {
            self.context.takeovers.add(cx.group, before);
        }

        if cx.role == Role::Follower {
            self.close_feeds();
            self.waiting.clear();
        }
        self.call(cx, M::role_changed);
    }

    fn tick(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if !self.is_passive() {
            self.call(cx, |machine, cx| machine.tick(out, cx));
        }
    }

    fn followers(&mut self, keeping_up: &[NodeId], cx: &GroupCx<'_>) {
        if !self.is_passive() {
            self.call(cx, |machine, cx| machine.followers(keeping_up, cx));
        }
    }

    fn urgent_followers(&mut self) -> Option<&mut Vec<NodeId>> {
        self.machine.urgent_followers()
    }

    fn applied_by(&mut self, node: NodeId, index: u64) {
        let (index, _) = self.renumber((index, 0));
        self.machine.applied_by(node, index);
    }

    fn oldest_served(&self) -> MachineVersion {
        self.machine.oldest_served()
    }

    fn newest_allowed(&self) -> MachineVersion {
        self.machine.newest_allowed()
    }

    fn may_upgrade(&self) -> bool {
        self.is_passive() || self.machine.may_upgrade()
    }

    fn expects_member(&self, group: GroupId, membership: &Membership) -> bool {
        self.context.metadata.intended_members(group).iter().any(|uid| membership.member(*uid).is_none())
    }

    fn wake_at(&self) -> Option<u64> {
        if self.is_passive() { None } else { self.machine.wake_at() }
    }

    fn deadline(&self) -> Option<u64> {
        if self.is_passive() { None } else { self.machine.deadline() }
    }

    fn reclaimable_bytes(&self) -> u64 {
        self.machine.reclaimable_bytes().saturating_add(self.copy.as_ref().map_or(0, |copy| copy.reclaimable))
    }

    fn snapshot(&mut self) -> MachineSnapshot {
        let snapshot = self.machine.snapshot();
        let Some(copy) = &mut self.copy else { return snapshot };

        copy.reclaimable = 0;
        let live = copy.live(snapshot.live);
        let prefix = copy.encode(self.head);
        let prefixed = move |state: Bytes| Bytes::from([&prefix[..], &state[..]].concat());
        let state = match snapshot.state {
            State::Encoded(state) => State::Encoded(prefixed(state)),
            State::Frozen(state) => State::Frozen(Frozen::new(move || prefixed(state.encode()))),
        };
        MachineSnapshot { state, live }
    }

    fn freeze(&mut self) -> Option<Frozen<Checkpoint>> {
        match &mut self.copy {
            Some(copy) => Some(copy.freeze(self.head, self.machine.freeze_backlog()?)),
            None => self.machine.freeze(),
        }
    }

    fn live_commands(&self) -> LiveCommands {
        self.copy.as_ref().map_or_else(|| self.machine.live_commands(), |copy| copy.live_commands(&self.machine))
    }

    fn restore(
        &mut self,
        mut state: &[u8],
        index: u64,
        version: MachineVersion,
        cx: &GroupCx<'_>,
    ) -> Result<(), RestoreError> {
        self.close_feeds();
        let (copy, head) = CopyLog::decode(&mut state)?.unzip();
        self.copy = copy.map(Box::new);
        self.context.standby.maps.set(cx.group, self.copy.as_ref().map(|copy| &copy.map));

        // An ordinary snapshot lacks its last entry's timestamp, so use a hash of the state as the position's mark.
        self.head = head.unwrap_or_else(|| Head {
            position: Position { index, mark: rustc_hash::FxBuildHasher.hash_one(state) },
            term: cx.term,
            version: version.0.into(),
        });

        let generation = self.copy.as_ref().map_or(0, |copy| copy.generation());
        self.call(cx, |machine, cx| {
            if generation > 0 && machine.generation(cx) < generation {
                machine.clear(generation, cx);
            }
            machine.restore(state, index, version, cx)
        })
    }

    fn digest(&self) -> Option<u64> {
        self.machine.digest()
    }

    fn stopped(&mut self, cx: &GroupCx<'_>) {
        self.close_feeds();
        self.waiting.clear();
        if let Some(copy) = &self.copy {
            self.context.standby.maps.retire(cx.group, &copy.map);
        }
        self.call(cx, M::stopped);
    }
}
