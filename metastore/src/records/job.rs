//! The record that says which job may take messages out of a queue.

use prost::Message;

use super::layout;
use super::restore::put_beside_queue;
use super::stored::{self, Invalid, Record, Unknown};
use crate::machine::Write;
use crate::tree::{AbortCode, Comparison, Condition, Guard, Op, Payload, Tree};

/// Its place among the marks of a queue.
const TOOL: &str = "job";

/// The latest job that has redriven, moved or deleted messages of a queue. An earlier job stops when it finds that it
/// is not named here. The record outlasts its job, and is deleted with the queue.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct LatestJob {
    /// The id that operators see.
    #[prost(string, tag = "1")]
    pub id: String,
}

impl Record for LatestJob {
    const KIND: u16 = 46;
    const WHAT: &'static str = "latest job";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 1)?.0)
    }
}

impl LatestJob {
    /// Reads a queue's record, if it has had a job.
    pub fn get(tree: &Tree, vhost: &str, queue: &str) -> Result<Option<Self>, Invalid> {
        Ok(stored::get::<Self>(tree, &layout::mark(vhost, queue, TOOL))?.map(|stored| stored.record))
    }

    /// Names the job `id` in place of the one in `tree`. Aborts with `InUse` if another was named since, so that a
    /// delayed write stops no later job, and with `NoSuchDestination` if the queue is gone.
    pub fn replace(tree: &Tree, vhost: &str, queue: &str, id: &str) -> Write {
        let path = layout::mark(vhost, queue, TOOL);
        let put = put_beside_queue(vhost, queue, path.clone(), Record::encode(&LatestJob { id: id.to_owned() }));
        let unchanged = match tree.node(&path) {
            Some(node) => Guard::Test(path, Condition::ModRevision(Comparison::Eq, node.properties().mod_revision)),
            None => Guard::Absent(path.into()),
        };
        Op::If(unchanged, vec![put], vec![Op::Abort(AbortCode::InUse)]).into()
    }
}
