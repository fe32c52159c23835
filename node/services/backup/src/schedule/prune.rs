//! Deletes this cluster's old scheduled backups. Whatever cannot be shown to be one of them stays.

use std::path::PathBuf;
use std::sync::Arc;

use super::timetable;
use crate::format::manifest::{RUN, Run};
use crate::stored::{self, State};
use crate::{Error, Progress, Result, Store};

/// Backups with warnings are counted apart, so that they never displace a clean one. At least this many stay.
const KEPT_WITH_WARNINGS: usize = 3;
/// The age from which a backup that was never verified counts as abandoned.
const ABANDONED_MS: u64 = 86_400_000;

pub struct Retention<'a> {
    /// This cluster's id. An empty replacement cluster has another, and so leaves the backups that it needs.
    pub cluster: &'a str,
    pub keep: usize,
    /// The address of a backup that stays even if wrong clocks have given later names to others.
    pub last_clean: Option<PathBuf>,
    pub now_ms: u64,
}

/// A backup that this cluster's schedule has made.
struct Own {
    store: Arc<dyn Store>,
    started_ms: u64,
    state: State,
}

impl Retention<'_> {
    /// Goes on after a backup that it cannot read or delete, and returns the first such error.
    pub fn prune(&self, destination: &dyn Store, progress: &Progress) -> Result<()> {
        progress.begin("pruning", 0, None);
        let mut first_error = None;
        let mut tolerate = |error: Error| {
            if error.is_store_down() {
                return Err(error);
            }
            first_error.get_or_insert(error);
            Ok(())
        };

        let mut backups = Vec::new();
        for name in stored::folders(destination)?.iter().rev() {
            progress.step()?;
            match self.inspect(name, destination.folder(name)) {
                Ok(own) => backups.extend(own),
                Err(error) => tolerate(error)?,
            }
        }

        for backup in self.surplus(&backups) {
            progress.step()?;
            delete(&*backup.store, progress).or_else(&mut tolerate)?;
        }
        first_error.map_or(Ok(()), Err)
    }

    fn inspect(&self, name: &str, store: Arc<dyn Store>) -> Result<Option<Own>> {
        let Some(started_ms) = timetable::time_of(name) else { return Ok(None) };
        let Some(Run { schedule: Some(schedule), .. }) = stored::read_json(&*store, RUN)? else { return Ok(None) };
        if schedule.cluster != self.cluster || self.cluster.is_empty() || schedule.name != name {
            return Ok(None);
        }
        let state = State::of(&*store)?;
        Ok(Some(Own { store, started_ms, state }))
    }

    /// Chooses what to delete from `backups`, which begin with the newest.
    fn surplus<'b>(&self, backups: &'b [Own]) -> Vec<&'b Own> {
        // Backups with warnings fill the places for which there are no clean ones, so that a lasting warning does not
        // shorten the history.
        let keep = self.keep.max(1);
        let all_clean = backups.iter().filter(|backup| backup.state == State::Clean).count();
        let keep_with_warnings = keep.saturating_sub(all_clean).max(KEPT_WITH_WARNINGS);

        let mut clean = 0;
        let mut with_warnings = 0;
        let mut surplus = Vec::new();
        for backup in backups {
            let is_surplus = match backup.state {
                State::Clean => {
                    clean += 1;
                    clean > keep
                }
                State::Warnings => {
                    with_warnings += 1;
                    with_warnings > keep_with_warnings
                }
                // It may be the best that there is.
                State::Complete if clean == 0 => false,
                State::Complete | State::Incomplete => self.now_ms > backup.started_ms + ABANDONED_MS,
            };
            if is_surplus && self.last_clean != Some(backup.store.address()) {
                surplus.push(backup);
            }
        }
        surplus
    }
}

fn delete(backup: &dyn Store, progress: &Progress) -> Result<()> {
    stored::delete(backup, progress)?;
    remove_empty(backup);
    tracing::info!(address = %backup.address().display(), "pruned backup");
    Ok(())
}

/// Removes a backup's directory, unless it has files.
pub fn remove_empty(backup: &dyn Store) {
    if let Some(directory) = backup.directory() {
        let _ = std::fs::remove_dir(directory);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::manifest::{CHECKSUM, Scheduled, VERIFIED, Verdict};
    use crate::store::Directory;

    const HOUR_MS: u64 = 3_600_000;

    /// Makes a backup every ten hours, and prunes them. Returns the indexes of those that are left.
    fn survivors(backups: &[(&str, State)], keep: usize, last_clean: Option<usize>) -> Vec<usize> {
        let directory = tempfile::tempdir().unwrap();
        let destination = Directory::at(directory.path());
        let mut paths = Vec::new();
        for (index, &(maker, state)) in (0..).zip(backups) {
            let name = timetable::name_at(index * 10 * HOUR_MS);
            let backup = destination.folder(&name);
            let schedule = match maker {
                "operator" => None,
                "copy" => Some(Scheduled { cluster: "own".to_owned(), name: "original".to_owned() }),
                cluster => Some(Scheduled { cluster: cluster.to_owned(), name }),
            };

            backup.prepare().unwrap();
            backup.put(RUN, &stored::to_json(&Run { id: 1, started: String::new(), schedule }).unwrap()).unwrap();
            backup.put("queue-000001.pages.0.00000000", b"").unwrap();
            if state != State::Incomplete {
                backup.put(CHECKSUM, b"").unwrap();
            }
            if state != State::Complete {
                let verdict = Verdict { warnings: usize::from(state == State::Warnings) };
                backup.put(VERIFIED, &stored::to_json(&verdict).unwrap()).unwrap();
            }
            paths.push(backup.address());
        }

        let last_clean = last_clean.map(|index| paths[index].clone());
        let retention = Retention { cluster: "own", keep, last_clean, now_ms: paths.len() as u64 * 10 * HOUR_MS };
        retention.prune(&*destination, &Progress::default()).unwrap();
        (0..paths.len()).filter(|index| paths[*index].exists()).collect()
    }

    #[test]
    fn the_backups_of_others_are_neither_deleted_nor_counted() {
        let makers = ["other", "operator", "copy", "own", "own", "own", "other", "operator", "copy"];
        assert_eq!(survivors(&makers.map(|maker| (maker, State::Clean)), 2, None), [0, 1, 2, 4, 5, 6, 7, 8]);
    }

    #[test]
    fn bad_backups_never_displace_a_clean_one() {
        use State::{Clean, Complete, Incomplete, Warnings};
        let states = [Complete, Clean, Complete, Incomplete, Warnings, Warnings, Warnings, Warnings, Incomplete];
        assert_eq!(survivors(&states.map(|state| ("own", state)), 2, None), [1, 2, 5, 6, 7, 8]);
    }

    #[test]
    fn backups_with_warnings_fill_the_places_that_clean_ones_leave() {
        let mut backups = [("own", State::Warnings); 7];
        assert_eq!(survivors(&backups, 5, None), [2, 3, 4, 5, 6]);
        backups[0].1 = State::Clean;
        assert_eq!(survivors(&backups, 5, None), [0, 3, 4, 5, 6]);
    }

    #[test]
    fn the_last_clean_backup_stays_although_others_have_later_names() {
        assert_eq!(survivors(&[("own", State::Clean); 4], 2, Some(0)), [0, 2, 3]);
    }
}
