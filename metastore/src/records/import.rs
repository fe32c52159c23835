//! The record of an import's progress for one queue.

use prost::Message;
use serde::{Deserialize, Serialize};

use super::restore::put_beside_queue;
use super::stored::{self, Invalid, Record, Unknown};
use super::{QueueMark, layout};
use crate::machine::Write;
use crate::tree::{Payload, Tree};

/// Its name among a queue's marks.
const TOOL: &str = "import-progress";

/// States that a queue has confirmed the start of an input since it had `mark`. The record is only ever written whole,
/// so one run's position never stands beside another's mark. It is deleted with the queue.
#[derive(Clone, Copy, PartialEq, Eq, Message, Serialize, Deserialize)]
#[serde(default)]
pub struct ImportProgress {
    /// From before the first message. `None` if the queue tells none.
    #[prost(message, optional, tag = "1")]
    pub mark: Option<QueueMark>,
    /// The messages of the input that are done, with the skipped ones.
    #[prost(uint64, tag = "2")]
    pub messages: u64,
    /// The checksum of the messages' contents, which tells one input from another.
    #[prost(fixed32, tag = "3")]
    pub crc32c: u32,
    /// So many at the start were skipped although no record covered them.
    #[prost(uint64, tag = "4")]
    pub unverified: u64,
    /// When a node recorded it, in ms since 1970.
    #[prost(uint64, tag = "5")]
    pub written_ms: u64,
}

impl Record for ImportProgress {
    const KIND: u16 = 45;
    const WHAT: &'static str = "import progress";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 5)?.0)
    }
}

impl ImportProgress {
    /// Reads the progress of the latest import into the queue.
    pub fn get(tree: &Tree, vhost: &str, queue: &str) -> Result<Option<Self>, Invalid> {
        Ok(stored::get::<Self>(tree, &layout::mark(vhost, queue, TOOL))?.map(|stored| stored.record))
    }

    /// Sets it; aborts with `NoSuchDestination` if the queue is gone.
    pub fn put(&self, vhost: &str, queue: &str) -> Write {
        put_beside_queue(vhost, queue, layout::mark(vhost, queue, TOOL), Record::encode(self)).into()
    }
}
