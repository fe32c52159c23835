//! What a primary stores about each of its standbys.

use prost::Message;
use warren_proto::ids::Reference;

use super::layout;
use super::stored::{self, Invalid, Record, Stored, Unknown};
use crate::machine::Write;
use crate::tree::{Comparison, Condition, Op, Payload, Tree};

/// When a primary last served a standby. It is never deleted, since the standby would take that for a loss of data.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct StandbyHeartbeat {
    /// The primary's cluster time. It only rises.
    #[prost(uint64, tag = "1")]
    pub at_ms: u64,
}

impl Record for StandbyHeartbeat {
    const KIND: u16 = 35;
    const WHAT: &'static str = "standby heartbeat";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 1)?.0)
    }
}

impl StandbyHeartbeat {
    /// Reads the heartbeat of the standby with this cluster id.
    pub fn get(tree: &Tree, standby: u64) -> Result<Option<Stored<Self>>, Invalid> {
        stored::get(tree, &layout::standby_heartbeat(standby))
    }

    /// Sets it. Fails unless it was last changed at `revision`, or with `None` is absent.
    pub fn replace(&self, standby: u64, revision: Option<Reference>) -> Write {
        let path = layout::standby_heartbeat(standby);
        let condition = revision.map_or(Condition::NodeExists(false), |at| Condition::ModRevision(Comparison::Eq, at));
        Op::Put { path, condition, payload: Some(Record::encode(self)), keep_while: None }.into()
    }
}
