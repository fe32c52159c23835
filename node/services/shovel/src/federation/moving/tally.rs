//! Counts what each link has carried on this node, for as long as its upstream exists.
//!
//! The counts outlast the link's worker, its queue and an orderly restart of the node. Without them, the cutover has to
//! assume that a restart has lost every message that left the source.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_client::Tally;

use super::used::UsedLinks;
use crate::job::{JobId, Jobs, Key};
use crate::rpc::PAGE;

/// The file in the node's directory. It exists only between an orderly stop and the next start.
const FILE: &str = "cutover-links.json";
/// The most counts that are kept for links whose queues were deleted. Each takes less than 1 KiB.
pub(super) const MAX_ORPHANS: usize = 10_000;

#[derive(Clone, Copy)]
pub enum Direction {
    Forward,
    Back,
}

/// Counts the confirmed messages of one pump.
pub struct Counter {
    tally: Arc<Mutex<Tally>>,
    direction: Direction,
}

impl Counter {
    pub fn count(&self) {
        let mut tally = self.tally.lock();
        match self.direction {
            Direction::Forward => tally.forwarded += 1,
            Direction::Back => tally.returned += 1,
        }
    }
}

/// Counts of one node, as it stores and sends them. A link that is not listed has carried nothing.
#[derive(Default, Serialize, Deserialize)]
pub struct Listing {
    pub epoch: u32,
    pub links: Vec<(Key, Tally)>,
}

#[derive(Default)]
struct Counts {
    epoch: u32,
    links: BTreeMap<JobId, (Key, Arc<Mutex<Tally>>)>,
}

#[derive(Default)]
pub struct Tallies(Mutex<Counts>);

impl Tallies {
    pub fn counter(&self, key: &Key, direction: Direction) -> Counter {
        let mut counts = self.0.lock();
        let (_, tally) = counts.links.entry(key.id()).or_insert_with(|| (key.clone(), Arc::default()));
        Counter { tally: Arc::clone(tally), direction }
    }

    /// Also lists the links that have carried nothing, to say which of them are known to be unused.
    pub fn page(&self, from: JobId, jobs: &Jobs, used: &UsedLinks) -> Listing {
        if from == 0 {
            let mut counts = self.0.lock();
            for (id, job) in jobs.iter().filter(|(_, job)| job.is_of_cutover()) {
                counts.links.entry(*id).or_insert_with(|| (job.key.clone(), Arc::default()));
            }
        }

        let mut page = self.list(from, PAGE);
        for (key, tally) in page.links.iter_mut().filter(|(_, tally)| tally.forwarded == 0) {
            tally.unused_in = used.unused_in(key.id());
        }
        page
    }

    fn list(&self, from: JobId, limit: usize) -> Listing {
        let mut counts = self.0.lock();
        // A node that has loaded no counts begins a new epoch.
        if counts.epoch == 0 {
            counts.epoch = (warren_env::random::id() as u32).max(1);
        }
        let links = counts.links.range(from..).take(limit).map(|(_, (key, tally))| (key.clone(), *tally.lock()));
        Listing { epoch: counts.epoch, links: links.collect() }
    }

    /// Drops the counts of links whose upstream is gone.
    pub fn prune(&self, jobs: &Jobs, has_upstream: impl Fn(&Key) -> bool) {
        let mut counts = self.0.lock();
        let has_room = counts.links.len() <= jobs.len() + MAX_ORPHANS;
        counts.links.retain(|id, (key, _)| jobs.contains_key(id) || (has_room && has_upstream(key)));
    }

    /// Takes over the counts of an orderly stop, if there was one.
    pub fn load(&self, directory: &Path) -> io::Result<()> {
        let path = directory.join(FILE);
        if !warren_files::exists(&path) {
            return Ok(());
        }
        let stored = warren_files::read(&path)?;
        // Remove the file before any link runs, or its counts would pass for current after a crash.
        warren_files::remove_file(&path)?;
        warren_files::sync_dir(directory)?;

        let Listing { epoch, links } = serde_json::from_slice(&stored)?;
        let links = links.into_iter().map(|(key, tally)| (key.id(), (key, Arc::new(Mutex::new(tally)))));
        *self.0.lock() = Counts { epoch, links: links.collect() };
        Ok(())
    }

    /// Stores the counts. All links must have stopped.
    pub fn save(&self, directory: &Path) -> io::Result<()> {
        warren_files::replace(&directory.join(FILE), &serde_json::to_vec(&self.list(0, usize::MAX))?)
    }
}
