//! Linearizable reads: a read index is asked for again until a leader confirms it, since Raft drops a request silently
//! where no leader is ready.

use std::collections::VecDeque;

use warren_proto::ids::MemberUid;

use crate::driver::config::mix;
use crate::driver::output::Event;
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::machine::StateMachine;

/// Reads of one group that may wait at once; more fail at once.
const MAX_WAITING: usize = 1 << 16;

/// The reads that have no reply yet. Each is waiting, then asked, then confirmed.
///
/// Invariant: every request has a key and a read. One without a read would keep the group awake.
pub(crate) struct Reads {
    /// Part of each request's key. It differs for each member and process, because a leader drops a request whose key
    /// it knows.
    nonce: u64,
    next: u64,
    waiting: Vec<Waiting>,
    asked: VecDeque<Asked>,
    confirmed: Vec<(u64, Vec<Waiting>)>,
}

#[derive(Clone, Copy)]
struct Waiting {
    ctx: u64,
    since: u64,
}

struct Asked {
    /// One for each attempt. A reply to any of them will do.
    keys: Vec<u64>,
    /// When it was last asked.
    at: u64,
    reads: Vec<Waiting>,
}

impl Reads {
    pub fn new(seed: u64, me: MemberUid) -> Self {
        Reads {
            nonce: mix(&[seed, me.0, 0x7265_6164]),
            next: 0,
            waiting: Vec::new(),
            asked: VecDeque::new(),
            confirmed: Vec::new(),
        }
    }

    pub fn push(&mut self, ctx: u64, tick: u64) {
        self.waiting.push(Waiting { ctx, since: tick });
    }

    pub fn is_full(&self) -> bool {
        self.waiting.len() >= MAX_WAITING
    }

    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether nobody reads.
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.asked.is_empty() && self.confirmed.is_empty()
    }

    fn key(&self, key: u64) -> Vec<u8> {
        let mut out = Vec::with_capacity(16);
        out.extend_from_slice(&self.nonce.to_le_bytes());
        out.extend_from_slice(&key.to_le_bytes());
        out
    }

    /// A leader confirmed the request with this key at `index`.
    pub fn confirmed(&mut self, index: u64, key: &[u8]) {
        let at = self.asked.iter().position(|a| a.keys.iter().any(|asked| self.key(*asked) == key));
        if let Some(asked) = at.and_then(|at| self.asked.remove(at)) {
            self.confirmed.push((index, asked.reads));
        }
    }

    /// Sends one read index request for all waiting reads, if there is a leader to answer it.
    pub fn ask(&mut self, replica: &mut Replica<impl StateMachine>) {
        if self.waiting.is_empty() || !can_serve_reads(replica) {
            return;
        }
        let reads = std::mem::take(&mut self.waiting);
        let at = replica.raw.store().tick();
        let key = self.send_request(replica);
        self.asked.push_back(Asked { keys: vec![key], at, reads });
    }

    fn send_request(&mut self, replica: &mut Replica<impl StateMachine>) -> u64 {
        let key = self.next;
        self.next += 1;
        let ctx = self.key(key);
        replica.raw.read_index(ctx);
        key
    }

    /// Replies to the reads whose index is applied.
    pub fn finish(&mut self, replica: &Replica<impl StateMachine>, shared: &mut Shared) {
        let applied = replica.state.applied;
        for (index, reads) in self.confirmed.extract_if(.., |(index, _)| *index <= applied) {
            let group = replica.id;
            shared.events.extend(reads.iter().map(|r| Event::Read { group, ctx: r.ctx, index: Some(index) }));
        }
    }

    /// The group stops: nobody will confirm anything.
    pub fn fail(&mut self, replica: &Replica<impl StateMachine>, shared: &mut Shared) {
        let group = replica.id;
        let asked = self.asked.drain(..).flat_map(|a| a.reads);
        let confirmed = self.confirmed.drain(..).flat_map(|(_, r)| r);
        let all = self.waiting.drain(..).chain(asked).chain(confirmed);
        shared.events.extend(all.map(|r| Event::Read { group, ctx: r.ctx, index: None }));
    }

    /// Repeats requests without a reply, and gives up on old ones.
    pub fn tick(&mut self, replica: &mut Replica<impl StateMachine>, shared: &mut Shared) {
        if self.is_idle() {
            return;
        }
        let group = replica.id;
        let oldest = shared.tick.saturating_sub(shared.config.read_deadline_ticks);
        let asked = self.asked.iter_mut().map(|asked| &mut asked.reads);
        let confirmed = self.confirmed.iter_mut().map(|(_, reads)| reads);
        for reads in asked.chain(confirmed).chain([&mut self.waiting]) {
            let late = reads.extract_if(.., |r| r.since < oldest);
            shared.events.extend(late.map(|r| Event::Read { group, ctx: r.ctx, index: None }));
        }
        self.asked.retain(|asked| !asked.reads.is_empty());
        self.confirmed.retain(|(_, reads)| !reads.is_empty());

        if can_serve_reads(replica) {
            for at in 0..self.asked.len() {
                if self.asked[at].at + shared.config.read_retry_ticks <= shared.tick {
                    let key = self.send_request(replica);
                    let asked = &mut self.asked[at];
                    asked.keys.push(key);
                    asked.at = shared.tick;
                }
            }
        }
    }

    pub fn check_invariants(&self) {
        assert!(self.waiting.len() <= MAX_WAITING, "too many reads wait");
        for asked in &self.asked {
            assert!(!asked.reads.is_empty(), "a request has outlived its reads");
            assert!(asked.keys.last().is_some_and(|key| *key < self.next), "a request has no key of its own");
        }
        assert!(self.confirmed.iter().all(|(_, reads)| !reads.is_empty()), "a confirmation has outlived its reads");
    }
}

fn can_serve_reads(replica: &Replica<impl StateMachine>) -> bool {
    let raft = &replica.raw.raft;
    if replica.is_raft_leader() { raft.commit_to_current_term() } else { raft.leader_id != raft::INVALID_ID }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    #[test]
    fn a_late_reply_to_the_first_attempt_serves_a_read_once_its_index_is_applied() {
        let (mut replica, mut shared) = fixture::follower();
        replica.raw.raft.become_follower(1, 2);
        let mut reads = Reads::new(1, replica.me);
        reads.push(9, 0);
        reads.ask(&mut replica);
        shared.tick = shared.config.read_retry_ticks;
        reads.tick(&mut replica, &mut shared);
        assert_eq!(replica.raw.raft.msgs.len(), 2);
        reads.check_invariants();

        reads.confirmed(5, &reads.key(0));
        reads.finish(&replica, &mut shared);
        assert!(shared.events.is_empty());

        replica.state.applied = 5;
        reads.finish(&replica, &mut shared);
        assert!(matches!(shared.events[..], [Event::Read { ctx: 9, index: Some(5), .. }]));
        assert!(reads.is_idle());
    }

    #[test]
    fn a_read_without_a_leader_fails_at_its_deadline() {
        let (mut replica, mut shared) = fixture::follower();
        let mut reads = Reads::new(1, replica.me);
        reads.push(9, 0);
        reads.ask(&mut replica);
        assert!(reads.is_waiting());

        shared.tick = shared.config.read_deadline_ticks + 1;
        reads.tick(&mut replica, &mut shared);
        assert!(matches!(shared.events[..], [Event::Read { ctx: 9, index: None, .. }]));
        assert!(reads.is_idle());
    }
}
