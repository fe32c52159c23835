//! Makes the store durable on request, for messages whose other copy is about to be deleted.

use crate::directory::{self, Part};
use crate::error::Result;
use crate::store::Store;

impl Store {
    /// Syncs what was written, whatever [`fsync`](crate::StoreConfig::fsync) says. It belongs behind
    /// [`after_removals`](Self::after_removals). Blocks.
    pub fn sync(&self) -> Result<()> {
        let segments: Vec<_> = self.shared.state.lock().index.segments.keys().copied().collect();
        // One that is gone by now was dead, or compaction has synced its copy.
        for segment in segments {
            directory::sync(&self.shared.directory.path(segment, Part::Records))?;
            directory::sync(&self.shared.directory.path(segment, Part::Removals))?;
        }
        self.shared.directory.sync()
    }
}
