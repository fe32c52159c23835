//! Estimates what a handover takes of the node's memory, and reserves that in the account `conversions`.
//!
//! The copies themselves pass through the caches of the log and of the classic store, which have their own accounts.

use std::time::Duration;

use warren_memory::reservations::Reservation;
use warren_metastore::records::{Handover, Queue};
use warren_proto::ids::GroupId;
use warren_queue_host::queue::classic::ClassicHost;
use warren_queue_host::queue::group::QuorumMachine;
use warren_queues::quorum::Deduplication;

use super::member::SoleMember;
use super::{Mirroring, StepError};

/// A chunk as it is read, encoded and written, with the records of its messages.
const BUFFER_BYTES: u64 = 3 << 20;
/// A queue that fills no chunk needs less: this much, and [`BUFFER_COPIES`] times its messages with their headers.
const MIN_BUFFER_BYTES: u64 = 64 << 10;
const BUFFER_COPIES: u64 = 6;
/// An allowance for the headers and the record of a message, which a queue's count of bytes leaves out.
const HEADER_BYTES: u64 = 1 << 10;
/// A message above the size of a chunk is in memory in each of those forms.
const COPIES_OF_LARGEST: u64 = 3;
/// Bytes for each copied message. The peak is reached while the successor is built: up to 24 in the table of copies, 8
/// in the member that holds the copies, and up to 14 in the successor. The table is freed before the state is encoded.
const BYTES_PER_COPY: u64 = 48;
/// More for a message that is unacknowledged or was requeued, since neither machine packs all of those.
const BYTES_PER_DELIVERED: u64 = 200;
/// A deduplication key is in the successor, and takes about 24 bytes in its encoded state.
const BYTES_PER_KEY: u64 = Deduplication::KEY_BYTES + 24;
/// The approximate size of a record in the classic store's index. There is at most one for each message.
const INDEX_RECORD_BYTES: u64 = 100;
/// Small messages share a record, so there is also at most one for this many bytes of messages.
const PAYLOAD_PER_INDEX_RECORD: u64 = 4096;
/// How often a conversion that waits for memory checks that it is still wanted.
const WAIT_POLL: Duration = Duration::from_millis(250);

/// What the memory of a handover depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Extent {
    /// Messages to copy. A copy counts to the end, even if its message leaves the queue.
    pub messages: u64,
    /// Messages that are unacknowledged or were requeued.
    pub delivered: u64,
    /// Bytes of all messages.
    pub bytes: u64,
    /// Bytes of the largest.
    pub largest: u64,
    /// Deduplication keys.
    pub keys: u64,
}

impl Extent {
    /// From the counts of the side that serves. Only a scan finds the largest message, so the average stands for it.
    pub async fn of_source(
        direction: Handover,
        group: GroupId,
        classic: &ClassicHost,
        member: Option<SoleMember<'_>>,
    ) -> Result<Self, StepError> {
        let (messages, delivered, bytes, keys) = match direction {
            Handover::ToLog => {
                let counts = classic.overview(group).ok_or(StepError::Stopped)?;
                let requeued = classic.ready_up_to_last_marked(group).ok_or(StepError::Stopped)?;
                let keys = classic.key_count(group).ok_or(StepError::Stopped)?;
                (counts.messages, counts.unacked + requeued, counts.bytes, keys)
            }
            Handover::ToStore => {
                let member = member.ok_or(StepError::Stopped)?;
                let counts = member.inspect(|machine: &QuorumMachine| machine.state().overview()).await?;
                let keys = member.inspect(|machine: &QuorumMachine| machine.state().gate_counts().keys).await?;
                (counts.messages, counts.unacked + counts.ready_returned, counts.bytes, keys)
            }
        };
        Ok(Extent { messages, delivered, bytes, largest: bytes / messages.max(1), keys })
    }

    /// The bytes to reserve.
    pub fn memory(self, direction: Handover) -> usize {
        let store_index = match direction {
            Handover::ToLog => 0,
            Handover::ToStore => self.messages.min(self.bytes / PAYLOAD_PER_INDEX_RECORD) * INDEX_RECORD_BYTES,
        };
        let indexes = self.messages * BYTES_PER_COPY
            + self.delivered * BYTES_PER_DELIVERED
            + self.keys * BYTES_PER_KEY
            + store_index;
        let buffers = BUFFER_BYTES.min(MIN_BUFFER_BYTES + BUFFER_COPIES * (self.bytes + self.messages * HEADER_BYTES));
        usize::try_from(buffers + self.largest * COPIES_OF_LARGEST + indexes).unwrap_or(usize::MAX)
    }
}

impl Mirroring {
    /// Waits for the memory of a handover, for as long as that is wanted.
    pub(super) async fn reserve_memory(
        &self,
        queue: &Queue,
        direction: Handover,
    ) -> Result<Reservation<'_>, StepError> {
        let extent = Extent::of_source(direction, queue.group, &self.classic, self.sole_member(queue)).await?;
        let account = &self.router.sessions().budget().conversions;
        let bytes = extent.memory(direction);
        if let Some(reservation) = account.try_reserve(bytes) {
            return Ok(reservation);
        }
        // Only one conversion waits for memory. More would occupy all the concurrency slots, which adding and removing
        // replicas needs too.
        if account.is_awaited() {
            return Err(StepError::Queued);
        }
        tracing::info!(queue = %queue.name, vhost = %queue.vhost, bytes, "conversion waits for memory");
        let mut reserved = std::pin::pin!(account.reserve(bytes));
        loop {
            if let Ok(reservation) = tokio::time::timeout(WAIT_POLL, reserved.as_mut()).await {
                return Ok(reservation);
            }
            self.check_wanted(queue.group, direction)?;
        }
    }
}
