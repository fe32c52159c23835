//! The depth and the age of a queue's backlog.

/// How many messages of a list a search for the oldest message examines. The limit is low because the lists are nearly
/// in order of arrival, and the search blocks the queue.
pub(crate) const SEARCH_DEPTH: usize = 256;

/// How far a queue's consumers are behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Depth {
    /// Messages that a consumer with credit would be given.
    pub ready: u64,
    /// Messages that consumers hold.
    pub held: u64,
    /// Bytes of their bodies.
    pub held_bytes: u64,
}

/// Counts that show whether a queue's messages may be dead-lettered later. They cover waiting and unacknowledged
/// messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Outlook {
    /// Messages that have an expiry time.
    pub expiring: u64,
    /// The highest number of failed deliveries that any one message has. It is 0 in a classic queue, which has no
    /// delivery limit.
    pub most_failures: u32,
}

/// The delivery that a consumer has held the longest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OldestDelivery {
    /// The consumer.
    pub consumer: crate::ConsumerKey,
    /// The delivery's id at that consumer.
    pub msg_id: u64,
    /// When it was made, ms. A quorum queue knows that only of consumers with a timeout.
    pub at_ms: Option<u64>,
}

/// What a queue knows of when a message arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    /// At this time, ms.
    At(u64),
    /// At this time, ms, or earlier.
    Before(u64),
    /// Before the node started.
    Restored,
    /// At the time of the log entry with this index.
    InLog(u64),
    /// At the time of the chunk with this offset.
    InStream(u64),
}
