//! What the groups of a simulated node run: shelves and the metadata tree.

mod shelf;
mod tree;

use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, MachineVersion, NodeId};
use warren_raft::machine::{Applied, GroupCx, MachineSnapshot, Refusal, RestoreError, StateMachine};

pub use shelf::ShelfMember;
pub use tree::{MetaResult, TreeMember};

use crate::message::{Ask, ShelfReply};
use crate::oracle::{Finding, SharedOracle};
use crate::plan::Defect;
use crate::random::{digest_many, mix};
use crate::shelf::Shelf;

/// What a member says to the rest of the world, collected until the node's turn is over.
#[derive(Debug)]
pub enum Said {
    /// To a client of a shelf, here or elsewhere.
    ToClient {
        /// The node that it sent its request from.
        node: NodeId,
        /// Its number.
        client: u64,
        /// The reply.
        reply: ShelfReply,
    },
    /// To whoever waits on this node: a metadata command of this origin and number was applied, with this reply.
    Replied {
        /// The client.
        origin: u64,
        /// Its request.
        seq: u64,
        /// The log index.
        index: u64,
        /// The reply.
        reply: MetaResult,
    },
}

/// What a member has from its node's process.
#[derive(Clone)]
pub struct Desk {
    /// The node.
    pub node: NodeId,
    /// What is said.
    pub out: Arc<Mutex<Vec<Said>>>,
    /// Who watches.
    pub oracle: SharedOracle,
    /// The highest version of the shelf that this process supports.
    pub max_version: MachineVersion,
    /// Applied states are compared at multiples of this index.
    pub compare_every: u64,
    /// What is wrong on purpose.
    pub defect: Defect,
}

impl Desk {
    /// Reports what must not be.
    pub fn wrong(&self, what: impl FnOnce() -> String) {
        self.oracle.lock().wrong(what);
    }

    /// Tells the oracle of an entry that is about to be applied; returns whether it is the first member to do so.
    fn applying(&self, group: GroupId, entry: &Applied) -> bool {
        let commands = entry.batch.iter().fold(entry.batch.ts_ms(), |h, c| mix(&[h, digest_many(&c)]));
        self.oracle.lock().applying(self.node, group, entry.index, entry.term, commands)
    }
}

/// A member of either kind of group.
pub enum Member {
    /// Of a shelf.
    Shelf(Box<ShelfMember>),
    /// Of the metadata tree.
    Tree(Box<TreeMember>),
}

impl Member {
    /// A member that has applied nothing.
    pub fn new(group: GroupId, desk: Desk) -> Self {
        if group == GroupId::METADATA {
            Member::Tree(Box::new(TreeMember::new(desk)))
        } else {
            Member::Shelf(Box::new(ShelfMember::new(desk)))
        }
    }

    /// The shelf, if it is one.
    pub fn shelf(&self) -> Option<&Shelf> {
        match self {
            Member::Shelf(member) => Some(member.shelf()),
            Member::Tree(_) => None,
        }
    }

    /// The tree, if it is one.
    pub fn tree(&self) -> Option<&TreeMember> {
        match self {
            Member::Tree(tree) => Some(tree),
            Member::Shelf(_) => None,
        }
    }

    /// A digest of the replicated state.
    pub fn digest(&self) -> u64 {
        match self {
            Member::Shelf(member) => member.shelf().digest(),
            Member::Tree(tree) => tree.digest(),
        }
    }

    /// What must hold in the replicated state.
    pub fn check(&self) -> Result<(), Finding> {
        self.tree().map_or(Ok(()), TreeMember::check)
    }
}

macro_rules! each {
    ($self:ident, $member:ident => $call:expr) => {
        match $self {
            Member::Shelf($member) => $call,
            Member::Tree($member) => $call,
        }
    };
}

impl StateMachine for Member {
    type Request = Ask;

    fn supported(&self) -> RangeInclusive<MachineVersion> {
        each!(self, m => m.supported())
    }

    fn prepare(&mut self, request: Ask, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        each!(self, m => m.prepare(request, out, cx));
    }

    fn proposed(&mut self, outcome: Result<(u64, u64), Refusal>, cx: &GroupCx<'_>) {
        each!(self, m => m.proposed(outcome, cx));
    }

    fn refuse(&mut self, request: Ask, why: Refusal, cx: &GroupCx<'_>) {
        each!(self, m => m.refuse(request, why, cx));
    }

    fn apply(&mut self, entry: Applied, cx: &GroupCx<'_>) {
        each!(self, m => m.apply(entry, cx));
    }

    fn role_changed(&mut self, cx: &GroupCx<'_>) {
        each!(self, m => m.role_changed(cx));
    }

    fn tick(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        each!(self, m => m.tick(out, cx));
    }

    fn needs_current_followers(&self) -> bool {
        self.applies_unsynced()
    }

    fn applies_unsynced(&self) -> bool {
        matches!(self, Member::Shelf(_))
    }

    fn is_small(_: &Ask) -> bool {
        true
    }

    fn urgent_followers(&mut self) -> Option<&mut Vec<NodeId>> {
        each!(self, m => m.urgent_followers())
    }

    fn followers(&mut self, keeping_up: &[NodeId], cx: &GroupCx<'_>) {
        each!(self, m => m.followers(keeping_up, cx));
    }

    fn wake_at(&self) -> Option<u64> {
        each!(self, m => m.wake_at())
    }

    fn reclaimable_bytes(&self) -> u64 {
        each!(self, m => m.reclaimable_bytes())
    }

    fn snapshot(&mut self) -> MachineSnapshot {
        each!(self, m => m.snapshot())
    }

    fn restore(
        &mut self,
        state: &[u8],
        index: u64,
        version: MachineVersion,
        cx: &GroupCx<'_>,
    ) -> Result<(), RestoreError> {
        each!(self, m => m.restore(state, index, version, cx))
    }

    fn stopped(&mut self, cx: &GroupCx<'_>) {
        each!(self, m => m.stopped(cx));
    }
}
