//! The record of a restore's progress for one queue.

use prost::Message;

use super::layout;
use super::stored::{self, Invalid, Record, Unknown};
use crate::machine::Write;
use crate::tree::{AbortCode, Comparison, Condition, Guard, Op, Path, Payload, Tree, Watch};

/// The progress of the latest restore into a queue. It is deleted with the queue.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RestoreProgress {
    /// The backup's id.
    #[prost(fixed64, tag = "1")]
    pub backup: u64,
    /// The pages that the queue has confirmed.
    #[prost(uint64, tag = "2")]
    pub pages: u64,
    /// The node that may have begun to publish the next page.
    #[prost(fixed64, optional, tag = "3")]
    pub node: Option<u64>,
    /// No message of that page has a lower id in the queue.
    #[prost(uint64, tag = "4")]
    pub first_id: u64,
    /// Whether that id is of a Raft log. A queue that gets or loses its mirrors numbers its messages anew.
    #[prost(bool, tag = "5")]
    pub replicated: bool,
}

impl Record for RestoreProgress {
    const KIND: u16 = 30;
    const WHAT: &'static str = "restore progress";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 5)?.0)
    }
}

impl RestoreProgress {
    /// Reads a queue's restore record, if it has one.
    pub fn get(tree: &Tree, vhost: &str, queue: &str) -> Result<Option<Self>, Invalid> {
        Ok(stored::get::<Self>(tree, &layout::restore(vhost, queue))?.map(|stored| stored.record))
    }

    /// Sets it to no pages of `backup`, unless it has changed since `tree`: a concurrent restore may be further by
    /// then.
    pub fn begin(tree: &Tree, vhost: &str, queue: &str, backup: u64) -> Write {
        let path = layout::restore(vhost, queue);
        let unchanged = match tree.node(&path) {
            Some(node) => Guard::Test(path, Condition::ModRevision(Comparison::Eq, node.properties().mod_revision)),
            None => Guard::Absent(path.into()),
        };
        Op::If(unchanged, vec![RestoreProgress { backup, ..Self::default() }.set(vhost, queue)], Vec::new()).into()
    }

    /// Sets it; aborts with `NoSuchDestination` if the queue is gone.
    pub fn put(&self, vhost: &str, queue: &str) -> Write {
        self.set(vhost, queue).into()
    }

    fn set(&self, vhost: &str, queue: &str) -> Op {
        put_beside_queue(vhost, queue, layout::restore(vhost, queue), Record::encode(self))
    }
}

/// Sets a record that is deleted with its queue.
pub(super) fn put_beside_queue(vhost: &str, queue: &str, path: Path, payload: Payload) -> Op {
    let queue = layout::queue(vhost, queue);
    let keep_while = Some(vec![Watch { pattern: queue.clone().into(), condition: Condition::HasPayload(true) }]);
    let put = Op::Put { path, condition: Condition::always(), payload: Some(payload), keep_while };
    Op::If(Guard::Exists(queue.into()), vec![put], vec![Op::Abort(AbortCode::NoSuchDestination)])
}
