//! How many replicas a classic queue has unless a policy says otherwise: a part of its record.
//!
//! The number is stored, and not read from the configuration, so that nodes with different files agree on it.

use prost::Message;

use super::Queue;

/// The number of [`Field::default_replicas`] among the fields of a queue.
const TAG: u32 = 21;

#[derive(Clone, PartialEq, Message)]
struct Field {
    #[prost(uint64, optional, tag = "21")]
    default_replicas: Option<u64>,
}

impl Queue {
    /// The value that `classic_queue.default_replicas` had for this queue. `None` if the queue is exempt, or was
    /// declared before `warren_0.10.0` and has not been given the number yet.
    pub fn default_replicas(&self) -> Option<usize> {
        self.unknown.read::<Field>().default_replicas.and_then(|replicas| usize::try_from(replicas).ok())
    }

    /// Replaces the [default replicas](Self::default_replicas).
    pub fn set_default_replicas(&mut self, replicas: usize) {
        self.unknown = self.unknown.replacing(TAG, &Field { default_replicas: Some(replicas as u64) });
    }
}
