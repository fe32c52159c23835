//! Deletes this cluster's old scheduled backups. Whatever cannot be shown to be one of them stays.

use std::path::PathBuf;

use super::timetable;
use crate::format::manifest::{RUN, Run};
use crate::stored::{self, State};
use crate::{Progress, Result, Store};

/// Backups with warnings are counted apart, so that they never displace a clean one.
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

/// The backups that are newer than the one in question.
#[derive(Default)]
struct Newer {
    clean: usize,
    with_warnings: usize,
}

impl Retention<'_> {
    /// Goes on after a backup that it cannot read or delete, and returns the first such error.
    pub fn prune(&self, destination: &dyn Store, progress: &Progress) -> Result<()> {
        progress.begin("pruning", 0, None);
        let mut newer = Newer::default();
        let mut outcome = Ok(());
        for name in stored::folders(destination)?.iter().rev() {
            progress.step()?;
            match self.prune_one(name, &*destination.folder(name), &mut newer, progress) {
                Err(error) if error.is_store_down() => return Err(error),
                pruned => outcome = outcome.and(pruned),
            }
        }
        outcome
    }

    fn prune_one(&self, name: &str, backup: &dyn Store, newer: &mut Newer, progress: &Progress) -> Result<()> {
        let Some(started_ms) = timetable::time_of(name) else { return Ok(()) };
        let Some(Run { schedule: Some(schedule), .. }) = stored::read_json(backup, RUN)? else { return Ok(()) };
        if schedule.cluster != self.cluster || self.cluster.is_empty() || schedule.name != name {
            return Ok(());
        }

        let is_surplus = match State::of(backup)? {
            State::Clean => {
                newer.clean += 1;
                newer.clean > self.keep.max(1)
            }
            State::Warnings => {
                newer.with_warnings += 1;
                newer.with_warnings > KEPT_WITH_WARNINGS
            }
            // It may be the best that there is.
            State::Complete if newer.clean == 0 => false,
            State::Complete | State::Incomplete => self.now_ms > started_ms + ABANDONED_MS,
        };
        if is_surplus && self.last_clean != Some(backup.address()) {
            stored::delete(backup, progress)?;
            remove_empty(backup);
            tracing::info!(address = %backup.address().display(), "pruned backup");
        }
        Ok(())
    }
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
    fn survivors(backups: &[(&str, State)], last_clean: Option<usize>) -> Vec<usize> {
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
        let retention = Retention { cluster: "own", keep: 2, last_clean, now_ms: paths.len() as u64 * 10 * HOUR_MS };
        retention.prune(&*destination, &Progress::default()).unwrap();
        (0..paths.len()).filter(|index| paths[*index].exists()).collect()
    }

    #[test]
    fn the_backups_of_others_are_neither_deleted_nor_counted() {
        let makers = ["other", "operator", "copy", "own", "own", "own", "other", "operator", "copy"];
        assert_eq!(survivors(&makers.map(|maker| (maker, State::Clean)), None), [0, 1, 2, 4, 5, 6, 7, 8]);
    }

    #[test]
    fn bad_backups_never_displace_a_clean_one() {
        use State::{Clean, Complete, Incomplete, Warnings};
        let states = [Complete, Clean, Complete, Incomplete, Warnings, Warnings, Warnings, Warnings, Incomplete];
        assert_eq!(survivors(&states.map(|state| ("own", state)), None), [1, 2, 5, 6, 7, 8]);
    }

    #[test]
    fn the_last_clean_backup_stays_although_others_have_later_names() {
        assert_eq!(survivors(&[("own", State::Clean); 4], Some(0)), [0, 2, 3]);
    }
}
