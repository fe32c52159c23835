//! The record of how far a shovel has copied its source stream.

use prost::Message;

use super::layout;
use super::stored::{self, Invalid, Record, Unknown};
use crate::machine::Write;
use crate::tree::{Comparison, Condition, Guard, Op, Payload, Tree, Watch};

/// The parameter component of dynamic shovels.
const SHOVEL: &str = "shovel";

/// Where a shovel resumes in its source stream. The record of a dynamic shovel is deleted with its parameter.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct ShovelPosition {
    /// A hash of the stream's name, the configured offset and the revision that created the shovel.
    #[prost(fixed64, tag = "1")]
    pub source: u64,
    /// A hash of the address and virtual host of each source URI.
    #[prost(fixed64, repeated, tag = "2")]
    pub addresses: Vec<u64>,
    /// When the shovel first subscribed, in ms since 1970.
    #[prost(uint64, tag = "3")]
    pub started_ms: u64,
    /// The offset of a message whose predecessors all need no more copying. `None` until the shovel has seen a message.
    #[prost(uint64, optional, tag = "4")]
    pub offset: Option<u64>,
    /// A hash of that message's body, which tells the stream from a later one of the same name.
    #[prost(fixed64, tag = "5")]
    pub checksum: u64,
    /// Whether the message at `offset` needs no more copying either.
    #[prost(bool, tag = "6")]
    pub is_copied: bool,
    /// The shovel's `src-delete-after`, with `u64::MAX` for `queue-length`.
    #[prost(uint64, optional, tag = "7")]
    pub delete_after: Option<u64>,
    /// The number of messages still to copy before `delete_after` is reached.
    #[prost(uint64, optional, tag = "8")]
    pub remaining: Option<u64>,
    /// The seed of `checksum`: the identity of the stream if it is in the shovel's cluster, and otherwise 0.
    #[prost(fixed64, tag = "9")]
    pub identity: u64,
    /// Set while the anchor comes from a backup, whose stream and shovel the restore has created anew. The value is the
    /// revision that is a part of `source`.
    #[prost(uint64, optional, tag = "10")]
    pub restored: Option<u64>,
}

impl Record for ShovelPosition {
    const KIND: u16 = 60;
    const WHAT: &'static str = "shovel position";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 10)?.0)
    }
}

impl ShovelPosition {
    /// Reads a shovel's position. A static shovel has no `vhost`.
    pub fn get(tree: &Tree, vhost: Option<&str>, shovel: &str) -> Result<Option<Self>, Invalid> {
        Ok(stored::get::<Self>(tree, &layout::shovel_position(vhost, shovel))?.map(|stored| stored.record))
    }

    /// Sets the position of a shovel that a restore is about to define. Does nothing if the shovel exists, since it then
    /// has its own. The shovel's first save ties the record to its parameter.
    pub fn restore(&self, vhost: &str, shovel: &str) -> Write {
        let guards = vec![
            Guard::Test(layout::vhost(vhost), Condition::HasPayload(true)),
            Guard::Absent(layout::parameter(vhost, SHOVEL, shovel).into()),
        ];
        let path = layout::shovel_position(Some(vhost), shovel);
        let put =
            Op::Put { path, condition: Condition::always(), payload: Some(Record::encode(self)), keep_while: None };
        Op::If(Guard::All(guards), vec![put], Vec::new()).into()
    }

    /// Sets the position, or removes it. Does nothing if the shovel is gone, or if the position has changed since
    /// `tree`, so that a delayed write undoes no later one.
    pub fn replace(tree: &Tree, vhost: Option<&str>, shovel: &str, position: Option<&Self>) -> Write {
        let path = layout::shovel_position(vhost, shovel);
        let mut guards = vec![match tree.node(&path) {
            Some(node) => {
                Guard::Test(path.clone(), Condition::ModRevision(Comparison::Eq, node.properties().mod_revision))
            }
            None => Guard::Absent(path.clone().into()),
        }];

        let parameter = vhost.map(|vhost| layout::parameter(vhost, SHOVEL, shovel));
        guards.extend(parameter.clone().map(|parameter| Guard::Test(parameter, Condition::HasPayload(true))));
        let keep_while = parameter
            .map(|parameter| vec![Watch { pattern: parameter.into(), condition: Condition::HasPayload(true) }]);

        let op = match position.map(Record::encode) {
            Some(payload) => Op::Put { path, condition: Condition::always(), payload: Some(payload), keep_while },
            None => Op::Delete(path.into()),
        };
        Op::If(Guard::All(guards), vec![op], Vec::new()).into()
    }
}
