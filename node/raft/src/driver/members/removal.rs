//! A leader holds the removal of a voter back until the voters that stay have shown that they are a working majority.
//!
//! What the leader knew before is not enough: a hibernating group exchanges no messages, and a replica can be stopped
//! on a node that is up. So a voter counts only if it replies after the removal was requested, and has all entries that
//! were committed by then.

use warren_proto::ids::{MemberUid, NodeId};

use crate::driver::output::{ChangeError, MemberChange};
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::log_store::Member;
use crate::machine::StateMachine;
use crate::majority::{self, Fitness};

/// For how many election timeouts voters may stay silent or behind before the removal is refused.
const ELECTION_TIMEOUTS: u64 = 5;

/// A change that takes a vote away.
#[derive(Debug, Clone)]
pub struct Removal {
    /// Removes a member, or demotes it.
    pub change: MemberChange,
    /// The nodes that are drained, or otherwise about to stop.
    pub stopping: Vec<NodeId>,
}

/// A removal that is not in the log yet.
pub(in crate::driver) struct HeldRemoval {
    pub token: u64,
    pub removal: Removal,
    /// The commit index when it was asked for.
    target: u64,
    replied: Vec<MemberUid>,
    deadline_tick: u64,
}

impl HeldRemoval {
    /// Sends the heartbeats that the voters are to reply to.
    pub fn begin(token: u64, removal: Removal, replica: &mut Replica<impl StateMachine>, shared: &Shared) -> Self {
        replica.raw.ping();
        HeldRemoval {
            token,
            removal,
            target: replica.commit(),
            replied: vec![replica.me],
            deadline_tick: shared.tick + ELECTION_TIMEOUTS * shared.config.election_ticks as u64,
        }
    }

    pub fn note_reply(&mut self, member: MemberUid) {
        if !self.replied.contains(&member) {
            self.replied.push(member);
        }
    }

    /// Whether the removal may be appended now. `false` while replies could still decide it.
    pub fn is_safe(&self, replica: &Replica<impl StateMachine>, shared: &Shared) -> Result<bool, ChangeError> {
        let before = &replica.state.membership;
        let after = before.changed(&[self.removal.change], before.index).ok_or(ChangeError::NotPermitted)?;
        let Some(leaving) = before.voters().find(|voter| after.voters().all(|other| other.uid != voter.uid)) else {
            return Ok(true);
        };

        // If the leaving voter is down or about to stop, remaining voters count even if they are about to stop too.
        // Removing such a voter cannot make a later stop less safe.
        let needed = self.fitness_at_best(leaving, shared).max(Fitness::Stopping);

        // Fail at once if too many nodes are down or drained. No reply could change that, and a command for many queues
        // would otherwise wait for each of them.
        let at_best = after.voters().map(|voter| (voter.node, self.fitness_at_best(voter, shared)));
        majority::check(at_best, needed).map_err(ChangeError::NoMajority)?;

        let proven = after.voters().map(|voter| (voter.node, self.proven_fitness(voter, replica, shared)));
        match majority::check(proven, needed) {
            Ok(()) if leaving.uid == replica.me => Err(ChangeError::RemovesLeader),
            Ok(()) => Ok(true),
            Err(_) if shared.tick < self.deadline_tick => Ok(false),
            Err(shortfall) => Err(ChangeError::NoMajority(shortfall)),
        }
    }

    /// What the state of its node allows.
    fn fitness_at_best(&self, voter: &Member, shared: &Shared) -> Fitness {
        if shared.down.contains(&voter.node) {
            Fitness::Unreachable
        } else if self.removal.stopping.contains(&voter.node) {
            Fitness::Stopping
        } else {
            Fitness::Fit
        }
    }

    fn proven_fitness(&self, voter: &Member, replica: &Replica<impl StateMachine>, shared: &Shared) -> Fitness {
        if !self.replied.contains(&voter.uid) {
            return Fitness::Unreachable;
        }
        let is_current = replica.raw.raft.prs().get(voter.uid.0).is_some_and(|known| known.matched >= self.target);
        self.fitness_at_best(voter, shared).min(if is_current { Fitness::Fit } else { Fitness::Behind })
    }
}
