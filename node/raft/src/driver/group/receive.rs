//! Receives messages from other members: checks their senders, and filters out the messages that Raft would mishandle.

use raft::eraftpb::{self, MessageType};
use warren_proto::ids::{MemberUid, NodeId};
use warren_proto::peer::snapshot_step::Step;
use warren_proto::peer::{RaftMessage, RaftMessageKind, VersionRange};

use super::Group;
use crate::defect::Defect;
use crate::driver::members::alone::is_of_earlier_era;
use crate::driver::members::versions::may_lead;
use crate::driver::output::{Event, StopReason};
use crate::driver::replication::commit_notice;
use crate::driver::replication::full_disk::{has_room_for_state, has_room_to_stage};
use crate::driver::replication::probe::{intercept_probe_ack, is_stale_rejection, probe_after_drop};
use crate::driver::replication::receipts::{is_receipt, on_receipt};
use crate::driver::replication::verified_prefix::{VerifiedPrefix, reset_progress};
use crate::driver::shared::Shared;
use crate::driver::wire;
use crate::machine::{Role, StateMachine};

impl<M: StateMachine> Group<M> {
    pub fn receive(&mut self, from: NodeId, mut message: RaftMessage, shared: &mut Shared) {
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
        let is_reply = matches!(kind, RaftMessageKind::RaftAppendResponse | RaftMessageKind::RaftHeartbeatResponse);
        if is_reply && !message.reject && message.term == self.replica.raw.raft.term {
            self.changes.note_reply(MemberUid(uid));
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
        if is_receipt(&message) {
            on_receipt(&mut self.replica, &message);
            return;
        }
        let Some(mut message) = wire::message_from_wire(message) else {
            shared.events.push(Event::Malformed { group: self.replica.id, from });
            return;
        };
        match message.get_msg_type() {
            MessageType::MsgHeartbeat => {
                self.verified.clamp_commit(&self.replica, &mut self.writes, &mut message, shared)
            }
            MessageType::MsgRequestVoteResponse if !message.reject => {
                self.vote_wait.granted(&self.replica, message.term, shared)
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
        commit_notice::step(&mut self.replica, message);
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
        // Silently drop messages from a member that a forced recovery has removed. Even a rejection would tell it the
        // current term, which it could then exceed.
        if member.is_none() && is_of_earlier_era(&self.replica, message.term) {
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
            // A candidate may be missing from the membership too, and may need this vote. But only a known member may
            // send a context, which marks a leadership transfer and overrides a live leader's lease.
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
            RaftMessageKind::RaftUnspecified => is_receipt(message) && member.is_some(),
        }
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
    fn note_range(&mut self, uid: u64, range: VersionRange) {
        if self.replica.role == Role::Follower {
            return;
        }
        let (Ok(min), Ok(max)) = (u16::try_from(range.min), u16::try_from(range.max)) else { return };
        if self.versions.note(uid, min, max) {
            self.maybe_raise_version();
        }
    }

    /// Probes a follower that could not verify what it once acknowledged. Meanwhile none of its log counts as matched.
    fn reverify_follower(&mut self, response: &eraftpb::Message, shared: &Shared) {
        let is_ignored = Defect::SkipLogVerification.is_injected();
        if is_ignored || !self.replica.is_raft_leader() || response.term != self.replica.raw.raft.term {
            return;
        }
        self.wake(shared);
        reset_progress(&mut self.replica, response);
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
}
