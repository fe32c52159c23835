//! The settings of a store, with defaults for the queues and for the metadata.

use std::time::Duration;

/// What an operator does about a corrupted store of queues.
pub(super) const WIPE: &str = "stop this node, delete its data directory and start it again: it rejoins as a new \
    member and is filled from its peers";
/// What an operator does about a corrupted store of the metadata.
const MOVE_AWAY: &str = "stop this node, move that directory away and start the node again: it joins the metadata \
    group as a new member and is filled from its peers, and the queues' data stays";

/// Sizes and times of a store.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// The size at which a segment closes even while consumers lag. A segment is one memtable, and a busy store holds
    /// up to three: one open, and two being flushed.
    pub segment_bytes: usize,
    /// The size at which a segment closes otherwise.
    pub short_segment_bytes: usize,
    /// Bytes of the cache of table file blocks.
    pub block_cache: usize,
    /// A segment that hardly grew for this long is closed, so that what died in it frees its disk space.
    pub idle_close: Duration,
    /// Threads that flush and compact.
    pub background_jobs: i32,
    /// The smallest entry that goes to a shared blob file.
    pub min_blob_bytes: usize,
    /// A write uses one shared blob file for each so many bytes of such entries. Not zero.
    pub blob_write_bytes: usize,
    /// Threads that write shared blob files, counting the caller's. Each has a file of its own in every segment.
    pub blob_writers: u8,
    /// Whether the log holds messages, which are read one at a time and can be huge. Its entries are then stored in
    /// pages, parts or shared blob files, and its snapshots share blocks. Every store reads all of these layouts.
    pub holds_messages: bool,
    /// Whether writes are synced. Only negative controls turn it off: a power cut then loses acknowledged entries.
    pub sync: bool,
    /// The instructions for the operator that a corruption error ends with.
    pub repair: &'static str,
}

impl StoreConfig {
    /// For the queues of a node.
    pub fn queues() -> Self {
        StoreConfig {
            segment_bytes: 256 << 20,
            short_segment_bytes: 64 << 20,
            block_cache: 16 << 20,
            idle_close: Duration::from_secs(20),
            background_jobs: 2,
            min_blob_bytes: 4 << 10,
            blob_write_bytes: 256 << 10,
            // A write has about 4 MiB at most, so further threads would mostly add syncs.
            blob_writers: (warren_env::blocking::cores() / 2).clamp(1, 4) as u8,
            holds_messages: true,
            sync: true,
            repair: WIPE,
        }
    }

    /// For the metadata group.
    pub fn metadata() -> Self {
        StoreConfig {
            segment_bytes: 16 << 20,
            block_cache: 4 << 20,
            blob_writers: 1,
            holds_messages: false,
            repair: MOVE_AWAY,
            ..StoreConfig::queues()
        }
    }
}
