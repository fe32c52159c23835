//! Finds *starved* followers: those that lack a committed entry and acknowledge nothing.
//!
//! If such a follower's window of unacknowledged appends is full, it does not learn what is committed. With an open
//! window it does, but other groups may have used up its room for [applying from memory](crate::driver::log::unsynced).
//! Either way it cannot serve its node's clients, so the leader takes that over within a fraction of a second.

use warren_proto::ids::MemberUid;

use crate::driver::replica::Replica;
use crate::machine::StateMachine;

/// For how long a full window must stand still. That of a healthy follower is full for moments under load.
const STANDSTILL_MS: u64 = 20;
/// The same for an open window. It is long enough for a distant follower to store a lone entry.
const OPEN_STANDSTILL_MS: u64 = 200;
/// For how long a follower then counts as starved, so that a slow disk does not change that with each of its writes.
const STARVED_MS: u64 = 2_000;

/// A leader's followers that have lacked a committed entry in this term.
#[derive(Default)]
pub(crate) struct StarvedFollowers(Vec<Watched>);

struct Watched {
    uid: u64,
    /// What it had acknowledged when it was last found behind, and since when.
    matched: u64,
    since_ms: u64,
    starved_until_ms: u64,
}

impl StarvedFollowers {
    pub fn contains(&self, member: MemberUid, now_ms: u64) -> bool {
        self.0.iter().any(|watched| watched.uid == member.0 && now_ms < watched.starved_until_ms)
    }

    /// Looks at the windows, and returns whether another follower is starved now.
    pub fn update(&mut self, replica: &Replica<impl StateMachine>, now_ms: u64) -> bool {
        let mut has_grown = false;
        for (&uid, progress) in replica.raw.raft.prs().iter() {
            let matched = progress.matched;
            if uid == replica.me.0 || matched >= replica.commit() {
                continue;
            }

            let standstill_ms = if progress.is_paused() { STANDSTILL_MS } else { OPEN_STANDSTILL_MS };
            match self.0.iter_mut().find(|watched| watched.uid == uid) {
                None => self.0.push(Watched { uid, matched, since_ms: now_ms, starved_until_ms: 0 }),
                Some(watched) if watched.matched != matched => (watched.matched, watched.since_ms) = (matched, now_ms),
                Some(watched) if now_ms >= watched.since_ms + standstill_ms => {
                    has_grown |= std::mem::replace(&mut watched.starved_until_ms, now_ms + STARVED_MS) <= now_ms;
                }
                Some(_) => {}
            }
        }
        has_grown
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    #[test]
    fn a_follower_is_starved_while_it_lacks_a_commit_and_stands_still() {
        let (mut replica, _) = fixture::leader();
        let mut starved = StarvedFollowers::default();
        replica.raw.raft.mut_prs().get_mut(2).unwrap().pause();
        assert_eq!([0, 100].map(|now_ms| starved.update(&replica, now_ms)), [false; 2]);

        replica.raw.raft.raft_log.commit_to(1);
        assert_eq!([100, 110, 120, 130].map(|now_ms| starved.update(&replica, now_ms)), [false, false, true, false]);
        assert!(starved.contains(MemberUid(2), 130) && !starved.contains(MemberUid(3), 130));
        assert!(!starved.contains(MemberUid(2), 130 + STARVED_MS));

        // The other follower's window is open.
        replica.raw.raft.mut_prs().get_mut(3).unwrap().become_replicate();
        assert_eq!([299, 300].map(|now_ms| starved.update(&replica, now_ms)), [false, true]);
    }
}
