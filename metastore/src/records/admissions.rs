//! The part of a replicated queue's record that counts its leaders' attempts to add a member.

use prost::Message;

use super::Queue;

/// The number of [`Field::admissions`] among the fields of a queue.
const TAG: u32 = 42;

#[derive(Clone, PartialEq, Message)]
struct Field {
    #[prost(uint64, tag = "42")]
    admissions: u64,
}

impl Queue {
    /// Changes the record for a member that its group is about to add, so that a conditional write which was prepared
    /// before fails.
    pub fn count_admission(&mut self) {
        let admissions = self.unknown.read::<Field>().admissions.wrapping_add(1);
        self.unknown = self.unknown.replacing(TAG, &Field { admissions });
    }
}
