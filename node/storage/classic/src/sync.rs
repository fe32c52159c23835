//! Makes the store durable on request, for messages whose other copy is about to be deleted.

use std::collections::BTreeMap;

use crate::directory::{self, Part, SegmentId};
use crate::error::Result;
use crate::index::Usage;
use crate::store::Store;

/// The usage of each segment at a caller's last sync. The default is before the first.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Synced(BTreeMap<SegmentId, Usage>);

impl Store {
    /// Syncs the segments that have changed since `before`, whatever [`fsync`](crate::StoreConfig::fsync) says. Wait
    /// for [`after_removals`](Self::after_removals) first, so that the changes have been written. This call blocks.
    pub fn sync(&self, before: &Synced) -> Result<Synced> {
        let now = self.shared.state.lock().index.segments.clone();

        // Sync the segments that have changed. One that was deleted meanwhile needs no sync: it was dead, or compaction
        // has synced the copies of its records.
        for (segment, _) in now.iter().filter(|(segment, usage)| before.0.get(segment) != Some(usage)) {
            directory::sync(&self.shared.directory.path(*segment, Part::Records))?;
            directory::sync(&self.shared.directory.path(*segment, Part::Removals))?;
        }
        self.shared.directory.sync().map(|()| Synced(now))
    }
}
