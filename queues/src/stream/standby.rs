//! What a standby's copy of a stream does beside applying the primary's entries.

use warren_proto::peer::StreamSegment;
use warren_proto::stream::Chunk;

use super::state::Stream;
use super::tracking::Tracking;

impl Stream {
    /// Places a chunk as the primary has. Returns its segment without it, or `None` if the chunk does not come next.
    /// Only a chunk that opens a segment may skip offsets.
    pub fn adopt(&mut self, chunk: &Chunk, opens_segment: bool, now_ms: u64) -> Option<StreamSegment> {
        let skipped = chunk.first_offset().checked_sub(self.stored_extent().next_offset)?;
        if opens_segment {
            self.segments.skip_to(chunk.first_offset(), now_ms);
            return Some(self.segments.push(chunk, 0, now_ms));
        }
        (skipped == 0).then(|| self.segments.push(chunk, u64::MAX, now_ms))
    }

    /// Ends all sessions, and adds `shift_ms` to the times by which segments and references age.
    pub fn promote(&mut self, shift_ms: i64) {
        self.forget(|_| true, &mut Vec::new());

        for written_ms in &mut self.segments.written_ms {
            *written_ms = written_ms.saturating_add_signed(shift_ms);
        }
        for tracking in [&mut self.offsets, &mut self.sequences] {
            let mut rows = tracking.rows();
            rows.iter_mut().for_each(|row| row.updated_ms = row.updated_ms.saturating_add_signed(shift_ms));
            *tracking = Tracking::from_rows(&rows);
        }
    }
}
