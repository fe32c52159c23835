//! What a queue's leader has and does, for one term.
//!
//! Nothing here is replicated. A new leader learns of sessions and timers from the queue's effects, and sessions resend
//! what its predecessor has not answered.

mod commit;
mod effects;
mod expiry;
mod outbox;
mod pending;
mod publish;
mod replies;
mod requests;
mod sessions;
mod settings;
mod timers;

use std::collections::BTreeMap;

use warren_proto::ids::{NodeId, SessionRef};
use warren_queues::outbox::OutboxKind;
use warren_queues::quorum::{Command, TimerKey};
use warren_raft::machine::{Applied, GroupCx, Refusal};

use self::expiry::Expiry;
use self::outbox::OutboxLeader;
use self::pending::Pending;
use self::replies::Replies;
use self::sessions::SessionMonitor;
use self::settings::SettingsSync;
use super::replica::Replica;
use crate::queue::room::{self, RoomWaiters};
use crate::queue_rpc::pacing::AckWaits;
use crate::queue_rpc::sequencer::Sequencer;

/// Interval at which a leader checks which sessions are alive. The notification of a session's end may have been
/// refused, or have come while the queue had no leader.
pub(super) const RECHECK_MS: u64 = 1_000;
/// Replaces [`RECHECK_MS`] while the group sleeps.
const RESTING_RECHECK_MS: u64 = 5_000;
/// How often a leader compares its queue's configuration with what the metadata says, beside being told of changes.
pub(super) const CONFIGURE_MS: u64 = 5_000;

/// Made when a member has applied the first entry of its own term, and dropped when it ceases to lead.
pub(super) struct Leader {
    term: u64,
    /// Keeps the requests of each session in order.
    sequencer: Sequencer,
    pending: Pending,
    ack_waits: AckWaits,
    room_waiters: RoomWaiters,
    sessions: SessionMonitor,
    settings: SettingsSync,
    expiry: Expiry,
    outbox: OutboxLeader,
    results: OutboxLeader,
    /// When each of the queue's timers is due. Like all times here, it is in the group's milliseconds.
    timers: BTreeMap<TimerKey, u64>,
    /// Commands that arose outside a batch, to be appended with the next tick.
    follow_ups: Vec<Command>,
    /// The other nodes whose own member delivers to their sessions.
    delivering: Vec<NodeId>,
    /// When the leader last checked the sessions, the workers and the pins.
    rechecked_at: u64,
}

impl Leader {
    pub fn new(cx: &GroupCx<'_>) -> Self {
        Leader {
            term: cx.term,
            sequencer: Sequencer::default(),
            pending: Pending::default(),
            ack_waits: AckWaits::default(),
            room_waiters: RoomWaiters::default(),
            sessions: SessionMonitor::default(),
            settings: SettingsSync::default(),
            expiry: Expiry::new(cx.now_ms),
            outbox: OutboxLeader::new(OutboxKind::Letters),
            results: OutboxLeader::new(OutboxKind::Results),
            timers: BTreeMap::new(),
            follow_ups: Vec::new(),
            delivering: Vec::new(),
            rechecked_at: 0,
        }
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    pub fn settings(&mut self) -> &mut SettingsSync {
        &mut self.settings
    }

    pub fn outbox(&mut self) -> &mut OutboxLeader {
        &mut self.outbox
    }

    pub fn results(&mut self) -> &mut OutboxLeader {
        &mut self.results
    }

    pub fn outboxes(&mut self) -> impl Iterator<Item = &mut OutboxLeader> {
        [&mut self.outbox, &mut self.results].into_iter()
    }

    /// Rebuilds the leader's state from the queue. Called after the election, and again when a handover has unfrozen or
    /// replaced the queue.
    pub fn start_serving(&mut self, replica: &mut Replica, cx: &GroupCx<'_>) {
        // Keep the pending requests: entries that were proposed earlier in this term will still be applied, and need
        // their replies.
        let Leader { pending, ack_waits, outbox, results, .. } = std::mem::replace(self, Leader::new(cx));
        self.pending = pending;
        self.ack_waits = ack_waits;
        self.outbox = outbox;
        self.results = results;

        // The machine's effects set the timers and monitors, and tell the sessions.
        replica.queue.become_leader(&mut replica.fx);
        replica.perform(Some(self), None, cx);
        self.continue_owed_work(replica);
    }

    /// Ends the term, and refers the sessions that wait for a reply to the next leader.
    pub fn step_down(self, replica: &Replica, cx: &GroupCx<'_>) {
        self.pending.abandon(replica, cx);
    }

    /// Handles the result of proposing a batch: records the requests that wait for its entry, or tells their sessions
    /// that it was refused.
    pub fn proposed(&mut self, replica: &Replica, outcome: Result<(u64, u64), Refusal>, cx: &GroupCx<'_>) {
        self.outbox.proposed(outcome);
        self.results.proposed(outcome);
        match outcome {
            Ok(entry) => self.pending.proposed(replica, entry, &self.ack_waits, cx),
            Err(why) => {
                self.sequencer.reset();
                self.settings.forget_appended();
                if replica.queue.gate_counts().scheduled > 0 || replica.queue.options().delivery_rate.is_some() {
                    // Set the timer again. The refused batch may have held the timeout for the next delivery, and the
                    // queue sets no new timer until it has applied a timeout.
                    self.timers.entry(TimerKey::ExpireMessages).or_insert(cx.now_ms);
                }

                self.pending.refused(replica, why, cx);
            }
        }
    }

    /// Called before an entry is applied. The result takes each command's reply, and then goes to
    /// [`applied`](Self::applied).
    pub fn begin_replies<'a>(&mut self, replica: &Replica, entry: &Applied, cx: &'a GroupCx<'a>) -> Replies<'a> {
        Replies::new(replica, entry, self.pending.take_entry(entry.index, entry.term), cx)
    }

    /// Confirms the publishes of an applied entry, and carries out its effects.
    pub fn applied(&mut self, replica: &mut Replica, entry: &Applied, replies: Replies<'_>, cx: &GroupCx<'_>) {
        replies.finish(replica, entry, &mut self.ack_waits, cx);
        replica.perform(Some(self), Some((entry.index, &entry.batch)), cx);
        for session in self.room_waiters.take_due(length(replica)) {
            replica.send_event(session, cx, room::NOTICE);
        }
        self.continue_owed_work(replica);
    }

    /// Notes that the full queue has refused a message from another queue's outbox.
    pub fn refused_envelope(&mut self, replica: &Replica, session: SessionRef) {
        self.room_waiters.add(session, length(replica));
    }

    /// Schedules a `Continue` command if the queue has unfinished work, since each command does only a bounded amount.
    fn continue_owed_work(&mut self, replica: &Replica) {
        if replica.queue.work_owed() && !self.follow_ups.contains(&Command::Continue) {
            self.follow_ups.push(Command::Continue);
        }
    }

    /// Whether the sessions of a node get their deliveries from the leader, because no up-to-date follower runs there.
    pub fn delivers_to(&self, node: NodeId) -> bool {
        !self.delivering.contains(&node)
    }

    /// Leaves the deliveries on these nodes to their own members, and takes over those on all others.
    pub fn set_followers(&mut self, replica: &mut Replica, keeping_up: &[NodeId], cx: &GroupCx<'_>) {
        let before = std::mem::replace(&mut self.delivering, keeping_up.to_vec());
        for node in before.into_iter().filter(|node| !keeping_up.contains(node)) {
            // Resend the deliveries for a node whose member fell behind, since that member may not have sent them all.
            // Sessions drop what they already have.
            replica.queue.redeliver(node, &mut replica.fx);
        }
        replica.perform(Some(self), None, cx);
    }

    /// Panics unless each part agrees with the queue after the entry at index `applied`.
    pub fn check_invariants(&self, replica: &Replica, applied: u64) {
        self.pending.check_invariants(applied);
        self.outbox.check_invariants(applied);
        self.results.check_invariants(applied);
        assert!(self.delivers_to(replica.context.me), "the leader is among its followers");

        // Skip these checks during a handover. It replaces the queue without emitting effects, so the leader's state is
        // stale until `start_serving`.
        if replica.serves() {
            self.sessions.check_invariants(replica);
            assert!(!replica.queue.work_owed() || self.follow_ups.contains(&Command::Continue), "owed work is left");
        }
    }
}

/// The messages that no consumer holds.
fn length(replica: &Replica) -> u64 {
    replica.queue.message_count() - replica.queue.depth().held
}
