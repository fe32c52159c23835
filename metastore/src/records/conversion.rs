//! The part of a classic queue's record that tracks its conversion between its home node's store and a Raft group.

use prost::Message;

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

/// What is under way. The default is nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Conversion {
    /// While it is set, the queue's only member is on its home node, and only that node knows which side serves.
    pub handover: Option<Handover>,
    /// How much of the handover's backlog was copied at the last report.
    pub percent: u8,
    /// An operator wants it to be a quorum queue.
    pub to_quorum: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Wire {
    #[prost(bool, optional, tag = "1")]
    to_log: Option<bool>,
    #[prost(uint32, tag = "2")]
    percent: u32,
    #[prost(bool, tag = "3")]
    to_quorum: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Field {
    #[prost(message, optional, tag = "20")]
    conversion: Option<Wire>,
}

impl Queue {
    /// Its conversion.
    pub fn conversion(&self) -> Conversion {
        let Wire { to_log, percent, to_quorum } = self.unknown.read::<Field>().conversion.unwrap_or_default();
        let handover = to_log.map(|to_log| if to_log { Handover::ToLog } else { Handover::ToStore });
        Conversion { handover, percent: percent.min(100) as u8, to_quorum }
    }

    /// The record with another one.
    pub fn with_conversion(&self, conversion: Conversion) -> Queue {
        let Conversion { handover, percent, to_quorum } = conversion;
        let wire = Wire { to_log: handover.map(|to| to == Handover::ToLog), percent: percent.into(), to_quorum };
        let field = Field { conversion: (conversion != Conversion::default()).then_some(wire) };
        Queue { unknown: self.unknown.replacing(TAG, &field), ..self.clone() }
    }
}
