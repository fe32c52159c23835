//! Records on disk which links have had a consumer on this node, before they bring their first message.
//!
//! A crash loses the links' [counts](super::tally). This record survives it, and proves that all other links have
//! brought nothing, however many messages the source's own consumers have taken.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_broker::Broker;

use super::tally::MAX_ORPHANS;
use crate::job::{JobId, Jobs};

/// The file in the node's directory. It exists while the cluster has links of a cutover.
const FILE: &str = "cutover-used-links.json";

#[derive(Clone, Default, Serialize, Deserialize)]
struct Record {
    /// Changes whenever links are forgotten, also with a lost disk. A record without an id has no file.
    id: Option<u32>,
    links: BTreeSet<JobId>,
    /// Counts the changes since the node started.
    #[serde(skip)]
    revision: u64,
}

impl Record {
    /// Begins, trims or ends the record to suit the `current` links. Returns whether it has changed.
    fn follow(&mut self, current: &BTreeSet<JobId>) -> bool {
        let needs_id = !current.is_empty();
        let limit = if current.is_empty() { 0 } else { current.len() + MAX_ORPHANS };
        if self.links.len() > limit {
            self.links.retain(|link| current.contains(link));
        } else if self.id.is_some() == needs_id {
            return false;
        }
        self.id = needs_id.then(|| warren_env::random::id() as u32);
        self.revision += 1;
        true
    }

    fn write(&self, directory: &Path) -> io::Result<()> {
        let path = directory.join(FILE);
        if self.id.is_some() {
            return warren_files::replace(&path, &serde_json::to_vec(self)?);
        }
        if warren_files::exists(&path) {
            warren_files::remove_file(&path)?;
            warren_files::sync_dir(directory)?;
        }
        Ok(())
    }
}

#[derive(Default)]
pub struct UsedLinks {
    record: Mutex<Record>,
    /// The revision on disk. It is locked during a write, so the links that wait meanwhile share the next one.
    stored: Arc<tokio::sync::Mutex<u64>>,
}

impl UsedLinks {
    /// Reads the record of the node's previous process. No link may have started.
    pub fn load(&self, directory: &Path) -> io::Result<()> {
        let path = directory.join(FILE);
        if warren_files::exists(&path) {
            *self.record.lock() = serde_json::from_slice(&warren_files::read(&path)?)?;
        }
        Ok(())
    }

    /// The record's id, if the record shows that `link` has brought nothing.
    pub fn unused_in(&self, link: JobId) -> Option<u32> {
        let record = self.record.lock();
        record.id.filter(|_| !record.links.contains(&link))
    }

    /// Records `link` as used. It may bring messages once this has succeeded.
    pub async fn add(&self, link: JobId, directory: PathBuf) -> io::Result<()> {
        {
            let mut record = self.record.lock();
            if record.links.insert(link) {
                record.revision += 1;
            }
        }
        self.store(directory).await
    }

    async fn store(&self, directory: PathBuf) -> io::Result<()> {
        let mut stored = Arc::clone(&self.stored).lock_owned().await;
        if self.record.lock().revision == *stored {
            return Ok(());
        }

        // Move the lock into the write, which goes on if its link is stopped.
        let record = self.record.lock().clone();
        let write = move || record.write(&directory).map(|()| *stored = record.revision);
        warren_env::blocking::spawn(write).await.map_err(io::Error::other)?
    }
}

/// Keeps a record for as long as there are links of a cutover, also on a node that runs none of them.
pub fn follow_jobs(broker: &Broker, jobs: &Jobs) {
    let current: BTreeSet<JobId> = jobs.iter().filter(|(_, job)| job.is_of_cutover()).map(|(id, _)| *id).collect();
    let used = broker.service::<UsedLinks>();
    if !used.record.lock().follow(&current) {
        return;
    }

    // Do not wait for the disk. If a crash comes first, the id changes, and the cutover assumes a loss.
    let directory = broker.config().data.clone();
    tokio::spawn(async move {
        if let Err(error) = used.store(directory).await {
            tracing::warn!(%error, "failed to save the used cutover links");
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_forgets_no_link_while_it_keeps_its_id() {
        let current = BTreeSet::from([1, 2]);
        let mut record = Record { links: BTreeSet::from([1, 3]), ..Record::default() };
        assert!(record.follow(&current) && !record.follow(&current));
        assert_eq!(record.links, BTreeSet::from([1, 3]));

        let first = record.id;
        record.links.extend(4..5 + MAX_ORPHANS as JobId);
        assert!(record.follow(&current));
        assert_eq!(record.links, BTreeSet::from([1]));
        assert_ne!(record.id, first);

        assert!(record.follow(&BTreeSet::new()));
        assert!(record.id.is_none() && record.links.is_empty());
    }
}
