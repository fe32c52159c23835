//! A queue's state at one moment, by which a tool finds out later whether the queue has lost messages.

use prost::Message;
use serde::{Deserialize, Serialize};

use super::layout;
use super::restore::put_beside_queue;
use super::stored::{self, Invalid, Record, Unknown};
use crate::machine::Write;
use crate::tree::{Payload, Tree};

/// What a tool reads of a queue before it puts messages there, and again at its end. That of a restore is stored for a
/// repeated run, and is deleted with the queue.
#[derive(Clone, Copy, PartialEq, Eq, Message, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueMark {
    /// The queue's identity, which is never reused. A broker that does not tell it does not tell purges either.
    #[prost(fixed64, optional, tag = "1")]
    pub queue: Option<u64>,
    /// The id of its latest purge. A queue that is not replicated forgets it in a restart.
    #[prost(fixed64, optional, tag = "2")]
    pub purge: Option<u64>,
    /// Identifies the process of its leader.
    #[prost(fixed64, tag = "3")]
    pub process: u64,
    /// Identifies the boot of that process's machine.
    #[prost(fixed64, optional, tag = "4")]
    pub boot: Option<u64>,
    /// Whether its messages outlast that process.
    #[prost(bool, tag = "5")]
    pub is_replicated: bool,
    /// Its messages, with the delayed ones. Without an identity, the unacknowledged ones count as `delivered` instead.
    #[prost(uint64, tag = "6")]
    pub depth: u64,
    /// Whether any are subscribed. A client that polls is none.
    #[prost(bool, tag = "7")]
    pub has_consumers: bool,
    /// By its arguments and policies, like the next two.
    #[prost(uint64, optional, tag = "8")]
    pub message_ttl_ms: Option<u64>,
    /// Its limit in messages.
    #[prost(uint64, optional, tag = "9")]
    pub max_length: Option<u64>,
    /// Its limit in bytes of bodies.
    #[prost(uint64, optional, tag = "10")]
    pub max_length_bytes: Option<u64>,
    /// Without an identity: its publishes so far, by statistics that lag.
    #[prost(uint64, tag = "11")]
    pub published: u64,
    /// Likewise its deliveries.
    #[prost(uint64, tag = "12")]
    pub delivered: u64,
    /// Likewise when its node started, in ms since 1970. In a container, `process` can be the same after a restart.
    #[prost(uint64, tag = "13")]
    pub started_ms: u64,
    /// `None` if the queue does not count them.
    #[prost(message, optional, tag = "14")]
    pub drops: Option<DropCounts>,
    // Tag 15 is reserved: stored marks may have a checksum there.
}

/// What a queue's limits have removed so far. A queue that is not replicated counts from the start of its node.
#[derive(Clone, Copy, PartialEq, Eq, Message, Serialize, Deserialize)]
pub struct DropCounts {
    /// Messages that a length limit has pushed out.
    #[prost(uint64, tag = "1")]
    pub evicted: u64,
    /// Messages whose time to live has passed.
    #[prost(uint64, tag = "2")]
    pub expired: u64,
    /// How often a length limit was raised or cleared.
    #[prost(uint64, tag = "3")]
    pub length_raises: u64,
    /// The same for the queue's time to live.
    #[prost(uint64, tag = "4")]
    pub ttl_raises: u64,
}

impl Record for QueueMark {
    const KIND: u16 = 40;
    const WHAT: &'static str = "queue mark";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 15)?.0)
    }
}

impl QueueMark {
    /// The mark with which a tool's latest run into the queue began.
    pub fn get(tree: &Tree, vhost: &str, queue: &str, tool: &str) -> Result<Option<Self>, Invalid> {
        Ok(stored::get::<Self>(tree, &layout::mark(vhost, queue, tool))?.map(|stored| stored.record))
    }

    /// Sets it; aborts with `NoSuchDestination` if the queue is gone.
    pub fn put(&self, vhost: &str, queue: &str, tool: &str) -> Write {
        put_beside_queue(vhost, queue, layout::mark(vhost, queue, tool), Record::encode(self)).into()
    }

    /// As a protobuf message, of at most 163 bytes.
    pub fn to_bytes(self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// The other way.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        <Self as Message>::decode(bytes).ok()
    }
}
