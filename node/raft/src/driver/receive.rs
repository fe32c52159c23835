//! Messages from other members: checks their senders, and keeps from Raft those that it would mishandle.

use raft::eraftpb::{self, MessageType};
use rustc_hash::FxHashMap;
use warren_proto::ids::{GroupId, MemberUid, NodeId};
use warren_proto::peer::snapshot_step::Step;
use warren_proto::peer::{RaftMessage, RaftMessageKind, VersionRange};

use super::fault::Fault;
use super::full_disk::{has_room_for_state, has_room_to_stage};
use super::group::Group;
use super::output::{Event, StopReason};
use super::probe::{intercept_probe_ack, is_stale_rejection, probe_after_drop};
use super::shared::Shared;
use super::verified_prefix::{VerifiedPrefix, reset_progress};
use super::versions::may_lead;
use super::{Driver, wire};
use crate::machine::{Role, StateMachine};

impl<M: StateMachine> Driver<M> {
    /// A message from a member on `from`.
    pub fn step(&mut self, from: NodeId, message: RaftMessage) {
        let group = GroupId(message.group);
        if self.index.contains_key(&group) {
            self.with(group, |g, shared| g.receive(from, message, shared));
        } else {
            self.early.keep(self.shared.tick, from, message);
        }
    }
}

impl<M: StateMachine> Group<M> {
    fn receive(&mut self, from: NodeId, mut message: RaftMessage, shared: &mut Shared) {
        if self.replica.is_faulted() || !self.admits(from, &message) {
            tracing::debug!(group = self.replica.id.0, from = from.0, kind = message.kind, "raft message dropped");
            return;
        }

        let uid = message.from_uid;
        let kind = message.kind();
        if matches!(kind, RaftMessageKind::RaftAppend | RaftMessageKind::RaftHeartbeat | RaftMessageKind::RaftSnapshot)
        {
            self.replica.heard_from_leader(uid, from);
        }
        if matches!(kind, RaftMessageKind::RaftVote | RaftMessageKind::RaftPreVote) {
            self.replica.heard_from_candidate(uid, from);
        }
        if kind == RaftMessageKind::RaftAppendResponse && !message.reject {
            self.followers.note_progress(&self.replica, uid, message.index, shared);
        }
        if let Some(range) = message.supported {
            self.note_range(uid, range);
        }

        // Hibernation and snapshot transfers are the driver's own protocols, which Raft never sees.
        if matches!(
            kind,
            RaftMessageKind::RaftHibernate | RaftMessageKind::RaftHibernateResponse | RaftMessageKind::RaftWake
        ) {
            self.on_sleep_message(&message, shared);
            return;
        }

        self.wake_for(&message, shared);
        if self.lacks_room_for(&message, shared) {
            return;
        }
        if kind == RaftMessageKind::RaftSnapshot {
            let term = message.term;
            if let Some(step) = message.snapshot.take() {
                self.on_snapshot_step(uid, term, step, shared);
            }
            self.election.reseed_timeout(&mut self.replica, shared);
            return;
        }

        if message.applied > 0 {
            self.replica.state.machine.applied_by(from, message.applied);
        }
        let Some(mut message) = wire::message_from_wire(message) else {
            shared.events.push(Event::Malformed { group: self.replica.id, from });
            return;
        };
        match message.get_msg_type() {
            MessageType::MsgHeartbeat => {
                self.verified.clamp_commit(&self.replica, &mut self.writes, &mut message, shared)
            }
            MessageType::MsgHeartbeatResponse if message.reject => self.reverify_follower(&message, shared),
            MessageType::MsgAppendResponse if message.reject && is_stale_rejection(&mut self.replica, &message) => {
                return;
            }
            MessageType::MsgAppendResponse if !message.reject && intercept_probe_ack(&mut self.replica, &message) => {
                return;
            }
            _ => {}
        }

        let acknowledges = message.get_msg_type() == MessageType::MsgAppendResponse;
        let appends = VerifiedPrefix::end_of(&message);
        // An error only means that the message does not fit Raft's state, and needs no handling.
        let _ = self.replica.raw.step(message);
        self.election.reseed_timeout(&mut self.replica, shared);
        self.verified.extend(&self.replica, appends);
        if acknowledges {
            self.maybe_promote();
        }
    }

    /// Whether a message is for this member, and its sender may send it. Votes and replies of non-members do not count.
    fn admits(&self, from: NodeId, message: &RaftMessage) -> bool {
        if message.to_uid != self.replica.me.0 || message.from_uid == self.replica.me.0 || message.from_uid == 0 {
            return false;
        }
        let member = self.replica.state.membership.member(MemberUid(message.from_uid));
        if member.is_some_and(|m| m.node != from) {
            return false;
        }

        let blocked = matches!(self.replica.stop, Some(StopReason::BlockedOnVersion(_)));
        match message.kind() {
            // The leader may be missing from this member's outdated membership, so only Raft's term check applies.
            RaftMessageKind::RaftAppend | RaftMessageKind::RaftHeartbeat | RaftMessageKind::RaftSnapshot => true,
            RaftMessageKind::RaftTimeoutNow => {
                member.is_some()
                    && !blocked
                    && self.verified.lost_writes().is_none()
                    && !self.gap.is_open(&self.replica)
            }
            // A candidate may be missing from it too, and may need this vote. But only a known member may send a
            // context, which marks a leadership transfer and overrides a live leader's lease.
            RaftMessageKind::RaftVote | RaftMessageKind::RaftPreVote => {
                let able = message.supported.is_some_and(|range| may_lead(&self.replica, range));
                let respects_leader = member.is_some() || message.context.is_empty();
                respects_leader && able && self.verified.lost_writes().is_none()
            }
            RaftMessageKind::RaftAppendResponse
            | RaftMessageKind::RaftVoteResponse
            | RaftMessageKind::RaftPreVoteResponse
            | RaftMessageKind::RaftHeartbeatResponse
            | RaftMessageKind::RaftReadIndex
            | RaftMessageKind::RaftReadIndexResponse
            | RaftMessageKind::RaftHibernate
            | RaftMessageKind::RaftHibernateResponse
            | RaftMessageKind::RaftWake => member.is_some(),
            RaftMessageKind::RaftUnspecified => false,
        }
    }

    /// Messages to a node were dropped, so a leader probes its members there. Returns whether it has any.
    pub fn peer_unreachable(&mut self, node: NodeId) -> bool {
        if !self.replica.is_raft_leader() || self.replica.is_faulted() {
            return false;
        }
        let lost = self.replica.members_on(node);
        for uid in &lost {
            probe_after_drop(&mut self.replica, &mut self.followers, uid.0);
        }
        !lost.is_empty()
    }

    /// Runs one tick, and returns whether the group has work. It `does_upkeep` on every tenth.
    pub fn tick(&mut self, does_upkeep: bool, shared: &mut Shared) -> bool {
        if self.replica.is_faulted() {
            return false;
        }
        self.replica.raw.mut_store().set_tick(shared.tick);
        let may_campaign = self.may_campaign(shared);
        self.election.tick(&mut self.replica, may_campaign, shared);
        self.disk.tick(&mut self.replica, shared);
        self.replica.resize_windows(shared);
        self.proposals.broadcast_commit(&mut self.replica);
        self.reads.tick(&mut self.replica, shared);
        self.tick_machine(shared);
        self.sender.tick(&mut self.replica, shared);
        self.receiver.tick(&self.replica, shared);
        self.tick_dead_entries(shared);
        self.tick_retention(shared);

        if does_upkeep {
            if !self.receiver.is_installing() {
                self.gap.retry(&self.replica);
            }
            self.maybe_promote();
            self.maybe_raise_version();
            self.maybe_snapshot(false, shared);
            if !self.tail.is_busy(shared.tick) {
                let applied = self.replica.state.applied;
                self.replica.raw.mut_store().trim(applied, 0);
            }
        }

        self.tick_sleep(shared);
        self.sleep.is_asleep() || self.replica.raw.has_ready() || self.has_waiting() || self.gap.is_open(&self.replica)
    }

    fn has_waiting(&self) -> bool {
        self.proposals.queued() > 0 || self.reads.is_waiting()
    }

    /// Probes a follower that could not verify what it once acknowledged. Meanwhile none of its log counts as matched.
    pub fn reverify_follower(&mut self, response: &eraftpb::Message, shared: &Shared) {
        let is_ignored = shared.config.injects(Fault::SkipLogVerification);
        if is_ignored || !self.replica.is_raft_leader() || response.term != self.replica.raw.raft.term {
            return;
        }
        self.wake(shared);
        reset_progress(&mut self.replica, response);
    }

    /// Whether a message is to be dropped, as if the network had lost it.
    fn lacks_room_for(&mut self, message: &RaftMessage, shared: &mut Shared) -> bool {
        if message.kind() == RaftMessageKind::RaftAppend {
            return self.disk_guard.drops_append(&self.replica, message, shared);
        }

        // A snapshot that fits is accepted even while appends are dropped, since installing it may free disk space.
        match message.snapshot.as_ref().and_then(|snapshot| snapshot.step.as_ref()) {
            Some(Step::Offer(offer)) => !has_room_for_state(&self.replica, offer.state_len, shared),
            Some(Step::Entries(piece)) if !has_room_to_stage(&self.replica, &piece.entries, shared) => {
                self.free_dead_entries(shared);
                true
            }
            Some(Step::Entries(_) | Step::State(_) | Step::Ack(_)) | None => false,
        }
    }

    /// A member said which versions it supports.
    pub fn note_range(&mut self, uid: u64, range: VersionRange) {
        if self.replica.role == Role::Follower {
            return;
        }
        let (Ok(min), Ok(max)) = (u16::try_from(range.min), u16::try_from(range.max)) else { return };
        if self.versions.note(uid, min, max) {
            self.maybe_raise_version();
        }
    }
}

/// Vote requests for groups that do not exist here yet, because another node created its member slightly earlier.
#[derive(Default)]
pub(crate) struct EarlyVotes(FxHashMap<GroupId, (u64, Vec<(NodeId, RaftMessage)>)>);

/// Bounds of the early votes: groups, messages for each, and ticks.
const EARLY_GROUPS: usize = 1024;
const EARLY_MESSAGES: usize = 8;
const EARLY_TICKS: u64 = 50;

impl EarlyVotes {
    fn keep(&mut self, tick: u64, from: NodeId, message: RaftMessage) {
        if !matches!(message.kind(), RaftMessageKind::RaftVote | RaftMessageKind::RaftPreVote) {
            return;
        }
        let group = GroupId(message.group);
        if self.0.len() >= EARLY_GROUPS && !self.0.contains_key(&group) {
            return;
        }

        let (at, kept) = self.0.entry(group).or_default();
        *at = tick;
        kept.retain(|(_, m)| (m.from_uid, m.kind) != (message.from_uid, message.kind));
        if kept.len() < EARLY_MESSAGES {
            kept.push((from, message));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn take(&mut self, group: GroupId) -> Vec<(NodeId, RaftMessage)> {
        self.0.remove(&group).map(|(_, kept)| kept).unwrap_or_default()
    }

    pub fn expire(&mut self, tick: u64) {
        if !self.0.is_empty() {
            self.0.retain(|_, (at, _)| *at + EARLY_TICKS >= tick);
        }
    }
}
