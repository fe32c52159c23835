//! Changes of members and of leadership, as the leader makes them.

use raft::eraftpb::EntryType;

use super::group::Group;
use super::membership::{conf_change, encode_change};
use super::output::{ChangeError, Event, MemberChange};
use super::shared::Shared;
use crate::log_store::MemberRole;
use crate::machine::{Role, StateMachine};

/// A change that is in the log, and whose caller waits for it to be applied.
pub(crate) struct PendingChange {
    token: u64,
    index: u64,
    term: u64,
}

impl<M: StateMachine> Group<M> {
    /// Appends a change of members; its end is an [`Event::Changed`] with `token`.
    pub fn change_members(&mut self, token: u64, change: Vec<MemberChange>, shared: &mut Shared) {
        let outcome = self.try_change(change);
        match outcome {
            Ok((index, term)) => self.changes.push(PendingChange { token, index, term }),
            Err(error) => {
                shared.events.push(Event::Changed { group: self.replica.id, token, outcome: Err(error) });
            }
        }
    }

    fn try_change(&mut self, mut change: Vec<MemberChange>) -> Result<(u64, u64), ChangeError> {
        if self.replica.stop.is_some() {
            return Err(ChangeError::NoSuchGroup);
        }
        match self.replica.role {
            Role::Follower => return Err(ChangeError::NotLeader(self.replica.leader)),
            Role::Elected => return Err(ChangeError::NotPermitted),
            Role::Leader => {}
        }
        let raft = &self.replica.raw.raft;
        let membership = &self.replica.state.membership;
        if self.alone {
            return Err(ChangeError::NotPermitted);
        }
        if raft.has_pending_conf() || membership.is_joint() || raft.lead_transferee.is_some() || change.is_empty() {
            return Err(ChangeError::NotPermitted);
        }

        // A new learner has caught up once it has the entry that adds it.
        let index = self.replica.last_index() + 1;
        for op in &mut change {
            match op {
                MemberChange::Add(member) => {
                    if let MemberRole::Promotable { target } = &mut member.role {
                        *target = index;
                    }
                }
                MemberChange::Remove(uid) | MemberChange::Promote(uid) => {
                    membership.member(*uid).ok_or(ChangeError::NoSuchMember)?;
                }
            }
        }

        membership.changed(&change, index).ok_or(ChangeError::LastVoter)?;
        self.append_change(&change).ok_or(ChangeError::NotPermitted)
    }

    fn append_change(&mut self, change: &[MemberChange]) -> Option<(u64, u64)> {
        let index = self.replica.last_index() + 1;
        let term = self.replica.raw.raft.term;
        self.replica.raw.propose_conf_change(encode_change(change), conf_change(change)).ok()?;
        // Raft turns a change that it does not permit into an empty entry.
        let appended = self.replica.raw.raft.raft_log.unstable_entries().last()?;
        (appended.index == index && appended.get_entry_type() == EntryType::EntryConfChangeV2).then_some((index, term))
    }

    /// The membership entry at `index` was applied.
    pub fn change_applied(&mut self, index: u64, term: u64, shared: &mut Shared) {
        let group = self.replica.id;
        let joint = self.replica.state.membership.is_joint();
        // A joint change is complete only with the later entry that leaves the joint configuration.
        for change in self.changes.extract_if(.., |c| c.index <= index && !joint) {
            let ours = change.index < index || change.term == term;
            let outcome = if ours { Ok(()) } else { Err(ChangeError::Unknown) };
            shared.events.push(Event::Changed { group, token: change.token, outcome });
        }
        self.maybe_raise_version();
    }

    /// Fails the pending changes with an unknown outcome, because this member no longer leads.
    pub fn changes_lost(&mut self, shared: &mut Shared) {
        let group = self.replica.id;
        shared.events.extend(self.changes.drain(..).map(|c| Event::Changed {
            group,
            token: c.token,
            outcome: Err(ChangeError::Unknown),
        }));
    }

    /// Makes a learner that has caught up a voter. Looked at after append replies, snapshot installs and on ticks.
    pub fn maybe_promote(&mut self) {
        if self.replica.role != Role::Leader || self.replica.stop.is_some() {
            return;
        }
        let raft = &self.replica.raw.raft;
        if raft.has_pending_conf() || self.replica.state.membership.is_joint() || raft.lead_transferee.is_some() {
            return;
        }

        let version = self.proposals.appended_version().0;
        let ready = self.replica.state.membership.members.iter().find(|m| {
            let MemberRole::Promotable { target } = m.role else { return false };
            let caught_up = raft.prs().get(m.uid.0).is_some_and(|p| p.matched >= target);
            let able = self.versions.of(m.uid).is_some_and(|(min, max)| (min..=max).contains(&version));
            caught_up && able
        });
        if let Some(uid) = ready.map(|m| m.uid) {
            self.append_change(&[MemberChange::Promote(uid)]);
        }
    }
}
