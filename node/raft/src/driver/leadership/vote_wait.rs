//! Stops a member's election clock while votes are on their way to disk.
//!
//! An election takes two synced writes in a row: the candidate's vote, and then a voter's. Where those outlast the
//! election timeout, each candidacy would be given up or disturbed before it could win. So a member without a leader
//! waits for its own vote to be written, and then expects the others to need about as long. If a vote arrives too late,
//! the candidate concludes that the voter's disk is slow, and waits longer in the next election.

use raft::StateRole;

use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::machine::StateMachine;

/// A vote may have to wait for the write before it, and so take twice as long as the one that was timed.
const MARGIN: u64 = 2;
/// The most election timeouts that a member adds for its own write. That may have been a stall which is over.
const MAX_OWN_TIMEOUTS: u64 = 3;
/// The most that it adds for a late vote.
const MAX_LATE_TIMEOUTS: u64 = 20;

/// What a member has learned of the pace of votes since it last knew a leader.
#[derive(Default)]
pub(crate) struct VoteWait {
    /// Ticks for which the clock still stands.
    left: u64,
    /// The term of this member's last candidacy, and the tick at which it asked for votes.
    asked: Option<(u64, u64)>,
    /// The ticks that the last late vote took.
    late: u64,
}

impl VoteWait {
    /// Counts a tick, and returns whether the election clock skips it.
    pub fn tick(&mut self, replica: &Replica<impl StateMachine>, is_writing_vote: bool, shared: &Shared) -> bool {
        let raft = &replica.raw.raft;
        if raft.leader_id != raft::INVALID_ID {
            *self = VoteWait::default();
            return false;
        }

        let timeout = shared.config.election_ticks as u64;
        if is_writing_vote {
            self.left = (self.left + MARGIN).min(MAX_OWN_TIMEOUTS * timeout);
            return true;
        }
        if raft.state == StateRole::Candidate && self.asked.is_none_or(|(term, _)| term != raft.term) {
            self.asked = Some((raft.term, shared.tick));
            self.left = self.left.max((MARGIN * std::mem::take(&mut self.late)).min(MAX_LATE_TIMEOUTS * timeout));
        }

        let stands = self.left > 0;
        self.left -= u64::from(stands);
        stands
    }

    /// Takes note of a vote that was granted in `term`. Call it before Raft sees the vote.
    pub fn granted(&mut self, replica: &Replica<impl StateMachine>, term: u64, shared: &Shared) {
        if let Some((_, at)) = self.asked.filter(|(asked, _)| *asked == term)
            && replica.raw.raft.state != StateRole::Candidate
        {
            self.late = shared.tick - at + 1;
        }
    }
}
