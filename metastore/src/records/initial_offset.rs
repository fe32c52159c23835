//! The offset at which a stream began: a part of its record.
//!
//! The argument `x-stream-initial-offset` cannot tell it, because Warren 0.8 stored that argument without effect.

use prost::Message;

use super::Queue;

/// The number of [`Field::initial_offset`] among the fields of a queue.
const TAG: u32 = 64;

#[derive(Clone, PartialEq, Message)]
struct Field {
    #[prost(uint64, optional, tag = "64")]
    initial_offset: Option<u64>,
}

impl Queue {
    /// The offset that a stream was created to begin at. `None` for other queues, and for a stream that was created
    /// without the feature flag `warren_0.9.0`, which began at 0 whatever its arguments say.
    pub fn initial_offset(&self) -> Option<u64> {
        self.unknown.read::<Field>().initial_offset
    }

    /// Sets the [initial offset](Self::initial_offset) of a new stream. It must not change later, since each member
    /// starts from it.
    pub fn set_initial_offset(&mut self, offset: u64) {
        self.unknown = self.unknown.replacing(TAG, &Field { initial_offset: Some(offset) });
    }
}
