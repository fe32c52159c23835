//! A client of a [shelf](crate::shelf): puts values, releases them later, and sends its requests until they are
//! applied.

use std::collections::VecDeque;

use warren_proto::ids::{GroupId, NodeId};
use warren_raft::machine::Refusal;

use super::{Next, StepContext};
use crate::message::{Ask, ShelfReply};
use crate::oracle::Finding;
use crate::plan::{GroupPlan, Workload};
use crate::random::Random;
use crate::shelf::{Op, Progress, Request, Shelf};

/// Requests that may wait for their reply before it stops putting values.
const WINDOW: usize = 200;
/// Silence after which it tries the next node.
const SILENCE_US: u64 = 1_500_000;
/// Pause before it repeats what was refused or lost.
const RETRY_US: u64 = 100_000;
/// Of a thousand turns, after how many it moves to another node.
const MOVES_PER_MILLE: u64 = 5;

/// A simulated client of one shelf.
pub struct ShelfClient {
    number: u64,
    group: GroupId,
    workload: Workload,
    random: Random,
    /// The nodes that may have a member, and the one that it takes for the leader.
    members: Vec<NodeId>,
    target: NodeId,
    /// When it last heard from the group, or had nothing to wait for.
    heard_us: u64,
    retry_at_us: Option<u64>,
    /// What it knows to be applied, and the highest log index of a reply.
    done: Progress,
    done_index: u64,
    /// The operations that follow `done`, and how many of them are sent.
    pending: VecDeque<Op>,
    sent: usize,
    /// The values that it has yet to release.
    held: Vec<u64>,
}

impl ShelfClient {
    /// A client by a number that no other client of a shelf has.
    pub fn new(number: u64, group: &GroupPlan, members: Vec<NodeId>, mut random: Random) -> Self {
        ShelfClient {
            number,
            group: group.group,
            workload: group.workload,
            target: random.pick(&members),
            members,
            random,
            heard_us: 0,
            retry_at_us: None,
            done: Progress::default(),
            done_index: 0,
            pending: VecDeque::new(),
            sent: 0,
            held: Vec::new(),
        }
    }

    /// Its name in requests.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// How many of its requests it knows to be applied.
    pub fn acknowledged(&self) -> u64 {
        self.done.next
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.held.is_empty()
    }

    pub(super) fn describe(&self) -> String {
        let number = self.number;
        let group = self.group;
        let next = self.done.next;
        format!(
            "client {number} of group {group}: {} pending from {next}, {} held",
            self.pending.len(),
            self.held.len()
        )
    }

    /// It goes on at another node, where no reply to what it has sent will come.
    pub(super) fn connected(&mut self) {
        self.sent = 0;
    }

    /// Makes a few requests, and repeats those that get no reply.
    pub fn step(&mut self, turn: &mut StepContext<'_>) -> Next {
        if !turn.finishing && self.random.chance(MOVES_PER_MILLE) {
            return Next::Close;
        }
        if self.pending.is_empty() {
            self.heard_us = turn.now_us;
        }
        // A workload that idles is silent twice in a cycle: once with values on the shelf, once without.
        let phase = self.workload.idles_ms.map_or(0, |ms| turn.now_us / (ms * 1000) % 8);
        if turn.finishing || phase >= 6 {
            self.release_down_to(0);
        } else if phase != 3 && self.pending.len() < WINDOW {
            self.put_some();
            let keep = self.random.between(1, self.workload.backlog).max(self.held.len() as u64 * 3 / 4);
            self.release_down_to(keep as usize);
        }
        if turn.now_us >= self.heard_us + SILENCE_US {
            self.try_next_node();
            (self.heard_us, self.retry_at_us) = (turn.now_us, Some(turn.now_us));
        }
        if self.retry_at_us.take_if(|at| *at <= turn.now_us).is_some() {
            self.sent = 0;
        }
        self.send(turn);
        Next::After(self.random.between(1, 2_000 * self.workload.every_ms))
    }

    fn put_some(&mut self) {
        for _ in 0..self.random.between(1, self.workload.burst) {
            let expires = self.workload.ttl_ms.filter(|_| self.random.chance(100));
            let ttl_ms = expires.map_or(0, |most| self.random.between(1, most));
            if ttl_ms == 0 {
                self.held.push(self.done.next + self.pending.len() as u64);
            }
            self.pending.push_back(Op::Put { bytes: self.random.below(self.workload.body_bytes), ttl_ms });
        }
    }

    /// Releases in any order, which leaves gaps between a snapshot's live entries.
    fn release_down_to(&mut self, keep: usize) {
        while self.held.len() > keep {
            let seq = self.held.swap_remove(self.random.index(self.held.len()));
            self.pending.push_back(Op::Release(seq));
        }
    }

    fn try_next_node(&mut self) {
        let at = self.members.iter().position(|node| *node == self.target).unwrap_or(0);
        self.target = self.members[(at + 1) % self.members.len()];
    }

    /// Sends what is unsent, unless a retry is due first: it would overtake.
    fn send(&mut self, turn: &mut StepContext<'_>) {
        if self.retry_at_us.is_some() || self.sent == self.pending.len() {
            return;
        }
        let client = self.number;
        let node = turn.node;
        let unsent = (self.done.next..).zip(&self.pending).skip(self.sent);
        let requests = unsent.map(|(seq, op)| Request { client, node, seq, op: *op }).collect();
        self.sent = self.pending.len();
        turn.send(self.target, self.group, Ask::Shelf(requests));
    }

    /// A member replies.
    pub fn hear(&mut self, reply: ShelfReply, turn: &mut StepContext<'_>) {
        self.heard_us = turn.now_us;
        let repeats = match reply {
            ShelfReply::Applied { index, progress, skipped } => {
                let mut oracle = turn.oracle.lock();
                oracle.acknowledged(self.group, index);
                if let Err(what) = self.advance(index, progress) {
                    oracle.wrong(|| format!("group {}: {what}", self.group));
                }
                skipped
            }
            ShelfReply::Refused(why) => {
                match why {
                    Refusal::NotLeader(Some(leader)) => self.target = leader,
                    Refusal::NotLeader(None) | Refusal::Stopped if self.retry_at_us.is_none() => self.try_next_node(),
                    Refusal::NotLeader(None) | Refusal::Stopped | Refusal::Busy => {}
                }
                true
            }
        };
        if repeats {
            self.retry_at_us.get_or_insert(turn.now_us + RETRY_US);
        }
    }

    /// From one log index to a later one, nothing that was applied is undone, and nothing is applied but what was
    /// asked.
    fn advance(&mut self, index: u64, progress: Progress) -> Result<(), Finding> {
        if index < self.done_index && progress.next <= self.done.next {
            return Ok(());
        }
        while index > self.done_index
            && self.done.next < progress.next
            && let Some(op) = self.pending.pop_front()
        {
            self.done = self.done.after(op);
            self.sent = self.sent.saturating_sub(1);
        }
        self.done_index = self.done_index.max(index);
        self.expect(progress)
    }

    fn expect(&self, progress: Progress) -> Result<(), Finding> {
        if progress == self.done {
            return Ok(());
        }
        Err(Finding::new(format!("client {} was told of {:?}, the shelf has {progress:?}", self.number, self.done)))
    }

    /// At rest, its group's shelf has applied exactly what it was told.
    pub fn compare(&self, group: GroupId, shelf: &Shelf) -> Result<(), Finding> {
        if group == self.group { self.expect(shelf.progress(self.number)) } else { Ok(()) }
    }
}
