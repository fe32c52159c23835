//! An operator's request to move replicas, and how far it has come.

use prost::Message;
use warren_proto::ids::{NodeId, Reference};

use super::layout;
use super::stored::{self, Invalid, Record, Stored, Unknown};
use crate::machine::Write;
use crate::tree::{Comparison, Condition, Op, Payload, Tree};

/// Where a [`Relocation`] stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[repr(i32)]
#[non_exhaustive]
pub enum RelocationState {
    /// Replicas are being moved.
    Moving = 0,
    /// The leaving node holds nothing, and closes its clients.
    Draining = 1,
    /// The leaving node is being taken out of the metadata group. This cannot be cancelled.
    Removing = 2,
    /// All that was asked for has happened.
    Done = 3,
    /// An operator has ended it. Finished moves stay.
    Cancelled = 4,
}

/// The cluster's latest rebalance of replicas or decommission. The record outlasts it.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Relocation {
    /// Random. Each of its [moves](super::ReplicaMove) carries it.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// A [`RelocationState`].
    #[prost(enumeration = "RelocationState", tag = "2")]
    pub state: i32,
    /// The name of the node to decommission. A rebalance has none.
    #[prost(string, optional, tag = "3")]
    pub node: Option<String>,
    /// Queues may end with fewer replicas, or in fewer zones.
    #[prost(bool, tag = "4")]
    pub allows_fewer: bool,
    /// Queues of which the node has the only copy are deleted if it is down.
    #[prost(bool, tag = "5")]
    pub accepts_loss: bool,
    /// A rebalance covers the virtual hosts that match this regular expression, or all.
    #[prost(string, optional, tag = "6")]
    pub vhost_pattern: Option<String>,
    /// The same for the names of queues.
    #[prost(string, optional, tag = "7")]
    pub queue_pattern: Option<String>,
    /// The [name](super::QueueKind::name) of the only type that a rebalance covers.
    #[prost(string, optional, tag = "8")]
    pub queue_type: Option<String>,
    /// The nodes that were in service at the start. One that restarts is waited for.
    #[prost(fixed64, repeated, tag = "9")]
    pub participants: Vec<u64>,
    /// Moves in all, with the finished ones.
    #[prost(uint64, tag = "10")]
    pub moves: u64,
    /// Moves that are planned or under way.
    #[prost(uint64, tag = "11")]
    pub moves_left: u64,
    /// The live bytes of their replicas.
    #[prost(uint64, tag = "12")]
    pub bytes_left: u64,
    /// What holds it up, for people.
    #[prost(string, optional, tag = "13")]
    pub waiting: Option<String>,
    /// The names of the nodes that are decommissioned together with `node`.
    #[prost(string, repeated, tag = "14")]
    pub further_nodes: Vec<String>,
    /// The leaving nodes to which `accepts_loss` does not apply, because they were running when it was given.
    #[prost(fixed64, repeated, tag = "15")]
    pub spared: Vec<u64>,
}

impl Record for Relocation {
    const KIND: u16 = 53;
    const WHAT: &'static str = "relocation";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 15)?.0)
    }
}

impl Relocation {
    /// Reads the record, if the cluster has had a relocation.
    pub fn get(tree: &Tree) -> Result<Option<Stored<Self>>, Invalid> {
        stored::get(tree, &layout::relocation())
    }

    /// Writes it in place of the record of `mod_revision`, or of none. Fails if another was written since.
    pub fn replace(&self, mod_revision: Option<Reference>) -> Write {
        let condition =
            mod_revision.map_or(Condition::NodeExists(false), |read| Condition::ModRevision(Comparison::Eq, read));
        Op::Put { path: layout::relocation(), condition, payload: Some(Record::encode(self)), keep_while: None }.into()
    }

    /// Whether it is neither done nor cancelled.
    pub fn is_active(&self) -> bool {
        !matches!(self.state(), RelocationState::Done | RelocationState::Cancelled)
    }

    /// The names of all nodes to decommission. A rebalance has none.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        self.node.iter().chain(&self.further_nodes).map(String::as_str)
    }

    /// The nodes that are being decommissioned. There are none once the relocation has ended.
    pub fn leaving_nodes(&self) -> Vec<NodeId> {
        self.nodes().filter(|_| self.is_active()).map(NodeId::of_name).collect()
    }

    /// Whether the queues that only this leaving node has may be deleted while it is down.
    pub fn accepts_loss_of(&self, node: NodeId) -> bool {
        self.accepts_loss && !self.spared.contains(&node.0)
    }

    /// The first of the [leaving nodes](Self::leaving_nodes).
    pub fn leaving(&self) -> Option<NodeId> {
        self.node.as_deref().filter(|_| self.is_active()).map(NodeId::of_name)
    }
}
