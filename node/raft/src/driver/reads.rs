//! Linearizable reads: a read index is asked for again until a leader confirms it, since Raft drops a request silently
//! where no leader is ready.

use std::collections::VecDeque;

use warren_proto::ids::MemberUid;

use super::config::mix;
use super::group::Group;
use super::output::Event;
use super::shared::Shared;
use crate::machine::StateMachine;

/// Reads of one group that may wait at once; more fail at once.
const MAX_WAITING: usize = 1 << 16;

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
}

impl<M: StateMachine> Group<M> {
    /// Asks for a point in the log that covers everything committed before now.
    pub fn read_index(&mut self, ctx: u64, shared: &mut Shared) {
        if self.replica.stop.is_some() || self.reads.waiting.len() >= MAX_WAITING {
            shared.events.push(Event::Read { group: self.replica.id, ctx, index: None });
        } else {
            self.wake(shared);
            self.reads.waiting.push(Waiting { ctx, since: shared.tick });
        }
    }

    /// Sends one read index request for all waiting reads, if there is a leader to answer it.
    pub fn ask_reads(&mut self) {
        if self.reads.waiting.is_empty() || !self.can_serve_reads() {
            return;
        }
        let reads = std::mem::take(&mut self.reads.waiting);
        let at = self.replica.raw.store().tick();
        let key = self.ask_read();
        self.reads.asked.push_back(Asked { keys: vec![key], at, reads });
    }

    fn can_serve_reads(&self) -> bool {
        let raft = &self.replica.raw.raft;
        if self.replica.is_raft_leader() { raft.commit_to_current_term() } else { raft.leader_id != raft::INVALID_ID }
    }

    fn ask_read(&mut self) -> u64 {
        let key = self.reads.next;
        self.reads.next += 1;
        let ctx = self.reads.key(key);
        self.replica.raw.read_index(ctx);
        key
    }

    /// Replies to the reads whose index is applied.
    pub fn finish_reads(&mut self, shared: &mut Shared) {
        let applied = self.replica.state.applied;
        for (index, reads) in self.reads.confirmed.extract_if(.., |(index, _)| *index <= applied) {
            let group = self.replica.id;
            shared.events.extend(reads.iter().map(|r| Event::Read { group, ctx: r.ctx, index: Some(index) }));
        }
    }

    /// The group stops: nobody will confirm anything.
    pub fn fail_reads(&mut self, shared: &mut Shared) {
        let group = self.replica.id;
        let reads = &mut self.reads;
        let asked = reads.asked.drain(..).flat_map(|a| a.reads);
        let confirmed = reads.confirmed.drain(..).flat_map(|(_, r)| r);
        let all = reads.waiting.drain(..).chain(asked).chain(confirmed);
        shared.events.extend(all.map(|r| Event::Read { group, ctx: r.ctx, index: None }));
    }

    /// Repeats requests without a reply, and gives up on old ones.
    pub fn tick_reads(&mut self, shared: &mut Shared) {
        if self.reads.is_idle() {
            return;
        }
        let group = self.replica.id;
        let oldest = shared.tick.saturating_sub(shared.config.read_deadline_ticks);
        let reads = &mut self.reads;
        let asked = reads.asked.iter_mut().map(|asked| &mut asked.reads);
        let confirmed = reads.confirmed.iter_mut().map(|(_, reads)| reads);
        for reads in asked.chain(confirmed).chain([&mut reads.waiting]) {
            let late = reads.extract_if(.., |r| r.since < oldest);
            shared.events.extend(late.map(|r| Event::Read { group, ctx: r.ctx, index: None }));
        }
        reads.asked.retain(|asked| !asked.reads.is_empty());
        reads.confirmed.retain(|(_, reads)| !reads.is_empty());

        if self.can_serve_reads() {
            for at in 0..self.reads.asked.len() {
                if self.reads.asked[at].at + shared.config.read_retry_ticks <= shared.tick {
                    let key = self.ask_read();
                    let asked = &mut self.reads.asked[at];
                    asked.keys.push(key);
                    asked.at = shared.tick;
                }
            }
        }
    }
}
