//! Where the results of a run go.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;

/// Makes the run's directory in the store, and links to it.
pub(crate) fn create(store: &Path, kind: &str, seed: u64) -> io::Result<PathBuf> {
    let above = store.join(kind);
    fs::create_dir_all(&above)?;
    let name = create_named(&above, SystemTime::now(), seed)?;

    relink(&above.join("latest"), Path::new(&name))?;
    relink(&store.join("latest"), &Path::new(kind).join(&name))?;
    above.join(name).canonicalize()
}

/// Makes a directory that is named after the time and the seed. If a run with that seed began in the same second, this
/// one takes the next free second, so that names keep their form and their order.
fn create_named(above: &Path, mut time: SystemTime, seed: u64) -> io::Result<String> {
    loop {
        let name = format!("{}-{seed}", utc(time));
        match fs::create_dir(above.join(&name)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => time += Duration::from_secs(1),
            result => return result.map(|()| name),
        }
    }
}

fn relink(link: &Path, target: &Path) -> io::Result<()> {
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    match symlink(target, link) {
        // A concurrent run got there first, and is just as recent.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

/// A time as `yyyymmddThhmmss` in UTC.
pub fn utc(time: SystemTime) -> String {
    Timestamp::try_from(time).unwrap_or_default().strftime("%Y%m%dT%H%M%S").to_string()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn runs_of_one_second_and_seed_get_their_own_directories() {
        let store = tempfile::tempdir().unwrap();
        let names = [1, 1, 2].map(|seed| create_named(store.path(), UNIX_EPOCH, seed).unwrap());
        assert_eq!(names, ["19700101T000000-1", "19700101T000001-1", "19700101T000000-2"]);
    }

    #[test]
    fn times_are_told_in_utc() {
        let at = |seconds| utc(UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(at(0), "19700101T000000");
        assert_eq!(at(951_827_696), "20000229T123456");
        assert_eq!(at(1_767_225_599), "20251231T235959");
    }
}
