//! Finds, inspects and deletes whole backups in a store.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::format::manifest::{self, CHECKSUM, DEFINITIONS, MANIFEST, RUN, VERIFIED, Verdict};
use crate::format::page::CONCURRENT_PAGES;
use crate::store::Store;
use crate::{Progress, Result};

/// How far a backup has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// It is being written or deleted, or was abandoned.
    Incomplete,
    /// It was written to its end, but has not passed a schedule's verification.
    Complete,
    /// It may lack messages.
    Warnings,
    /// It was verified, and has no warnings.
    Clean,
}

impl State {
    /// Reads only the small objects, and so knows the warnings only of a verified backup.
    pub fn of(backup: &dyn Store) -> Result<State> {
        if backup.get(CHECKSUM)?.is_none() {
            return Ok(State::Incomplete);
        }
        Ok(match read_json(backup, VERIFIED)? {
            None => State::Complete,
            Some(Verdict { warnings: 0 }) => State::Clean,
            Some(Verdict { .. }) => State::Warnings,
        })
    }

    pub fn name(self) -> &'static str {
        match self {
            State::Incomplete => "incomplete",
            State::Complete => "complete",
            State::Warnings => "warnings",
            State::Clean => "clean",
        }
    }
}

/// The sorted names of the folders that may be backups.
pub fn folders(store: &dyn Store) -> Result<Vec<String>> {
    let mut names = Vec::new();
    store.list(&mut |listing| {
        names.extend(listing.folders);
        Ok(())
    })?;
    names.sort();
    names.dedup();
    Ok(names)
}

/// Deletes the files of a backup, and leaves anything else in its folder.
pub fn delete(backup: &dyn Store, progress: &Progress) -> Result<()> {
    // The checksum goes first, so that a partial deletion looks incomplete. The run goes last, so that the schedule
    // still recognises the rest as its own.
    backup.delete(CHECKSUM)?;
    backup.list(&mut |mut listing| {
        listing.objects.retain(|name| manifest::has_pages(name));
        in_parallel(&listing.objects, |name| progress.step().and_then(|()| backup.delete(name)))
    })?;
    [VERIFIED, MANIFEST, DEFINITIONS, RUN].into_iter().try_for_each(|name| backup.delete(name))
}

/// Returns `None` if the object is missing, or is something else.
pub fn read_json<T: DeserializeOwned>(store: &dyn Store, name: &str) -> Result<Option<T>> {
    Ok(store.get(name)?.and_then(|text| serde_json::from_slice(&text).ok()))
}

pub fn to_json(value: &impl Serialize) -> Result<Vec<u8>> {
    Ok(serde_json::to_vec_pretty(value).map_err(warren_management::Error::internal)?)
}

/// Makes a request for each item, a few at a time.
pub fn in_parallel<T: Sync>(items: &[T], request: impl Fn(&T) -> Result<()> + Sync) -> Result<()> {
    let shares = items.chunks(items.len().div_ceil(CONCURRENT_PAGES).max(1)).collect();
    warren_env::blocking::map_in_parallel(shares, |share: &[T]| share.iter().try_for_each(&request))
        .into_iter()
        .collect()
}
