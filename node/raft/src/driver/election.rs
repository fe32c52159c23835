//! When a member campaigns: seeded timeouts, fast elections after a node is reported down, and abstention.

use raft::StateRole;
use warren_proto::ids::MemberUid;

use super::config::mix;
use super::group::Group;
use super::hibernation::wake_members;
use super::shared::Shared;
use crate::machine::StateMachine;

/// Raft draws its election timeout from a generator of its own at every reset. Here it is overwritten after every step
/// with a number that follows from the seed and from how often the count of elapsed ticks fell, so that a run replays.
#[derive(Default)]
pub(crate) struct Election {
    draws: u64,
    elapsed: usize,
    /// Rounds still to be held at the short timeout: the leader's node is known to be down, or the group is new.
    fast_rounds: u32,
    /// Ticks for which this member has put off its campaign in favour of others.
    abstained: usize,
    /// What is counted already: the pre-vote under way, and the last term with a candidacy.
    counted_pre_vote: bool,
    counted_term: u64,
}

/// Rounds at the short timeout before the normal one applies again.
const FAST_ROUNDS: u32 = 10;
/// Ticks between one candidate and the next after a node is reported down: time for the first to win.
const RANK_TICKS: usize = 2;
/// Election timeouts for which a member abstains. It then campaigns after all, since no other may be able to win.
const ABSTENTION: usize = 4;

impl<M: StateMachine> Group<M> {
    /// Replaces Raft's random timeout with the seeded one. Call it after anything that may have made Raft reset it.
    pub fn reseed_election_timeout(&mut self, shared: &Shared) {
        let elapsed = self.replica.raw.raft.election_elapsed;
        if elapsed < self.election.elapsed {
            self.election.draws += 1;
            self.election.abstained = 0;
            self.next_fast_round(shared);
        }
        self.election.elapsed = self.replica.raw.raft.election_elapsed;

        let min = shared.config.election_ticks;
        let max = 2 * shared.config.election_ticks;
        let timeout = if self.election.fast_rounds > 0 {
            max - 1
        } else {
            min + (self.draw(shared) % (max - min) as u64) as usize
        };
        self.replica.raw.raft.set_randomized_election_timeout(timeout);
    }

    /// Counts a pre-vote or an election that began since the last call. A sole voter leads at once.
    pub fn count_candidacy(&mut self, shared: &mut Shared) {
        let state = self.replica.raw.raft.state;
        let term = self.replica.raw.raft.term;
        let pre_vote = state == StateRole::PreCandidate;
        shared.counters.pre_votes += u64::from(pre_vote && !self.election.counted_pre_vote);
        self.election.counted_pre_vote = pre_vote;
        if matches!(state, StateRole::Candidate | StateRole::Leader) && self.election.counted_term != term {
            self.election.counted_term = term;
            shared.counters.elections += 1;
        }
    }

    fn draw(&self, shared: &Shared) -> u64 {
        mix(&[shared.config.seed, shared.config.node.0, self.replica.id.0, self.replica.me.0, self.election.draws])
    }

    /// Starts another fast round, unless there is a leader or none are left.
    fn next_fast_round(&mut self, shared: &Shared) {
        let led = self.replica.raw.raft.state == StateRole::Leader
            || (self.replica.raw.raft.state == StateRole::Follower
                && self.replica.raw.raft.leader_id != raft::INVALID_ID);
        if led || self.election.fast_rounds == 0 {
            self.election.fast_rounds = 0;
            return;
        }
        self.election.fast_rounds -= 1;
        self.time_out_soon(shared);
    }

    fn time_out_soon(&mut self, shared: &Shared) {
        let delay = 1 + (self.draw(shared) % shared.config.node_down_ticks.max(1) as u64) as usize;
        self.time_out_after(delay, shared);
    }

    /// Advances the elapsed ticks until `delay` are left. Unlike a shorter timeout, this also ends the leader's lease,
    /// during which the member would ignore other candidates.
    fn time_out_after(&mut self, delay: usize, shared: &Shared) {
        let max = 2 * shared.config.election_ticks;
        self.replica.raw.raft.election_elapsed = (max - 1).saturating_sub(delay);
        self.election.elapsed = self.replica.raw.raft.election_elapsed;
    }

    /// Campaigns within the next few ticks, and again soon if that elects nobody.
    pub fn start_fast_election(&mut self, shared: &Shared) {
        if self.replica.stop.is_some() {
            return;
        }
        self.election.fast_rounds = FAST_ROUNDS;
        self.election.draws += 1;
        self.time_out_after(1 + RANK_TICKS * self.rank(shared), shared);
        self.reseed_election_timeout(shared);
    }

    /// This member's place in the order in which the voters on live nodes campaign. The order differs between groups,
    /// but all members of a group compute the same one, so the first round has a single candidate.
    fn rank(&self, shared: &Shared) -> usize {
        let place = |uid: MemberUid| mix(&[self.replica.id.0, uid.0]);
        let own = place(self.replica.me);
        let up = self.replica.state.membership.voters().filter(|m| !shared.down.contains(&m.node));
        up.filter(|m| m.uid != self.replica.me && place(m.uid) < own).count()
    }

    /// Campaigns at once, and again soon if that elects nobody.
    pub fn campaign(&mut self, shared: &Shared) {
        if self.may_campaign(shared) {
            self.election.fast_rounds = FAST_ROUNDS;
            // An error means that a committed membership change is not applied yet; the timeout tries again.
            let _ = self.replica.raw.campaign();
            self.election.draws += 1;
            if !self.replica.is_raft_leader() {
                self.time_out_soon(shared);
            }
            self.reseed_election_timeout(shared);
        }
    }

    fn may_campaign(&self, shared: &Shared) -> bool {
        let raft = &self.replica.raw.raft;
        // A single voter leads without asking anybody, so nothing else makes sure that its log is durable by then.
        let sole = raft.prs().is_singleton();
        let durable = raft.raft_log.persisted == raft.raft_log.last_index();
        self.replica.stop.is_none()
            && self.lost_writes.is_none()
            && !self.has_gap()
            && self.installing.is_none()
            && !shared.stalled
            // Raft checks this when an election times out, but not in an explicit campaign.
            && raft.promotable()
            && (durable || !sole)
    }

    /// One tick of Raft's clock.
    pub fn tick_raft(&mut self, shared: &mut Shared) {
        if self.replica.raw.raft.state == StateRole::Leader {
            if shared.stalled {
                // A stalled leader can apply nothing, yet its heartbeats would keep the others from electing a
                // successor.
                let term = self.replica.raw.raft.term;
                self.replica.raw.raft.become_follower(term, raft::INVALID_ID);
            } else {
                self.replica.raw.tick();
            }
        } else if !self.may_campaign(shared) {
            // The leader's lease still has to run out, so that this member can vote for others.
            self.replica.raw.raft.election_elapsed += 1;
            if self.replica.raw.raft.election_elapsed.is_multiple_of(2 * shared.config.election_ticks) {
                wake_members(&self.replica, shared);
            }
        } else if self.replica.is_candidate()
            || self.replica.raw.raft.election_elapsed + 1 < self.replica.raw.raft.randomized_election_timeout()
        {
            self.replica.raw.tick();
        } else if self.abstains(shared) {
            self.election.abstained += 1;
            self.replica.raw.raft.election_elapsed += 1;
        } else if shared.elections > 0 {
            shared.elections -= 1;
            self.replica.raw.tick();
        }
        self.reseed_election_timeout(shared);
    }

    /// Whether this member puts off a campaign that is due, in favour of others.
    fn abstains(&self, shared: &Shared) -> bool {
        let others = || {
            self.replica.state.membership.voters().any(|m| m.uid != self.replica.me && !shared.down.contains(&m.node))
        };
        (shared.abstains || shared.disk_is_slow)
            && self.election.abstained < ABSTENTION * shared.config.election_ticks
            && others()
    }
}
