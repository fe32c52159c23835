//! The primary's side of a transfer. The copy says how far it is, so nothing here depends on what was sent before.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_proto::batch::Batch;
use warren_proto::ids::GroupId;
use warren_proto::peer::{StreamCursor, StreamSegment};
use warren_stream_store::READ_BYTES;

use super::content::Image;
use super::feed::{Allowance, data_of};
use super::fingerprint::chunk_checksum;
use super::index_map::Location;
use super::wire::{Action, ChunkRun, Head, Position, StatePart, Step, TransferStatus};
use crate::queue::hosts::QueueHosts;

/// Bytes of state in one entry of the copy's log.
const PART_BYTES: usize = 1 << 20;

/// A state of a queue that is on its way to a copy.
pub(super) struct Offer {
    id: u64,
    group: GroupId,
    pub head: Head,
    /// The encoded state, which is dropped once the copy has received it.
    state: Mutex<Option<Bytes>>,
    state_len: u64,
    image: Image,
}

/// What a round adds to a transfer.
#[derive(Default)]
pub(super) struct Instalment {
    pub steps: Vec<Step>,
    /// The first index or offset that the copy lacks after these steps. `None` if they do not change it.
    pub lacks_from: Option<u64>,
    /// Whether the last step installs the state.
    pub is_last: bool,
}

impl QueueHosts {
    /// An entry of this node's log, with its position in the queue's history. Blocks.
    pub(super) fn read_entry(&self, group: GroupId, index: u64, location: Location) -> Option<(Position, Batch)> {
        let batch = self.quorum.entry_reader().read(group, &[location.index]).ok()?.pop()??;
        Some((Position { index, mark: batch.ts_ms().wrapping_add_signed(location.skew_ms) }, batch))
    }
}

impl Offer {
    pub fn new(group: GroupId, (head, mut image): (Head, Image)) -> Self {
        let state = std::mem::take(&mut image.state);
        let state_len = state.len() as u64;
        Offer { id: warren_env::random::id(), group, head, state: Mutex::new(Some(state)), state_len, image }
    }

    fn step(&self, action: Action) -> Step {
        Step { transfer: self.id, ..Step::from(action) }
    }

    /// The next steps for a copy. `None` if the offer can no longer be served, and has to be replaced.
    pub async fn next(
        self: &Arc<Self>,
        hosts: &Arc<QueueHosts>,
        status: Option<&TransferStatus>,
        allowance: Allowance,
    ) -> Option<Instalment> {
        let status = status.filter(|status| status.id == self.id).cloned().unwrap_or_default();
        if status.received < self.state_len {
            return self.state_parts(status.received as usize, allowance);
        }
        self.state.lock().take();
        // Return early if the reply is full. Otherwise each of thousands of waiting queues would start a blocking task
        // that reads nothing.
        if allowance.is_spent() && status.missing_count > 0 {
            return Some(Instalment::default());
        }

        let mut instalment = match status.extent {
            Some(extent) => self.chunks(hosts, extent, status.chunk_checksum, allowance).await?,
            None => {
                let offer = Arc::clone(self);
                let hosts = Arc::clone(hosts);
                warren_env::blocking::spawn(move || offer.bodies(&hosts, &status, allowance)).await.ok()??
            }
        };
        if instalment.is_last {
            instalment.lacks_from = Some(u64::MAX);
            instalment.steps.push(self.step(Action::Install(self.head)));
        }
        Some(instalment)
    }

    fn state_parts(&self, mut offset: usize, mut allowance: Allowance) -> Option<Instalment> {
        let state = self.state.lock().clone()?;
        let mut steps = Vec::new();
        while offset < state.len() && !allowance.is_spent() {
            let end = state.len().min(offset + PART_BYTES);
            let part = StatePart { offset: offset as u64, data: state.slice(offset..end), is_last: end == state.len() };
            steps.push(self.step(Action::State(part)));
            allowance.spend(end - offset);
            offset = end;
        }
        Some(Instalment { steps, lacks_from: None, is_last: false })
    }

    /// Reads the log entries that the copy lacks, as far as `allowance` goes. Blocks.
    fn bodies(&self, hosts: &QueueHosts, status: &TransferStatus, mut allowance: Allowance) -> Option<Instalment> {
        let read = |index| hosts.read_entry(self.group, index, hosts.groups.standby.maps.locate(self.group, index)?);
        let mut steps = Vec::new();
        let mut left = status.missing_count;
        let mut lacks_from = None;

        // Find the newest probe that matches this log. If that is not the first probe, some of the copy's entries are
        // wrong and its list of missing ones is incomplete, so send no bodies in this round.
        let shared = status.probes.iter().enumerate().find_map(|(at, probe)| {
            let (own, entry) = read(probe.index)?;
            let has_same_content = status.fingerprints.get(at).is_none_or(|fingerprint| fingerprint.matches(&entry));
            (own == *probe && has_same_content).then_some(probe)
        });
        let is_verified = shared == status.probes.first();
        if !status.probes.is_empty() {
            steps.push(self.step(Action::Reuse(shared.map_or(0, |probe| probe.index))));
        }

        for index in status.missing.iter().flat_map(|span| span.first..=span.last) {
            if allowance.is_spent() || !is_verified {
                break;
            }
            let (position, batch) = read(index)?;
            allowance.spend(batch.as_bytes().len());
            lacks_from = Some(index + 1);
            left = left.saturating_sub(1);
            steps.push(Step { batch: data_of(batch), ..self.step(Action::Body(position)) });
        }

        Some(Instalment { steps, lacks_from, is_last: is_verified && left == 0 })
    }

    async fn chunks(
        &self,
        hosts: &QueueHosts,
        extent: StreamSegment,
        checksum: Option<u32>,
        mut allowance: Allowance,
    ) -> Option<Instalment> {
        if !self.continues(hosts, extent, checksum).await? {
            let steps = vec![self.step(Action::Clear(extent))];
            return Some(Instalment { steps, lacks_from: Some(0), is_last: false });
        }

        let mut instalment = Instalment { is_last: true, ..Instalment::default() };
        for segment in self.image.segments.iter().filter(|segment| segment.chunks > 0) {
            let mut cursor =
                StreamCursor { offset: extent.next_offset.max(segment.first_offset), ..Default::default() };
            while cursor.offset < segment.next_offset && !allowance.is_spent() {
                let mut read = hosts.streams.read_chunks(self.group, cursor, READ_BYTES).await?;
                read.chunks.retain(|chunk| chunk.next_offset() <= segment.next_offset);
                // Give the offer up if retention has deleted these chunks meanwhile.
                if read.chunks.first()?.first_offset() != cursor.offset {
                    return None;
                }

                let stored = read.encode().stored;
                allowance.spend(stored.len());
                instalment.steps.push(self.step(Action::Chunks(ChunkRun { segment: segment.first_offset, stored })));
                cursor = read.next;
                instalment.lacks_from = Some(cursor.offset);
            }
            if cursor.offset < segment.next_offset {
                instalment.is_last = false;
            }
        }
        Some(instalment)
    }

    /// Whether the offered stream continues the history of a copy with this extent. `None` if the chunk to compare
    /// cannot be read.
    async fn continues(&self, hosts: &QueueHosts, extent: StreamSegment, checksum: Option<u32>) -> Option<bool> {
        let offered = StreamSegment::spanning(&self.image.segments);
        if extent.next_offset <= offered.first_offset {
            return Some(true);
        }
        if extent.next_offset > offered.next_offset || extent.first_offset > offered.first_offset {
            return Some(false);
        }

        // Compare only the copy's last chunk. As in a Raft log, if that matches, so does everything before it.
        let cursor = StreamCursor { offset: extent.last_chunk, ..Default::default() };
        let read = hosts.streams.read_chunks(self.group, cursor, 0).await?;
        let last = (extent.last_chunk, extent.next_offset, extent.last_timestamp_ms);
        Some(read.chunks.first().is_some_and(|own| {
            (own.first_offset(), own.next_offset(), own.timestamp_ms()) == last
                && checksum.is_none_or(|checksum| checksum == chunk_checksum(own))
        }))
    }
}
