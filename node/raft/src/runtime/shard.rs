//! A shard works in rounds: it delivers the waiting mail to its driver, polls it once, and dispatches the output. One
//! thread at a time runs a round: the shard's own, or the [sender of a mail](super::mailbox).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_channel::Sender;
use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxHashMap;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::peer::{RaftMessage, RaftMessageKind};

use super::clock;
use super::mailbox::{Borrowed, Inbox, Mailbox, SharedCore};
use super::outgoing::Batcher;
use super::registry::Registry;
use super::sharing::Sharing;
use super::writer::{self, PendingWrite, WriterStats};
use super::{HostHooks, PeerSink};
use crate::driver::{
    AdoptError, ChangeError, Counters, Driver, DriverStats, Event, GroupSpec, MemberChange, MemberStatus, OpenError,
    Output, Proposed, Removal, Work, WorkDone,
};
use crate::machine::StateMachine;
use crate::meter::{Charge, Meter};
use crate::repair::PeerSnapshot;

/// The most ticks that a shard skips while all its groups hibernate.
const MAX_IDLE_TICKS: u32 = 50;
/// The most messages in a mail that is handled in place.
const BRIEF_ITEMS: usize = 32;
/// With more shards writing at once, each works on its own thread. In place, the log's writer and the peer threads
/// would do the work of all of them in turn, however many cores there are.
const MAX_SHARDS_IN_PLACE: usize = 2;

pub(super) enum Mail<M: StateMachine> {
    Request(GroupId, M::Request),
    Messages(NodeId, Vec<RaftMessage>, Charge),
    Create(Box<GroupSpec<M>>, oneshot::Sender<Result<(), OpenError>>),
    Remove(GroupId, oneshot::Sender<bool>),
    Close(GroupId),
    Read(GroupId, oneshot::Sender<Option<u64>>),
    Change(GroupId, Vec<MemberChange>, oneshot::Sender<Result<(), ChangeError>>),
    RemoveSafely(GroupId, Removal, oneshot::Sender<Result<(), ChangeError>>),
    Transfer(GroupId, Option<NodeId>, oneshot::Sender<Result<(), ChangeError>>),
    Members(GroupId, oneshot::Sender<Vec<MemberStatus>>),
    Snapshot(GroupId),
    Adopt(GroupId, Box<PeerSnapshot>, oneshot::Sender<Result<(), AdoptError>>),
    Campaign(GroupId),
    Abstain(bool),
    Stats(oneshot::Sender<(DriverStats, Counters)>),
    Inspect(super::inspect::Inspection<M>),
    Digest(GroupId, oneshot::Sender<Option<(u64, u64)>>),
    Alone(GroupId, oneshot::Sender<Result<(), ChangeError>>),
    WorkDone(GroupId, u64, WorkDone),
    /// Something changed outside the mailbox.
    Wake,
    Stop,
}

impl<M: StateMachine> Mail<M> {
    /// Whether delivering it is quick. The round that follows may still take long.
    pub fn is_brief(&self) -> bool {
        match self {
            Mail::Request(_, request) => M::is_small(request),
            Mail::Messages(_, messages, _) => messages.len() <= BRIEF_ITEMS && !messages.iter().any(may_start_catch_up),
            Mail::Read(..) | Mail::Wake => true,
            _ => false,
        }
    }

    /// The groups that a brief mail gives work.
    fn groups(&self) -> impl Iterator<Item = GroupId> {
        let (group, messages) = match self {
            Mail::Request(group, _) | Mail::Read(group, _) => (Some(*group), &[][..]),
            Mail::Messages(_, messages, _) => (None, &messages[..]),
            _ => (None, &[][..]),
        };
        group.into_iter().chain(messages.iter().map(|message| GroupId(message.group)))
    }
}

/// Whether a message can lead to reading the log from disk. A heartbeat with a context only confirms a read index.
fn may_start_catch_up(message: &RaftMessage) -> bool {
    let resumes = message.kind() == RaftMessageKind::RaftHeartbeatResponse && message.context.is_empty();
    resumes || message.reject || message.snapshot.is_some()
}

/// Peer status changes that wait for a shard, in order. Unlike mail they are never refused, because a hibernating group
/// has no other way to learn that its leader is dead.
#[derive(Default)]
pub(super) struct PeerStatuses(Mutex<Vec<(NodeId, bool)>>);

impl PeerStatuses {
    /// Keeps the last two statuses of each node, which are enough to show a restart.
    pub fn push(&self, node: NodeId, up: bool) {
        let mut waiting = self.0.lock();
        let mut of_node = waiting.iter().enumerate().filter(|(_, (n, _))| *n == node).map(|(at, _)| at);
        if let (Some(oldest), Some(_)) = (of_node.next(), of_node.next()) {
            waiting.remove(oldest);
        }
        waiting.push((node, up));
    }
}

/// What a snapshot transfer asks of the store, and the shard that it is for.
pub(super) struct BulkJob {
    pub shard: usize,
    pub work: Work,
}

/// A shard as the others of its host see it.
pub(super) struct Sibling<M: StateMachine> {
    /// Whether it has requests that wait for the proposal of any shard.
    pub awaits_proposal: Arc<AtomicBool>,
    pub mailbox: Mailbox<M>,
}

/// A shard's state, behind a lock.
pub(super) struct Core<M: StateMachine> {
    pub number: usize,
    pub driver: Driver<M>,
    pub peer_statuses: Arc<PeerStatuses>,
    /// Writes up to this number are durable.
    pub persisted: Arc<AtomicU64>,
    pub writer: UnboundedSender<PendingWrite>,
    pub writer_stats: Arc<WriterStats>,
    /// The writer's count of syncs at the last tick.
    pub syncs: u64,
    /// Bytes that wait for the disk, of all shards.
    pub backlog: Meter,
    /// Keeps the appends received in this round counted in `backlog` until their write has a charge of its own.
    pub message_charges: Vec<Charge>,
    /// The number of the last batch that went to the writer.
    pub last_write: u64,
    /// Whether this shard counts in `writing_shards`.
    pub is_writing: bool,
    /// How many shards of the host have a write that is not durable yet.
    pub writing_shards: Arc<AtomicUsize>,
    pub sharing: Arc<Sharing>,
    /// All shards of the host, by their numbers.
    pub siblings: Arc<[Sibling<M>]>,
    /// See [`Sibling::awaits_proposal`].
    pub awaits_proposal: Arc<AtomicBool>,
    pub bulk: Sender<BulkJob>,
    pub peers: Arc<dyn PeerSink>,
    pub registry: Arc<Registry>,
    pub hooks: Arc<HostHooks>,
    pub replies: Replies,
    pub schedule: Schedule,
    /// Emptied after each round; their buffers are kept.
    pub out: Output,
    pub batcher: Batcher,
}

/// When a shard does what.
pub(super) struct Schedule {
    /// Length of a tick.
    tick: Duration,
    next_tick: Instant,
    /// The thread wakes by itself at this time.
    sleeps_until: Instant,
    /// There is more to do at once.
    more: bool,
    /// All groups hibernated after the last round.
    was_idle: bool,
}

impl Schedule {
    pub fn new(tick: Duration) -> Self {
        let next_tick = Instant::now() + tick;
        Schedule { tick, next_tick, sleeps_until: next_tick, more: true, was_idle: false }
    }
}

/// The callers that wait for an event of the driver, by the number that the event will carry.
#[derive(Default)]
pub(super) struct Replies {
    next: u64,
    reads: FxHashMap<u64, oneshot::Sender<Option<u64>>>,
    changes: FxHashMap<u64, oneshot::Sender<Result<(), ChangeError>>>,
}

/// What a shard does before its next round.
pub(super) enum Next {
    /// Nothing: there is work.
    Round,
    /// It waits for mail, until then at most.
    Sleep(Instant),
}

/// Runs a shard's thread, until the shard is told to stop or every handle is gone.
pub(super) fn run<M: StateMachine>(inbox: Inbox<M>, core: &SharedCore<M>) {
    let mut locked = core.lock();
    while let Some(core) = locked.as_mut() {
        let first = match core.plan() {
            Next::Round => inbox.next(),
            Next::Sleep(until) => match MutexGuard::unlocked(&mut locked, || inbox.wait(until)) {
                Some(first) => first,
                None => break,
            },
        };
        let Some(core) = locked.as_mut() else { break };
        if !core.round(&inbox, first) {
            break;
        }
    }
    if let Some(core) = locked.take() {
        core.stop();
    }
    inbox.close();
}

impl<M: StateMachine> Core<M> {
    /// Decides what the shard does next.
    pub fn plan(&mut self) -> Next {
        if self.schedule.more {
            return Next::Round;
        }
        self.schedule.sleeps_until = self.wake_at();
        Next::Sleep(self.schedule.sleeps_until)
    }

    /// Runs a round on the shard's thread, for `first` and the mail behind it. Returns false if the shard is to stop.
    pub fn round(&mut self, inbox: &Inbox<M>, first: Option<Mail<M>>) -> bool {
        self.begin();
        if !inbox.deliver_all(first, self) {
            return false;
        }
        self.work(true);
        true
    }

    /// Whether a round for `mails` may run in place, since it will not take long.
    pub fn is_brief(&self, mails: &[Mail<M>]) -> bool {
        self.writing_shards.load(Ordering::Relaxed) <= MAX_SHARDS_IN_PLACE
            && self.driver.is_brief(mails.iter().flat_map(Mail::groups))
    }

    /// Begins a round: mails may be delivered.
    pub fn begin(&mut self) {
        let now_ms = clock::local_ms();
        self.driver.set_clock(now_ms);
        self.driver.set_sharing_wait(self.sharing.wait_ms(now_ms));
        // Read before the offset, so that a confirmation is never paired with the offset that it has replaced.
        self.driver.set_time_unconfirmed(clock::is_unconfirmed());
        self.driver.set_cluster_offset(clock::cluster_offset_ms());
    }

    /// When the shard's thread has to wake by itself.
    fn wake_at(&self) -> Instant {
        let deadline = self.driver.next_deadline_ms().into_iter().chain(self.driver.defers_until_ms()).min();
        let wait_ms = deadline.map(|at| at.saturating_sub(clock::local_ms()));
        wait_ms.map_or(self.schedule.next_tick, |ms| {
            self.schedule.next_tick.min(Instant::now() + Duration::from_millis(ms))
        })
    }

    /// Whether the shard's thread is to go on, or to wake sooner than it would.
    pub fn needs_thread(&self) -> bool {
        self.schedule.more || self.wake_at() < self.schedule.sleeps_until || !self.peer_statuses.0.lock().is_empty()
    }

    /// Finishes a round. Ticks, deadlines and peer statuses may touch every group, so they are handled only
    /// `on_thread`.
    pub fn work(&mut self, on_thread: bool) {
        let durable = self.persisted.load(Ordering::Acquire);
        self.driver.persisted(durable);
        if on_thread {
            self.take_peer_statuses();
            self.driver.meet_deadlines();
        }

        let now = Instant::now();
        let ticks = on_thread && now >= self.schedule.next_tick;
        if ticks {
            let syncs = self.writer_stats.syncs.load(Ordering::Relaxed);
            if std::mem::replace(&mut self.syncs, syncs) != syncs {
                self.driver.disk_advanced();
            }
            self.driver.set_window_scale(self.peers.window_scale());
            self.driver.tick(clock::local_ms());
            self.schedule.next_tick += self.schedule.tick;
            if self.schedule.next_tick < now {
                // Missed ticks are skipped. Peers may have been held up too, and a burst of ticks would start
                // elections.
                self.schedule.next_tick = now + self.schedule.tick;
            }
        }

        self.schedule.more = self.poll();
        self.set_writing(self.last_write > durable);

        // An idle shard stretches its tick. Mail must not restart that interval, or a steady trickle would postpone the
        // tick for ever.
        let is_idle = !self.schedule.more && self.driver.is_quiet();
        let latest = now + if is_idle { self.idle_interval() } else { self.schedule.tick };
        let restarts = is_idle && (ticks || !self.schedule.was_idle);
        self.schedule.next_tick = if restarts { latest } else { self.schedule.next_tick.min(latest) };
        self.schedule.was_idle = is_idle;
    }

    fn set_writing(&mut self, is_writing: bool) {
        if std::mem::replace(&mut self.is_writing, is_writing) == is_writing {
            return;
        }
        if is_writing {
            self.writing_shards.fetch_add(1, Ordering::Relaxed);
        } else {
            self.writing_shards.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Writes and sends what still can be, and ends the groups.
    pub fn stop(mut self) {
        self.driver.prepare_to_stop();
        self.poll();
        self.driver.stop_all();
        self.registry.close_all(self.number);
    }

    /// The time to the next tick while all groups hibernate, which is when a machine's timer is due.
    fn idle_interval(&self) -> Duration {
        let timer = self.driver.next_timer_ms().map(|at| Duration::from_millis(at.saturating_sub(clock::local_ms())));
        timer.unwrap_or(Duration::MAX).clamp(self.schedule.tick, self.schedule.tick * MAX_IDLE_TICKS)
    }

    fn take_peer_statuses(&mut self) {
        let peer_statuses = std::mem::take(&mut *self.peer_statuses.0.lock());
        for (node, up) in peer_statuses {
            if up {
                self.driver.peer_up(node);
            } else {
                self.driver.peer_down(node);
            }
        }
    }

    /// Passes a mail to the driver. Returns false if the shard is to stop.
    pub fn deliver(&mut self, mail: Mail<M>) -> bool {
        match mail {
            Mail::Request(group, request) => {
                self.driver.requests(group, [request]);
            }
            Mail::Messages(from, messages, charge) => {
                self.message_charges.push(charge);
                for message in messages {
                    self.driver.step(from, message);
                }
            }
            Mail::Create(spec, reply) => {
                let group = spec.group;
                let created = self.driver.create_group(*spec);
                if created.is_ok()
                    && let Some(status) = self.driver.status(group)
                {
                    self.registry.insert(&status, self.number);
                }
                let _ = reply.send(created);
            }
            Mail::Remove(group, reply) => {
                let removed = self.driver.remove_group(group);
                self.registry.remove(group);
                let _ = reply.send(removed);
            }
            Mail::Close(group) => {
                self.driver.close_group(group);
                self.registry.remove(group);
            }
            Mail::Read(group, reply) => {
                let ctx = self.replies.number();
                self.replies.reads.insert(ctx, reply);
                self.driver.read_index(group, ctx);
            }
            Mail::RemoveSafely(group, removal, reply) => {
                let token = self.replies.number();
                self.replies.changes.insert(token, reply);
                self.driver.remove_safely(group, token, removal);
            }
            Mail::Change(group, change, reply) => {
                let token = self.replies.number();
                self.replies.changes.insert(token, reply);
                self.driver.change_members(group, token, change);
            }
            Mail::Transfer(group, to, reply) => {
                let _ = reply.send(self.driver.transfer_leader(group, to));
            }
            Mail::Members(group, reply) => {
                let _ = reply.send(self.driver.members(group));
            }
            Mail::Snapshot(group) => self.driver.force_snapshot(group),
            Mail::Stats(reply) => {
                let _ = reply.send((self.driver.stats(), self.driver.counters()));
            }
            Mail::Inspect(inspection) => inspection(&self.driver),
            Mail::Digest(group, reply) => {
                let _ = reply.send(self.driver.digest(group));
            }
            Mail::Alone(group, reply) => {
                // Ignore a failed reply: the caller may have stopped waiting.
                let _ = reply.send(self.driver.make_alone(group));
            }
            Mail::Adopt(group, snapshot, reply) => {
                let is_meant = self.driver.status(group).is_some_and(|status| status.me == snapshot.asked_by);
                let adopted = if is_meant {
                    self.driver.adopt_snapshot(group, &snapshot.meta, &snapshot.state)
                } else {
                    Err(AdoptError::NotNow)
                };
                let _ = reply.send(adopted);
            }
            Mail::Campaign(group) => self.driver.campaign(group),
            Mail::Abstain(abstains) => self.driver.set_abstains(abstains),
            Mail::WorkDone(group, transfer, done) => self.driver.work_done(group, transfer, done),
            Mail::Wake => {}
            Mail::Stop => return false,
        }
        true
    }

    /// Lets groups work and hands out what comes of it. Returns whether there is more to do at once.
    fn poll(&mut self) -> bool {
        let more = self.driver.poll(&mut self.out);
        if self.out.proposed == Proposed::Urgent {
            self.sharing.note_urgent_proposal(clock::local_ms());
        }

        let siblings = (self.out.proposed != Proposed::Nothing).then(|| self.siblings.clone());
        let mut borrowed = self.poll_siblings(siblings.as_deref().unwrap_or_default());
        self.dispatch(&mut borrowed);
        self.report();
        borrowed.iter_mut().for_each(|shard| shard.core.report());
        more
    }

    /// Polls the other shards whose deferred requests wait for a proposal, so that those requests share the write and
    /// the frames of this shard's proposal. Returns these shards still locked. Dispatch their output before unlocking
    /// them, or the output of their next poll could overtake it.
    fn poll_siblings<'a>(&self, siblings: &'a [Sibling<M>]) -> Vec<Borrowed<'a, M>> {
        let others = siblings.iter().enumerate().filter(|(number, _)| *number != self.number).map(|(_, shard)| shard);
        let waiting = others.filter(|shard| shard.awaits_proposal.load(Ordering::Relaxed));
        let mut borrowed: Vec<_> = waiting.filter_map(|shard| shard.mailbox.try_borrow()).collect();
        for core in borrowed.iter_mut().map(|shard| &mut *shard.core) {
            core.begin();
            core.driver.share_proposal();
            core.schedule.more = core.driver.poll(&mut core.out);
        }
        borrowed
    }

    /// Hands out the writes and the messages of this shard and of the `borrowed` ones together.
    fn dispatch(&mut self, borrowed: &mut [Borrowed<'_, M>]) {
        // Hand the writes to the writer before sending the messages, so that the disk and the network work in parallel.
        let sharing = (!borrowed.is_empty()).then(|| self.sharing.clone());
        let held = sharing.as_deref().map(Sharing::hold_writer);
        self.submit_write();
        for shard in borrowed.iter_mut() {
            shard.core.submit_write();
            self.out.messages.append(&mut shard.core.out.messages);
        }
        drop(held);

        self.batcher.send(&mut self.out.messages, &*self.peers, |node| {
            self.driver.peer_lost(node);
            borrowed.iter_mut().for_each(|shard| shard.core.driver.peer_lost(node));
        });
    }

    fn submit_write(&mut self) {
        if let Some(batch) = self.out.write.take() {
            crate::failpoint!("raft.before_persist");
            self.last_write = batch.number;
            let charge = self.backlog.charge(batch.writes.iter().map(writer::size).sum());
            // The send fails only if the host has stopped. Dropping the write is safe then, because it is never
            // acknowledged.
            let _ = self.writer.send(PendingWrite { shard: self.number, batch, charge });
        }
        self.message_charges.clear();
    }

    /// Passes on the rest of a poll's output: bulk work, statuses and events.
    fn report(&mut self) {
        self.awaits_proposal.store(self.driver.awaits_any_proposal(), Ordering::Relaxed);

        let out = &mut self.out;
        for work in out.work.drain(..) {
            if let Err(refused) = self.bulk.try_send(BulkJob { shard: self.number, work }) {
                let work = refused.into_inner().work;
                let (group, number) = work.whose();
                let done = match work {
                    // The bulk worker could not take the job. Encode the snapshot on this thread, because an encoding,
                    // unlike a transfer, would not be retried.
                    Work::Encode { state, .. } => WorkDone::Encoded(state.encode()),
                    _ => WorkDone::Failed("too many snapshot transfers".into()),
                };
                self.driver.work_done(group, number, done);
            }
        }

        // Statuses are published before the events, so that the receiver of an event finds them up to date.
        for group in out.touched.drain(..) {
            if let Some(published) = self.registry.get(group)
                && let Some(status) = self.driver.status(group)
            {
                published.publish(&status);
            }
        }

        for event in out.events.drain(..) {
            match event {
                Event::Read { ctx, index, .. } => {
                    if let Some(reply) = self.replies.reads.remove(&ctx) {
                        let _ = reply.send(index);
                    }
                }
                Event::Changed { token, outcome, .. } => {
                    if let Some(reply) = self.replies.changes.remove(&token) {
                        let _ = reply.send(outcome);
                    }
                }
                other => (self.hooks.on_event)(other),
            }
        }
    }
}

impl Replies {
    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}
