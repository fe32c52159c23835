//! When a leader's state machine is ticked, and what it is then told of the followers.

use warren_proto::ids::{MemberUid, NodeId};

use crate::driver::members::versions::MemberVersions;
use crate::driver::replica::Replica;
use crate::driver::replication::starved::StarvedFollowers;
use crate::driver::shared::Shared;
use crate::machine::StateMachine;

/// How far a follower may lag and still count as keeping up.
const KEEPING_UP_MS: u64 = 1000;
/// How often a leader's machine is ticked when it asks for nothing sooner.
const MACHINE_TICK_MS: u64 = 1000;

#[derive(Default)]
pub(crate) struct MachineTimer {
    /// When the next tick is due, in the group's time. 0 until the member has led.
    next_ms: u64,
    commit_mark: CommitMark,
    starved: StarvedFollowers,
}

/// Where the log was committed to lately, to tell followers that keep up from those that do not.
#[derive(Debug, Clone, Copy, Default)]
struct CommitMark {
    term: u64,
    at_ms: u64,
    /// The commit index at `at_ms`.
    commit: u64,
    /// The commit index at the previous mark, or `u64::MAX` if this is the first mark of the term.
    before: u64,
}

impl MachineTimer {
    /// Makes a new leader's first tick due at once.
    pub fn start(&mut self, now_ms: u64) {
        self.next_ms = now_ms;
        self.starved = StarvedFollowers::default();
    }

    /// Makes a tick due at once if a follower has just been starved, and returns whether it did.
    pub fn watch_followers(&mut self, replica: &Replica<impl StateMachine>, shared: &Shared) -> bool {
        let is_due = replica.is_raft_leader() && self.starved.update(replica, shared.now_ms);
        if is_due {
            self.next_ms = self.next_ms.min(replica.now_ms(shared));
        }
        is_due
    }

    pub fn was_started(&self) -> bool {
        self.next_ms != 0
    }

    /// Returns whether a tick is due, and then schedules the next. The machine may ask for an earlier one at `wake_at`.
    pub fn fire(&mut self, now_ms: u64, wake_at: Option<u64>) -> bool {
        let due = now_ms >= self.next_ms || wake_at.is_some_and(|at| now_ms >= at);
        if due {
            self.next_ms = now_ms + MACHINE_TICK_MS;
        }
        due
    }

    /// The other nodes whose voters support the machine version and hold all that was committed at the previous mark.
    /// Marks are at least [`KEEPING_UP_MS`] apart. The list is empty until the second mark of a term, and has no
    /// starved follower.
    pub fn keeping_up(
        &mut self,
        replica: &Replica<impl StateMachine>,
        versions: &MemberVersions,
        shared: &Shared,
    ) -> Vec<NodeId> {
        let mark = self.commit_mark;
        if mark.term != replica.raw.raft.term || shared.now_ms >= mark.at_ms + KEEPING_UP_MS {
            let next = CommitMark {
                term: replica.raw.raft.term,
                at_ms: shared.now_ms,
                commit: replica.raw.raft.raft_log.committed,
                before: if mark.term == replica.raw.raft.term { mark.commit } else { u64::MAX },
            };
            self.commit_mark = next;
        }
        let needed = self.commit_mark.before;
        let raft = &replica.raw.raft;
        let version = replica.state.version.0;
        let applies = |uid: MemberUid| versions.of(uid).is_none_or(|(min, max)| (min..=max).contains(&version));
        let holds = |uid| applies(uid) && raft.prs().get(uid.0).is_some_and(|p| p.matched >= needed);
        let voters = replica.state.membership.voters().filter(|m| !self.starved.contains(m.uid, shared.now_ms));
        voters.filter(|m| m.uid != replica.me && holds(m.uid)).map(|m| m.node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_ticked_each_second_or_when_it_asks() {
        let mut timer = MachineTimer::default();
        timer.start(5000);
        assert!(timer.fire(5000, None));
        assert!(!timer.fire(5999, None));
        assert!(timer.fire(6000, None));
        assert!(timer.fire(6100, Some(6100)));
    }
}
