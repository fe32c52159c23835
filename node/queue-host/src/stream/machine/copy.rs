//! A stream as the source of a [standby](crate::standby)'s copy, and as that copy.

use bytes::Bytes;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::MachineVersion;
use warren_proto::peer::StreamSegment;
use warren_proto::stream::Chunk;
use warren_queues::stream::Stream;
use warren_raft::machine::{Applied, GroupCx, StateMachine};

use super::StreamMachine;
use crate::queue_rpc::protocol::ToQueue;
use crate::standby::{Comparison, Content, Image, Kept, SizeIndex};

impl Content for StreamMachine {
    const COMPARES_TERMS: bool = false;

    fn report(&mut self, to: ToQueue, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        self.take(to, out, cx);
    }

    fn backlog_bytes(&self) -> u64 {
        self.stream.extent().bytes
    }

    fn backlog(&self) -> SizeIndex {
        let segments = self.stream.segments();
        let parts = segments.iter().map(|segment| (segment.first_offset..segment.next_offset, segment.bytes));
        SizeIndex::new(parts, self.backlog_bytes())
    }

    fn image(&self) -> Image {
        Image { state: self.stream.encode().into(), segments: self.stream.segments(), ..Image::default() }
    }

    fn compare(&self, state: &[u8]) -> Option<Comparison> {
        // Skip discarded segments at the end: they cover offsets, but have no chunks to copy.
        let last = Stream::decode(state).ok()?.segments().into_iter().rfind(|segment| segment.chunks > 0);
        Some(Comparison { next_offset: last.map(|segment| segment.next_offset), ..Comparison::default() })
    }

    fn install(&mut self, state: &[u8], version: MachineVersion, cx: &GroupCx<'_>) {
        self.restore(state, 0, version, cx).expect("the state was decoded before");
    }

    fn promote(&mut self, _: &Applied, _: Kept, shift_ms: i64) {
        self.stream.promote(shift_ms);
    }

    fn extent(&self) -> Option<StreamSegment> {
        Some(self.stream.stored_extent())
    }

    fn adopt(&mut self, segment: u64, mut stored: Bytes, now_ms: u64, cx: &GroupCx<'_>) {
        let replica = self.replica(cx);
        while let Ok(chunk) = Chunk::split_from(&mut stored) {
            if let Some(after) = self.stream.adopt(&chunk, chunk.first_offset() == segment, now_ms) {
                replica.store.append(&after, chunk).unwrap_or_else(|error| (self.streams.write_failed)(error));
            }
        }
        self.wake_readers(&replica);
    }

    fn clear(&mut self, generation: u64, cx: &GroupCx<'_>) {
        // Replace the replica, so that a running repair of the old one writes nothing more.
        self.close_replica();
        self.streams.begin_generation(cx.group, generation).unwrap_or_else(|error| (self.streams.write_failed)(error));
        self.stream = Stream::new(self.stream.config());
        self.replica(cx);
    }

    fn generation(&self, cx: &GroupCx<'_>) -> u64 {
        self.streams.generation(cx.group).unwrap_or_else(|error| (self.streams.write_failed)(error))
    }
}
