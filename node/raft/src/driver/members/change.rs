//! Changes of members, as the leader makes them.

use raft::eraftpb::EntryType;
use warren_proto::ids::{MachineVersion, MemberUid};

use super::membership::{conf_change, encode_change};
use super::promotion::{self, JointPromotion, Promotion};
use super::removal::{HeldRemoval, Removal};
use super::versions::MemberVersions;
use crate::defect::Defect;
use crate::driver::output::{ChangeError, Event, MemberChange};
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::log_store::MemberRole;
use crate::log_store::Write;
use crate::machine::{Role, StateMachine};

/// The changes of members whose callers wait for an outcome.
///
/// A change is reported only once the leader has stored the new membership. The caller goes on to delete a removed
/// member. If the leader of two voters forgot the removal in a power cut, it would wait for that member's vote for ever.
///
/// Invariant: only a leader has any, and they are in the order of its log.
#[derive(Default)]
pub(crate) struct Changes {
    pending: Vec<PendingChange>,
    held: Option<Box<HeldRemoval>>,
    /// No caller waits for this change.
    promotion: Option<Box<JointPromotion>>,
    /// The write that stores the last applied membership.
    membership_write: u64,
}

/// A change that is in the log, and whose caller waits for it to be applied.
struct PendingChange {
    token: u64,
    index: u64,
    term: u64,
    /// Known once the entry at `index` is applied.
    outcome: Option<Result<(), ChangeError>>,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.held.is_none()
    }

    /// Appends a change of members; its end is an [`Event::Changed`] with `token`. It is refused while the
    /// membership `is_forced`, and no snapshot records that yet.
    pub fn propose(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        token: u64,
        mut change: Vec<MemberChange>,
        is_forced: bool,
        shared: &mut Shared,
    ) {
        let outcome = prepare(replica, &mut change, is_forced)
            .map_err(|error| self.unless_unsynced(error, shared))
            .and_then(|()| append_change(replica, &change).ok_or(ChangeError::NotPermitted));
        match outcome {
            Ok((index, term)) => self.pending.push(PendingChange { token, index, term, outcome: None }),
            Err(error) => {
                shared.events.push(Event::Changed { group: replica.id, token, outcome: Err(error) });
            }
        }
    }

    /// Like [`propose`](Self::propose), but [`release`](Self::release) appends the change, and only once it is safe.
    pub fn hold(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        token: u64,
        removal: Removal,
        is_forced: bool,
        shared: &mut Shared,
    ) {
        let prepared = match self.held {
            Some(_) => Err(ChangeError::NotPermitted),
            None => {
                prepare(replica, &mut [removal.change], is_forced).map_err(|error| self.unless_unsynced(error, shared))
            }
        };
        match prepared {
            Ok(()) => self.held = Some(Box::new(HeldRemoval::begin(token, removal, replica, shared))),
            Err(error) => shared.events.push(Event::Changed { group: replica.id, token, outcome: Err(error) }),
        }
    }

    /// Makes the caller try again while a member's absence is not durable, since it would take that for a removal.
    fn unless_unsynced(&self, error: ChangeError, shared: &Shared) -> ChangeError {
        match error {
            ChangeError::NoSuchMember if self.membership_write > shared.persisted => ChangeError::NotPermitted,
            error => error,
        }
    }

    /// A member has accepted a heartbeat or an append of this leader.
    pub fn note_reply(&mut self, member: MemberUid) {
        if let Some(held) = &mut self.held {
            held.note_reply(member);
        }
        if let Some(promotion) = &mut self.promotion {
            promotion.note_reply(member);
        }
    }

    /// Begins the promotion of learners that have caught up and support the `version` at the end of the log.
    pub fn promote(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        versions: &MemberVersions,
        version: MachineVersion,
    ) {
        match promotion::due(replica, versions, version) {
            None => self.promotion = None,
            Some(Promotion::Single(learner)) => {
                self.promotion = None;
                append_change(replica, &[MemberChange::Promote(learner)]);
            }
            Some(Promotion::Joint(learners)) if self.promotion.as_ref().is_some_and(|held| held.is_of(&learners)) => {}
            Some(Promotion::Joint(learners)) => {
                self.promotion = Some(Box::new(JointPromotion::begin(learners, replica)))
            }
        }
    }

    /// Appends the held promotion, and appends or refuses the held removal, as far as they can be decided. No other
    /// change can come between check and append.
    pub fn release(&mut self, replica: &mut Replica<impl StateMachine>, shared: &mut Shared) {
        if let Some(change) = self.promotion.as_mut().and_then(|promotion| promotion.ready_change(replica, shared)) {
            self.promotion = None;
            append_change(replica, &change);
        }

        let Some(held) = self.held.take() else { return };
        let token = held.token;
        match held.is_safe(replica, shared) {
            Ok(false) => self.held = Some(held),
            Ok(true) => self.propose(replica, token, vec![held.removal.change], false, shared),
            Err(error) => shared.events.push(Event::Changed { group: replica.id, token, outcome: Err(error) }),
        }
    }

    /// Hands the membership that was just applied to the disk.
    pub fn store_membership(&mut self, replica: &Replica<impl StateMachine>, shared: &mut Shared) {
        let write = Write::Membership(replica.id, replica.state.membership.clone());
        self.membership_write = shared.write(replica.id, write);
    }

    /// Decides the changes that the membership entry at `index` has completed or overwritten.
    pub fn applied(&mut self, replica: &Replica<impl StateMachine>, index: u64, term: u64, shared: &mut Shared) {
        // A joint change is complete only with the later entry that leaves the joint configuration.
        if replica.state.membership.is_joint() {
            return;
        }

        for change in self.pending.iter_mut().filter(|change| change.index <= index) {
            let ours = change.index < index || change.term == term;
            change.outcome.get_or_insert(if ours { Ok(()) } else { Err(ChangeError::Unknown) });
        }
        self.report(replica, shared.persisted, shared);
    }

    /// Reports the decided changes if the writes up to `durable` include the membership.
    pub fn report(&mut self, replica: &Replica<impl StateMachine>, durable: u64, shared: &mut Shared) {
        // A leader that has lost its own vote steps down at once, and its disk no longer matters to the group.
        let votes = || replica.state.membership.voters().any(|voter| voter.uid == replica.me);
        if self.membership_write > durable && votes() && !Defect::UnsyncedMembership.is_injected() {
            return;
        }

        for PendingChange { token, outcome, .. } in self.pending.extract_if(.., |change| change.outcome.is_some()) {
            shared.events.extend(outcome.map(|outcome| Event::Changed { group: replica.id, token, outcome }));
        }
    }

    /// Fails the pending changes with an unknown outcome, because this member no longer leads.
    pub fn fail(&mut self, replica: &Replica<impl StateMachine>, shared: &mut Shared) {
        self.promotion = None;

        let group = replica.id;
        let tokens = self.pending.drain(..).map(|change| change.token).chain(self.held.take().map(|held| held.token));
        shared.events.extend(tokens.map(|token| Event::Changed { group, token, outcome: Err(ChangeError::Unknown) }));
    }

    pub fn check_invariants(&self, replica: &Replica<impl StateMachine>) {
        assert!(self.is_empty() || replica.role != Role::Follower, "a follower owes the outcome of a change");
        assert!(self.pending.is_sorted_by(|a, b| a.index < b.index), "changes are out of order");
    }
}

/// Checks that a change could be appended now, and sets the targets of its learners.
fn prepare(
    replica: &Replica<impl StateMachine>,
    change: &mut [MemberChange],
    is_forced: bool,
) -> Result<(), ChangeError> {
    if replica.stop.is_some() {
        return Err(ChangeError::NoSuchGroup);
    }
    match replica.role {
        Role::Follower => return Err(ChangeError::NotLeader(replica.leader)),
        Role::Elected => return Err(ChangeError::NotPermitted),
        Role::Leader => {}
    }
    let raft = &replica.raw.raft;
    let membership = &replica.state.membership;
    if is_forced {
        return Err(ChangeError::NotPermitted);
    }
    if raft.has_pending_conf() || membership.is_joint() || raft.lead_transferee.is_some() || change.is_empty() {
        return Err(ChangeError::NotPermitted);
    }

    // A new learner has caught up once it has the entry that adds it.
    let index = replica.last_index() + 1;
    for op in change.iter_mut() {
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

    membership.changed(change, index).map(drop).ok_or(ChangeError::LastVoter)
}

fn append_change(replica: &mut Replica<impl StateMachine>, change: &[MemberChange]) -> Option<(u64, u64)> {
    let index = replica.last_index() + 1;
    let term = replica.raw.raft.term;
    replica.raw.propose_conf_change(encode_change(change), conf_change(change)).ok()?;
    // Raft turns a change that it does not permit into an empty entry.
    let appended = replica.raw.raft.raft_log.unstable_entries().last()?;
    (appended.index == index && appended.get_entry_type() == EntryType::EntryConfChangeV2).then_some((index, term))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    #[test]
    fn a_second_change_is_refused_while_the_first_is_pending() {
        let (mut replica, mut shared) = fixture::leader();
        let mut changes = Changes::default();
        for uid in [2, 3] {
            changes.propose(&mut replica, uid, vec![MemberChange::Remove(MemberUid(uid))], false, &mut shared);
        }
        changes.check_invariants(&replica);
        assert!(matches!(
            shared.events[..],
            [Event::Changed { token: 3, outcome: Err(ChangeError::NotPermitted), .. }]
        ));

        changes.applied(&replica, 2, 1, &mut shared);
        assert!(matches!(shared.events[1..], [Event::Changed { token: 2, outcome: Ok(()), .. }]));
    }

    #[test]
    fn a_change_that_another_leader_overwrote_has_an_unknown_outcome() {
        let (mut replica, mut shared) = fixture::leader();
        let mut changes = Changes::default();
        changes.propose(&mut replica, 9, vec![MemberChange::Remove(MemberUid(3))], false, &mut shared);
        changes.applied(&replica, 2, 2, &mut shared);
        assert!(matches!(shared.events[..], [Event::Changed { token: 9, outcome: Err(ChangeError::Unknown), .. }]));
        assert!(changes.is_empty());
    }
}
