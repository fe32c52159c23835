//! The part of a classic queue's record that tracks its conversion between its home node's store and a Raft group.

use prost::Message;
use warren_proto::ids::NodeId;

use super::Queue;

/// The number of [`Field::conversion`] among the fields of a queue.
const TAG: u32 = 20;

/// Which way a queue's messages are being copied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Handover {
    /// From the classic store to the log of a Raft group.
    ToLog,
    /// The other way.
    ToStore,
}

/// What a queue lacks for its conversion, or for a further replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shortage {
    /// Disk space on this node.
    Disk(NodeId),
    /// Memory on this node.
    Memory(NodeId),
    /// Nodes that are in service.
    Nodes,
}

/// What is under way. The default is nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Conversion {
    /// While it is set, the queue's only member is on its home node, and only that node knows which side serves.
    pub handover: Option<Handover>,
    /// How much of the handover's backlog was copied at the last report.
    pub percent: u8,
    /// An operator wants it to be a quorum queue.
    pub to_quorum: bool,
    /// Why the last admission failed. It is recorded for operators, and decides nothing.
    pub waits_for: Option<Shortage>,
}

#[derive(Clone, PartialEq, Message)]
struct Wire {
    #[prost(bool, optional, tag = "1")]
    to_log: Option<bool>,
    #[prost(uint32, tag = "2")]
    percent: u32,
    #[prost(bool, tag = "3")]
    to_quorum: bool,
    #[prost(fixed64, optional, tag = "4")]
    lacks_disk: Option<u64>,
    #[prost(fixed64, optional, tag = "5")]
    lacks_memory: Option<u64>,
    #[prost(bool, tag = "6")]
    lacks_nodes: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Field {
    #[prost(message, optional, tag = "20")]
    conversion: Option<Wire>,
}

impl Queue {
    /// Its conversion.
    pub fn conversion(&self) -> Conversion {
        let wire = self.unknown.read::<Field>().conversion.unwrap_or_default();
        let handover = wire.to_log.map(|to_log| if to_log { Handover::ToLog } else { Handover::ToStore });
        let waits_for = match (wire.lacks_disk, wire.lacks_memory) {
            (Some(node), _) => Some(Shortage::Disk(NodeId(node))),
            (None, Some(node)) => Some(Shortage::Memory(NodeId(node))),
            (None, None) => wire.lacks_nodes.then_some(Shortage::Nodes),
        };
        Conversion { handover, percent: wire.percent.min(100) as u8, to_quorum: wire.to_quorum, waits_for }
    }

    /// The record with another one.
    pub fn with_conversion(&self, conversion: Conversion) -> Queue {
        let Conversion { handover, percent, to_quorum, waits_for } = conversion;
        let to_log = handover.map(|to| to == Handover::ToLog);
        let mut wire = Wire { to_log, percent: percent.into(), to_quorum, ..Wire::default() };
        match waits_for {
            Some(Shortage::Disk(node)) => wire.lacks_disk = Some(node.0),
            Some(Shortage::Memory(node)) => wire.lacks_memory = Some(node.0),
            Some(Shortage::Nodes) => wire.lacks_nodes = true,
            None => {}
        }

        let field = Field { conversion: (conversion != Conversion::default()).then_some(wire) };
        Queue { unknown: self.unknown.replacing(TAG, &field), ..self.clone() }
    }
}
