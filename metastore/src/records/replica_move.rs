//! The parts of a queue's record that describe pending changes of its members.

use prost::Message;
use warren_proto::ids::NodeId;

use super::Queue;

/// The numbers of the two fields among those of a queue.
const MOVE_TAG: u32 = 53;
const OWED_TAG: u32 = 54;

/// Where a [`ReplicaMove`] stands. The write that ends `Copying` decides which of its two replicas stays.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[repr(i32)]
#[non_exhaustive]
pub enum MoveStage {
    /// The new replica is added, and catches up.
    Copying = 0,
    /// The old replica is removed.
    Retiring = 1,
    /// The new replica is removed.
    Undoing = 2,
    /// A classic queue that was mirrored only for the move goes back into a classic store.
    Restoring = 3,
}

/// A replica on its way to another node.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct ReplicaMove {
    /// The id of the [`Relocation`](super::Relocation) that wants it.
    #[prost(fixed64, tag = "1")]
    pub relocation: u64,
    /// A [`MoveStage`].
    #[prost(enumeration = "MoveStage", tag = "2")]
    pub stage: i32,
    /// The node of the old replica.
    #[prost(fixed64, tag = "3")]
    pub from: u64,
    /// The node of the new one. Without it, the queue shrinks.
    #[prost(fixed64, optional, tag = "4")]
    pub to: Option<u64>,
    /// The replica's live bytes when the move was planned.
    #[prost(uint64, tag = "5")]
    pub bytes: u64,
    /// The old replica never votes, and nor does the new one.
    #[prost(bool, tag = "6")]
    pub is_non_voter: bool,
}

impl ReplicaMove {
    /// A move in its first stage.
    pub fn new(relocation: u64, from: NodeId, to: Option<NodeId>, bytes: u64) -> Self {
        ReplicaMove { relocation, from: from.0, to: to.map(|node| node.0), bytes, ..ReplicaMove::default() }
    }

    /// The same move in another stage.
    #[must_use]
    pub fn at(self, stage: MoveStage) -> Self {
        ReplicaMove { stage: stage.into(), ..self }
    }
}

#[derive(Clone, PartialEq, Message)]
struct MoveField {
    #[prost(message, optional, tag = "53")]
    replica_move: Option<ReplicaMove>,
}

#[derive(Clone, PartialEq, Message)]
struct OwedField {
    #[prost(uint64, optional, tag = "54")]
    size: Option<u64>,
}

impl Queue {
    /// The move that is under way. A queue has one at a time.
    pub fn replica_move(&self) -> Option<ReplicaMove> {
        self.unknown.read::<MoveField>().replica_move
    }

    /// Replaces the [move](Self::replica_move).
    pub fn set_replica_move(&mut self, replica_move: Option<ReplicaMove>) {
        self.unknown = self.unknown.replacing(MOVE_TAG, &MoveField { replica_move });
    }

    /// The members that it asked for and did not get, until it has had that many or an operator has shrunk it.
    pub fn owed_size(&self) -> Option<usize> {
        self.unknown.read::<OwedField>().size.and_then(|size| usize::try_from(size).ok())
    }

    /// Replaces the [owed size](Self::owed_size).
    pub fn set_owed_size(&mut self, size: Option<usize>) {
        self.unknown = self.unknown.replacing(OWED_TAG, &OwedField { size: size.map(|size| size as u64) });
    }
}
