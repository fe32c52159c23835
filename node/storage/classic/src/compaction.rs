//! Copying what is live out of segments that are mostly dead.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use warren_env::time::Instant;

use crate::checkpoint::Checkpoint;
use crate::directory::SegmentId;
use crate::error::Result;
use crate::index::Usage;
use crate::record::{Key, OpenBlock};
use crate::segment::{Location, SegmentReader};
use crate::store::Shared;

/// Bytes of a segment that one step reads. It bounds how long publishers wait behind compaction.
const STEP_BYTES: u32 = 1 << 20;
/// Pause before a segment is tried again that could not be emptied.
const RETRY: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(crate) struct Compaction {
    /// Segments that are less than half live, and when they are due.
    sparse: BTreeMap<SegmentId, Instant>,
    /// The records of the current segment that have not been looked at, last first.
    remaining: Vec<(Location, Key)>,
}

impl Compaction {
    /// Notes which of `segments` are sparse now.
    pub fn observe(&mut self, segments: impl Iterator<Item = (SegmentId, Usage)>, delay: Duration) {
        let due = |segment| self.sparse.get(&segment).copied().unwrap_or_else(|| Instant::now() + delay);
        let sparse = segments.filter(|(_, usage)| usage.live * 2 < usage.total);
        self.sparse = sparse.map(|(segment, _)| (segment, due(segment))).collect();
    }

    pub fn is_running(&self) -> bool {
        !self.remaining.is_empty()
    }

    /// The segment to compact next, and when.
    pub fn next(&self) -> Option<(Instant, SegmentId)> {
        self.sparse.iter().map(|(segment, due)| (*due, *segment)).min()
    }

    /// Begins with a segment that is no longer written.
    pub fn begin(&mut self, shared: &Shared, segment: SegmentId) {
        // Schedule a retry in case a record cannot be copied. An emptied segment is deleted before the retry is due.
        self.sparse.insert(segment, Instant::now() + RETRY);
        match Checkpoint::of(&shared.directory, segment) {
            Ok(checkpoint) => {
                self.remaining = checkpoint.records(segment).map(|(at, summary)| (at, summary.key())).collect();
                self.remaining.reverse();
            }
            Err(error) => tracing::error!(%error, "failed to compact a classic queue segment"),
        }
    }

    /// The next records to write again. One that cannot be read stays until its queue gets to it.
    pub fn step(&mut self, shared: &Shared) -> Vec<Bytes> {
        let mut records = Vec::new();
        let mut reader = SegmentReader::default();
        let mut bytes = 0;
        while bytes < STEP_BYTES
            && let Some((location, key)) = self.remaining.pop()
        {
            bytes += location.len;
            match live_part(shared, &mut reader, location, key) {
                Ok(record) => records.extend(record),
                Err(error) => tracing::error!(%error, "failed to copy a classic queue record"),
            }
        }
        if self.remaining.is_empty() {
            self.remaining = Vec::new();
        }
        records
    }
}

/// Reads a record, and returns what is still live of it.
fn live_part(shared: &Shared, reader: &mut SegmentReader, location: Location, key: Key) -> Result<Option<Bytes>> {
    if shared.state.lock().index.location(key) != Some(location) {
        return Ok(None);
    }
    let record = reader.read(&shared.directory, location, key)?;
    let Key::Block { queue, first } = key else { return Ok(Some(record)) };
    let live = shared.state.lock().index.block(queue, first).map(|block| block.live);
    Ok(OpenBlock::parse(record).zip(live).map(|(block, live)| block.retain(live)))
}
