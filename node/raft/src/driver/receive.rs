//! Hands each message to its group, and keeps vote requests for groups that do not exist yet.

use rustc_hash::FxHashMap;
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::peer::{RaftMessage, RaftMessageKind};

use super::Driver;
use crate::machine::StateMachine;

impl<M: StateMachine> Driver<M> {
    /// A message from a member on `from`.
    pub fn step(&mut self, from: NodeId, message: RaftMessage) {
        let group = GroupId(message.group);
        if self.index.contains_key(&group) {
            self.with(group, |g, shared| g.receive(from, message, shared));
        } else {
            self.early.keep(self.shared.tick, from, message);
        }
    }
}

/// Vote requests for groups that do not exist here yet, because another node created its member slightly earlier.
#[derive(Default)]
pub(crate) struct EarlyVotes(FxHashMap<GroupId, (u64, Vec<(NodeId, RaftMessage)>)>);

/// Bounds of the early votes: groups, messages for each, and ticks.
const EARLY_GROUPS: usize = 1024;
const EARLY_MESSAGES: usize = 8;
const EARLY_TICKS: u64 = 50;

impl EarlyVotes {
    fn keep(&mut self, tick: u64, from: NodeId, message: RaftMessage) {
        if !matches!(message.kind(), RaftMessageKind::RaftVote | RaftMessageKind::RaftPreVote) {
            return;
        }
        let group = GroupId(message.group);
        if self.0.len() >= EARLY_GROUPS && !self.0.contains_key(&group) {
            return;
        }

        let (at, kept) = self.0.entry(group).or_default();
        *at = tick;
        kept.retain(|(_, m)| (m.from_uid, m.kind) != (message.from_uid, message.kind));
        if kept.len() < EARLY_MESSAGES {
            kept.push((from, message));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn take(&mut self, group: GroupId) -> Vec<(NodeId, RaftMessage)> {
        self.0.remove(&group).map(|(_, kept)| kept).unwrap_or_default()
    }

    pub fn expire(&mut self, tick: u64) {
        if !self.0.is_empty() {
            self.0.retain(|_, (at, _)| *at + EARLY_TICKS >= tick);
        }
    }
}
