//! When a member campaigns: seeded timeouts, fast elections after a node is reported down, and abstention.

use raft::StateRole;
use warren_proto::ids::MemberUid;

use crate::driver::config::mix;
use crate::driver::hibernation::wake_members;
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::machine::StateMachine;

/// Raft draws its election timeout from a generator of its own at every reset. Here it is overwritten after every step
/// with a number that follows from the seed and from how often the count of elapsed ticks fell, so that a run replays.
///
/// Invariant: between two runs of the group, Raft's timeout is the seeded one.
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

impl Election {
    /// Replaces Raft's random timeout with the seeded one. Call it after anything that may have made Raft reset it.
    pub fn reseed_timeout(&mut self, replica: &mut Replica<impl StateMachine>, shared: &Shared) {
        let elapsed = replica.raw.raft.election_elapsed;
        if elapsed < self.elapsed {
            self.draws += 1;
            self.abstained = 0;
            self.next_fast_round(replica, shared);
        }
        self.elapsed = replica.raw.raft.election_elapsed;

        let timeout = self.timeout(replica, shared);
        replica.raw.raft.set_randomized_election_timeout(timeout);
    }

    fn timeout(&self, replica: &Replica<impl StateMachine>, shared: &Shared) -> usize {
        let min = shared.config.election_ticks;
        let max = 2 * shared.config.election_ticks;
        if self.fast_rounds > 0 { max - 1 } else { min + (self.draw(replica, shared) % (max - min) as u64) as usize }
    }

    /// Counts a pre-vote or an election that began since the last call. A sole voter leads at once.
    pub fn count_candidacy(&mut self, replica: &Replica<impl StateMachine>, shared: &mut Shared) {
        let state = replica.raw.raft.state;
        let term = replica.raw.raft.term;
        let pre_vote = state == StateRole::PreCandidate;
        shared.counters.pre_votes += u64::from(pre_vote && !self.counted_pre_vote);
        self.counted_pre_vote = pre_vote;
        if matches!(state, StateRole::Candidate | StateRole::Leader) && self.counted_term != term {
            self.counted_term = term;
            shared.counters.elections += 1;
        }
    }

    fn draw(&self, replica: &Replica<impl StateMachine>, shared: &Shared) -> u64 {
        mix(&[shared.config.seed, shared.config.node.0, replica.id.0, replica.me.0, self.draws])
    }

    /// Starts another fast round, unless there is a leader or none are left.
    fn next_fast_round(&mut self, replica: &mut Replica<impl StateMachine>, shared: &Shared) {
        let led = replica.raw.raft.state == StateRole::Leader
            || (replica.raw.raft.state == StateRole::Follower && replica.raw.raft.leader_id != raft::INVALID_ID);
        if led || self.fast_rounds == 0 {
            self.fast_rounds = 0;
            return;
        }
        self.fast_rounds -= 1;
        self.time_out_soon(replica, shared);
    }

    fn time_out_soon(&mut self, replica: &mut Replica<impl StateMachine>, shared: &Shared) {
        let delay = 1 + (self.draw(replica, shared) % shared.config.node_down_ticks.max(1) as u64) as usize;
        self.time_out_after(replica, delay, shared);
    }

    /// Advances the elapsed ticks until `delay` are left. Unlike a shorter timeout, this also ends the leader's lease,
    /// during which the member would ignore other candidates.
    fn time_out_after(&mut self, replica: &mut Replica<impl StateMachine>, delay: usize, shared: &Shared) {
        let max = 2 * shared.config.election_ticks;
        replica.raw.raft.election_elapsed = (max - 1).saturating_sub(delay);
        self.elapsed = replica.raw.raft.election_elapsed;
    }

    /// Campaigns within the next few ticks, and again soon if that elects nobody.
    pub fn start_fast(&mut self, replica: &mut Replica<impl StateMachine>, shared: &Shared) {
        if replica.stop.is_some() {
            return;
        }
        self.fast_rounds = FAST_ROUNDS;
        self.draws += 1;
        self.time_out_after(replica, 1 + RANK_TICKS * rank(replica, shared), shared);
        self.reseed_timeout(replica, shared);
    }

    /// Campaigns at once, and again soon if that elects nobody.
    pub fn campaign(&mut self, replica: &mut Replica<impl StateMachine>, shared: &Shared) {
        self.fast_rounds = FAST_ROUNDS;
        // An error means that a committed membership change is not applied yet; the timeout tries again.
        let _ = replica.raw.campaign();
        self.draws += 1;
        if !replica.is_raft_leader() {
            self.time_out_soon(replica, shared);
        }
        self.reseed_timeout(replica, shared);
    }

    /// One tick of Raft's clock.
    pub fn tick(&mut self, replica: &mut Replica<impl StateMachine>, may_campaign: bool, shared: &mut Shared) {
        if replica.raw.raft.state == StateRole::Leader {
            if shared.stalled {
                // Step down. A leader with a stalled disk can apply nothing, yet its heartbeats would keep the others
                // from electing a successor.
                let term = replica.raw.raft.term;
                replica.raw.raft.become_follower(term, raft::INVALID_ID);
            } else {
                replica.raw.tick();
                align_heartbeat(replica, shared);
            }
        } else if !may_campaign {
            // Advance the election clock without campaigning. The leader's lease still has to run out, so that this
            // member can vote for others.
            replica.raw.raft.election_elapsed += 1;
            if replica.raw.raft.election_elapsed.is_multiple_of(2 * shared.config.election_ticks) {
                wake_members(replica, shared);
            }
        } else if replica.is_candidate()
            || replica.raw.raft.election_elapsed + 1 < replica.raw.raft.randomized_election_timeout()
        {
            replica.raw.tick();
        } else if self.abstains(replica, shared) {
            self.abstained += 1;
            replica.raw.raft.election_elapsed += 1;
        } else if shared.elections > 0 {
            shared.elections -= 1;
            replica.raw.tick();
        }
        self.reseed_timeout(replica, shared);
    }

    /// Whether this member puts off a campaign that is due, in favour of others.
    fn abstains(&self, replica: &Replica<impl StateMachine>, shared: &Shared) -> bool {
        let others =
            || replica.state.membership.voters().any(|m| m.uid != replica.me && !shared.down.contains(&m.node));
        (shared.abstains || shared.disk_is_slow)
            && self.abstained < ABSTENTION * shared.config.election_ticks
            && others()
    }

    pub fn check_invariants(&self, replica: &Replica<impl StateMachine>, shared: &Shared) {
        let raft = &replica.raw.raft;
        assert_eq!(raft.randomized_election_timeout(), self.timeout(replica, shared), "the timeout is not seeded");
        assert!(self.abstained <= ABSTENTION * shared.config.election_ticks, "a member abstains for too long");
        assert!(self.counted_term <= raft.term, "the term has fallen since a candidacy");
    }
}

/// Brings a leader's heartbeat forward to the tick on which the driver's other leaders send theirs, so that all share
/// one frame to each node. It stays in step from then on.
fn align_heartbeat(replica: &mut Replica<impl StateMachine>, shared: &Shared) {
    let interval = shared.config.heartbeat_ticks;
    let elapsed = replica.raw.raft.heartbeat_elapsed();
    if elapsed == 0 || !replica.is_raft_leader() || !shared.tick.is_multiple_of(interval as u64) {
        return;
    }

    // Only ticks move Raft's heartbeat timer. These must not count towards the check of the quorum.
    let election_elapsed = std::mem::take(&mut replica.raw.raft.election_elapsed);
    for _ in elapsed..interval {
        replica.raw.tick();
    }
    replica.raw.raft.election_elapsed = election_elapsed;
}

/// This member's place in the order in which the voters on live nodes campaign. The order differs between groups,
/// but all members of a group compute the same one, so the first round has a single candidate.
fn rank(replica: &Replica<impl StateMachine>, shared: &Shared) -> usize {
    let place = |uid: MemberUid| mix(&[replica.id.0, uid.0]);
    let own = place(replica.me);
    let up = replica.state.membership.voters().filter(|m| !shared.down.contains(&m.node));
    up.filter(|m| m.uid != replica.me && place(m.uid) < own).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    /// The ticks until a member without a leader campaigns, if it does within 100.
    fn ticks_to_campaign(may_campaign: bool, prepare: impl FnOnce(&mut Shared)) -> Option<usize> {
        let (mut replica, mut shared) = fixture::follower();
        shared.elections = 1;
        prepare(&mut shared);
        let mut election = Election::default();
        election.reseed_timeout(&mut replica, &shared);
        (1..=100).find(|_| {
            election.tick(&mut replica, may_campaign, &mut shared);
            election.check_invariants(&replica, &shared);
            replica.is_candidate()
        })
    }

    #[test]
    fn an_abstaining_member_campaigns_four_timeouts_later() {
        let usual = ticks_to_campaign(true, |_| ()).unwrap();
        assert!((10..20).contains(&usual));
        assert_eq!(ticks_to_campaign(true, |shared| shared.abstains = true), Some(usual + 40));
    }

    #[test]
    fn a_campaign_needs_a_member_that_could_lead_and_room_in_the_budget() {
        assert_eq!(ticks_to_campaign(false, |_| ()), None);
        assert_eq!(ticks_to_campaign(true, |shared| shared.elections = 0), None);
    }
}
