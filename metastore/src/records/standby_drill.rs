//! The mark of a standby that was promoted for a rehearsal.

use prost::Message;

use super::layout;
use super::stored::{self, Invalid, Record, Unknown};
use crate::tree::{Condition, Op, Payload, Tree};

/// While it exists, no shovel or federation link takes messages from the real primary.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StandbyDrill {
    /// The virtual hosts that were promoted, in order.
    #[prost(string, repeated, tag = "1")]
    pub vhosts: Vec<String>,
}

impl Record for StandbyDrill {
    const KIND: u16 = 34;
    const WHAT: &'static str = "standby drill";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 1)?.0)
    }
}

impl StandbyDrill {
    /// The drill that is under way.
    pub fn get(tree: &Tree) -> Result<Option<Self>, Invalid> {
        Ok(stored::get::<Self>(tree, &layout::standby_drill())?.map(|stored| stored.record))
    }

    /// Whether one is under way.
    pub fn exists(tree: &Tree) -> bool {
        tree.node(&layout::standby_drill()).is_some()
    }

    /// Begins it.
    pub fn put(&self) -> Op {
        let payload = Some(Record::encode(self));
        Op::Put { path: layout::standby_drill(), condition: Condition::always(), payload, keep_while: None }
    }

    /// Ends it. To end none is no error.
    pub fn clear() -> Op {
        Op::Delete(layout::standby_drill().into())
    }
}
